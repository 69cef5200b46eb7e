//! `.snap` files: loading, handling of damaged files, and removal.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use bytes::Bytes;
use disk::{Disk, MemDisk, Open};
use raft::{ConfState, Index, MemberId, Snapshot, Term};
use wal::{Error, SnapshotRecord, snap};

const DIR: &str = "/snap";

fn disk() -> MemDisk {
    let disk = MemDisk::new(0);
    disk.create_dir_all(Path::new(DIR), 0o700).unwrap();
    disk
}

fn snapshot(term: u64, index: u64) -> Snapshot {
    let conf_state = ConfState {
        voters: vec![MemberId(1), MemberId(2)],
        learners: vec![MemberId(3)],
        ..ConfState::default()
    };
    Snapshot { index: Index(index), term: Term(term), conf_state, data: Bytes::from(vec![7; 1000]) }
}

fn record(term: u64, index: u64) -> SnapshotRecord {
    SnapshotRecord { index: Index(index), term: Term(term), conf_state: None }
}

fn names(disk: &MemDisk) -> Vec<String> {
    disk.list(Path::new(DIR)).unwrap()
}

fn touch(disk: &MemDisk, names: &[&str]) {
    for name in names {
        disk.open(&Path::new(DIR).join(name), Open::create(0o600)).unwrap();
    }
}

#[test]
fn snapshot_is_found_by_term_and_index() {
    let disk = disk();
    for (term, index) in [(1, 300), (2, 100), (2, 200), (3, 250)] {
        snap::save(&disk, Path::new(DIR), &snapshot(term, index)).unwrap();
    }
    let find = |term, index| snap::find(&disk, Path::new(DIR), &record(term, index));
    assert_eq!(find(2, 200), Some(snapshot(2, 200)));
    assert_eq!(find(3, 200), None);
}

#[test]
fn unreadable_file_is_not_found() {
    let disk = disk();
    snap::save(&disk, Path::new(DIR), &snapshot(1, 1)).unwrap();
    let damaged = snap::save(&disk, Path::new(DIR), &snapshot(1, 2)).unwrap();
    touch(&disk, &["0000000000000001-0000000000000003.snap"]);
    disk.flip_bit(&damaged, 500, 1).unwrap();
    assert!(matches!(snap::read(&disk, &damaged), Err(Error::Damaged { file, .. }) if file == damaged));
    let found = [1, 2, 3].map(|index| snap::find(&disk, Path::new(DIR), &record(1, index)));
    assert_eq!(found, [Some(snapshot(1, 1)), None, None]);
}

#[test]
fn flipped_bits_are_detected() {
    let bytes = snap::encode(&snapshot(5, 6));
    assert_eq!(snap::decode(bytes.clone().into()).unwrap(), snapshot(5, 6));
    let mut detected = 0;
    for place in 0..bytes.len() * 8 {
        let mut bytes = bytes.clone();
        bytes[place / 8] ^= 1 << (place % 8);
        match snap::decode(bytes.into()) {
            Ok(read) => assert_eq!(read, snapshot(5, 6), "{place}"),
            Err(_) => detected += 1,
        }
    }
    // The undetected flips are in unused bits of the checksum varint.
    assert!(detected >= bytes.len() * 8 - 3, "{detected}");
}

#[test]
fn saved_file_is_durable() {
    for seed in 0..20 {
        let disk = disk();
        disk.sync_dir(Path::new("/")).unwrap();
        snap::save(&disk, Path::new(DIR), &snapshot(1, 1)).unwrap();
        let restarted = disk.crash(seed);
        let loaded = snap::find(&restarted, Path::new(DIR), &record(1, 1));
        assert_eq!(loaded, Some(snapshot(1, 1)));
    }
}

#[test]
fn power_loss_while_a_snapshot_is_saved_again_keeps_its_file() {
    for (op, seed) in (1..=6).flat_map(|op| (0..20).map(move |seed| (op, seed))) {
        let disk = disk();
        disk.sync_dir(Path::new("/")).unwrap();
        snap::save(&disk, Path::new(DIR), &snapshot(1, 1)).unwrap();
        disk.crash_at_op(disk.ops() + op);
        let _ = snap::save(&disk, Path::new(DIR), &snapshot(1, 1));
        let loaded = snap::find(&disk.crash(seed), Path::new(DIR), &record(1, 1));
        assert_eq!(loaded, Some(snapshot(1, 1)), "operation {op}, seed {seed}");
    }
}

#[test]
fn purge_removes_oldest_files_and_keeps_received_databases() {
    let disk = disk();
    let files = [
        "0000000000000001-0000000000000001.snap",
        "0000000000000001-0000000000000002.snap",
        "0000000000000001-0000000000000003.snap.broken",
        "0000000000000002-0000000000000003.snap",
        "0000000000000005.snap.db",
        "0000000000000009.snap.db",
        "db",
    ];
    touch(&disk, &files);
    let purge = |keep, needed| snap::purge(&disk, Path::new(DIR), keep, Index(needed)).unwrap();
    assert_eq!(purge(0, 9), Vec::<String>::new());
    assert_eq!(purge(2, 9), files[..1]);
    assert_eq!(purge(1, 2), Vec::<String>::new(), "a restart may need the older one");
    assert_eq!(purge(1, 3), [files[1]]);
    assert_eq!(names(&disk), files[2..]);
}

#[test]
fn old_received_databases_and_incomplete_transfers_are_removed() {
    let disk = disk();
    touch(&disk, &["db", "tmp123", "000000000000000f.snap.db", "0000000000000010.snap.db", "x.snap.db"]);
    assert_eq!(snap::received_db_name(Index(16)), "0000000000000010.snap.db");
    let removed = snap::remove_received_below(&disk, Path::new(DIR), Index(16)).unwrap();
    assert_eq!(removed, ["000000000000000f.snap.db"]);
    assert_eq!(snap::remove_leftovers(&disk, Path::new(DIR)).unwrap(), ["tmp123"]);
    assert_eq!(names(&disk), ["0000000000000010.snap.db", "db", "x.snap.db"]);
}
