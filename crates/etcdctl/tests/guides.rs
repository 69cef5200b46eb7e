//! The commands of the guides for operators, executed as written.

use std::path::Path;

use cluster::{guide, reference, skip};

fn check(document: &str) {
    if skip::is_missing("jq", "jq") {
        return;
    }
    let etcdctl = Path::new(env!("CARGO_BIN_EXE_etcdctl"));
    let dir = tempfile::tempdir().expect("a directory");
    guide::check(document, &[("etcd", &reference::balsa(etcdctl)), ("etcdctl", etcdctl)], dir.path());
}

#[test]
fn commands_of_the_operations_guide_work_as_written() {
    check(include_str!("../../../docs/operations.md"));
}

#[test]
fn commands_of_an_operator_work_during_outages() {
    check(include_str!("outages.md"));
}

#[test]
fn commands_of_the_migration_guide_work_as_written() {
    check(include_str!("../../../docs/switching.md"));
}

#[test]
fn commands_of_the_tutorial_work_as_written() {
    check(include_str!("../../../docs/tutorial.md"));
}
