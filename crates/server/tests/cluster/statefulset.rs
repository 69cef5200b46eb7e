//! Runs deploy/kubernetes and the commands of its manual, with real members and a mock of Kubernetes.

use std::path::Path;

use crate::harness::{balsa, etcdctl};
use cluster::guide;

/// Runs a script of `testdata/kubernetes`.
fn run(scenario: &str) {
    cluster::external::require_program("curl");
    let dir = tempfile::tempdir().expect("a directory");
    let source = Path::new(env!("CARGO_MANIFEST_DIR"));
    let scripts = source.join("testdata/kubernetes");
    std::os::unix::fs::symlink(source.join("../../deploy"), dir.path().join("deploy")).expect("a link");
    let read = |name| std::fs::read_to_string(scripts.join(name)).expect("a script");
    let tools = [
        ("etcd", &*balsa()),
        ("etcdctl", etcdctl()),
        ("etcdutl", &cluster::reference::etcdutl(etcdctl())),
        ("kubectl", &scripts.join("kubectl")),
    ];
    let output = guide::run(&(read("create.sh") + &read(scenario)), &tools, dir.path());
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}\n{err}");
}

#[test]
#[ignore = "external: curl, user namespaces"]
fn pods_with_lost_volumes_neither_start_a_second_cluster_nor_reuse_their_ids() {
    run("lost_volumes.sh");
}

#[test]
#[ignore = "external: curl, user namespaces"]
fn rollout_waits_for_a_lost_member_until_it_is_replaced() {
    run("rollout.sh");
}

#[test]
#[ignore = "external: curl, user namespaces"]
fn pods_that_have_lost_all_volumes_wait_for_the_restore_of_their_backup() {
    run("restore.sh");
}
