//! Tests of `diagnostic`, `debug` and `top` with running clusters.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

mod split;
mod top;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::process::Output;
use std::time::Instant;

use cluster::reference::balsa;
use cluster::{Cluster, Member, Ports, Setup, WAIT_MAX, free_port, process};

fn etcdctl() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_etcdctl"))
}

fn execute(endpoint: &str, line: &str) -> Output {
    let mut command = process::command(etcdctl());
    command.args(line.split(' ')).args(["--endpoints", endpoint, "--command-timeout=60s"]);
    process::output(&mut command, "").unwrap()
}

/// Runs a command that must succeed, and returns its output.
fn ctl(endpoint: &str, line: &str) -> String {
    let output = execute(endpoint, line);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs `diagnostic` with an archive. Returns what it prints, the name of the first file, and all files.
fn archive(dir: &Path, endpoint: &str, flags: &str) -> (String, String, BTreeMap<String, String>) {
    let path = dir.join("report.tar.gz");
    let printed = ctl(endpoint, &format!("diagnostic --output-file={}{flags}", path.display()));
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(std::fs::File::open(path).unwrap()));
    let mut first = String::new();
    let mut files = BTreeMap::new();
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let name = entry.path().unwrap().display().to_string();
        let mut text = String::new();
        entry.read_to_string(&mut text).unwrap();
        if files.is_empty() {
            first.clone_from(&name);
        }
        files.insert(name, text);
    }
    (printed, first, files)
}

#[test]
fn stopped_member_is_part_of_the_report() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(Setup::new(&balsa(etcdctl()), 3, &dir.path().join("cluster"))).unwrap();
    let endpoint = cluster.members[0].endpoint();
    ctl(&endpoint, "put a 1");
    cluster.members[2].kill();
    let deadline = Instant::now() + WAIT_MAX;
    while execute(&endpoint, "diagnostic --skip-hash --fail-on-critical").status.success() {
        assert!(Instant::now() < deadline, "the others still report a connection");
    }

    let (printed, first, files) = archive(dir.path(), &endpoint, " --probe-writes");
    let lost = format!(
        "CRITICAL: m3 does not respond at http://{}: connection refused.",
        cluster.members[2].endpoint()
    );
    assert!(printed.contains(&lost), "{printed}");
    assert!(printed.contains("(2 members)"), "the data of the others is compared: {printed}");
    assert_eq!(first, "summary.txt");
    assert!(printed.starts_with(&files["summary.txt"]), "{printed}");
    let file = |member: &str, name: &str| {
        let is_match =
            |path: &&String| path.starts_with(&format!("{member}-")) && path.ends_with(&format!("/{name}"));
        files.keys().find(is_match).map_or("", |path| &files[path])
    };
    assert!(file("m3", "error.txt").contains("connection refused"), "{files:?}");
    for member in ["m1", "m2"] {
        for (name, part) in [
            ("metrics.txt", "etcd_server_has_leader 1\n"),
            ("version.json", "\"etcdserver\":"),
            ("variables.json", "--initial-cluster"),
            ("variables.json", "\"max-txn-ops\": \"128\""),
            ("health.json", "\"health\":\"true\""),
            ("health-details.json", "\"last_minute\":"),
            ("status.json", "\"raftTerm\":"),
            ("hashkv.json", "\"hash\":"),
            ("latency.txt", "write "),
        ] {
            assert!(file(member, name).contains(part), "{member} {name}: {}", file(member, name));
        }
    }
    assert_eq!(ctl(&endpoint, "get etcdctl --prefix"), "", "the key of the write probes is deleted");

    let text = ctl(&endpoint, "debug --once --interval=100ms");
    let row = |name: &str| text.lines().find(|line| line.starts_with(name)).unwrap().split_whitespace();
    assert_eq!(row("m3").collect::<Vec<_>>(), ["m3", "no", "reply"]);
    assert_eq!(row("m1").count(), row("m2").count());
    assert!(text.contains("METHOD"), "{text}");
    let text = ctl(&endpoint, "top");
    assert!(
        ["2 of 3 members", "m3 is missing", "connection refused"].iter().all(|part| text.contains(part)),
        "{text}"
    );

    let mut command = process::command(etcdctl());
    command.args(["debug", "--once", "--interval=2s", "--changes", "--endpoints", &endpoint]);
    let mut debug = process::capture_in_process_group(&mut command).spawn().unwrap();
    while debug.try_wait().unwrap().is_none() {
        ctl(&endpoint, "put /config/a 1");
    }
    let text = String::from_utf8(process::finish(debug).unwrap().stdout).unwrap();
    assert!(text.contains("100 %    /config/\n"), "{text}");
}

#[test]
fn alarm_is_reported_and_files_are_not_replaced_by_mistake() {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(&balsa(etcdctl()), 1, &dir.path().join("cluster"));
    setup.flags = vec!["--quota-backend-bytes=100000".to_owned()];
    let cluster = Cluster::start(setup).unwrap();
    let endpoint = cluster.endpoints();
    let value = "x".repeat(60_000);
    let deadline = Instant::now() + WAIT_MAX;
    while execute(&endpoint, &format!("put a {value}")).status.success() {
        assert!(Instant::now() < deadline, "the quota has no effect");
    }
    let printed = ctl(&endpoint, "diagnostic");
    assert!(printed.contains("1. CRITICAL: Alarm NOSPACE of m1:"), "{printed}");
    let text = ctl(&endpoint, "debug --once --interval=100ms");
    assert!(text.lines().next().unwrap().ends_with("leader m1, ALARM NOSPACE of m1"), "{text}");

    let refused = execute(&endpoint, &format!("diagnostic --output-file={}", dir.path().display()));
    assert_eq!(refused.status.code(), Some(1));
    assert!(
        refused.stderr.ends_with(b"(not a regular file): choose the name of a new file\n"),
        "{refused:?}"
    );
}

#[test]
fn archive_of_a_cluster_with_authentication_has_no_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Setup::new(&balsa(etcdctl()), 1, &dir.path().join("cluster"))).unwrap();
    let endpoint = cluster.endpoints();
    for line in ["user add root:s3cret", "user grant-role root root", "auth enable"] {
        ctl(&endpoint, line);
    }
    let (printed, _, files) = archive(dir.path(), &endpoint, " --user=root:s3cret");
    assert!(printed.contains("(1 member)"), "{printed}");
    // Simple tokens consist of 16 letters, a dot and a number.
    let is_token = |word: &str| {
        let (letters, number) = word.split_once('.').unwrap_or_default();
        letters.len() == 16
            && letters.bytes().all(|b| b.is_ascii_alphabetic())
            && number.parse::<u64>().is_ok()
    };
    for (name, text) in &files {
        assert!(!text.contains("s3cret"), "{name}");
        let mut words = text.split(|c: char| !c.is_alphanumeric() && c != '.');
        assert_eq!(words.find(|word| is_token(word)), None, "{name}");
    }
    let printed = ctl(&endpoint, "diagnostic");
    assert!(printed.contains("1. CRITICAL: Authentication is enabled"), "{printed}");
    assert!(ctl(&endpoint, "debug --once --interval=100ms --user=root:s3cret").contains("leader m1"));
}

#[test]
fn members_with_tls_are_reached() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::new(&balsa(etcdctl()), &dir.path().join("m1"), Ports::free());
    member.name = "m1".into();
    member.client_scheme = "https";
    member.metrics_port = Some(free_port());
    member.flags.push("--auto-tls".into());
    member.spawn().unwrap();
    let (client, metrics) = (member.client_url(), format!("http://{}", member.metrics_address()));
    let is_healthy = || execute(&client, "endpoint health --insecure-skip-tls-verify").status.success();
    member.wait_until("health", WAIT_MAX, is_healthy).unwrap();
    let diagnosis = ctl(&client, "diagnostic --insecure-skip-tls-verify");
    let untrusted = ctl(&client, "diagnostic");
    let with_url =
        format!("debug --once --interval=100ms --insecure-skip-tls-verify --metrics-url={metrics}");
    let text = ctl(&client, &with_url);
    assert!(diagnosis.contains("disk and network latency") && !diagnosis.contains("CRITICAL"), "{diagnosis}");
    assert!(untrusted.contains("the server's certificate is not trusted"), "{untrusted}");
    assert!(text.contains("leader m1") && text.contains("Status"), "{text}");
}

#[test]
fn name_of_a_member_puts_no_control_characters_on_the_terminal() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster::prepare(Setup::new(&balsa(etcdctl()), 1, &dir.path().join("cluster"))).unwrap();
    let member = &mut cluster.members[0];
    member.name = "a\x1b[2J\n\u{9b}\u{202e}z".to_owned();
    cluster.start_all().unwrap();
    let endpoint = cluster.endpoints();
    let (printed, _, files) = archive(dir.path(), &endpoint, "");
    let shown = ctl(&endpoint, "debug --once --interval=100ms");
    for text in [&printed, &shown] {
        assert!(text.contains("\na\\u001b[2J\\u000a\\u009b\\u202ez  "), "{text:?}");
    }
    for text in files.values().chain([&printed, &shown]) {
        assert!(!text.contains(['\x1b', '\u{9b}', '\u{202e}']), "{text:?}");
    }
}

#[test]
fn variable_that_selects_the_api_causes_no_warning_for_version_3() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Setup::new(&balsa(etcdctl()), 1, dir.path())).unwrap();
    let stderr = |version: &str| {
        let mut command = process::command(etcdctl());
        command.env("ETCDCTL_API", version).args(["member", "list", "--endpoints", &cluster.endpoints()]);
        let child = process::capture_in_process_group(&mut command).spawn().unwrap();
        String::from_utf8(process::finish(child).unwrap().stderr).unwrap()
    };
    assert_eq!(stderr("3"), "");
    assert!(stderr("2").contains("ETCDCTL_API"));
}

#[test]
fn only_remedies_name_commands_that_change_a_cluster() {
    let commands = [
        "member remove",
        "member replace",
        "member add",
        "member update",
        "member promote",
        "alarm disarm",
        "etcdctl defrag",
        "etcdctl compact",
        "auth enable",
        "backup restore",
        "needs-repair",
        "--auto-repair",
    ];
    for entry in
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/diagnosis/src/findings")).unwrap()
    {
        let path = entry.unwrap().path();
        if !path.ends_with("remedy.rs") && !path.ends_with("tests.rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            assert_eq!(commands.iter().find(|command| text.contains(**command)), None, "{path:?}");
        }
    }
}
