//! A root password enables authentication on a new or restored cluster, and changes no other.

use std::fs;
use std::path::Path;

use harness::cluster::Cluster;
use harness::server::{Invocation, Server, location_flags};
use harness::{PATIENT, Ports, etcdctl, run};

const LOGIN: &str = "--user=root:s3cret";
const STAYS_OFF: &str = "authentication stays off";

fn spawn(dir: &Path, flags: &[&str], env: &[(&str, &str)]) -> Server {
    let data = dir.join("data");
    let ports = Ports::free();
    let mut invocation = Invocation::flags(&location_flags(&data, ports));
    invocation.args.push("--bcrypt-cost=4".into());
    invocation.args.extend(flags.iter().map(|flag| (*flag).into()));
    invocation.env.extend(env.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
    Server::run(&data, ports, &invocation)
}

/// Writes the file `password`, and returns the flag that names it.
fn password_flag(dir: &Path, content: &str) -> String {
    let path = dir.join("password");
    fs::write(&path, content).expect("a password file");
    format!("--root-password-file={}", path.display())
}

fn assert_requires(server: &Server, login: &str) {
    let refused = server.ctl(&["get", "k"], "");
    assert!(refused.err.contains("user name is empty"), "{}\n{}", refused.err, server.log());
    server.ctl_ok(&[login, "get", "k"]);
    assert!(!server.log().contains("s3cret"), "{}", server.log());
}

#[test]
fn all_members_of_a_new_cluster_require_the_password_before_they_serve() {
    let dir = tempfile::tempdir().expect("a directory");
    let flag = password_flag(dir.path(), "\u{feff}s3cret\r\n");
    let cluster = Cluster::start_balsa(3, &[&flag, "--bcrypt-cost=4"]);
    for at in 0..3 {
        let log = cluster.wait_log(at, "ready to serve client requests");
        let (before, _) = log.split_once("ready to serve client requests").expect("the line");
        assert!(before.contains("authentication is enabled") && !log.contains("s3cret"), "{log}");

        let refused = cluster.ctl_of(&[at], &["get", "k"]);
        assert!(refused.err.contains("user name is empty"), "{}", refused.err);
        cluster.ctl(at, &[LOGIN, "put", "k", "v"]);
    }
}

#[test]
fn restart_keeps_a_changed_password_and_disabled_authentication() {
    let dir = tempfile::tempdir().expect("a directory");
    let flag = password_flag(dir.path(), "s3cret\n");
    let start = || spawn(dir.path(), &[&flag], &[]).wait_healthy();
    let changed = start().ctl(&[LOGIN, "user", "passwd", "root", "--interactive=false"], "other\n");
    assert_eq!(changed.code, Some(0), "{}", changed.err);
    assert_requires(&start(), "--user=root:other");

    start().ctl_ok(&["--user=root:other", "auth", "disable"]);
    start().wait_log(STAYS_OFF);

    fs::remove_file(dir.path().join("password")).expect("the password file");
    start().ctl_ok(&["get", "k"]);
}

#[test]
fn cluster_that_has_served_stays_open_even_without_keys() {
    let dir = tempfile::tempdir().expect("a directory");
    drop(spawn(dir.path(), &[], &[]).wait_healthy());
    let server = spawn(dir.path(), &["--root-password=s3cret"], &[]).wait_healthy();
    server.wait_log(STAYS_OFF);
    server.ctl_ok(&["get", "k"]);
}

#[test]
fn password_is_a_finding_while_authentication_is_off() {
    let is_found = |server: &Server| {
        let printed = server.ctl(&[PATIENT, LOGIN, "diagnostic"], "");
        String::from_utf8_lossy(&printed.out).contains("Authentication is off")
    };
    let dir = tempfile::tempdir().expect("a directory");
    assert!(!is_found(&spawn(dir.path(), &[], &[]).wait_healthy()));

    let server = spawn(dir.path(), &["--root-password=s3cret"], &[]).wait_healthy();
    assert!(is_found(&server));

    server.ctl_ok(&["user", "add", "root:s3cret"]);
    server.ctl_ok(&["auth", "enable"]);
    assert!(!is_found(&server));
}

/// Starts a member with a root password from a snapshot of `source`.
fn start_restored(source: &Server, dir: &Path) -> Server {
    let snapshot = dir.join("snapshot.db").display().to_string();
    source.ctl_ok(&["snapshot", "save", &snapshot]);
    let data = format!("--data-dir={}", dir.join("data").display());
    let restored =
        run(&::cluster::reference::etcdutl(etcdctl()), &["snapshot", "restore", &snapshot, &data], "");
    assert_eq!(restored.code, Some(0), "{}", restored.err);
    spawn(dir, &["--root-password=s3cret"], &[]).wait_healthy()
}

/// A restored cluster has not served yet. With a user root, its state equals that after a crash between two steps.
#[test]
fn restored_cluster_without_authentication_gets_the_password() {
    let dir = tempfile::tempdir().expect("a directory");
    let source = spawn(dir.path(), &[], &[]).wait_healthy();
    source.ctl_ok(&["put", "k", "v"]);
    source.ctl_ok(&["role", "add", "app"]);
    let copy = tempfile::tempdir().expect("a directory");
    assert_requires(&start_restored(&source, copy.path()), LOGIN);

    for step in [&["user", "add", "root:first"][..], &["user", "grant-role", "root", "root"]] {
        source.ctl_ok(step);
        let copy = tempfile::tempdir().expect("a directory");
        assert_requires(&start_restored(&source, copy.path()), LOGIN);
    }
}

#[test]
fn unusable_password_is_refused_before_data_is_created() {
    let long = "s3cret".repeat(13);
    for (content, reason) in
        [("\u{feff}\r\n", "not be empty"), ("s3cret\nmore", "single line"), (long.as_str(), "72 bytes")]
    {
        let dir = tempfile::tempdir().expect("a directory");
        let (code, _, log) = spawn(dir.path(), &[&password_flag(dir.path(), content)], &[]).end();
        assert_eq!(code, Some(1), "{log}");
        assert!(log.contains(reason) && !log.contains("s3cret"), "{log}");
        assert!(!dir.path().join("data/member/wal").exists());
    }
}

#[test]
fn variable_sets_the_password_unless_a_flag_does() {
    let dir = tempfile::tempdir().expect("a directory");
    assert_requires(&spawn(dir.path(), &[], &[("ETCD_ROOT_PASSWORD", "s3cret")]).wait_healthy(), LOGIN);

    let dir = tempfile::tempdir().expect("a directory");
    let env = [("ETCD_ROOT_PASSWORD", "other"), ("ETCD_ROOT_PASSWORD_FILE", "missing")];
    assert_requires(&spawn(dir.path(), &[&password_flag(dir.path(), "s3cret")], &env).wait_healthy(), LOGIN);
}

#[test]
fn scripts_of_bitnami_can_still_create_root_themselves() {
    let dir = tempfile::tempdir().expect("a directory");
    let env = [("ETCD_ROOT_PASSWORD", "s3cret"), ("BITNAMI_ROOT_DIR", "/opt/bitnami")];
    let server = spawn(dir.path(), &[], &env).wait_healthy();
    server.wait_log("ETCD_ROOT_PASSWORD has no effect");
    server.ctl_ok(&["user", "add", "root:s3cret"]);
}
