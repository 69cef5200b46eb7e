//! Members within a program: their ends, their errors, and what they share with the program.

use std::fmt::Write as _;
use std::sync::Arc;

use balsa::client::range;
use balsa::proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest, PutRequest};
use balsa::{Builder, End, Error, Member};
use parking_lot::Mutex;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: "value".into(), ..Default::default() }
}

fn metrics(member: &Member) -> String {
    let port = member.endpoints()[0].rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    cluster::http_get(port, "/metrics").expect("the page")
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_one_process_have_their_own_data_and_metrics() {
    let (first, second) = (
        Builder::new().client_url("http://127.0.0.1:0").start().await.unwrap(),
        Builder::new().start().await.unwrap(),
    );
    first.client().await.unwrap().put(put("key")).await.unwrap();
    assert_eq!(second.client().await.unwrap().range(range::key("key")).await.unwrap().count, 0);
    assert!(metrics(&first).contains("\netcd_mvcc_put_total 1\n"));
    assert!(metrics(&second).contains("\netcd_mvcc_put_total 0\n"));
}

#[tokio::test]
async fn member_joins_a_cluster_and_ends_when_it_is_removed() {
    let first = Builder::new().name("a");
    let leader = first.start().await.unwrap();
    let (client, second) = (leader.client().await.unwrap(), Builder::new().name("b"));
    let [a, b] = [&first, &second].map(|builder| builder.config().advertise_peer_urls[0].to_string());
    client.member_add(MemberAddRequest { peer_ur_ls: vec![b.clone()], is_learner: true }).await.unwrap();
    let learner = second.join(&format!("a={a},b={b}")).start().await.unwrap();
    client.member_remove(MemberRemoveRequest { id: learner.id() }).await.unwrap();
    assert_eq!(learner.ended().await, End::Removed);
    assert_eq!(learner.stop().await, End::Removed);
}

#[tokio::test]
async fn failed_write_ends_the_member_but_not_the_process() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Builder::new().data_dir(dir.path()).configure(|config| config.snapshot_count = 5);
    let member = builder.start().await.unwrap();
    let client = member.client().await.unwrap().with_timeout(Some(std::time::Duration::from_secs(30)));
    client.put(put("key")).await.unwrap();
    // The next snapshot cannot be saved.
    let (snap, hidden) = (dir.path().join("member/snap"), dir.path().join("member/hidden"));
    std::fs::rename(&snap, &hidden).unwrap();
    let mut acknowledged = 1;
    let writing = async {
        while client.put(put("key")).await.is_ok() {
            acknowledged += 1;
        }
        std::future::pending().await
    };
    let end = tokio::select! { end = member.ended() => end, end = writing => end };
    assert!(matches!(&end, End::Failed(fatal) if fatal.what == "failed to save Raft snapshot"), "{end}");

    std::fs::rename(&hidden, &snap).unwrap();
    let restarted = builder.start().await.expect("the failed member has released its files and ports");
    let found = restarted.client().await.unwrap().range(range::key("key")).await.unwrap();
    assert!(found.kvs[0].version >= acknowledged);
}

#[tokio::test]
async fn start_that_cannot_succeed_returns_the_reason() {
    let reason = async |builder: Builder| builder.start().await.expect_err("the start fails").to_string();
    assert!(reason(Builder::new().client_url("127.0.0.1:1")).await.contains("write it like"));
    let no_heartbeat = Builder::new().configure(|config| config.heartbeat_ms = 0).start().await;
    assert!(matches!(no_heartbeat, Err(Error::Settings(_))));

    let dir = tempfile::tempdir().unwrap();
    let running = Builder::new().data_dir(dir.path()).start().await.unwrap();
    assert!(
        reason(Builder::new().client_url(&running.endpoints()[0])).await.contains("address already in use")
    );
    assert!(reason(Builder::new().data_dir(dir.path())).await.contains("locked"));
}

#[tokio::test]
async fn member_without_a_quorum_can_be_stopped() {
    let builder = Builder::cluster(3).remove(0);
    assert_eq!(builder.launch().await.unwrap().stop().await, End::Stopped);
    drop(builder.launch().await.expect("the ports and files are free again"));
}

struct Collect(Arc<Mutex<String>>);

impl<S: tracing::Subscriber> Layer<S> for Collect {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        if event.metadata().target() == "balsa" {
            let mut text = self.0.lock();
            event.record(&mut |field: &tracing::field::Field, value: &dyn std::fmt::Debug| {
                write!(text, "{field}={value:?} ").expect("a string");
            });
            text.push('\n');
        }
    }
}

#[tokio::test]
async fn log_lines_go_to_tracing_and_the_temporary_directory_is_deleted() {
    let lines = Arc::new(Mutex::new(String::new()));
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(Collect(lines.clone())))
        .unwrap();
    Builder::new().name("traced").start().await.unwrap().stop().await;
    let lines = lines.lock().clone();
    let start = r#"message=closed etcd server fields={"name":"traced","data-dir":""#;
    let dir = lines.lines().find_map(|line| line.strip_prefix(start)?.split('"').next()).expect(&lines);
    assert!(dir.contains("balsa-") && !std::path::Path::new(dir).parent().unwrap().exists(), "{dir}");
}

#[tokio::test]
async fn start_that_is_given_up_leaves_ports_and_files_free() {
    let builder = Builder::new();
    tokio::select! {
        biased;
        _ = builder.start() => {}
        () = std::future::ready(()) => {}
    }
    assert_eq!(builder.start().await.unwrap().stop().await, End::Stopped);
}

#[tokio::test]
async fn self_signed_certificates_do_not_replace_client_authentication() {
    let builder = Builder::new().configure(|config| {
        config.client_auto_tls = true;
        config.client_tls.client_cert_auth = true;
    });
    assert!(matches!(builder.start().await, Err(Error::Settings(reason)) if reason.contains("auto-tls")));
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_member_repairs_itself_within_the_process() {
    let dir = tempfile::tempdir().unwrap();
    let builders = Builder::cluster(3);
    let _others = [builders[0].launch().await.unwrap(), builders[1].launch().await.unwrap()];
    let builder = builders[2].clone().data_dir(dir.path()).configure(|config| config.auto_repair = true);
    let member = builder.start().await.unwrap();
    member.client().await.unwrap().put(put("precious")).await.unwrap();
    drop(member);
    let path = builder.config().db_path();
    let mut bytes = std::fs::read(&path).unwrap();
    while let Some(at) = bytes.windows(8).take(1 << 18).position(|text| text == b"precious") {
        bytes[at] ^= 1;
    }
    // With valid checksums, the member starts, and must stop for the repair.
    backend::bolt::reseal(&mut bytes);
    std::fs::write(path, bytes).unwrap();

    let member = builder.start().await.unwrap();
    let count = async || Some(member.client().await.ok()?.range(range::key("precious")).await.ok()?.count);
    let repaired = async {
        while count().await != Some(1) {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), repaired).await.unwrap();
}
