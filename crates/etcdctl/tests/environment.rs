//! How flags and their variables combine, and which formats the commands of Balsa accept.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::path::Path;

use cluster::reference::balsa;
use cluster::{Cluster, Setup, free_port, process};

const ETCDCTL: &str = env!("CARGO_BIN_EXE_etcdctl");

/// Checks the exit code and a part of the output. Words such as `USER=root` set a variable of etcdctl.
#[track_caller]
fn check(endpoints: &str, line: &str, code: i32, part: &str) {
    let mut command = process::command(ETCDCTL);
    command.env("ETCDCTL_ENDPOINTS", endpoints);
    command.envs([("ETCDCTL_COMMAND_TIMEOUT", "60s"), ("ETCDCTL_DIAL_TIMEOUT", "60s")]);
    for word in line.split(' ') {
        match word.split_once('=').filter(|_| word.starts_with(char::is_uppercase)) {
            Some((name, value)) => command.env(format!("ETCDCTL_{name}"), value),
            None => command.arg(word),
        };
    }
    let output = process::output(&mut command, "").unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.code() == Some(code) && text.contains(part), "{line}: {}\n{text}", output.status);
}

/// Starts a member whose user `alice` may read and write all keys.
fn start_with_users(dir: &Path) -> Cluster {
    let mut setup = Setup::new(&balsa(Path::new(ETCDCTL)), 1, dir);
    setup.flags.push("--bcrypt-cost=4".to_owned());
    let cluster = Cluster::start(setup).unwrap();
    for line in [
        "put color blue",
        "user add root:r",
        "user add alice:a",
        "role add all",
        "role grant-permission all readwrite  --prefix",
        "user grant-role alice all",
        "auth enable",
    ] {
        check(&cluster.endpoints(), line, 0, "");
    }
    cluster
}

#[test]
fn flag_wins_over_its_variable_and_user_discards_the_secrets_of_another_user() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start_with_users(dir.path());
    let (open, closed) = (&cluster.endpoints(), &format!("127.0.0.1:{}", free_port()));
    check(closed, &format!("get color --user=root:r --endpoints={open}"), 0, "blue");
    check(open, &format!("get a --endpoints={closed} --command-timeout=1s"), 1, "correct --endpoints");
    check(closed, "get a --command-timeout=1s", 1, "correct ETCDCTL_ENDPOINTS");
    for (line, code, part) in [
        ("WRITE_OUT=json USER=root:r get color -w simple", 0, "color\nblue"),
        ("USER=root PASSWORD=r user list", 0, "alice"),
        ("USER=root PASSWORD=r user list --user=alice:a", 1, "permission denied"),
        ("USER=root PASSWORD=r get color --user=alice --password=a", 0, "blue"),
        ("USER=root PASSWORD=wrong user list --password=r", 0, "alice"),
        ("PASSWORD=r get color --user=alice:a", 0, "blue"),
        ("PASSWORD=a get color --user=alice", 0, "blue"),
        ("AUTH_JWT_TOKEN=x get color --user=alice:a", 0, "blue"),
    ] {
        check(open, line, code, part);
    }
}

#[test]
fn denied_command_that_needs_root_names_that_role() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start_with_users(dir.path());
    let endpoints = &cluster.endpoints();
    let save = format!("snapshot save {}/db", dir.path().display());
    for (line, code) in [
        ("compact 2", 1),
        ("defrag", 1),
        ("member remove m1", 1),
        ("move-leader m1", 1),
        ("role add x", 1),
        ("auth disable", 1),
        ("endpoint hashkv", 1),
        (&save, 5),
    ] {
        check(endpoints, &format!("USER=alice:a {line}"), code, "Hint: this command needs the role root");
    }
    check(endpoints, "USER=root:r user revoke-role alice all", 0, "");
    check(endpoints, "USER=alice:a put a b", 1, "role grant-permission");
}

#[test]
fn commands_of_balsa_refuse_a_format_that_they_lack_before_they_connect() {
    let closed = &format!("127.0.0.1:{}", free_port());
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("keys.json");
    std::fs::write(&file, r#"{"format": 1, "keys": []}"#).unwrap();
    let import = format!("import {}", file.display());
    let with_json = ["ls", "export", &import, "revert a", "top", "console", "member ok-to-stop m1"];
    let text_only = ["debug", "member replace m1"];
    for line in with_json.into_iter().chain(text_only).chain(["endpoint hashkv --explain"]) {
        for format in ["table", "fields", "protobuf"] {
            check(closed, &format!("{line} -w {format}"), 4, "output format");
        }
    }
    for line in text_only {
        check(closed, &format!("WRITE_OUT=json {line}"), 4, "use -w simple");
    }
}
