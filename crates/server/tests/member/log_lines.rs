//! Checks that Balsa writes the log lines of etcd that programs and operators search for, with the same level, text and
//! fields. They are listed in `testdata/surface/log-lines.tsv`. If `ETCD_GO` names a Go etcd 3.7, it is compared with
//! the same table.
use harness::server::{Server, eventually};
use harness::{Member, Ports, etcdctl, go_etcd_3_5_1, http_get, run, servers_3_7};
use serde_json::Value;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Commands that cause log lines. Some fail on purpose.
const COMMANDS: &[&[&str]] = &[
    &["put", "a", "1"],
    &["put", "a", "2"],
    &["compaction", "3", "--physical"],
    &["user", "add", "root:r"],
    &["role", "add", "root"],
    &["user", "grant-role", "root", "root"],
    &["role", "add", "reader"],
    &["user", "add", "alice:secret"],
    &["user", "grant-role", "alice", "reader"],
    &["user", "grant-role", "alice", "reader"],
    &["role", "grant-permission", "reader", "readwrite", "a", "b"],
    &["role", "revoke-permission", "reader", "a", "b"],
    &["user", "passwd", "alice", "--interactive=false"],
    &["user", "revoke-role", "alice", "reader"],
    &["user", "delete", "alice"],
    &["role", "delete", "reader"],
    &["auth", "enable"],
    &["--user=root:r", "auth", "enable"],
    &["--user=root:r", "role", "delete", "root"],
    &["--user=root:r", "user", "delete", "root"],
    &["--user=root:r", "user", "revoke-role", "root", "root"],
    &["--user=root:wrong", "get", "a"],
    &["--user=root:r", "auth", "disable"],
    &["defrag"],
    &["member", "add", "other", "--learner", "--peer-urls=http://127.0.0.1:1"],
    &["member", "update", "OTHER", "--peer-urls=http://127.0.0.1:2"],
    &["member", "remove", "OTHER"],
];

/// Returns the log of a member that is started twice.
fn log_of(server: &Path) -> Vec<Value> {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (data, ports) = (dir.path().join("data"), Ports::free());
    let member = Member::start(server, &data, ports, &[] as &[&str]);
    let endpoint = format!("--endpoints={}", ports.endpoint());
    let ctl = |args: &[&str]| {
        let all = [&[endpoint.as_str()], args].concat();
        let new_password = "new\n"; // for `user passwd`
        String::from_utf8_lossy(&run(etcdctl(), &all, new_password).out).into_owned()
    };
    let mut other = String::new();
    for command in COMMANDS {
        let filled: Vec<&str> =
            command.iter().map(|word| if *word == "OTHER" { other.as_str() } else { word }).collect();
        let printed = ctl(&filled);
        if command.starts_with(&["member", "add"]) {
            // One in sixteen ids has fewer digits, and is padded with spaces.
            let id = printed.split_whitespace().nth(1);
            id.expect("the id of the member that was added").clone_into(&mut other);
        }
    }
    let saved = dir.path().join("saved");
    ctl(&["snapshot", "save", &saved.display().to_string()]);
    http_get(ports.client, "/readyz?exclude=nonsense").expect("a response");
    // The lines about the compaction are written after the response.
    eventually("the compaction is logged", || {
        std::fs::read_to_string(&member.log).is_ok_and(|log| log.contains("storing new hash"))
    });
    member.stop();
    Member::start(server, &data, ports, &[] as &[&str]).stop();
    let text = std::fs::read_to_string(data.with_extension("log")).expect("the log");
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// Returns the text of a line. Ids and numbers in raft's lines are masked.
fn masked(line: &Value) -> String {
    let text = line["msg"].as_str().unwrap_or_default();
    if line["logger"] != "raft" {
        return text.to_owned();
    }
    let mask = |word: &str| {
        if word.len() > 8 && word.bytes().all(|b| b.is_ascii_hexdigit()) {
            "<id>".to_owned()
        } else if !word.is_empty() && word.bytes().all(|b| b.is_ascii_digit()) {
            "<n>".to_owned()
        } else {
            word.to_owned()
        }
    };
    let cut = text.split_inclusive(|c: char| !c.is_ascii_alphanumeric());
    cut.map(|part| {
        let word = part.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        mask(word) + &part[word.len()..]
    })
    .collect()
}

/// Returns the rows of the table that are missing in the log.
fn missing(log: &[Value]) -> Vec<&'static str> {
    let has = |row: &&str| {
        let cells: Vec<&str> = row.split('\t').collect();
        let [level, message, fields] = cells[..] else { panic!("{row:?}") };
        log.iter().any(|line| {
            let fields = fields.split(',').filter(|field| !field.is_empty());
            line["level"] == level && masked(line) == message && fields.clone().all(|f| !line[f].is_null())
        })
    };
    let table = include_str!("../../testdata/surface/log-lines.tsv");
    table.lines().filter(|row| !row.starts_with('#')).filter(|row| !has(row)).collect()
}

#[test]
fn log_contains_the_lines_of_etcd_with_their_fields() {
    for server in servers_3_7() {
        assert_eq!(missing(&log_of(&server)), [""; 0], "{}", server.display());
    }
}

#[test]
fn start_logs_a_repaired_wal_and_the_end_of_an_interrupted_compaction() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let data = dir.path().join("data");
    let server =
        Server::start(&data, &[("compaction-batch-limit", "1"), ("compaction-sleep-interval", "1h")]);
    for _ in 0..5 {
        server.ctl_ok(&["put", "a", "1"]);
    }
    server.ctl_ok(&["compaction", "6"]);
    server.signal("-TERM");
    let (_, _, log) = server.end();
    assert!(!log.contains("finished scheduled compaction"), "{log}");
    let segment = data.join("member/wal/0000000000000000-0000000000000000.wal");
    let segment = std::fs::File::options().write(true).open(segment).expect("the segment");
    segment.write_all_at(b"a later sector", 8192).expect("a write");

    let log = Server::start(&data, &[]).wait_log("finished scheduled compaction");
    assert!(log.contains("resume scheduled compaction") && log.contains("repaired WAL"), "{log}");
}

#[test]
#[ignore = "external: Go etcd"]
fn keys_of_the_v2_api_in_the_log_or_in_a_snapshot_are_dropped_only_on_request() {
    let go = go_etcd_3_5_1();
    for (snapshot_count, writes_key) in [(1000, true), (1, true), (1, false)] {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (data, ports) = (dir.path().join("data"), Ports::free());
        let flags = ["--enable-v2", &format!("--snapshot-count={snapshot_count}")];
        let old = Member::start(&go.etcd, &data, ports, &flags);
        if writes_key {
            let url = format!("http://127.0.0.1:{}/v2/keys/a", ports.client);
            assert_eq!(run("curl".as_ref(), &["-f", "--noproxy", "*", "-XPUT", &url], "").code, Some(0));
        }
        for _ in 0..3 {
            run(etcdctl(), &["--endpoints", &ports.endpoint(), "put", "a", "1"], "");
        }
        old.stop();
        std::fs::remove_file(data.with_extension("log")).expect("the log of Go etcd");
        let etcdutl = ::cluster::reference::etcdutl(etcdctl());
        // An operator may use the stop for a defragmentation.
        assert_eq!(run(&etcdutl, &["defrag", "--data-dir", &data.display().to_string()], "").code, Some(0));
        let checked = run(&etcdutl, &["check", &data.display().to_string()], "");
        assert_eq!(String::from_utf8_lossy(&checked.out).contains("keys of the v2 API"), writes_key);

        let database = || std::fs::read(data.join("member/snap/db")).expect("the database");
        if writes_key {
            let before = database();
            let refused = Server::spawn(&data, ports, &[]);
            refused.wait_log("--v2-deprecation=write-only-drop-data");
            refused.end();
            assert!(database() == before, "the refused start has changed the database");
        }

        let consent = writes_key.then_some(("v2-deprecation", "write-only-drop-data"));
        let server = Server::spawn(&data, ports, consent.as_slice());
        let log = server.wait_log("ready to serve client requests");
        assert_eq!(log.contains("dropping keys of the v2 API"), writes_key, "{log}");
        server.signal("-TERM");
        server.end();
        Server::spawn(&data, ports, &[]).wait_healthy();
    }
}
