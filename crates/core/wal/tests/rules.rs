//! Reading and writing of segments, records and snapshots.
#![allow(clippy::unwrap_used)]

use crate::model;

use std::path::Path;
use std::sync::Arc;

use disk::{Disk, MemDisk, Open, OsDisk};
use fastrand::Rng;
use model::{Model, entry};
use proptest::prelude::*;
use raft::{ConfState, Entry, EntryKind, HardState, Index, MemberId, Term};
use wal::{Error, Options, SnapshotRecord, Wal, metadata, records, snapshot_records};

const SMALL_SEGMENTS: Options = Options { segment_bytes: 2048 };

fn dir() -> &'static Path {
    Path::new(model::DIR)
}

fn create_wal(options: Options) -> (Arc<dyn Disk>, MemDisk, Wal) {
    let mem = MemDisk::new(0);
    mem.create_dir_all(Path::new("/member"), 0o700).unwrap();
    let disk: Arc<dyn Disk> = Arc::new(mem.clone());
    let wal = Wal::create(disk.clone(), dir(), b"meta", options).unwrap();
    (disk, mem, wal)
}

fn state(term: u64, commit: u64) -> HardState {
    HardState { term: Term(term), vote: MemberId(1), commit: Index(commit) }
}

fn record(index: u64, term: u64) -> SnapshotRecord {
    let conf_state = ConfState { voters: vec![MemberId(7)], ..ConfState::default() };
    SnapshotRecord { index: Index(index), term: Term(term), conf_state: Some(conf_state) }
}

fn segments(disk: &dyn Disk) -> Vec<String> {
    disk.list(dir()).unwrap()
}

fn fill(wal: &mut Wal, from: u64, to: u64) {
    for index in from..=to {
        wal.append(Some(&state(1, index - 1)), &[entry(index, 1, vec![5; 400])]).unwrap();
        wal.sync().unwrap();
    }
}

#[test]
fn appended_records_are_read_back() {
    let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
    let entries = [
        entry(1, 1, vec![]),
        Entry { kind: EntryKind::ConfChange, ..entry(2, 1, b"change".to_vec()) },
        entry(3, 2, vec![9; 5000]),
    ];
    wal.append(Some(&state(2, 1)), &entries).unwrap();
    wal.close().unwrap();
    let (_, replay) = Wal::open(disk, dir(), &Default::default(), SMALL_SEGMENTS).unwrap();
    assert_eq!(replay.entries, entries);
    assert_eq!(replay.hard_state, state(2, 1));
    assert_eq!(&replay.metadata[..], b"meta");
    assert_eq!(replay.snapshot, SnapshotRecord::default());
}

#[test]
fn entry_at_existing_index_replaces_the_tail() {
    let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
    wal.append(None, &[entry(1, 1, vec![1]), entry(2, 1, vec![2]), entry(3, 1, vec![3])]).unwrap();
    wal.append(None, &[entry(2, 2, vec![4])]).unwrap();
    wal.close().unwrap();
    let replay = Wal::read(&*disk, dir(), &Default::default()).unwrap();
    assert_eq!(replay.entries, [entry(1, 1, vec![1]), entry(2, 2, vec![4])]);
}

#[test]
fn gap_between_entries_is_an_error() {
    let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
    wal.append(None, &[entry(1, 1, vec![1]), entry(3, 1, vec![3])]).unwrap();
    wal.close().unwrap();
    let error = Wal::read(&*disk, dir(), &Default::default()).unwrap_err();
    assert!(matches!(&error, Error::Damaged { what, .. } if what == "entry 3 follows entry 1"), "{error}");
}

#[test]
fn reading_requires_a_snapshot_record_at_the_start() {
    let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
    wal.append(Some(&state(1, 3)), &[entry(1, 1, vec![]), entry(2, 1, vec![]), entry(3, 1, vec![3])])
        .unwrap();
    wal.save_snapshot(&record(2, 1)).unwrap();
    wal.close().unwrap();
    let replay = Wal::read(&*disk, dir(), &record(2, 1)).unwrap();
    assert_eq!((replay.entries, replay.snapshot), (vec![entry(3, 1, vec![3])], record(2, 1)));
    let without_conf_state = SnapshotRecord { conf_state: None, ..record(2, 1) };
    assert_eq!(
        Wal::read(&*disk, dir(), &without_conf_state).unwrap().snapshot,
        record(2, 1),
        "the membership is read from the WAL"
    );
    let mismatch = Wal::read(&*disk, dir(), &record(2, 9)).unwrap_err();
    assert!(matches!(mismatch, Error::SnapshotMismatch { found: Term(1), .. }));
    let missing = Wal::read(&*disk, dir(), &record(3, 1)).unwrap_err();
    assert!(matches!(missing, Error::SnapshotNotFound { index: Index(3) }));
}

#[test]
fn snapshot_from_the_leader_replaces_later_entries() {
    let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
    let entries: Vec<Entry> = (1..=5).map(|index| entry(index, 1, vec![1])).collect();
    wal.append(Some(&state(1, 3)), &entries).unwrap();
    wal.save_snapshot(&record(3, 1)).unwrap();
    assert_eq!(Wal::read(&*disk, dir(), &record(3, 1)).unwrap().entries, entries[3..]);
    // The leader of term 2 has a different entry 4.
    wal.save_snapshot(&record(4, 2)).unwrap();
    wal.append(Some(&state(2, 4)), &[]).unwrap();
    wal.sync().unwrap();
    assert_eq!(Wal::read(&*disk, dir(), &record(4, 2)).unwrap().entries, []);
    // The log continues; another record of the same snapshot has no effect.
    let more = [entry(5, 2, vec![2]), entry(6, 2, vec![2])];
    wal.append(Some(&state(2, 6)), &more).unwrap();
    wal.save_snapshot(&record(4, 2)).unwrap();
    assert_eq!(Wal::read(&*disk, dir(), &record(4, 2)).unwrap().entries, more);
}

#[test]
fn metadata_is_read_from_the_last_segment() {
    let (disk, mem, mut wal) = create_wal(SMALL_SEGMENTS);
    assert!(matches!(metadata(&*disk, Path::new("/member")), Err(Error::NotFound { .. })));
    fill(&mut wal, 1, 20);
    assert_eq!(metadata(&*disk, dir()).unwrap(), "meta");
    let all = segments(&*disk);
    let damage = |name: &str| mem.open(&dir().join(name), Open::write()).unwrap().write_at(&[7], 20).unwrap();
    damage(&all[0]);
    assert_eq!(metadata(&*disk, dir()).unwrap(), "meta");
    damage(&all[all.len() - 1]);
    assert!(matches!(metadata(&*disk, dir()), Err(Error::Damaged { .. })));
}

#[test]
fn snapshot_older_than_the_latest_one_is_ignored() {
    let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
    fill(&mut wal, 1, 5);
    // A snapshot from the leader replaces the log while the member is still writing its own snapshot.
    wal.save_snapshot(&record(9, 1)).unwrap();
    wal.append(Some(&state(1, 9)), &[]).unwrap();
    wal.save_snapshot(&record(4, 1)).unwrap();
    wal.append(Some(&state(1, 9)), &[entry(10, 1, vec![1])]).unwrap();
    wal.close().unwrap();
    let newest = snapshot_records(&*disk, dir()).unwrap().pop().unwrap();
    assert_eq!(newest, record(9, 1));
    let recorded = [SnapshotRecord::default(), newest.clone()];
    assert_eq!(snapshot_records(&*disk, dir()).unwrap(), recorded);
    let (mut wal, replay) = Wal::open(disk.clone(), dir(), &newest, SMALL_SEGMENTS).unwrap();
    assert_eq!(replay.entries, [entry(10, 1, vec![1])]);
    // The older snapshot is also ignored after a restart.
    wal.save_snapshot(&record(4, 1)).unwrap();
    wal.close().unwrap();
    assert_eq!(snapshot_records(&*disk, dir()).unwrap(), recorded);
}

#[test]
fn start_searches_old_segments_only_until_it_has_the_newest_snapshot() {
    let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
    let recent = || wal::recent_snapshot_records(&*disk, dir()).unwrap();
    fill(&mut wal, 1, 200);
    assert_eq!(recent(), [SnapshotRecord::default()]);
    wal.save_snapshot(&record(199, 1)).unwrap();
    for index in 201..250 {
        fill(&mut wal, index, index);
        assert_eq!(recent(), [record(199, 1)]);
    }
}

#[test]
fn snapshot_record_requires_membership() {
    let (_, _, mut wal) = create_wal(SMALL_SEGMENTS);
    let without_conf_state = SnapshotRecord { conf_state: None, ..record(2, 1) };
    assert!(matches!(wal.save_snapshot(&without_conf_state), Err(Error::NoConfState { index: Index(2) })));
    wal.save_snapshot(&record(2, 1)).unwrap();
}

#[test]
fn full_segment_is_truncated_and_the_next_begins_with_head_and_state() {
    let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
    fill(&mut wal, 1, 6);
    drop(wal);
    assert_eq!(
        segments(&*disk),
        ["0000000000000000-0000000000000000.wal", "0000000000000001-0000000000000006.wal"]
    );
    let mut seen = Vec::new();
    let mut ends = std::collections::BTreeMap::new();
    records(&*disk, dir(), |record| {
        seen.push((record.file.to_string_lossy().as_bytes()[27] - b'0', record.kind as u8));
        ends.insert(record.file, record.offset);
    })
    .unwrap();
    assert_eq!(
        seen.iter().filter(|(segment, _)| *segment == 1).map(|(_, kind)| *kind).collect::<Vec<_>>()[..4],
        [4, 1, 3, 2]
    );
    let first = disk.open(&dir().join("0000000000000000-0000000000000000.wal"), Open::read()).unwrap();
    let len = first.len().unwrap();
    assert!((2048..2600).contains(&len) && len.is_multiple_of(8), "{len}");
    let second = disk.open(&dir().join("0000000000000001-0000000000000006.wal"), Open::read()).unwrap();
    assert_eq!(second.len().unwrap(), 2048);
}

#[test]
fn log_has_an_intact_end_after_a_start_on_a_full_disk() {
    let (disk, mem, mut wal) = create_wal(SMALL_SEGMENTS);
    wal.append(Some(&state(1, 1)), &[entry(1, 1, vec![7; 30])]).unwrap();
    wal.close().unwrap();
    let is_damaged = || wal::LogScan::read(&*disk, dir()).unwrap().has_damaged_end;

    mem.leave_free(0);
    let (mut wal, _) = Wal::open(disk.clone(), dir(), &Default::default(), SMALL_SEGMENTS).unwrap();
    assert!(!is_damaged());
    for index in 2..5 {
        wal.append(None, &[entry(index, 1, vec![7; 30])]).unwrap();
        wal.sync().unwrap();
        assert!(!is_damaged());
    }
}

#[test]
fn log_without_entries_has_an_intact_end() {
    let disk = Arc::new(MemDisk::new(0));
    disk.create_dir_all(Path::new("/member"), 0o700).unwrap();
    // The ids of a member and of its cluster.
    let ids = [0x08, 1, 0x10, 2];
    Wal::create(disk.clone(), dir(), &ids, SMALL_SEGMENTS).unwrap().close().unwrap();
    assert!(!wal::LogScan::read(&*disk, dir()).unwrap().has_damaged_end);
}

#[test]
fn noise_ends_the_log_unless_a_record_follows_it() {
    // The second begins with the type and the checksum of a record.
    for (after_length, is_damaged) in [([0xaa; 8], false), ([0x08, 2, 0x10, 1, 0x1a, 2, 0, 0], true)] {
        let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
        wal.append(Some(&state(1, 1)), &[entry(1, 1, vec![7; 30])]).unwrap();
        wal.close().unwrap();
        let path = dir().join("0000000000000000-0000000000000000.wal");
        let mut bytes = [0; 2048];
        disk.open(&path, Open::read()).unwrap().read_exact_at(&mut bytes, 0).unwrap();
        let end = (bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1).next_multiple_of(8);
        disk.open(&path, Open::write()).unwrap().write_at(&[[0; 8], after_length].concat(), end).unwrap();
        let opened = Wal::open(disk, dir(), &Default::default(), SMALL_SEGMENTS);
        assert_eq!(opened.is_err(), is_damaged, "{:?}", opened.err());
    }
}

#[test]
fn full_disk_is_told_from_other_errors() {
    let (_, mem, mut wal) = create_wal(SMALL_SEGMENTS);
    mem.leave_free(0);
    let mut save = |index| wal.append(None, &[entry(index, 1, vec![7; 100_000])]).and_then(|_| wal.sync());
    assert!(save(1).unwrap_err().is_disk_full());
    assert!(!Error::Poisoned.is_disk_full());
}

#[test]
fn next_segment_is_named_after_a_snapshot_beyond_the_entries() {
    let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
    wal.append(Some(&state(1, 900)), &[]).unwrap();
    wal.save_snapshot(&record(900, 1)).unwrap();
    wal.append(None, &[entry(901, 1, vec![1; 3000])]).unwrap();
    assert_eq!(segments(&*disk)[1], "0000000000000001-0000000000000386.wal");
    drop(wal);
    let (mut wal, replay) = Wal::open(disk.clone(), dir(), &record(900, 1), SMALL_SEGMENTS).unwrap();
    assert_eq!(replay.entries.len(), 1);
    wal.append(None, &[entry(902, 1, vec![1; 3000])]).unwrap();
    assert_eq!(segments(&*disk)[2], "0000000000000002-0000000000000387.wal");
}

#[test]
fn existing_tmp_files_are_truncated() {
    let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
    for name in ["0.tmp", "1.tmp"] {
        let stale = disk.open(&dir().join(name), Open::create(0o600)).unwrap();
        stale.write_at(&[0xff; 5000], 0).unwrap();
    }
    fill(&mut wal, 1, 20);
    drop(wal);
    assert_eq!(Wal::read(&*disk, dir(), &Default::default()).unwrap().entries.len(), 20);
}

#[test]
fn purge_removes_released_segments_and_keeps_locked_ones() {
    let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
    fill(&mut wal, 1, 30);
    let all = segments(&*disk);
    assert_eq!(all.len(), 7, "{all:?}");
    assert_eq!(Wal::purge(&*disk, dir(), 2, usize::MAX).unwrap(), Vec::<String>::new());
    // The segments begin at 0, 6, 11, 16, 21, ... Entry 16 is in the segment that begins at 16, but like in etcd the
    // previous segment stays locked, because only segments that begin below the index count.
    wal.save_snapshot(&record(16, 1)).unwrap();
    assert_eq!((wal.release(), wal.release()), (Some(Index(16)), None), "the index is returned once");
    assert_eq!(Wal::purge(&*disk, dir(), 0, usize::MAX).unwrap(), Vec::<String>::new(), "0 keeps all");
    assert_eq!(Wal::purge(&*disk, dir(), 6, usize::MAX).unwrap(), all[..1]);
    assert_eq!(Wal::purge(&*disk, dir(), 2, usize::MAX).unwrap(), all[1..2]);
    drop(wal);
    let (wal, replay) = Wal::open(disk.clone(), dir(), &record(16, 1), SMALL_SEGMENTS).unwrap();
    assert_eq!(replay.entries.len(), 14);
    drop(wal);
    assert_eq!(Wal::purge(&*disk, dir(), 2, usize::MAX).unwrap(), all[2..5]);
    assert!(matches!(Wal::read(&*disk, dir(), &record(16, 1)), Err(Error::NotFound { .. })));
}

#[test]
fn snapshot_from_the_leader_is_committed_with_its_record() {
    let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
    fill(&mut wal, 1, 30);
    let commit = wal.hard_state().commit;
    wal.save_snapshot(&record(90, 2)).unwrap();
    assert_eq!((commit, wal.hard_state()), (Index(29), HardState { vote: MemberId::NONE, ..state(2, 90) }));
    assert_eq!(snapshot_records(&*disk, dir()).unwrap().pop(), Some(record(90, 2)));
    assert_eq!(wal.release(), Some(Index(90)));
    assert_eq!(Wal::purge(&*disk, dir(), 1, usize::MAX).unwrap().len(), 6);
    // An older snapshot of this member, completed later.
    wal.save_snapshot(&record(20, 1)).unwrap();
    assert_eq!((wal.release(), wal.hard_state().commit), (None, Index(90)));
}

#[test]
fn own_snapshot_is_valid_immediately() {
    let (disk, _, mut wal) = create_wal(SMALL_SEGMENTS);
    wal.append(Some(&state(1, 1)), &[entry(1, 1, vec![]), entry(2, 1, vec![])]).unwrap();
    wal.save_snapshot(&record(2, 1)).unwrap();
    assert_eq!(wal.hard_state(), state(1, 2));
    assert_eq!(snapshot_records(&*disk, dir()).unwrap().pop(), Some(record(2, 1)));
    assert_eq!(wal.release(), Some(Index(2)));
}

#[test]
fn snapshot_is_found_although_later_segments_begin_at_the_same_index() {
    let (disk, _, mut wal) = create_wal(Options { segment_bytes: 300 });
    // Fill segments with hard states only.
    let fill_to_segments = |wal: &mut Wal, count: usize, from: u64| {
        for term in from.. {
            if segments(&*disk).len() == count {
                break;
            }
            wal.append(Some(&state(term, 1)), &[]).unwrap();
            wal.sync().unwrap();
        }
    };
    wal.append(Some(&state(1, 1)), &[entry(1, 1, vec![1; 10])]).unwrap();
    fill_to_segments(&mut wal, 3, 2);
    wal.save_snapshot(&record(1, 1)).unwrap();
    fill_to_segments(&mut wal, 5, 1000);
    drop(wal);
    Wal::purge(&*disk, dir(), 3, usize::MAX).unwrap();
    let left = segments(&*disk);
    assert!(left.iter().all(|name| name.ends_with("-0000000000000002.wal")), "{left:?}");
    assert_eq!(snapshot_records(&*disk, dir()).unwrap(), [record(1, 1)]);
}

#[test]
fn wal_cannot_be_opened_twice() {
    let (disk, _, wal) = create_wal(SMALL_SEGMENTS);
    let second = Wal::open(disk.clone(), dir(), &Default::default(), SMALL_SEGMENTS);
    assert!(matches!(second, Err(Error::Locked { .. })));
    assert!(Wal::read(&*disk, dir(), &Default::default()).is_ok(), "reading needs no lock");
    drop(wal);
    assert!(Wal::open(disk, dir(), &Default::default(), SMALL_SEGMENTS).is_ok());
}

#[test]
fn create_fails_for_existing_wal_and_keeps_other_files() {
    let (disk, _, wal) = create_wal(SMALL_SEGMENTS);
    drop(wal);
    assert!(matches!(Wal::create(disk.clone(), dir(), b"", SMALL_SEGMENTS), Err(Error::Exists { .. })));
    disk.remove(&dir().join("0000000000000000-0000000000000000.wal")).unwrap();
    disk.open(&dir().join("0.tmp"), Open::create(0o600)).unwrap().write_at(&[7; 1024], 0).unwrap();
    disk.create_dir_all(&dir().join("lost+found"), 0o700).unwrap();
    Wal::create(disk.clone(), dir(), b"", SMALL_SEGMENTS).unwrap();
    assert_eq!(disk.list(dir()).unwrap(), ["0000000000000000-0000000000000000.wal", "lost+found"]);
    Wal::open(disk.clone(), dir(), &Default::default(), SMALL_SEGMENTS).unwrap();
    assert!(matches!(
        Wal::open(disk, Path::new("/member"), &Default::default(), SMALL_SEGMENTS),
        Err(Error::NotFound { .. })
    ));
}

#[test]
fn opening_keeps_preallocated_space() {
    // Truncating and preallocating the file again would lose the benefit of blocks that are already filled with zeros.
    let (disk, mem, mut wal) = create_wal(SMALL_SEGMENTS);
    fill(&mut wal, 1, 2);
    drop(wal);
    let before = mem.ops();
    Wal::open(disk, dir(), &Default::default(), SMALL_SEGMENTS).unwrap();
    assert_eq!(mem.ops(), before + 1, "opening an intact WAL only syncs it");
}

#[test]
fn records_read_by_open_are_durable() {
    const LARGE_SEGMENTS: Options = Options { segment_bytes: 8 << 20 };
    let (disk, mem, mut wal) = create_wal(LARGE_SEGMENTS);
    mem.sync_dir(Path::new("/")).unwrap();
    // Large enough to be written without a sync. Then the process is killed.
    wal.append(None, &[entry(1, 1, vec![5; 1 << 20])]).unwrap();
    drop(wal);
    let (_, read) = Wal::open(disk, dir(), &Default::default(), LARGE_SEGMENTS).unwrap();
    assert_eq!(read.entries.len(), 1);
    for seed in 0..10 {
        let after: Arc<dyn Disk> = Arc::new(mem.crash(seed));
        let (_, again) = Wal::open(after, dir(), &Default::default(), LARGE_SEGMENTS).unwrap();
        assert_eq!(again.entries.len(), 1, "{seed}");
    }
}

#[test]
fn wal_works_on_the_real_file_system() {
    let temp = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let dir = temp.path().join("wal");
    let mut wal = Wal::create(disk.clone(), &dir, b"meta", SMALL_SEGMENTS).unwrap();
    let second = Wal::open(disk.clone(), &dir, &Default::default(), SMALL_SEGMENTS);
    assert!(matches!(second, Err(Error::Locked { .. })));
    fill(&mut wal, 1, 30);
    wal.save_snapshot(&record(20, 1)).unwrap();
    assert_eq!(wal.release(), Some(Index(20)));
    assert_eq!(Wal::purge(&*disk, &dir, 1, usize::MAX).unwrap().len(), 3);
    wal.close().unwrap();
    let start = snapshot_records(&*disk, &dir).unwrap().pop().unwrap();
    assert_eq!(start, record(20, 1));
    let (_, replay) = Wal::open(disk, &dir, &start, SMALL_SEGMENTS).unwrap();
    assert_eq!((replay.entries.len(), replay.entries[9].index), (10, Index(30)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if std::env::var_os("BALSA_LONG").is_some() { 3000 } else { 60 }))]

    #[test]
    fn random_logs_are_read_back_completely(seed: u64, segment_bytes in 200u64..9000) {
        let mem = MemDisk::new(0);
        mem.create_dir_all(Path::new("/member"), 0o700).unwrap();
        let disk: Arc<dyn Disk> = Arc::new(mem);
        let options = Options { segment_bytes };
        let (mut random, mut model) = (Rng::with_seed(seed), Model::default());
        for _ in 0..3 {
            model::run(&disk, options, 25, &mut random, &mut model).unwrap();
            let all = model.records.len();
            model::check(&disk, options, &mut model).unwrap();
            prop_assert_eq!(model.records.len(), all);
        }
    }
}
