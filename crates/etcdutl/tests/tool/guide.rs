//! The commands of the guides, executed as written.

use cluster::guide;

use super::fixture::{balsa, etcdctl, etcdutl};

pub fn check(document: &str) {
    let dir = tempfile::tempdir().unwrap();
    let tools = [("etcd", &*balsa()), ("etcdctl", &*etcdctl()), ("etcdutl", etcdutl())];
    guide::check(document, &tools, dir.path());
}

#[test]
#[ignore = "external: user namespaces"]
fn commands_of_the_backup_guide_work_as_written() {
    check(concat!(include_str!("../../../../docs/examples.md"), include_str!("../../../../docs/backup.md")));
}

#[test]
#[ignore = "external: openssl, user namespaces"]
fn commands_of_the_recovery_guide_work_as_written() {
    cluster::external::require_program("openssl");
    check(concat!(
        include_str!("../../../../docs/examples.md"),
        include_str!("../../../../docs/recovery.md")
    ));
}
