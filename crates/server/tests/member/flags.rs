//! Effects of flags, given as arguments, environment variables and in a configuration file.

use std::io::{Read, Write};
use std::path::Path;
use std::time::Duration;

use cluster::http::Request;
use cluster::process;
use harness::server::{Invocation, Server, eventually, location_flags};
use harness::{Member, Ports, balsa, http_get, run};

/// Returns flags with unusual values, and their type in the configuration file.
fn unusual_flags(dir: &Path, metrics: u16) -> Vec<(&'static str, String, Kind)> {
    let path = |name: &str| dir.join(name).display().to_string();
    vec![
        ("wal-dir", path("log-of-its-own"), Kind::Text),
        ("max-txn-ops", "2".into(), Kind::Bare),
        ("max-request-bytes", "2000".into(), Kind::Bare),
        ("election-timeout", "3000".into(), Kind::Bare),
        ("bcrypt-cost", "4".into(), Kind::Bare),
        ("snapshot-count", "10".into(), Kind::Bare),
        ("max-snapshots", "1".into(), Kind::Bare),
        ("listen-metrics-urls", format!("http://127.0.0.1:{metrics}"), Kind::Text),
        ("quota-backend-bytes", "123456789".into(), Kind::Bare),
        ("cors", "http://allowed.example:80".into(), Kind::Text),
        ("host-whitelist", "127.0.0.1,allowed.example".into(), Kind::Text),
        ("max-concurrent-streams", "7".into(), Kind::Bare),
        ("grpc-keepalive-interval", "1s".into(), Kind::Nanoseconds(1_000_000_000)),
        ("grpc-keepalive-timeout", "1s".into(), Kind::Nanoseconds(1_000_000_000)),
        ("warning-unary-request-duration", "1ns".into(), Kind::Nanoseconds(1)),
        ("warning-apply-duration", "1ns".into(), Kind::Nanoseconds(1)),
        ("watch-progress-notify-interval", "500ms".into(), Kind::Nanoseconds(500_000_000)),
        ("feature-gates", "PriorityRequest=true".into(), Kind::Text),
        ("unsafe-no-fsync", "true".into(), Kind::Bare),
        ("emulated-version", "3.6".into(), Kind::Text),
        ("log-outputs", path("lines.log"), Kind::List),
        ("log-format", "console".into(), Kind::Text),
    ]
}

/// Type of a value in the configuration file.
enum Kind {
    Text,
    Bare,
    List,
    Nanoseconds(u64),
}

#[derive(Clone, Copy, Debug)]
enum Source {
    Arguments,
    Environment,
    File,
}

fn start(dir: &Path, source: Source, metrics: u16) -> Server {
    let (data, ports) = (dir.join("data"), Ports::free());
    let mut all: Vec<(&str, String, Kind)> =
        location_flags(&data, ports).into_iter().map(|(name, value)| (name, value, Kind::Text)).collect();
    all.extend(unusual_flags(dir, metrics));
    let mut invocation = Invocation::default();
    match source {
        Source::Arguments => {
            invocation.args = all.iter().map(|(name, value, _)| format!("--{name}={value}").into()).collect();
        }
        Source::Environment => {
            let variable = |name: &str| format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
            invocation.env = all.iter().map(|(name, value, _)| (variable(name), value.clone())).collect();
        }
        Source::File => {
            let line = |(name, value, kind): &(&str, String, Kind)| match kind {
                Kind::Text => format!("{name}: \"{value}\"\n"),
                Kind::Bare => format!("{name}: {value}\n"),
                Kind::List => format!("{name}: [\"{value}\"]\n"),
                Kind::Nanoseconds(number) => format!("{name}: {number}\n"),
            };
            let file = dir.join("etcd.yaml");
            std::fs::write(&file, all.iter().map(line).collect::<String>()).expect("a file");
            invocation.args = vec!["--config-file".into(), file.into(), "--max-txn-ops=99".into()];
        }
    }
    let server = Server::run(&data, ports, &invocation);
    eventually("the metrics listener responds", || {
        http_get(metrics, "/metrics").is_some_and(|page| page.contains("etcd_server_has_leader"))
    });
    server
}

fn count(dir: &Path, ending: &str) -> usize {
    let names = std::fs::read_dir(dir).map(|entries| entries.flatten().map(|e| e.file_name())).into_iter();
    names.flatten().filter(|name| name.to_string_lossy().ends_with(ending)).count()
}

/// Returns the head of the response, in lower case, to a request with these headers.
fn http_response(server: &Server, headers: &[(&str, &str)]) -> String {
    let response = Request::new("GET", "/version").headers(headers).send(server.ports.client, b"");
    response.expect("a response").head.to_lowercase()
}

/// Opens an HTTP/2 connection. Returns the payload of the first frame whose type and payload satisfy `is_wanted`.
fn wait_for_frame(server: &Server, is_wanted: impl Fn(u8, &[u8]) -> bool) -> Vec<u8> {
    let mut stream = server.connect();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").expect("a preface");
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).expect("a frame");
        let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
        stream.read_exact(&mut payload).expect("a payload");
        if is_wanted(head[3], &payload) {
            return payload;
        }
    }
}

fn check_effects(source: Source) {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    let metrics = harness::free_port();
    let server = start(dir, source, metrics);
    let refused = |args: &[&str], input: &str, reason: &str| {
        let printed = server.ctl(args, input);
        assert!(
            printed.code != Some(0) && printed.err.contains(reason),
            "{source:?}: {args:?}: {}",
            printed.err
        );
    };
    refused(&["txn"], "\nput a 1\nput b 1\nput c 1\n\n\n", "etcdserver: too many operations in txn request");
    refused(&["put", "big", &"v".repeat(2500)], "", "etcdserver: request is too large");
    assert!(
        server.ctl_ok(&["lease", "grant", "1"]).contains("TTL(5s)"),
        "the minimum TTL is 1.5 election timeouts, rounded up"
    );

    assert!(count(&dir.join("log-of-its-own"), ".wal") > 0 && !dir.join("data/member/wal").exists());
    assert!(http_get(metrics, "/metrics").is_some_and(|page| page.contains("etcd_server_has_leader 1")));
    assert!(http_get(metrics, "/version").is_some_and(|body| body.contains("404")));
    assert_eq!(server.metric("etcd_server_quota_backend_bytes"), Some(123_456_789.0));
    let gate = r#"etcd_server_feature_enabled{name="PriorityRequest",stage="ALPHA"}"#;
    assert_eq!(server.metric(gate), Some(1.0));
    assert_eq!(server.metric("etcd_disk_wal_fsync_duration_seconds_count"), Some(0.0), "--unsafe-no-fsync");
    assert!(http_get(server.ports.client, "/version").is_some_and(|v| v.contains(r#""etcdserver":"3.6."#)));

    let allowed = http_response(&server, &[("Host", "127.0.0.1"), ("Origin", "http://allowed.example:80")]);
    assert!(allowed.contains("access-control-allow-origin: http://allowed.example:80"), "{allowed}");
    assert!(http_response(&server, &[("Host", "allowed.example:80")]).starts_with("http/1.1 200"));
    let other = http_response(&server, &[("Host", "allowed.example:80"), ("Origin", "http://other.example")]);
    assert!(other.starts_with("http/1.1 403") && !other.contains("access-control-allow-origin"), "{other}");
    assert!(http_response(&server, &[("Host", "evil.example")]).starts_with("http/1.1 421"));

    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    let settings = wait_for_frame(&server, |kind, payload| kind == SETTINGS && !payload.is_empty());
    assert!(settings.chunks(6).any(|s| s == [0, 3, 0, 0, 0, 7]), "--max-concurrent-streams: {settings:?}");
    wait_for_frame(&server, |kind, _| kind == PING);

    let endpoint = server.ports.endpoint();
    let watch = ["--endpoints", &endpoint, "watch", "--progress-notify", "idle"];
    let printed = harness::run_until(harness::etcdctl(), &watch, 1);
    assert!(String::from_utf8_lossy(&printed.out).contains("progress notify"), "{printed:?}");

    for n in 0..40 {
        server.ctl_ok(&["put", &format!("k{n}"), "v"]);
    }
    let snapshots = dir.join("data/member/snap");
    eventually("snapshots are taken", || count(&snapshots, ".snap") > 1);
    server.ctl_ok(&["user", "add", "somebody:password"]);
    let database = snapshots.join("db");
    eventually("a hash of cost 4", || {
        // Searching the text is faster than searching bytes, because this test is not optimised.
        std::fs::read(&database).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains("$2a$04$"))
    });
    let lines = || std::fs::read_to_string(dir.join("lines.log")).expect("the log file");
    for text in [
        r#""suffix": "snap", "max": 1,"#,
        "\twarn\t",
        "\trequest stats\t",
        "\tapply request took too long\t",
        "\tsaved snapshot to disk\t",
    ] {
        eventually(&format!("{source:?}: {text:?} is logged"), || lines().contains(text));
    }
}

#[test]
fn flags_take_effect_as_arguments() {
    check_effects(Source::Arguments);
}

#[test]
fn flags_take_effect_as_variables() {
    check_effects(Source::Environment);
}

#[test]
fn flags_take_effect_in_the_configuration_file_which_replaces_arguments() {
    check_effects(Source::File);
}

#[test]
fn writes_beyond_the_quota_are_refused_and_raise_the_alarm() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&dir.path().join("data"), &[("quota-backend-bytes", "400000")]);
    let value = "v".repeat(60_000);
    let refused = (0..40).find_map(|n| {
        let put = server.ctl(&["put", &format!("k{n}")], &value);
        (put.code != Some(0)).then_some(put.err)
    });
    assert!(
        refused.as_deref().is_some_and(|e| e.contains("etcdserver: mvcc: database space exceeded")),
        "{refused:?}"
    );
    assert!(server.ctl_ok(&["alarm", "list"]).contains("alarm:NOSPACE"));
}

#[test]
fn log_contains_the_effective_quota_and_warns_of_a_large_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = |quota: &str| {
        Server::start(&dir.path().join(quota), &[("quota-backend-bytes", quota)])
            .wait_log("ready to serve client requests")
    };
    let (usual, large) = (log("0"), log("8589934593"));
    assert!(usual.contains(r#""quota-backend-bytes":2147483648,"#), "{usual}");
    let warning =
        r#""msg":"quota exceeds the maximum value","quota-name":"v3-applier","quota-size-bytes":8589934593"#;
    assert!(large.contains(warning) && !usual.contains("exceeds"), "{large}");
}

#[test]
fn periodic_compaction_removes_old_revisions() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&dir.path().join("data"), &[("auto-compaction-retention", "1s")]);
    server.ctl_ok(&["put", "k", "old"]);
    server.ctl_ok(&["put", "k", "new"]);
    eventually("the old revision is gone", || {
        server.ctl(&["get", "k", "--rev=2"], "").err.contains("required revision has been compacted")
    });
}

const COMMITS: &str = "etcd_disk_backend_commit_duration_seconds_count";

/// Puts a key, and waits until the number of commits of the database has increased.
fn put_and_wait_for_commit(server: &Server, key: &str) {
    let before = server.metric(COMMITS).expect("the metric");
    server.ctl_ok(&["put", key, "v"]);
    eventually("a commit", || server.metric(COMMITS).is_some_and(|commits| commits > before));
}

#[test]
fn batch_limit_and_interval_determine_commits() {
    let dir = tempfile::tempdir().expect("a directory");
    let start = |limit: &str| {
        let flags = [("backend-batch-interval", "1h"), ("backend-batch-limit", limit)];
        Server::start(&dir.path().join(limit), &flags)
    };
    let server = start("1");
    for n in 0..5 {
        put_and_wait_for_commit(&server, &format!("k{n}"));
    }

    let server = start("0");
    let before = server.metric(COMMITS).expect("the metric");
    for n in 0..5 {
        server.ctl_ok(&["put", &format!("k{n}"), "v"]);
    }
    // Longer than the default interval.
    std::thread::sleep(Duration::from_millis(200));
    assert_eq!(server.metric(COMMITS), Some(before), "no commit before the interval ends");
}

#[test]
fn http_can_have_a_separate_port() {
    let dir = tempfile::tempdir().expect("a directory");
    let (data, http, ports) = (dir.path().join("data"), harness::free_port(), Ports::free());
    let url = format!("http://127.0.0.1:{http}");
    let server = Server::spawn(&data, ports, &[("listen-client-http-urls", &url)]);
    eventually("health", || http_get(http, "/health").is_some_and(|body| body.contains("true")));
    assert!(
        http_get(ports.client, "/health").is_none_or(|body| !body.contains("true")),
        "the client port only serves gRPC"
    );
    server.ctl_ok(&["put", "k", "v"]);
    let endpoint = format!("127.0.0.1:{http}");
    // Does not use `ctl`, because a second `--endpoints` would be added to the first one.
    let put = ["--endpoints", &endpoint, "--command-timeout=500ms", "put", "k", "v"];
    let other = run(harness::etcdctl(), &put, "");
    assert_ne!(other.code, Some(0), "the port for HTTP does not support gRPC");
}

#[test]
fn duplicate_addresses_are_accepted() {
    let dir = tempfile::tempdir().expect("a directory");
    let ports = Ports::free();
    let url = |host: &str, port| format!("http://{host}:{port}");
    let twice = |port| [url("127.0.0.1", port), url("127.0.0.1", port)].join(",");
    let (clients, peers, mapped) =
        (twice(ports.client), twice(ports.peer), url("[::ffff:127.0.0.1]", ports.peer));
    let flags = [
        ("listen-client-urls", clients.as_str()),
        ("listen-peer-urls", &peers),
        ("initial-advertise-peer-urls", &mapped),
    ];
    let server = Server::spawn(&dir.path().join("data"), ports, &flags).wait_healthy();
    server.ctl_ok(&["put", "k", "v"]);
}

#[test]
fn invalid_initial_cluster_is_refused_before_files_are_written() {
    let dir = tempfile::tempdir().expect("a directory");
    let (data, ports) = (dir.path().join("data"), Ports::free());
    let own = format!("default=http://127.0.0.1:{}", ports.peer);
    let bad = [
        (format!("\"{own}\""), "invalid port"),
        (format!("{own},b=127.0.0.1:1"), "first path segment in URL cannot contain colon"),
        (format!("{own},b=http://127.0.0.1"), "URL address does not have the form"),
        (format!("{own},b=http://127.0.0.1:1/"), "URL must not contain a path: http://127.0.0.1:1/"),
    ];
    for (cluster, reason) in bad {
        let (code, _, log) = Server::spawn(&data, ports, &[("initial-cluster", &cluster)]).end();
        let last: serde_json::Value =
            log.lines().last().and_then(|line| serde_json::from_str(line).ok()).expect("a line");
        let error = last["error"].as_str().unwrap_or_default();
        assert_eq!((code, last["msg"].as_str()), (Some(1), Some("discovery failed")), "{log}");
        assert!(error.starts_with("error setting up initial cluster: ") && error.contains(reason), "{error}");
        assert!(!data.exists(), "the data directory was created for {cluster}");
    }
    Server::spawn(&data, ports, &[]).wait_healthy();
}

#[test]
fn two_members_can_share_a_port_with_socket_reuse_port() {
    let dir = tempfile::tempdir().expect("a directory");
    let shared = [("socket-reuse-port", "true")];
    let first = Server::start(&dir.path().join("first"), &shared);
    let ports = Ports { client: first.ports.client, peer: harness::free_port() };
    let second = Server::spawn(&dir.path().join("second"), ports, &shared);
    second.wait_log("serving client traffic insecurely");
    let third_ports = Ports { client: first.ports.client, peer: harness::free_port() };
    let (code, _, log) = Server::spawn(&dir.path().join("third"), third_ports, &[]).end();
    assert!(code == Some(1) && log.contains("address already in use"), "{log}");
}

#[test]
fn bootstrap_defragmentation_depends_on_the_threshold() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let server = Server::start(&data, &[("bootstrap-defrag-threshold-megabytes", "1")]);
    server.wait_log("Skipping defragmentation");
    let value = "v".repeat(1_000_000);
    for _ in 0..4 {
        assert_eq!(server.ctl(&["put", "k"], &value).code, Some(0));
    }
    // A value that is compacted while it is still in the write buffer never takes space in the file. The metric counts the
    // buffer too, so only this commit puts the values there.
    server.ctl_ok(&["compact", "1", "--physical"]);
    let in_use = || server.metric("etcd_mvcc_db_total_size_in_use_in_bytes").expect("the metric");
    assert!(in_use() > 4e6);
    server.ctl_ok(&["compact", "5", "--physical"]);
    eventually("their pages are free", || {
        put_and_wait_for_commit(&server, "other");
        in_use() < 2e6
    });
    server.signal("-TERM");
    server.end();
    for (threshold, line) in [("1000", "Skipping defragmentation"), ("1", "finished defragmenting directory")]
    {
        let server = Server::start(&data, &[("bootstrap-defrag-threshold-megabytes", threshold)]);
        server.wait_log(line);
        server.signal("-TERM");
        server.end();
    }
}

#[test]
fn members_with_their_logs_below_one_parent_start_together() {
    let dir = tempfile::tempdir().expect("a directory");
    let parent = dir.path().join("logs");
    // A member that probed the parent with a fixed name would fail on this, as it does on the probe of another member.
    std::fs::create_dir_all(parent.join(".touch")).expect("a directory");
    let servers = ["a", "b", "c", "d"].map(|name| {
        let wal_dir = parent.join(name).display().to_string();
        Server::spawn(&dir.path().join(name), Ports::free(), &[("wal-dir", &wal_dir)])
    });
    let _servers = servers.map(Server::wait_healthy);
    assert_eq!(count(&parent, ""), 5, "no probe is left");
}

#[test]
fn force_new_cluster_keeps_the_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let server = Server::start(&data, &[]);
    server.ctl_ok(&["put", "k", "v"]);
    server.signal("-TERM");
    server.end();
    let server = Server::start(&data, &[("force-new-cluster", "true")]);
    assert_eq!(server.ctl_ok(&["get", "--print-value-only", "k"]), "v\n");
    server.wait_log("forcing a new cluster");
}

/// Returns exit code, standard output and standard error of a server that must not start.
fn run_to_exit(args: &[&str], env: &[(&str, &str)]) -> (Option<i32>, String, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = process::command(balsa());
    command.args(args).envs(env.iter().copied()).current_dir(dir.path());
    let output = process::output(&mut command, "").expect("the server starts");
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// The texts were observed with Go etcd 3.7.1.
#[test]
fn invalid_flags_have_the_same_errors_as_in_etcd() {
    const USAGE: &str = "\nUsage:\n\n  etcd [flags]\n";
    let bad_flags = [
        (&["--nonsense"][..], "flag provided but not defined: -nonsense"),
        (&["--snapshot-count=x"], r#"invalid value "x" for flag -snapshot-count: parse error"#),
        (&["--enable-pprof=maybe"], r#"invalid boolean value "maybe" for -enable-pprof: parse error"#),
        (&["--data-dir"], "flag needs an argument: -data-dir"),
    ];
    for (args, text) in bad_flags {
        let (code, out, err) = run_to_exit(args, &[]);
        assert!(
            code == Some(2) && out.is_empty() && err.starts_with(&format!("{text}{USAGE}")),
            "{args:?}: {err}"
        );
    }
    let (code, _, err) = run_to_exit(&["--log-level=foo"], &[]);
    assert!(code == Some(2) && err.starts_with("panic: unrecognized level: \"foo\"\n"), "{err}");
    let advertise = "--advertise-client-urls is required when --listen-client-urls is set explicitly";
    let invalid_settings = [
        (&["stray"][..], &[][..], r#""stray" is not a valid flag"#),
        (&[], &[("ETCD_SNAPSHOT_COUNT", "x")], r#"invalid value "x" for ETCD_SNAPSHOT_COUNT: parse error"#),
        (&["--auto-compaction-mode=foo"], &[], r#"unknown auto-compaction-mode "foo""#),
        (&["--config-file=/proc/nonexistent"], &[], "open /proc/nonexistent: no such file or directory"),
        (&["--listen-client-urls=http://127.0.0.1:1"], &[], advertise),
        (
            &["--log-outputs=/proc/nonexistent/x"],
            &[],
            r#"open sink "/proc/nonexistent/x": open /proc/nonexistent/x: no such file or directory"#,
        ),
    ];
    for (args, env, error) in invalid_settings {
        let (code, _, err) = run_to_exit(args, env);
        let lines: Vec<serde_json::Value> = err.lines().flat_map(serde_json::from_str).collect();
        let found = lines.iter().any(|l| l["msg"] == "failed to verify flags" && l["error"] == error);
        assert!(code == Some(1) && found && lines.len() == err.lines().count(), "{args:?} {env:?}: {err}");
    }
    let (code, _, err) = run_to_exit(&["--name", "b"], &[("ETCD_NAME", "a")]);
    let line: serde_json::Value =
        err.lines().last().and_then(|l| serde_json::from_str(l).ok()).expect("a line");
    assert_eq!((code, line["level"].as_str()), (Some(1), Some("fatal")));
    assert!(
        line["msg"].as_str().is_some_and(|m| m.starts_with("conflicting environment variable is shadowed"))
    );
    assert_eq!(line["environment-variable"], "ETCD_NAME");
}

#[test]
fn version_and_help_exit_with_status_0() {
    for flag in ["--version", "-version"] {
        let (code, out, err) = run_to_exit(&[flag], &[]);
        let lines: Vec<&str> = out.lines().collect();
        assert!(code == Some(0) && err.is_empty() && lines[0] == "etcd Version: 3.7.5", "{out}{err}");
        assert!(lines[1].starts_with("Git SHA: ") && lines[2].starts_with("Go Version: "), "{out}");
        assert!(lines[3].starts_with("Go OS/Arch: linux/"), "{out}");
    }
    for flag in ["--help", "-h"] {
        let (code, out, err) = run_to_exit(&[flag], &[]);
        assert!(code == Some(0) && err.starts_with("Usage:\n\n  etcd [flags]\n"), "{err}");
        assert!(out.contains("--quota-backend-bytes") && out.contains("Member:"), "{out}");
    }
}

#[test]
fn initial_cluster_is_ignored_for_an_existing_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let server = Server::start(&data, &[]);
    let ids = server.ctl_ok(&["member", "list"]);
    let ports = server.ports;
    server.signal("-TERM");
    server.end();
    let server = Server::spawn(&data, ports, &[("initial-cluster-token", "another")]).wait_healthy();
    assert_eq!(server.ctl_ok(&["member", "list"]), ids, "the ids have not changed");
}

#[test]
fn passwords_in_invalid_urls_are_not_shown() {
    let dir = tempfile::tempdir().expect("a directory");
    let (file, url) = (dir.path().join("config.yml"), "http://u:s3cret@host");
    std::fs::write(&file, format!("advertise-client-urls: {url}")).expect("a file");
    for arg in [format!("--advertise-client-urls={url}"), format!("--config-file={}", file.display())] {
        let (_, _, stderr) = run_to_exit(&[&arg], &[]);
        assert!(stderr.contains("@host") && !stderr.contains("s3cret"), "{arg}: {stderr}");
    }
}

#[test]
fn passwords_in_flags_and_variables_are_not_shown() {
    let dir = tempfile::tempdir().expect("a directory");
    let ports = Ports::free();
    let mut flags = location_flags(&dir.path().join("d"), ports);
    flags.push(("discovery-password", "s3cret".into()));
    flags.push(("root-password", "s3cret".into()));
    flags.push(("discovery-user", "name:s3cret".into()));
    flags.push(("discovery-key", "pkcs11:token=a?pin-value=s3cret".into()));
    let mut invocation = Invocation::flags(&flags);
    // Container images of etcd use such variables.
    invocation.env.push(("ETCD_OTHER_PASSWORD".into(), "s3cret".into()));
    invocation.env.push(("ETCD_MAX_TXN_OPS".into(), "99".into()));
    let server = Server::run(&dir.path().join("d"), ports, &invocation).wait_healthy();
    for path in ["/debug/vars", "/metrics", "/version", "/health"] {
        let page = http_get(ports.client, path).expect(path);
        assert!(!page.contains("s3cret"), "{path}: {page}");
    }
    let vars = http_get(ports.client, "/debug/vars").expect("a page");
    assert!(vars.contains("--discovery-password=<value removed>"), "{vars}");
    assert!(vars.contains(r#""max-txn-ops":"99""#), "values of variables are shown: {vars}");
    let log = server.wait_log("ready to serve client requests");
    assert!(log.contains("ETCD_OTHER_PASSWORD") && !log.contains("s3cret"), "{log}");
}

#[test]
fn empty_initial_cluster_is_refused_at_the_first_start_only() {
    let dir = tempfile::tempdir().expect("a directory");
    let (data, ports) = (dir.path().join("data"), Ports::free());
    for state in ["new", "existing"] {
        let flags = [("initial-cluster", ""), ("initial-cluster-state", state)];
        let (code, _, log) = Server::spawn(&data, ports, &flags).end();
        let last = log.lines().last().unwrap_or_default();
        assert!(code == Some(1) && last.contains(r#"couldn't find local name \"default\" in the"#), "{log}");
    }
    drop(Server::spawn(&data, ports, &[]).wait_healthy());
    Server::spawn(&data, ports, &[("initial-cluster", "")]).wait_healthy();
}

#[test]
#[ignore = "external: root"]
fn memory_mlock_locks_the_database_as_it_grows() {
    const VALUE_KIB: usize = 1000;
    let limit = rustix::process::getrlimit(rustix::process::Resource::Memlock).current;
    assert!(limit.is_none_or(|bytes| bytes >= 4 << 20), "raise `ulimit -l` to 4096");
    let dir = tempfile::tempdir().expect("a directory");
    let (data, ports) = (dir.path().join("data"), Ports::free());
    let locked_kib = |member: &Member| -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", member.pid())).expect("the status");
        let size = status.lines().find_map(|line| line.strip_prefix("VmLck:")?.strip_suffix("kB"));
        size.expect("VmLck").trim().parse().expect("a number")
    };
    let member = Member::start(&balsa(), &data, ports, &["--memory-mlock"]);
    assert!((1..VALUE_KIB).contains(&locked_kib(&member)));
    let put = ["--endpoints", &ports.endpoint(), "put", "k"];
    assert_eq!(run(harness::etcdctl(), &put, &"v".repeat(VALUE_KIB << 10)).code, Some(0));
    eventually("the new pages are locked", || locked_kib(&member) >= VALUE_KIB);
    member.stop();
    for (flag, is_locked) in [("--memory-mlock=true", true), ("--memory-mlock=false", false)] {
        let member = Member::start(&balsa(), &data, ports, &[flag]);
        assert_eq!(locked_kib(&member) >= VALUE_KIB, is_locked, "{flag}");
        member.stop();
    }
}
