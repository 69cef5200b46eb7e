//! The commands of the guides for operators, executed as written.

use std::path::Path;

use cluster::{guide, reference};

const EXERCISES: &str = include_str!("../../../docs/exercises.md");

fn check(document: &str) {
    cluster::external::require_program("jq");
    let etcdctl = Path::new(env!("CARGO_BIN_EXE_etcdctl"));
    let dir = tempfile::tempdir().expect("a directory");
    guide::check(document, &[("etcd", &reference::balsa(etcdctl)), ("etcdctl", etcdctl)], dir.path());
}

#[test]
#[ignore = "external: jq, user namespaces"]
fn commands_of_the_operations_guide_work_as_written() {
    check(&guide::exercise(EXERCISES, "Restart members, and reclaim space"));
}

#[test]
#[ignore = "external: jq, user namespaces"]
fn commands_for_membership_by_hand_work_as_written() {
    check(&guide::exercise(EXERCISES, "Replace a member by hand"));
}

#[test]
#[ignore = "external: jq, user namespaces"]
fn commands_of_an_operator_work_during_outages() {
    check(include_str!("outages.md"));
}

#[test]
#[ignore = "external: jq, user namespaces"]
fn commands_of_the_migration_guide_work_as_written() {
    check(&guide::exercise(EXERCISES, "Copy keys to another cluster"));
}

#[test]
#[ignore = "external: jq, user namespaces"]
fn commands_of_the_tutorial_work_as_written() {
    check(include_str!("../../../docs/tutorial.md"));
}
