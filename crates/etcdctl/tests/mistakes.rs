//! Common mistakes get a cause and a next step, while scripts keep the output of Go's etcdctl.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;

use cluster::reference::balsa;
use cluster::{Cluster, Setup, process};

const ETCDCTL: &str = env!("CARGO_BIN_EXE_etcdctl");
const DEADLINE: &str = "Error: context deadline exceeded";

fn start(dir: &Path) -> Cluster {
    Cluster::start(Setup::new(&balsa(Path::new(ETCDCTL)), 1, dir)).unwrap()
}

fn closed_address() -> String {
    format!("127.0.0.1:{}", cluster::free_port())
}

/// Returns the exit code, and the lines of stderr that are not JSON.
fn run(endpoints: &str, line: &str) -> (i32, Vec<String>) {
    let mut command = process::command(ETCDCTL);
    command.arg(format!("--endpoints={endpoints}")).args(line.split(' '));
    let output = process::output(&mut command, "").unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    let plain = stderr.lines().filter(|line| !line.starts_with('{')).map(str::to_owned);
    (output.status.code().unwrap(), plain.collect())
}

/// Returns what a terminal shows.
fn run_in_terminal(endpoints: &str, arguments: &str) -> String {
    let mut script = process::command("script");
    script
        .args(["-qec", &format!("\"$CTL\" --endpoints={endpoints} {arguments}"), "/dev/null"])
        .env("CTL", ETCDCTL);
    String::from_utf8(process::output(&mut script, "").unwrap().stdout).unwrap().replace('\r', "")
}

fn refusal(address: &str) -> String {
    format!(
        "cannot connect to http://{address}: nothing listens there (connection refused); start the server, or \
         correct --endpoints"
    )
}

#[test]
fn closed_port_is_named_before_the_error_of_go() {
    let address = closed_address();
    let lines = vec![format!("Cause: {}", refusal(&address)), DEADLINE.to_owned()];
    assert_eq!(run(&address, "get a --command-timeout=2s"), (1, lines.clone()));
    assert_eq!(run(&address, "get a --user=root:pw"), (2, lines));
}

#[test]
fn server_that_does_not_answer_is_named() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (code, lines) = run(&address, "get a --command-timeout=500ms");
    let cause = format!("Cause: cannot connect to http://{address}: the server does not answer");
    assert!(code == 1 && lines[0].starts_with(&cause) && lines[1] == DEADLINE, "{lines:?}");
}

#[test]
fn peer_port_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path());
    let address = format!("127.0.0.1:{}", cluster.members[0].ports.peer);
    let (code, lines) = run(&address, "get a --command-timeout=3s");
    assert!(code == 1 && lines[0].contains(&address) && lines[0].contains("peer port"), "{lines:?}");
}

#[test]
fn only_the_endpoint_that_causes_the_failure_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path());
    let closed = closed_address();
    let endpoints = format!("{closed},{}", cluster.endpoints());
    assert_eq!(run(&endpoints, "get a"), (0, Vec::new()));

    let (_, lines) = run(&endpoints, "put a b --lease=1");
    assert!(lines[0].starts_with("Hint: the lease has ended"), "{lines:?}");
    assert_eq!(lines[1..], ["Error: etcdserver: requested lease not found"]);

    let (_, lines) = run(&endpoints, "endpoint hashkv");
    let causes = Vec::from_iter(lines.iter().filter_map(|line| line.strip_prefix("Cause: ")));
    assert_eq!(causes, [refusal(&closed)]);
}

#[test]
#[ignore = "slow: waits for the notice"]
fn command_without_a_timeout_says_what_it_waits_for() {
    let address = closed_address();
    let mut command = process::command(ETCDCTL);
    let mut watch =
        command.args(["watch", "a", "--endpoints", &address]).stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(watch.stderr.take().unwrap()).read_line(&mut line).unwrap();
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert_eq!(line, format!("Still waiting: {}\n", refusal(&address)));
}

#[test]
fn restore_with_endpoints_says_that_no_cluster_has_changed() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(&dir.path().join("cluster"));
    let path = dir.path().display();
    assert_eq!(run(&cluster.endpoints(), &format!("snapshot save {path}/db")).0, 0);
    let (code, lines) =
        run(&cluster.endpoints(), &format!("snapshot restore {path}/db --data-dir={path}/new"));
    assert!(code == 0 && lines.last().unwrap().contains("has changed no cluster"), "{lines:?}");
}

#[test]
#[ignore = "external: script"]
fn terminal_shows_hints_and_no_json() {
    let closed = closed_address();
    let shown = run_in_terminal(&closed, "get a --command-timeout=2s");
    assert_eq!(shown, format!("{DEADLINE}\nCause: {}\n", refusal(&closed)));

    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path());
    let endpoints = cluster.endpoints();
    for (arguments, expected) in [
        ("version", concat!("Balsa version: ", env!("CARGO_PKG_VERSION"))),
        ("get a/*", "etcdctl get --prefix a/\n"),
        (r"get a\x20", "Write it as 'a '\n"),
    ] {
        let quoted = Vec::from_iter(arguments.split(' ').map(|word| format!("'{word}'")));
        let shown = run_in_terminal(&endpoints, &quoted.join(" "));
        assert!(shown.contains(expected), "{shown}");
        assert_eq!(run(&endpoints, arguments), (0, Vec::new()));
    }
    assert_eq!(run_in_terminal(&endpoints, "get missing"), "");
}

#[test]
fn wrong_arguments_get_a_next_step() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path());
    let endpoints = cluster.endpoints();
    for line in ["put app/a 1", "put apple 1", "compact 3", "user add root:pw"] {
        assert_eq!(run(&endpoints, line).0, 0);
    }
    for (line, step) in [
        ("get --prefix", "--prefix \"\""),
        ("--version", "etcdctl version"),
        ("put a b c", "put it in quotes"),
        ("put a 1 --ttl=5", "etcdctl lease grant"),
        ("watch a --rev=1", "--rev=3"),
        ("lease revoke 7587883611297437955", "printf %x"),
        ("member remove m9", "etcdctl member list"),
        ("txn", "an empty line after each"),
        ("export app", "such as apple"),
        ("auth enable", ""),
        ("endpoint health", "ETCDCTL_USER"),
    ] {
        let (_, lines) = run(&endpoints, line);
        assert!(lines.concat().contains(step), "{line}: {lines:?}");
    }
}
