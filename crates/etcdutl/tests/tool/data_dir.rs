//! Restores from the database of a member that has crashed.

use std::path::Path;

use crate::fixture::{balsa, ctl, etcdutl, run, start, try_run};

/// Returns the revision that a restore of `db` has.
fn restored_revision(db: &Path) -> i64 {
    let dir = tempfile::tempdir().unwrap();
    run(
        etcdutl(),
        &[
            "snapshot",
            "restore",
            db.to_str().unwrap(),
            "--skip-hash-check",
            "--data-dir=new",
            "--bump-revision=0",
        ],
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

#[test]
fn all_tools_act_on_a_database_that_is_marked_as_wrong() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(&balsa(), 1, dir.path(), &[]);
    ctl(&cluster, &["put", "key", "value"]);
    cluster.members[0].stop().unwrap();
    let data = cluster.members[0].data_dir.display().to_string();
    let said = |line: String| {
        let (out, err, code) = try_run(etcdutl(), &Vec::from_iter(line.split(' ')), dir.path());
        (out + &err, code)
    };
    for tool in ["snapshot status", "hashkv"] {
        let (text, code) = said(format!("{tool} {data}/member/snap/db"));
        assert!(
            code == 0 && text.contains("The log beside this file may have later writes"),
            "{tool}: {text}"
        );
    }

    std::fs::write(format!("{data}/member/snap/db.needs-repair"), "").unwrap();
    std::fs::rename(format!("{data}/member/wal"), dir.path().join("wal")).unwrap();
    for (line, expected) in [
        (format!("check {data} --wal-dir=wal"), 1),
        (format!("recover {data} --wal-dir=wal --yes"), 1),
        (format!("snapshot restore {data}/member/snap/db --skip-hash-check --data-dir=new"), 0),
    ] {
        let (text, code) = said(line);
        assert!(code == expected && text.contains("marked as damaged"), "{text}");
    }
}
