//! A follower writes a batch: the record of a snapshot from the leader, then the entries after it. After a crash at any
//! point, the member must start with all acknowledged records and be able to continue.
#![allow(clippy::unwrap_used)]

use crate::model;

use std::path::Path;
use std::sync::Arc;

use disk::{Disk, MemDisk, Open};
use model::{DIR, METADATA, entry};
use prost::Message;
use proto::walpb;
use raft::{ConfState, Entry, HardState, Index, MemberId, Term};
use wal::{Error, Kind, Options, RecordAt, Replay, SnapshotRecord, Wal};

const OPTIONS: Options = Options { segment_bytes: 8192 };
const SEGMENT: &str = "/member/wal/0000000000000000-0000000000000000.wal";
/// Last index before the snapshot was received.
const OWN: u64 = 24;
/// Index of the received snapshot.
const RECEIVED: u64 = 124;
/// Index of the last entry of the batch.
const LAST: u64 = 130;

fn long_tests_enabled() -> bool {
    std::env::var_os("BALSA_LONG").is_some()
}

fn state(term: u64, commit: u64) -> HardState {
    HardState { term: Term(term), vote: MemberId::NONE, commit: Index(commit) }
}

fn entries(term: u64, from: u64, to: u64) -> Vec<Entry> {
    (from..=to).map(|index| entry(index, term, vec![index as u8 + 1; 150])).collect()
}

fn received() -> SnapshotRecord {
    let conf_state = Some(ConfState { voters: vec![MemberId(1)], ..ConfState::default() });
    SnapshotRecord { index: Index(RECEIVED), term: Term(3), conf_state }
}

fn new_disk() -> MemDisk {
    let disk = MemDisk::new(5);
    disk.create_dir_all(Path::new("/member"), 0o700).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    disk
}

/// Creates a WAL with acknowledged entries.
fn with_own_entries(disk: &MemDisk) -> Wal {
    let mut wal = Wal::create(Arc::new(disk.clone()), Path::new(DIR), METADATA, OPTIONS).unwrap();
    wal.append(Some(&state(1, OWN)), &entries(1, 1, OWN)).unwrap();
    wal.sync().unwrap();
    wal
}

/// Writes the snapshot record and the entries like the server does.
fn receive(wal: &mut Wal) -> Result<(), Error> {
    wal.save_snapshot(&received())?;
    wal.append(Some(&state(3, RECEIVED + 2)), &entries(3, RECEIVED + 1, LAST))?;
    wal.sync()
}

/// Opens the WAL like the server does.
fn start(disk: &MemDisk) -> Result<(SnapshotRecord, Wal, Replay), Error> {
    let newest = wal::snapshot_records(disk, Path::new(DIR))?.pop().unwrap();
    let (wal, replay) = Wal::open(Arc::new(disk.clone()), Path::new(DIR), &newest, OPTIONS)?;
    Ok((newest, wal, replay))
}

/// Opens the WAL after a crash and checks that no acknowledged record is missing and that writing can continue.
fn check_recovery(disk: &MemDisk, acknowledged: bool) -> Result<(), Error> {
    let (newest, mut wal, replay) = start(disk)?;
    let count = replay.entries.len() as u64;
    let last = newest.index.0 + count;
    if newest.index.0 == RECEIVED {
        assert!(replay.entries == entries(3, RECEIVED + 1, last));
        assert!(replay.hard_state.commit.0 >= RECEIVED && replay.hard_state.term == Term(3));
        assert!(!acknowledged || last == LAST);
    } else {
        assert_eq!((newest.index.0, acknowledged), (0, false));
        assert!(replay.entries == entries(1, 1, OWN) && replay.hard_state == state(1, OWN));
    }
    // The leader sends the missing entries as appends, which fill several segments.
    wal.append(Some(&state(3, last)), &[])?;
    for index in last + 1..=LAST + 30 {
        wal.append(Some(&state(3, index)), &entries(3, index, index))?;
    }
    wal.sync()?;
    drop(wal);
    let (newest, _, replay) = start(disk)?;
    let all = [entries(1, 1, OWN), entries(3, OWN + 1, LAST + 30)].concat();
    // If the snapshot record exists, it is valid by now.
    assert!(newest == received() || newest == SnapshotRecord::default());
    assert!(replay.entries == all[newest.index.0 as usize..], "after {}", newest.index);
    Ok(())
}

#[test]
fn wal_is_valid_after_a_crash_at_any_write() {
    let complete = new_disk();
    let mut wal = with_own_entries(&complete);
    let before = complete.ops();
    receive(&mut wal).unwrap();
    assert!(complete.ops() > before + 3);
    for op in before + 1..=complete.ops() + 1 {
        for seed in 0..100 {
            let disk = new_disk();
            let mut wal = with_own_entries(&disk);
            disk.crash_at_op(op);
            let acknowledged = receive(&mut wal).is_ok();
            let restarted = disk.crash(seed);
            check_recovery(&restarted, acknowledged)
                .unwrap_or_else(|error| panic!("write {op}, seed {seed}: {error}"));
        }
    }
}

/// Returns the bytes of the WAL with the complete batch, and the offsets of the batch.
fn batch(etcd_order: bool) -> (Vec<u8>, usize, usize) {
    let disk = new_disk();
    receive(&mut with_own_entries(&disk)).unwrap();
    let file = disk.open(Path::new(SEGMENT), Open::read()).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    let mut records = Vec::new();
    wal::records(&disk, Path::new(DIR), |record| records.push(record)).unwrap();
    let is_received = |record: &RecordAt| record.kind == Kind::Snapshot && record.offset > 1000;
    let first = records.iter().position(is_received).unwrap();
    let mut chain = records[first - 1].crc;
    let begin = records[first].offset as usize;
    let mut end = begin;
    bytes[begin..].fill(0);
    for (n, record) in records[first..].iter().enumerate() {
        // etcd writes the hard state only after the entries.
        if etcd_order && n == 1 {
            assert_eq!(record.kind, Kind::State);
            continue;
        }
        chain = crc32c::crc32c_append(chain, &record.data);
        let (kind, data) = (record.kind as i64, record.data.clone());
        let body = walpb::Record { r#type: Some(kind), crc: Some(chain), data: Some(data) }.encode_to_vec();
        let pad = (8 - body.len() % 8) % 8;
        let top = if pad == 0 { 0 } else { (0x80 | pad as u64) << 56 };
        bytes[end..end + 8].copy_from_slice(&(body.len() as u64 | top).to_le_bytes());
        bytes[end + 8..end + 8 + body.len()].copy_from_slice(&body);
        end += 8 + body.len() + pad;
    }
    (bytes, begin, end)
}

#[test]
fn any_prefix_of_the_batch_is_a_valid_wal() {
    for etcd_order in [false, true] {
        let (bytes, begin, end) = batch(etcd_order);
        assert!(end - begin > 1000 && end < bytes.len());
        let step = if long_tests_enabled() { 1 } else { 7 };
        for cut in (begin..end).step_by(step).chain((begin..end).filter(|cut| cut % 512 == 0)).chain([end]) {
            // Either the file ends at `cut`, or the sectors after it were not written.
            for zeros in [false, true] {
                if zeros && cut % 512 != 0 && cut != end {
                    continue;
                }
                let disk = new_disk();
                drop(with_own_entries(&disk));
                let file = disk.open(Path::new(SEGMENT), Open::write()).unwrap();
                file.set_len(0).unwrap();
                file.write_at(&bytes[..cut], 0).unwrap();
                if zeros {
                    file.set_len(bytes.len() as u64).unwrap();
                }
                check_recovery(&disk, cut == end).unwrap_or_else(|error| {
                    panic!("cut at {cut} of {begin}..{end}, etcd order {etcd_order}: {error}")
                });
            }
        }
    }
}

#[test]
fn empty_last_segment_is_ignored() {
    for len in [0, 100, OPTIONS.segment_bytes] {
        let disk = new_disk();
        drop(with_own_entries(&disk));
        let next = Path::new(DIR).join(format!("{:016x}-{:016x}.wal", 1, OWN + 1));
        disk.open(&next, Open::create(0o600)).unwrap().set_len(len).unwrap();
        assert_eq!(wal::metadata(&disk, Path::new(DIR)).unwrap(), METADATA);
        assert_eq!(
            Wal::read(&disk, Path::new(DIR), &Default::default()).unwrap().entries.len(),
            OWN as usize
        );
        assert!(disk.exists(&next), "reading changes nothing");
        check_recovery(&disk, false).unwrap();
    }
}

#[test]
fn segment_without_head_but_with_records_is_damaged() {
    let disk = new_disk();
    let mut wal = with_own_entries(&disk);
    (OWN + 1..100).for_each(|index| wal.append(None, &entries(1, index, index)).unwrap());
    wal.close().unwrap();
    let last = disk.list(Path::new(DIR)).unwrap().into_iter().rfind(|name| name.ends_with(".wal")).unwrap();
    let file = disk.open(&Path::new(DIR).join(last), Open::write()).unwrap();
    file.write_at(&[0; 64], 0).unwrap();
    assert!(matches!(start(&disk), Err(Error::Damaged { .. })));
}
