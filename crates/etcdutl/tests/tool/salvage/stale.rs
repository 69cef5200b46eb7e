//! A database that lacks a record below its compact revision, although all its checksums are valid.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Bucket};
use base64::prelude::{BASE64_STANDARD, Engine};
use cluster::http::Request;
use serde_json::{Value, json};

use super::{DB, call};
use crate::fixture::{balsa, etcdutl, run};

/// The keys `first`, `victim`, and the fillers.
const KEY_COUNT: usize = 14;

fn put(port: u16, key: &str, value_bytes: usize) {
    let value = BASE64_STANDARD.encode("v".repeat(value_bytes));
    let response = call(port, "kv/put", json!({"key": BASE64_STANDARD.encode(key), "value": value}));
    // A physical compaction also commits the write buffer.
    call(port, "kv/compaction", json!({"revision": response["header"]["revision"], "physical": true}));
}

fn wait_for_health(port: u16, condition: impl Fn(&Value) -> bool) {
    let start = std::time::Instant::now();
    loop {
        let response = Request::new("GET", "/health?detailed=true&serializable=true").send(port, b"");
        let page: Value = serde_json::from_slice(&response.unwrap().body).unwrap_or_default();
        if condition(&page) {
            return;
        }
        assert!(start.elapsed() < cluster::WAIT_MAX, "{page}");
        std::thread::sleep(cluster::pause_since(start));
    }
}

fn backup_url(dir: &Path) -> String {
    format!("file://{}/backup", dir.display())
}

/// Creates `dir/data` by a restore, so that its log has no puts.
fn create_member(dir: &Path) {
    let (mut member, port) = cluster::start_single(&balsa(), &dir.join("old"), &[]).unwrap();
    put(port, "first", 10);
    put(port, "victim", 10);
    (2..KEY_COUNT).for_each(|number| put(port, &format!("filler{number}"), 1500));
    member.stop(cluster::WAIT_MAX).unwrap();
    run(
        etcdutl(),
        &[
            "snapshot",
            "restore",
            "old/member/snap/db",
            "--skip-hash-check",
            "--data-dir=data",
            "--bump-revision=0",
        ],
        dir,
    );
}

/// Backs the member up, and then writes the key `logged`, which the backup lacks.
fn back_up_and_write(dir: &Path) {
    std::fs::create_dir(dir.join("backup")).unwrap();
    let url = format!("--backup-url={}", backup_url(dir));
    let flags = [url.as_str(), "--backup-unencrypted", "--backup-interval=1s"];
    let (mut member, port) = cluster::start_single(&balsa(), &dir.join("data"), &flags).unwrap();
    wait_for_health(port, |page| page["backup"]["has_base"] == true);
    member.stop(cluster::WAIT_MAX).unwrap();

    let (mut member, port) = cluster::start_single(&balsa(), &dir.join("data"), &[]).unwrap();
    put(port, "logged", 10);
    put(port, "first", 20);
    member.stop(cluster::WAIT_MAX).unwrap();
}

/// Removes the record of a key from the last two commits.
fn lose(dir: &Path, key: &str) {
    let path = dir.join("data").join(DB);
    let mut backend = Backend::open(Arc::new(disk::OsDisk), &path, Default::default()).unwrap();
    let records = Vec::from_iter(backend.range(Bucket::Key, b"", None).flatten());
    let lost = records.iter().find(|(_, record)| record[2..].starts_with(key.as_bytes())).unwrap();
    backend.delete(Bucket::Key, &lost.0);
    backend.commit().unwrap();

    let (revision, record) = records.last().unwrap();
    backend.put(Bucket::Key, revision.to_vec().into(), record.to_vec().into());
    backend.commit().unwrap();
}

#[track_caller]
fn assert_dry_run(dir: &Path, flags: &[&str], verdict: &str, keys: usize) {
    let args = [&["salvage", "data", "--dry-run", "-w", "json"], flags].concat();
    let text = run(etcdutl(), &args, dir);
    let report: Value = serde_json::from_str(&text).unwrap();
    assert!(report["verdict"] == verdict && report["keys"] == keys, "{report}");
    assert_eq!(run(etcdutl(), &args, dir), text, "a second dry run");
}

#[test]
fn backup_that_the_log_continues_is_the_first_source() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    create_member(dir);
    back_up_and_write(dir);
    lose(dir, "victim");
    let backup = format!("--backup-url={}", backup_url(dir));
    assert_dry_run(dir, &[&backup], "complete", KEY_COUNT + 1);

    run(etcdutl(), &["backup", "export", &backup_url(dir), "exported.db"], dir);
    assert_dry_run(dir, &["--snapshot=exported.db"], "exact", KEY_COUNT + 1);

    std::fs::remove_file(dir.join("data").join(DB)).unwrap();
    assert_dry_run(dir, &[&backup], "complete", KEY_COUNT + 1);

    std::fs::remove_dir_all(dir.join("data/member/wal")).unwrap();
    assert_dry_run(dir, &[&backup], "lossy", KEY_COUNT);
}

#[test]
fn lost_key_comes_from_the_log_and_the_result_is_not_complete() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    create_member(dir);
    back_up_and_write(dir);
    assert_dry_run(dir, &[], "complete", KEY_COUNT + 1);
    lose(dir, "logged");
    assert_dry_run(dir, &[], "lossy", KEY_COUNT + 1);
}

#[test]
fn missing_record_is_remembered_for_the_next_start_and_for_a_salvage() {
    // The end of the victim's revision, and the beginning of its record.
    const PLACE: &[u8] = b"\0\x0a\x06victim";
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    create_member(dir);
    let (mut member, port) = cluster::start_single(&balsa(), &dir.join("data"), &[]).unwrap();
    put(port, "later", 10);
    put(port, "last", 10);

    // The record moves to another sub revision, where the index does not find it.
    let path = dir.join("data").join(DB);
    let mut before = std::fs::read(&path).unwrap();
    before.truncate(1 << 20);
    let mut after = before.clone();
    (0..before.len()).filter(|at| before[*at..].starts_with(PLACE)).for_each(|at| after[at] = 1);
    backend::bolt::reseal(&mut after);
    let file = std::fs::File::options().write(true).open(path).unwrap();
    for at in (0..before.len()).filter(|at| before[*at] != after[*at]) {
        file.write_all_at(&[after[at]], at as u64).unwrap();
    }

    let get = json!({"key": BASE64_STANDARD.encode("victim")}).to_string();
    let _ = Request::new("POST", "/v3/kv/range").send(port, get.as_bytes());
    wait_for_health(port, |page| page["data"]["state"] == "damaged");
    assert_eq!(call(port, "kv/range", json!({"key": BASE64_STANDARD.encode("last")}))["count"], "1");
    member.stop(cluster::WAIT_MAX).unwrap();

    let database =
        replica::Database::new(Arc::new(disk::OsDisk), dir.join("data/member/snap"), Default::default());
    assert_eq!(database.stored_findings().unwrap(), [replica::Finding::Wrong]);
    assert_dry_run(dir, &[], "lossy", KEY_COUNT + 2);
}
