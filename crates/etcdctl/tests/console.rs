//! Tests of `console`. Those of its page are in `crates/tools/console/web/tests`, and are started here with a cluster.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use cluster::pki::{Identity, TestCa, Usage};
use cluster::reference::{Reference, balsa};
use cluster::{Cluster, Setup, free_port, process};
use serde_json::{Value, json};

const ETCDCTL: &str = env!("CARGO_BIN_EXE_etcdctl");
const WEB: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/console/web");

fn succeed(command: &mut Command) {
    let output = process::output(command, "").unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

/// Runs each file of tests against a new cluster of three members.
fn click_through(etcd: &Path, product: &str) {
    for file in ["freshness", "keys", "views", "safety", "editing", "overview", "outage"] {
        let dir = tempfile::tempdir().unwrap();
        let mut setup = Setup::new(etcd, 3, &dir.path().join("cluster"));
        setup.flags.extend(["--bcrypt-cost=4".to_owned(), "--max-txn-ops=5000".to_owned()]);
        if (product, file) == ("Balsa", "overview") {
            let url = format!("--backup-url=file://{}/backup", dir.path().display());
            setup.flags.extend([url, "--backup-unencrypted".to_owned(), "--backup-interval=1s".to_owned()]);
        }
        let cluster = Cluster::start(setup).unwrap();
        let settings = json!({
            "etcd": etcd, "product": product, "endpoint": cluster.members[0].endpoint(), "tls": [],
            "pids": Vec::from_iter(cluster.members.iter().map(cluster::Member::pid)),
            "freePorts": [free_port(), free_port()],
        });
        run_node(file, dir.path(), settings);
    }
}

/// Runs each file of tests against a new member that takes users from certificates. The consoles have that of root.
fn click_through_as_team(etcd: &Path) {
    for file in ["transfer", "access", "login"] {
        let dir = tempfile::tempdir().unwrap();
        let ca = TestCa::new(dir.path(), "ca");
        let server = ca.issue("server", Usage::Both);
        let flags_of = |user: &str| {
            let Identity { cert, key } = ca.issue(user, Usage::Client);
            [format!("--cacert={}", ca.file()), format!("--cert={cert}"), format!("--key={key}")]
        };

        let mut cluster = Cluster::prepare(Setup::new(etcd, 1, &dir.path().join("cluster"))).unwrap();
        let member = &mut cluster.members[0];
        member.client_scheme = "https";
        member.metrics_port = Some(free_port());
        member.flags = vec![
            "--bcrypt-cost=4".into(),
            "--client-cert-auth".into(),
            format!("--trusted-ca-file={}", ca.file()),
            format!("--cert-file={}", server.cert),
            format!("--key-file={}", server.key),
        ];
        cluster.start_all().unwrap();
        let settings = json!({
            "endpoint": cluster.members[0].client_url(), "tls": flags_of("root"), "tlsOfAnn": flags_of("ann"),
            "server": {"cert": server.cert, "key": server.key, "ca": ca.file()},
        });
        run_node(file, dir.path(), settings);
    }
}

fn run_node(file: &str, dir: &Path, mut settings: Value) {
    cluster::external::require_program("chromium");
    assert!(Path::new(WEB).join("node_modules").exists(), "run npm ci --prefix crates/tools/console/web");
    settings["etcdctl"] = json!(ETCDCTL);
    settings["backup"] =
        json!(Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("etcdutl/testdata/backup-v1"));
    let mut node = process::command("node");
    node.arg("--test-reporter=spec").arg(format!("{WEB}/tests/{file}.test.js")).current_dir(dir);
    succeed(node.env("CONSOLE_TEST", settings.to_string()).env("HOME", dir));
}

#[test]
#[ignore = "external: chromium, node"]
fn every_view_works_with_balsa() {
    click_through(&balsa(Path::new(ETCDCTL)), "Balsa");
}

#[test]
#[ignore = "external: Go etcd, chromium, node"]
fn every_view_works_with_go_etcd() {
    let go = Reference::find(env!("CARGO_TARGET_TMPDIR"));
    click_through(&go.etcd, "Go etcd");
}

#[test]
#[ignore = "external: chromium, node, openssl"]
fn every_view_of_a_team_works_with_balsa() {
    click_through_as_team(&balsa(Path::new(ETCDCTL)));
}

#[test]
#[ignore = "external: Go etcd, chromium, node, openssl"]
fn every_view_of_a_team_works_with_go_etcd() {
    click_through_as_team(&Reference::find(env!("CARGO_TARGET_TMPDIR")).etcd);
}

#[test]
fn wrong_flags_and_files_are_explained() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("text"), "no snapshot").unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    for (flags, expected) in [
        ("--listen=0.0.0.0:0", "is not a loopback address"),
        ("--listen=here", "--listen needs an address like"),
        (&format!("--listen={}", taken.local_addr().unwrap()), "choose another port with --listen"),
        ("backup.db", "use --endpoints or --snapshot"),
        ("--listen=0 --snapshot=missing", "open missing: no such file or directory"),
        ("--listen=0 --snapshot=text", "--snapshot needs an uncompressed file"),
        ("--listen=0 --snapshot=text --allow-writes", "a snapshot is read-only"),
        ("--listen=0 --snapshot=text --allow-admin", "leave out --allow-admin"),
        ("--behind-tls-proxy", "add --login"),
        ("--login --listen=0.0.0.0:0", "give --tls-cert-file and --tls-key-file"),
        ("--login --tls-cert-file=text", "give both"),
        ("--login --tls-cert-file=text --tls-key-file=text", "check --tls-cert-file"),
        ("--login --snapshot=text", "only one of --login and --snapshot"),
        ("--login --user=root:pw", "leave out --user"),
        ("--login --auth-jwt-token=a.b.c", "leave out --auth-jwt-token"),
        ("--login ETCDCTL_PASSWORD=pw", "unset ETCDCTL_PASSWORD"),
    ] {
        let (variables, args): (Vec<_>, Vec<_>) =
            flags.split(' ').partition(|word| word.starts_with("ETCDCTL_"));
        let mut command = process::command(ETCDCTL);
        command.args(["console", "--no-browser"]).args(args).current_dir(dir.path());
        command.envs(variables.iter().filter_map(|variable| variable.split_once('=')));
        let output = process::output(&mut command, "").unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(
            !output.status.success() && output.stdout.is_empty() && error.contains(expected),
            "{flags}: {error}"
        );
    }
}
