//! Commands that read stdin, with a pipe that stays open and with a terminal. If `ETCD_GO` names an etcd 3.7, its
//! etcdctl must pass the same tests.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cluster::reference::{Reference, balsa};
use cluster::{Cluster, Setup, process};

/// An etcdctl with a member that has the user `root` with the password `pw`.
struct Fixture {
    etcdctl: PathBuf,
    cluster: Cluster,
    _dir: tempfile::TempDir,
}

fn fixtures() -> impl Iterator<Item = Fixture> {
    let own = Path::new(env!("CARGO_BIN_EXE_etcdctl"));
    let go = Reference::from_env().filter(|go| go.version() == "3.7");
    [own.to_owned()].into_iter().chain(go.map(|go| go.etcdctl.clone())).map(|etcdctl| {
        let dir = tempfile::tempdir().unwrap();
        let setup =
            Setup { flags: vec!["--bcrypt-cost=4".to_owned()], ..Setup::new(&balsa(own), 1, dir.path()) };
        let fixture = Fixture { etcdctl, cluster: Cluster::start(setup).unwrap(), _dir: dir };
        fixture.shell("$CTL user add root:pw && $CTL auth enable", b"");
        fixture
    })
}

impl Fixture {
    /// Runs a shell line that must succeed, and returns its stdout.
    fn shell(&self, line: &str, input: &[u8]) -> String {
        self.run(process::command("sh").args(["-c", line]), input)
    }

    /// Runs a command whose stdin is not closed after `input`.
    fn run(&self, command: &mut Command, input: &[u8]) -> String {
        command.env("CTL", &self.etcdctl).env("ETCDCTL_ENDPOINTS", self.cluster.endpoints());
        let mut child = process::capture_in_process_group(command).stdin(Stdio::piped()).spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(input).unwrap();
        let output = process::finish(child).unwrap();
        assert!(output.status.success(), "{command:?} with {}: {output:?}", input.escape_ascii());
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn assert_password(&self, user: &str, password: &str) {
        self.shell(&format!("$CTL user get {user} --user {user} --password '{password}'"), b"");
    }
}

#[test]
fn new_password_is_read_without_waiting_for_the_end_of_input() {
    for fixture in fixtures() {
        let add = "$CTL --user root:pw user add --interactive=false";
        fixture.shell(&format!("{add} a && {add} b && printf three | {add} c"), b"one\ntwo\n");
        for (user, password) in [("a", "one"), ("b", "two"), ("c", "three")] {
            fixture.assert_password(user, password);
        }
        for (flag, input, password) in [
            ("--interactive=false", "crlf\r\n", "crlf"),
            ("--interactive=false", " \tfirst second\n", "first"),
            ("--interactive=false", "größe\u{3000}", "größe"),
            ("", " whole line \r\nwhole line\n", "whole line"),
        ] {
            fixture.shell(&format!("$CTL --user root:pw user passwd a {flag}"), input.as_bytes());
            fixture.assert_password("a", password);
        }
    }
}

#[test]
fn password_of_the_user_has_its_place_among_the_other_input() {
    for fixture in fixtures() {
        fixture.shell("$CTL --user root user add a --interactive=false", b"new\n pw \r\n");
        fixture.assert_password("a", "new");
        fixture.shell("$CTL --user root txn", b"pw\n\r\nput k \xff\r\n\r\n\r\n");
        let printed = fixture.shell("$CTL --user root get k --hex && head -n 1", b"pw\nrest\n");
        assert_eq!(printed, "Password: \n\\x6b\n\\xff\nrest\n");
        // The conflicting flags end the command after both logins.
        let mirror = "$CTL --user root make-mirror --dest-user a --no-dest-prefix --dest-prefix p";
        let printed = fixture.shell(&format!("{mirror} $ETCDCTL_ENDPOINTS; echo $?"), b"new\npw\n");
        assert_eq!(printed, "Destination Password: \nPassword: \n128\n");
        let printed = fixture.shell("$CTL --user root get k 2>&1 | tail -n 1", b"\n");
        assert_eq!(printed, "Error: etcdserver: user name is empty\n");
    }
}

#[test]
#[ignore = "external: script"]
fn terminal_keeps_passwords_that_are_typed_ahead() {
    for fixture in fixtures() {
        let line = "$CTL --user root user add a && $CTL --user root user add b --interactive=false";
        // `script` runs a command in a terminal.
        let mut script = process::command("script");
        fixture.run(script.args(["-qec", line, "/dev/null"]), b"one\none\npw\ntwo\npw\n");
        fixture.assert_password("a", "one");
        fixture.assert_password("b", "two");
    }
}
