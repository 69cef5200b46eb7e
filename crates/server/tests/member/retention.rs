//! Removal of old log segments, log files and tokens.
use etcd_client::{
    Client, CompactionOptions, ConnectOptions, DeleteOptions, EventType, Txn, TxnOp, WatchOptions,
};
use harness::server::{Server, eventually};
use std::path::Path;
use std::time::{Duration, Instant};

fn names(dir: &Path, ending: &str) -> Vec<String> {
    let entries = std::fs::read_dir(dir).expect("a directory").flatten();
    let all = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    all.filter(|name| name.ends_with(ending)).collect()
}

async fn client(server: &Server, options: Option<ConnectOptions>) -> Client {
    Client::connect([server.ports.endpoint()], options).await.expect("a client")
}

#[tokio::test]
async fn max_wals_limits_the_number_of_log_segments() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let flags = [("max-wals", "2"), ("snapshot-count", "10"), ("unsafe-no-fsync", "true")];
    let server = Server::start(&data, &flags);
    let mut client = client(&server, None).await;
    let wals = data.join("member/wal");
    // A segment has 64 MB, so that seven are created.
    for n in 0..280 {
        client.put("k", vec![b'v'; 1_500_000], None).await.unwrap_or_else(|e| panic!("put {n}: {e}"));
    }
    eventually("two segments are left", || names(&wals, ".wal").len() == 2);
    assert!(
        names(&wals, ".wal").iter().all(|name| name.as_str() > "0000000000000004"),
        "the newest segments are kept"
    );
}

#[tokio::test]
async fn unused_token_expires_after_auth_token_ttl() {
    const TTL: Duration = Duration::from_secs(2);
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&dir.path().join("data"), &[("auth-token-ttl", "2"), ("bcrypt-cost", "4")]);
    for args in [
        &["user", "add", "root:r"][..],
        &["role", "add", "root"],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        server.ctl_ok(args);
    }
    let log_in = || client(&server, Some(ConnectOptions::new().with_user("root", "r")));
    let mut used_at = Instant::now();
    let mut root = log_in().await;
    // Uses the token for longer than its TTL.
    for _ in 0..12 {
        tokio::time::sleep(TTL / 8).await;
        let now = Instant::now();
        if let Err(error) = root.get("k", None).await {
            // On a slow machine, the time between two requests may exceed the TTL.
            assert!(used_at.elapsed() >= TTL, "a token that was used within its TTL: {error}");
            root = log_in().await;
        }
        used_at = now;
    }
    tokio::time::sleep(TTL).await;
    let error = root.get("k", None).await.expect_err("an expired token").to_string();
    assert!(error.contains("etcdserver: invalid auth token"), "{error}");
}

#[test]
fn lines_below_the_log_level_are_not_written() {
    let dir = tempfile::tempdir().expect("a directory");
    for (level, has, has_not) in [
        ("info", "\"level\":\"info\"", "\"level\":\"debug\""),
        ("warn", "\"level\":\"warn\"", "\"level\":\"info\""),
        ("error", "", "\"level\":\"warn\""), // a normal start logs no errors
    ] {
        let server = Server::start(&dir.path().join(level), &[("log-level", level)]);
        let log = server.wait_log(has);
        assert!(!log.contains(has_not), "{level}: {log}");
    }
}

#[test]
fn full_log_file_is_rotated() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("etcd.log");
    let full = "x".repeat(1 << 20);
    std::fs::write(&file, &full).expect("a full file");
    let path = file.display().to_string();
    let _server = Server::start(
        &dir.path().join("data"),
        &[
            ("log-outputs", &path),
            ("enable-log-rotation", "true"),
            ("log-rotation-config-json", r#"{"maxsize":1}"#),
        ],
    );
    let rotated: Vec<String> =
        names(dir.path(), ".log").into_iter().filter(|name| name.starts_with("etcd-2")).collect();
    assert_eq!(rotated.len(), 1, "{rotated:?}");
    assert_eq!(std::fs::read_to_string(dir.path().join(&rotated[0])).expect("the old file"), full);
    eventually("lines in the new file", || {
        std::fs::read_to_string(&file).is_ok_and(|new| new.contains("ready to serve") && !new.contains("xx"))
    });
}

#[tokio::test]
async fn large_delete_has_an_event_for_each_key_and_is_durable() {
    const KEYS: usize = 1000;
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let server = Server::start(&data, &[]);
    let mut client = client(&server, None).await;
    for n in 0..KEYS / 100 {
        let puts: Vec<_> =
            (0..100).map(|m| TxnOp::put(format!("k{:04}", n * 100 + m), n.to_string(), None)).collect();
        client.txn(Txn::new().and_then(puts)).await.expect("puts");
    }
    let options = WatchOptions::new().with_prefix().with_prev_key();
    let mut stream = client.watch("k", Some(options)).await.expect("a watch");
    // `watch` returns before the member has created the watcher.
    assert!(stream.message().await.expect("the stream").expect("a response").created());
    let deleted = client.delete("k", Some(DeleteOptions::new().with_prefix())).await.expect("a delete");
    assert_eq!(deleted.deleted(), KEYS as i64);
    client.put("k0500", "again", None).await.expect("a put");
    let mut keys = Vec::new();
    while keys.len() <= KEYS {
        let response = stream.message().await.expect("the stream").expect("a response");
        for event in response.events() {
            let (kv, before) = (event.kv().expect("a key"), event.prev_kv());
            assert_eq!(before.is_some(), event.event_type() == EventType::Delete);
            keys.push(kv.key_str().expect("text").to_owned());
        }
    }
    let expected = (0..KEYS).chain([500]).map(|n| format!("k{n:04}"));
    assert!(keys.iter().eq(&expected.collect::<Vec<_>>()), "{keys:?}");
    assert_eq!(server.metric("etcd_mvcc_delete_total"), Some(1.0));
    assert_eq!(server.metric("etcd_debugging_mvcc_keys_total"), Some(1.0));
    server.signal("-KILL");
    server.end();
    let server = Server::start(&data, &[]);
    assert_eq!(server.ctl_ok(&["get", "--prefix", "k"]), "k0500\nagain\n");
}

#[tokio::test]
async fn snapshot_file_is_written_each_time_the_snapshot_count_is_exceeded() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let server = Server::start(&data, &[("snapshot-count", "5")]);
    let mut client = client(&server, None).await;
    for n in 0..40 {
        client.put("k", format!("{n}"), None).await.expect("put");
    }
    // The same indexes as in etcd, regardless of the speed of the writes, because few entries are applied together.
    let has_all_snapshots = || {
        let mut names = names(&data.join("member/snap"), ".snap");
        names.sort();
        let index = |name: &String| u64::from_str_radix(name.get(17..33)?, 16).ok();
        let indexes: Vec<u64> = std::iter::once(0).chain(names.iter().filter_map(index)).collect();
        indexes.len() > 6 && indexes.windows(2).all(|pair| (6..=8).contains(&(pair[1] - pair[0])))
    };
    eventually("a snapshot file every 6 to 8 entries", has_all_snapshots);
}

#[tokio::test]
async fn member_accepts_writes_again_after_compaction_and_defragmentation() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&dir.path().join("data"), &[("quota-backend-bytes", "4000000")]);
    let mut client = client(&server, None).await;
    let (mut count, long) = (0, vec![b'x'; 200_000]);
    while client.put(format!("k{count}"), long.clone(), None).await.is_ok() {
        count += 1;
        assert!(count < 100, "the quota is never reached");
    }
    let in_use = || server.metric("etcd_mvcc_db_total_size_in_use_in_bytes").expect("a size");
    let full = in_use();
    let deleted = client.delete("k", Some(DeleteOptions::new().with_prefix())).await.expect("delete");
    let revision = deleted.header().expect("header").revision();
    client.compact(revision, Some(CompactionOptions::new().with_physical())).await.expect("compact");
    assert!(in_use() < full / 50.0, "{} bytes of {full} are in use", in_use());
    server.ctl_ok(&["defrag"]);
    server.ctl_ok(&["alarm", "disarm"]);
    client.put("k", long, None).await.expect("a put after the defragmentation");
}
