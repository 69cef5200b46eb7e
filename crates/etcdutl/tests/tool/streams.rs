//! Snapshots and keys pass through pipes, as with `kubectl exec`.

use std::fs;
use std::path::Path;

use super::fixture::{balsa, etcdctl, etcdutl, fill, run, start, try_run};

/// Runs a shell command in which `$1` is etcdctl and `$2` is etcdutl. Returns stderr if it fails.
fn shell(line: &str, dir: &Path) -> Result<(), String> {
    let etcdctl = etcdctl();
    let args = ["-c", line, "sh", etcdctl.to_str().unwrap(), etcdutl().to_str().unwrap()];
    let (_, error, code) = try_run(Path::new("sh"), &args, dir);
    if code == 0 { Ok(()) } else { Err(error) }
}

#[test]
fn snapshot_passes_through_a_pipe_and_a_broken_one_leaves_nothing() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let cluster = start(&balsa(), 1, dir, &[]);
    fill(&cluster);
    let save = format!("$1 --endpoints={} snapshot save -", cluster.endpoints());
    shell(&format!("{save} | tee s.db | $2 snapshot restore - --data-dir=whole"), dir).unwrap();
    assert!(run(etcdutl(), &["check", "whole"], dir).contains("revision 1000000035,"));
    assert!(shell(&format!("{save} > /dev/full"), dir).unwrap_err().contains("could not write the snapshot"));

    let snapshot = fs::read(dir.join("s.db")).unwrap();
    let mut changed = snapshot.clone();
    changed[9000] ^= 1;
    for (content, flag, text) in [
        (&snapshot[..0], "", "standard input is empty"),
        (&snapshot[..0], "--skip-hash-check", "standard input is empty"),
        (&snapshot[..8192], "--skip-hash-check", "Error: standard input"),
        (&snapshot[..8192 + 32], "", "incomplete or damaged"),
        (&snapshot[..snapshot.len() - 32], "", "incomplete or damaged"),
        (&changed[..], "", "incomplete or damaged"),
    ] {
        fs::write(dir.join("broken.db"), content).unwrap();
        let line = format!("cat broken.db | $2 snapshot restore - --data-dir=new/data {flag}");
        let error = shell(&line, dir).unwrap_err();
        assert!(error.contains(text), "{error}");
        assert!(!dir.join("new").exists());
    }
}

#[test]
fn key_of_a_backup_passes_through_a_pipe() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/backup-v1");
    let restore = format!("$2 backup restore 'file://{source}/backup' --key-file=- --data-dir=data");
    assert!(shell(&restore, dir).unwrap_err().contains("keys on standard input"));

    shell(&format!("cat '{source}/key' | {restore}"), dir).unwrap();
    assert!(run(etcdutl(), &["check", "data"], dir).contains("revision 1000000006"));
}
