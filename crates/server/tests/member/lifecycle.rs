//! Signals, restarts, a data directory or port in use, notification of systemd, and a full disk.

use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use cluster::process;
use harness::server::{Invocation, Server, eventually, location_flags};
use harness::{Ports, WAIT_MAX};

/// Returns the messages of all log lines, which must be JSON with level, ts, caller and msg.
fn messages(log: &str) -> Vec<String> {
    let message = |line: &str| -> String {
        let fields: serde_json::Value = serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
        for key in ["level", "ts", "caller", "msg"] {
            assert!(fields[key].as_str().is_some_and(|text| !text.is_empty()), "{key} is missing: {line}");
        }
        fields["msg"].as_str().unwrap_or_default().to_owned()
    };
    log.lines().map(message).collect()
}

fn assert_in_order(messages: &[String], expected: &[&str]) {
    let mut rest = messages.iter();
    for message in expected {
        assert!(rest.any(|m| m == message), "{message:?} is missing or too early in {messages:#?}");
    }
}

#[test]
fn signal_ends_the_process_and_a_restart_has_all_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let ports = Ports::free();
    for (round, (name, number)) in [("-TERM", 15), ("-INT", 2)].into_iter().enumerate() {
        let server = Server::spawn(&data, ports, &[]).wait_healthy();
        for before in 0..round {
            assert_eq!(server.ctl_ok(&["get", "--print-value-only", &format!("k{before}")]), "v\n");
        }
        server.ctl_ok(&["put", &format!("k{round}"), "v"]);
        server.signal(name);
        let (code, signal, log) = server.end();
        assert_eq!((code, signal), (None, Some(number)), "{log}");
        let signal_field = if number == 15 { r#""signal":"terminated""# } else { r#""signal":"interrupt""# };
        assert!(log.contains(signal_field), "{log}");
    }
}

/// Like Go etcd 3.7.1, which stops at SIGTERM and SIGINT, and ends at SIGHUP without cleanup.
#[test]
fn other_signals_are_ignored() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    for signal in [10, 12, 13, 14, 17, 18].into_iter().chain(23..=30).chain(35..=64) {
        server.signal(&format!("-{signal}"));
        assert!(harness::http_get(server.ports.client, "/health").is_some(), "signal {signal}");
    }
    server.signal("-HUP");
    let (code, signal, log) = server.end();
    assert_eq!((code, signal), (None, Some(1)), "{log}");
}

#[test]
fn important_log_lines_have_the_same_order_as_in_etcd() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let server = Server::start(&data, &[]);
    server.wait_log("serving client traffic insecurely");
    server.wait_log("set initial cluster version");
    server.signal("-TERM");
    let (_, _, log) = server.end();
    let messages = messages(&log);
    assert_in_order(
        &messages,
        &[
            "Running: ",
            "configuring peer listeners",
            "configuring client listeners",
            "starting an etcd server",
            "opened backend db",
            "starting etcd server",
            "serving peer traffic",
            "now serving peer/client/metrics",
            "published local member to cluster through raft",
            "ready to serve client requests",
            "serving client traffic insecurely; this is strongly discouraged!",
            "received signal; shutting down",
            "closing etcd server",
            "skipped leadership transfer for single voting member cluster",
            "closed etcd server",
        ],
    );
    assert!(messages.contains(&"set initial cluster version".to_owned()), "{messages:#?}");
}

#[test]
fn systemd_is_notified_when_the_member_is_ready() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    let (data, ports) = (dir.path().join("data"), Ports::free());
    let mut invocation = Invocation::flags(&location_flags(&data, ports));
    invocation.env.push(("NOTIFY_SOCKET".into(), path.display().to_string()));
    let server = Server::run(&data, ports, &invocation);
    let mut message = [0; 64];
    let length = socket.recv(&mut message).expect("a datagram");
    assert_eq!(&message[..length], b"READY=1");
    let server = server.wait_healthy();
    server.wait_log("successfully notified init daemon");
}

#[test]
fn second_process_with_the_same_directory_waits_for_the_first() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let first = Server::start(&data, &[]);
    first.ctl_ok(&["put", "k", "v"]);
    let second = Server::spawn(
        &data,
        Ports { client: harness::free_port(), ..first.ports },
        &[("listen-peer-urls", &format!("http://127.0.0.1:{}", harness::free_port()))],
    );
    let page = |path| harness::http_get(second.ports.client, path).unwrap_or_default();
    harness::server::eventually("the second process is alive", || page("/livez") == "ok\n");
    assert!(page("/readyz").starts_with("not ready: this member is opening its data directory"));
    assert!(page("/health").contains(r#""health":"false""#));
    assert_eq!(first.ctl_ok(&["get", "--print-value-only", "k"]), "v\n");
    first.signal("-TERM");
    first.end();
    let second = second.wait_healthy();
    assert_eq!(second.ctl_ok(&["get", "--print-value-only", "k"]), "v\n");
}

#[test]
fn process_that_waits_for_a_directory_ends_at_a_signal() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let first = Server::start(&data, &[]);
    let peer = format!("http://127.0.0.1:{}", harness::free_port());
    let ports = Ports { client: harness::free_port(), ..first.ports };
    let second = Server::spawn(&data, ports, &[("listen-peer-urls", &peer)]);
    second.wait_log("configuring client listeners");
    std::thread::sleep(Duration::from_millis(300));
    second.signal("-TERM");
    let (code, signal, log) = second.end();
    assert_eq!((code, signal), (None, Some(15)), "{log}");
}

#[test]
fn port_in_use_has_the_same_error_as_in_etcd() {
    let dir = tempfile::tempdir().expect("a directory");
    for by_name in [false, true] {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let client = taken.local_addr().expect("bound").port();
        let host = if by_name { "localhost" } else { "127.0.0.1" };
        let url = format!("http://{host}:{client}");
        let data = dir.path().join(host);
        let ports = Ports { client, peer: harness::free_port() };
        let (code, _, log) = Server::spawn(&data, ports, &[("listen-client-urls", &url)]).end();
        assert_eq!(code, Some(1), "{log}");
        let last: serde_json::Value = serde_json::from_str(log.lines().last().unwrap_or("")).expect("a line");
        let error = last["error"].as_str().unwrap_or_default().to_owned();
        assert_eq!((last["level"].as_str(), last["msg"].as_str()), (Some("fatal"), Some("discovery failed")));
        assert_eq!(
            error.replace("localhost", "127.0.0.1"),
            format!("listen tcp 127.0.0.1:{client}: bind: address already in use")
        );
    }
}

#[test]
fn bus_error_is_logged_and_makes_the_next_start_read_the_database() {
    const SIGBUS: i32 = 7;
    let dir = tempfile::tempdir().expect("a directory");
    let (ports, marker) = (Ports::free(), dir.path().join("member/bus-error"));
    let server = Server::spawn(dir.path(), ports, &[]).wait_healthy();
    server.signal("BUS");
    let (_, signal, log) = server.end();
    assert_eq!(signal, Some(SIGBUS), "{log}");
    assert!(log.contains("a part of the database cannot be read") && log.contains("--auto-repair"), "{log}");
    assert!(marker.exists());

    // Reading the first bytes of this file fails as on a bad sector.
    let (db, intact) = (dir.path().join("member/snap/db"), dir.path().join("intact"));
    std::fs::rename(&db, &intact).expect("a moved file");
    std::os::unix::fs::symlink("/proc/self/mem", &db).expect("a link");
    let error = backend::check_sectors(&disk::OsDisk, &db).expect_err("an unreadable file");
    assert!(matches!(error, backend::Error::Damaged { page: 0, .. }), "{error}");

    std::fs::rename(&intact, &db).expect("a moved file");
    let _server = Server::spawn(dir.path(), ports, &[]).wait_healthy();
    assert!(!marker.exists());
}

/// A small file system, if this process may mount one.
struct SmallDisk<'a>(&'a Path);

impl SmallDisk<'_> {
    fn mount(at: &Path) -> Option<SmallDisk<'_>> {
        std::fs::create_dir(at).ok()?;
        let mounted =
            process::command("mount").args(["-t", "tmpfs", "-o", "size=200m", "tmpfs"]).arg(at).status();
        mounted.is_ok_and(|status| status.success()).then_some(SmallDisk(at))
    }
}

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        let _ = process::command("umount").arg(self.0).status();
    }
}

#[test]
#[ignore = "external: root"]
fn member_with_a_full_disk_ends_with_an_error_and_keeps_its_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let mount = dir.path().join("small");
    let _disk = SmallDisk::mount(&mount).expect("the right to mount a tmpfs");
    // Only the data directory is on the small disk. Standard error goes to a file outside of it.
    let (data, ports, filler) = (dir.path().join("data"), Ports::free(), mount.join("filler"));
    std::os::unix::fs::symlink(&mount, &data).expect("a link");
    let server = Server::spawn(&data, ports, &[]).wait_healthy();
    let value = "v".repeat(1_000_000);
    fill(&filler);
    let mut stored = 0;
    // Some writes still fit into the allocated space of the segment and the database.
    for n in 0..200 {
        if server.ctl(&["--command-timeout=3s", "put", &format!("k{n:03}")], &value).code != Some(0) {
            break;
        }
        stored += 1;
    }
    let (code, _, log) = server.end();
    assert_eq!(code, Some(1), "{log}");
    let last = log.lines().last().unwrap_or("");
    assert!(last.contains(r#""level":"fatal""#) && last.contains("No space left on device"), "{last}");
    std::fs::remove_file(&filler).expect("a deleted file");
    let server = Server::spawn(&data, ports, &[]).wait_healthy();
    let keys = server.ctl_ok(&["get", "--prefix", "k", "--keys-only"]);
    let kept: Vec<&str> = keys.lines().filter(|line| !line.is_empty()).collect();
    assert!(kept.len() >= stored && stored > 0, "{} of {stored} left", kept.len());
    eventually("writes succeed again", || server.ctl(&["put", "after", "v"], "").code == Some(0));
}

/// Fills the file system.
fn fill(path: &Path) {
    use std::io::Write;
    let mut file = std::fs::File::create(path).expect("a file");
    let block = vec![0; 64 << 10];
    while file.write_all(&block).is_ok() {}
}

#[test]
fn defragmentation_finishes_a_pausing_compaction() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let flags = [("compaction-batch-limit", "1"), ("compaction-sleep-interval", "1h")];
    let server = Server::start(&dir.path().join("data"), &flags);
    for _ in 0..5 {
        server.ctl_ok(&["put", "a", "1"]);
    }
    server.ctl_ok(&["compaction", "6"]);
    server.ctl_ok(&["defrag"]);
    server.wait_log("finished scheduled compaction");
}
