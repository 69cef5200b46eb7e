//! Restores from the database of a member that has crashed.

use std::path::Path;

use crate::fixture::{balsa, ctl, etcdutl, run, start, try_run};

/// Returns the revision that a restore of `db` has.
fn restored_revision(db: &Path) -> i64 {
    let dir = tempfile::tempdir().unwrap();
    run(
        etcdutl(),
        &["snapshot", "restore", db.to_str().unwrap(), "--skip-hash-check", "--data-dir=new"],
        dir.path(),
    );
    let report: serde_json::Value =
        serde_json::from_str(&run(etcdutl(), &["check", "new", "-w", "json"], dir.path())).unwrap();
    report["database"]["revision"].as_i64().unwrap()
}

#[test]
fn restore_applies_the_log_beside_the_database() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(&balsa(), 1, dir.path(), &["--backend-batch-interval=1h".into()]);
    ctl(&cluster, &["defrag"]);
    (0..5).for_each(|_| drop(ctl(&cluster, &["put", "key", "value"])));
    cluster.members[0].kill();
    let (db, copy) = (cluster.members[0].data_dir.join("member/snap/db"), dir.path().join("copy"));
    std::fs::copy(&db, &copy).unwrap();
    assert_eq!((restored_revision(&copy), restored_revision(&db)), (1, 6));

    std::fs::remove_file(&db).unwrap();
    backend::Backend::open(std::sync::Arc::new(disk::OsDisk), &db, Default::default()).unwrap();
    assert_eq!(restored_revision(&db), 6, "the log is complete");
    std::fs::write(&db, "").unwrap();
    assert_eq!(
        try_run(etcdutl(), &["snapshot", "restore", db.to_str().unwrap(), "--skip-hash-check"], dir.path()).2,
        1
    );
}
