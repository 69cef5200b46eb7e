//! The commands of the guides, executed as written.

use cluster::guide;

use super::fixture::{balsa, etcdctl, etcdutl};

const EXERCISES: &str = include_str!("../../../../docs/exercises.md");

pub fn check(document: &str) {
    let dir = tempfile::tempdir().unwrap();
    let tools = [("etcd", &*balsa()), ("etcdctl", &*etcdctl()), ("etcdutl", etcdutl())];
    guide::check(document, &tools, dir.path());
}

#[test]
#[ignore = "external: user namespaces"]
fn commands_of_the_backup_guide_work_as_written() {
    // The script of backup.md needs the cluster that the exercise leaves running.
    check(&(guide::exercise(EXERCISES, "Undo and restore") + include_str!("../../../../docs/backup.md")));
}

#[test]
#[ignore = "external: openssl, user namespaces"]
fn commands_of_the_recovery_guide_work_as_written() {
    cluster::external::require_program("openssl");
    check(&guide::exercise(EXERCISES, "Recover"));
}
