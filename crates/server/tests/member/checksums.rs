//! A lone member never serves a damaged value, and keeps serving the others.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]
use std::os::unix::fs::FileExt;
use std::path::Path;

use etcd_client::{Client, WatchOptions};

use harness::server::{Server, eventually};
use harness::{PATIENT, Ports, WAIT_MAX, client_runtime, http_get};

const VALUE: &str = "the value that gets damaged";
const COMPARE: &str = "value(\"key/bad\") = \"x\"\n\nput result equal\n\nput result other\n\n";

/// Starts a member, and damages the value of `key/bad` after a successful read. The revision is then 4.
fn start_damaged(dir: &Path) -> Server {
    let server = Server::start(&dir.join("data"), &[]);
    server.ctl_ok(&["put", "key/bad", VALUE]);
    server.ctl_ok(&["put", "key/good", "intact"]);
    server.ctl_ok(&["put", "large", &"x".repeat(50_000)]);
    // A physical compaction commits the write buffer.
    server.ctl_ok(&["compact", "--physical", "1"]);
    assert_eq!(get(&server, "key/bad"), VALUE);

    let path = dir.join("data/member/snap/db");
    let bytes = std::fs::read(&path).unwrap();
    let file = std::fs::File::options().write(true).open(path).unwrap();
    for at in (0..bytes.len()).filter(|at| bytes[*at..].starts_with(VALUE.as_bytes())) {
        file.write_all_at(b"T", at as u64).unwrap();
    }
    server
}

fn get(server: &Server, key: &str) -> String {
    server.ctl_ok(&["get", key, "--print-value-only"]).trim_end().to_owned()
}

fn assert_refused(server: &Server, args: &[&str], input: &str) {
    let printed = server.ctl(&[&[PATIENT], args].concat(), input);
    assert_ne!(printed.code, Some(0), "{args:?}");
    assert!(printed.err.contains("etcdutl salvage"), "{args:?}: {}", printed.err);
}

fn wait_for_finding(server: &Server) {
    eventually("the member reports damage", || server.metric("balsa_data_damaged") == Some(1.0));
}

#[test]
fn requests_that_need_a_damaged_value_fail_with_the_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let server = start_damaged(dir.path());
    assert_refused(&server, &["get", "--prefix", "key/"], "");
    assert_refused(&server, &["get", "key/bad"], "");
    assert_refused(&server, &["txn"], "value(\"key/bad\") = \"x\"\n\nget key/good\n\n\n");

    wait_for_finding(&server);
    assert_refused(&server, &["get", "--from-key", "key/"], "");
    assert_refused(&server, &["txn"], COMPARE);
    assert_refused(&server, &["put", "key/bad", "--ignore-value"], "");
    assert_refused(&server, &["del", "key/bad", "--prev-kv"], "");
    assert_eq!(get(&server, "result"), "");
    assert_eq!(get(&server, "key/good"), "intact");
}

#[test]
fn first_write_that_depends_on_a_damaged_value_is_refused() {
    let writes: [(&[&str], &str); 3] = [
        (&["txn"], COMPARE),
        (&["put", "key/bad", "--ignore-value"], ""),
        (&["put", "key/bad", "new", "--ignore-lease"], ""),
    ];
    for (args, input) in writes {
        let dir = tempfile::tempdir().unwrap();
        let server = start_damaged(dir.path());
        assert_refused(&server, args, input);
        server.ctl_ok(&["put", "key/good", "new"]);
    }
}

#[test]
fn first_write_that_returns_a_damaged_value_says_whether_it_was_executed() {
    let writes: [(&[&str], &str, &str); 3] = [
        (&["put", "key/bad", "new", "--prev-kv"], "", "new"),
        (&["del", "key/bad", "--prev-kv"], "", ""),
        (&["txn"], "\nget key/bad\nput key/bad new\n\n\n", "new"),
    ];
    for (args, input, value) in writes {
        let dir = tempfile::tempdir().unwrap();
        let server = start_damaged(dir.path());
        let printed = server.ctl(&[&[PATIENT], args].concat(), input);
        if printed.err.contains("the request was executed") {
            assert_eq!(get(&server, "key/bad"), value);
        } else {
            // On a slow machine, the check after the start finds the damage first.
            assert!(printed.err.contains("overwrite or delete"), "{args:?}: {}", printed.err);
            assert_refused(&server, &["get", "key/bad"], "");
        }
        wait_for_finding(&server);
        server.ctl_ok(&["put", "key/good", "new"]);
    }
}

#[test]
fn damaged_value_is_named_only_to_those_who_may_read_it() {
    let dir = tempfile::tempdir().unwrap();
    let server = start_damaged(dir.path());
    for command in [
        "user add root:secret",
        "user add writer:secret",
        "role add writer",
        "role grant-permission writer write key/bad",
        "user grant-role writer writer",
        "auth enable",
    ] {
        server.ctl_ok(&Vec::from_iter(command.split(' ')));
    }

    for (user, may_read) in [("--user=root:secret", true), ("--user=writer:secret", false)] {
        let refused = server.ctl(&[PATIENT, user, "put", "key/bad", "--ignore-value"], "").err;
        assert!(refused.contains("etcdutl salvage"), "{refused}");
        assert_eq!(refused.contains("key/bad"), may_read, "{refused}");

        wait_for_finding(&server);
        let status = server.ctl_ok(&[user, "endpoint", "status"]);
        assert_eq!(status.contains("key/bad"), may_read, "{status}");
    }
    server.wait_log(r#"key/bad\" at revision 2: overwrite or delete"#);
}

#[test]
fn watch_is_canceled_at_a_damaged_previous_value() {
    let dir = tempfile::tempdir().unwrap();
    let server = start_damaged(dir.path());
    server.ctl_ok(&["put", "key/bad", "new"]);
    client_runtime().block_on(async {
        let mut client = Client::connect([server.ports.endpoint()], None).await.unwrap();
        let options = WatchOptions::new().with_start_revision(5).with_prev_key();
        let mut stream = client.watch("key/bad", Some(options)).await.unwrap();
        loop {
            let response = tokio::time::timeout(WAIT_MAX, stream.message()).await.unwrap().unwrap().unwrap();
            assert!(response.events().is_empty());
            if response.canceled() {
                assert!(response.cancel_reason().contains("etcdutl salvage"), "{response:?}");
                break;
            }
        }
    });
}

#[test]
fn snapshot_with_a_damaged_value_fails_and_becomes_the_finding() {
    let dir = tempfile::tempdir().unwrap();
    let server = start_damaged(dir.path());
    let path = dir.path().join("snapshot");
    let printed = server.ctl(&["snapshot", "save", path.to_str().unwrap()], "");
    assert!(printed.err.contains("damaged"), "{}", printed.err);
    assert!(!path.exists());
    wait_for_finding(&server);
}

#[test]
fn member_serves_after_a_restart_and_is_healthy_once_the_damage_is_compacted() {
    let dir = tempfile::tempdir().unwrap();
    let server = start_damaged(dir.path());
    let ports: Ports = server.ports;
    assert_refused(&server, &["get", "key/bad"], "");
    wait_for_finding(&server);
    server.signal("TERM");
    server.end();

    let flags = [("feature-gates", "InitialCorruptCheck=true"), ("auto-repair", "true")];
    let server = Server::spawn(&dir.path().join("data"), ports, &flags);
    eventually("the member serves", || server.ctl(&["get", "key/good"], "").code == Some(0));
    server.ctl_ok(&["compact", "--physical", "4"]);
    assert_eq!(get(&server, "key/good"), "intact");
    assert_refused(&server, &["get", "key/bad"], "");

    server.ctl_ok(&["put", "key/bad", "new"]);
    server.ctl_ok(&["compact", "--physical", "5"]);
    assert_eq!(get(&server.wait_healthy(), "key/bad"), "new");
}

#[test]
fn new_database_is_fully_covered() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("data"), &[]);
    eventually("full coverage", || server.metric("balsa_data_checksummed_ratio") == Some(1.0));
    let page = http_get(server.ports.client, "/health?detailed=true").unwrap();
    assert!(page.contains("\"checksummed_percent\":100.0"), "{page}");
}
