//! Kills a member repeatedly under load. It must not lose acknowledged writes, its revision must not decrease, and a
//! watcher must receive each event once.
use etcd_client::{Client, GetOptions};
use harness::server::eventually_async;
use harness::{Member, Ports, WAIT_MAX, balsa, client_options, client_runtime};
use proto::etcdserverpb::WatchCreateRequest;
use proto::mvccpb::event::EventType;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const WRITERS: usize = 16;

fn kill_count() -> usize {
    if std::env::var_os("BALSA_LONG").is_some() { 200 } else { 50 }
}

/// State of a writer's key: the last acknowledged value, and the value that is being written.
#[derive(Clone, Copy, Default)]
struct KeyState {
    acknowledged: u64,
    acknowledged_revision: i64,
    attempted: u64,
}

/// Received events in order: mod revision, key, value, version.
type ReceivedEvents = Arc<Mutex<Vec<(i64, String, u64, i64)>>>;

fn key(writer: usize) -> String {
    format!("writer/{writer:02}")
}

async fn connect(endpoint: &str) -> Client {
    Client::connect([endpoint], None).await.expect("connect")
}

/// Runs `work` with a client without a timeout, until it ends or the client fails to connect again.
async fn until_refused<W: Future<Output = ()>>(endpoint: String, work: impl FnOnce(client::Client) -> W) {
    let (sender, mut refused) = tokio::sync::mpsc::unbounded_channel();
    let mut options = client_options(&endpoint);
    options.on_connection = Some(Arc::new(move |_, event| {
        if matches!(event, client::ConnectionEvent::Failed(..)) {
            let _ = sender.send(());
        }
    }));
    let client = client::Client::connect_lazily(options).expect("a client").with_timeout(None);
    tokio::select! {
        () = work(client) => {}
        _ = refused.recv() => {}
    }
}

/// Writes 1, 2, 3, … to its own key until the server has ended.
async fn write(client: client::Client, writer: usize, known: Arc<Mutex<Vec<KeyState>>>) {
    loop {
        let value = {
            let mut known = known.lock().expect("not poisoned");
            known[writer].attempted += 1;
            known[writer].attempted
        };
        let Ok(revision) = client.kv().put(key(writer), value.to_string()).await else { return };
        let mut known = known.lock().expect("not poisoned");
        known[writer].acknowledged = value;
        known[writer].acknowledged_revision = revision;
    }
}

/// Watches from the revision after the last received one until the server has ended.
async fn watch(client: client::Client, seen: ReceivedEvents) {
    let from = seen.lock().expect("not poisoned").last().map_or(1, |last| last.0 + 1);
    let mut watcher = client.watch(WatchCreateRequest {
        key: "writer/".into(),
        range_end: "writer0".into(),
        start_revision: from,
        ..Default::default()
    });
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    while let Ok(Some(response)) = watcher.next().await {
        let mut seen = seen.lock().expect("not poisoned");
        for event in response.events {
            assert_eq!(event.r#type(), EventType::Put);
            let kv = event.kv.expect("a key-value pair");
            seen.push((kv.mod_revision, text(&kv.key), text(&kv.value).parse().expect("digits"), kv.version));
        }
    }
}

/// Checks after a restart that each key has its last acknowledged value, or the one that was being written.
async fn check(endpoint: &str, known: &Mutex<Vec<KeyState>>, highest: &mut i64) {
    let mut client = connect(endpoint).await;
    let response = client.get("writer/", Some(GetOptions::new().with_prefix())).await.expect("get");
    let revision = response.header().expect("header").revision();
    assert!(revision >= *highest, "the revision decreased from {highest} to {revision}");
    *highest = revision;
    let mut known = known.lock().expect("not poisoned");
    for (writer, known) in known.iter_mut().enumerate() {
        let found = response.kvs().iter().find(|kv| kv.key() == key(writer).as_bytes());
        let value: u64 = found.map_or(0, |kv| kv.value_str().expect("digits").parse().expect("digits"));
        assert!(
            value >= known.acknowledged,
            "{}: {value} after {} was acknowledged",
            key(writer),
            known.acknowledged
        );
        assert!(
            value <= known.attempted,
            "{}: {value}, but only {} were written",
            key(writer),
            known.attempted
        );
        assert!(known.acknowledged_revision <= revision);
        known.attempted = known.attempted.max(value);
        known.acknowledged = value;
    }
}

/// Checks that each event was received once and in order.
fn check_events(seen: &[(i64, String, u64, i64)], until: i64) {
    let mut versions: BTreeMap<&str, (i64, u64)> = BTreeMap::new();
    for pair in seen.windows(2) {
        assert!(pair[0].0 < pair[1].0, "revision {} came after {}", pair[1].0, pair[0].0);
    }
    for (revision, key, value, version) in seen {
        let last = versions.entry(key).or_insert((0, 0));
        assert_eq!(*version, last.0 + 1, "{key} at revision {revision}: an event is missing or duplicated");
        assert!(*value > last.1, "{key} at revision {revision}: {value} after {}", last.1);
        *last = (*version, *value);
    }
    assert_eq!(seen.last().map(|last| last.0), Some(until), "the watcher did not receive the last write");
}

#[test]
fn acknowledged_writes_survive_repeated_kills() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let data = dir.path().join("data");
    let ports = Ports::free();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime with several threads");
    let known = Arc::new(Mutex::new(vec![KeyState::default(); WRITERS]));
    let seen: ReceivedEvents = Arc::default();
    let mut highest = 0;
    for round in 0..kill_count() {
        // Uses a small snapshot count and a varying delay before the kill, so that kills hit snapshots and commits.
        let member = Member::start(&balsa(), &data, ports, &["--snapshot-count=500"]);
        let endpoint = ports.endpoint();
        runtime.block_on(async {
            check(&endpoint, &known, &mut highest).await;
            let seen = seen.clone();
            let mut tasks = vec![tokio::spawn(until_refused(endpoint.clone(), |client| watch(client, seen)))];
            for writer in 0..WRITERS {
                let known = known.clone();
                let work = move |client| write(client, writer, known);
                tasks.push(tokio::spawn(until_refused(endpoint.clone(), work)));
            }
            eventually_async("some writes are acknowledged", async || {
                let known = known.lock().expect("not poisoned");
                known.iter().any(|key| key.acknowledged_revision > highest + 10)
            })
            .await;
            tokio::time::sleep(Duration::from_millis((round as u64 * 37) % 250)).await;
            member.kill();
            for task in tasks {
                tokio::time::timeout(WAIT_MAX, task).await.expect("the end of the task").expect("no panic");
            }
        });
    }
    let member = Member::start(&balsa(), &data, ports, &[] as &[&str]);
    runtime.block_on(async {
        let endpoint = ports.endpoint();
        check(&endpoint, &known, &mut highest).await;
        let events = seen.clone();
        let watcher = tokio::spawn(until_refused(endpoint, |client| watch(client, events)));
        eventually_async("the watcher receives the last write", async || {
            seen.lock().expect("not poisoned").last().is_some_and(|last| last.0 == highest)
        })
        .await;
        watcher.abort();
    });
    drop(member);
    let seen = seen.lock().expect("not poisoned");
    check_events(&seen, highest);
    println!("{} kills, {} writes, revision {highest}", kill_count(), seen.len());
}

#[test]
fn writes_without_fsync_survive_a_crash_of_the_process() {
    let (dir, ports) = (tempfile::tempdir().expect("a directory"), Ports::free());
    let start = || Member::start(&balsa(), &dir.path().join("data"), ports, &["--unsafe-no-fsync"]);
    let runtime = client_runtime();
    let member = start();
    runtime.block_on(async {
        let mut client = connect(&ports.endpoint()).await;
        for n in 0..10 {
            client.put(key(n), "value", None).await.expect("the write is acknowledged");
        }
    });
    member.kill();
    let _member = start();
    let found = runtime.block_on(async {
        let mut client = connect(&ports.endpoint()).await;
        client.get("writer/", Some(GetOptions::new().with_prefix())).await.expect("a response").count()
    });
    assert_eq!(found, 10);
}
