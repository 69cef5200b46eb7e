//! Tests of `console`. Those of its page are in `crates/tools/console/web/tests`, and are started here with a cluster.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use cluster::reference::{Reference, balsa};
use cluster::{Cluster, Setup, free_port, process};

const ETCDCTL: &str = env!("CARGO_BIN_EXE_etcdctl");
const WEB: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/console/web");

fn succeed(command: &mut Command) {
    let output = process::output(command, "").unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

/// Runs each file of tests against a new cluster of three members.
fn click_through(etcd: &Path, product: &str) {
    cluster::external::require_program("chromium");
    assert!(Path::new(WEB).join("node_modules").exists(), "run npm ci --prefix crates/tools/console/web");
    for file in ["keys", "views", "safety", "editing", "overview"] {
        let dir = tempfile::tempdir().unwrap();
        let mut setup = Setup::new(etcd, 3, &dir.path().join("cluster"));
        setup.flags.extend(["--bcrypt-cost=4".to_owned(), "--max-txn-ops=5000".to_owned()]);
        if (product, file) == ("Balsa", "overview") {
            let url = format!("--backup-url=file://{}/backup", dir.path().display());
            setup.flags.extend([url, "--backup-unencrypted".to_owned(), "--backup-interval=1s".to_owned()]);
        }
        let cluster = Cluster::start(setup).unwrap();
        let first = &cluster.members[0];
        let settings = serde_json::json!({
            "etcdctl": ETCDCTL, "etcd": etcd, "product": product, "endpoint": first.endpoint(), "pids": Vec::from_iter(cluster.members.iter().map(cluster::Member::pid)),
            "freePorts": [free_port(), free_port()], "backup": Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("etcdutl/testdata/backup-v1"),
        });
        let mut node = process::command("node");
        node.arg("--test-reporter=spec").arg(format!("{WEB}/tests/{file}.test.js")).current_dir(dir.path());
        succeed(node.env("CONSOLE_TEST", settings.to_string()).env("HOME", dir.path()));
    }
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
    ] {
        let mut command = process::command(ETCDCTL);
        command.args(["console", "--no-browser"]).args(flags.split(' ')).current_dir(dir.path());
        let output = process::output(&mut command, "").unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(
            !output.status.success() && output.stdout.is_empty() && error.contains(expected),
            "{flags}: {error}"
        );
    }
}
