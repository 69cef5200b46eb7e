//! Counts the threads and descriptors of the process, so the test runs in a process of its own.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use balsa::client::range;
use balsa::proto::etcdserverpb::{PutRequest, TxnRequest};
use balsa::{Builder, End};

/// Returns the names of the threads, and the targets of the descriptors.
fn resources() -> BTreeSet<String> {
    let entries = |dir| std::fs::read_dir(dir).expect("/proc").map(|entry| entry.expect("an entry").path());
    let threads = entries("/proc/self/task")
        .filter_map(|task| Some(format!("{task:?} {}", std::fs::read_to_string(task.join("comm")).ok()?)));
    let descriptors = entries("/proc/self/fd").filter_map(|fd| Some((std::fs::read_link(&fd).ok()?, fd)));
    let descriptors = descriptors.filter(|(target, _)| !target.starts_with("/proc"));
    threads.chain(descriptors.map(|(target, fd)| format!("{fd:?} {target:?}"))).collect()
}

/// Starts the member, uses its pool of threads and a watch that stays open, and stops it.
fn run_once(builder: &Builder, round: i64) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let member = builder.start().await.expect("the member starts");
        let client = member.client().await.expect("a client");
        let value = vec![0; 100_000].into();
        client.put(PutRequest { key: "key".into(), value, ..Default::default() }).await.expect("a put");
        assert_eq!(client.range(range::key("key")).await.expect("a range").kvs[0].version, round);
        client.hash_kv(Default::default()).await.expect("a hash");
        client.txn(TxnRequest::default()).await.expect("a txn");
        assert_eq!(member.stop().await, End::Stopped);
    });
}

#[test]
fn hundred_starts_and_stops_leave_no_thread_or_descriptor() {
    cluster::process::run_alone(
        "restarts::hundred_starts_and_stops_leave_no_thread_or_descriptor",
        restart_often,
    );
}

fn restart_often() {
    let dir = tempfile::tempdir().expect("a directory");
    let audit_log = dir.path().join("audit.log").display().to_string();
    let mut builder = Builder::new().configure(|config| {
        (config.heartbeat_ms, config.election_ms, config.unsafe_no_fsync) = (10, 100, true);
        config.audit.path = audit_log;
        config.backup.url = format!("file://{}/backup", dir.path().display());
        config.backup.unencrypted = true;
    });
    // tokio keeps a pair of sockets for signals from its first runtime on.
    drop(tokio::runtime::Builder::new_current_thread().enable_all().build());
    let before = resources();
    for round in 1..=100 {
        if round == 10 {
            // The backup syncs its files, which would make all rounds slow.
            builder = builder.configure(|config| config.backup = Default::default());
        }
        run_once(&builder, round);
        // The kernel lists a thread for a moment after it was joined.
        let start = Instant::now();
        while resources() != before {
            let left: Vec<_> = resources().difference(&before).cloned().collect();
            assert!(start.elapsed() < cluster::WAIT_MAX, "round {round} has left {left:#?}");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}
