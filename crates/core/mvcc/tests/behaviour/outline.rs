//! Opening a store from its outline.

use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Options, OutlineOptions, OutlineUse};
use bytes::Bytes;
use disk::{Disk, MemDisk, Open, SpaceReport};
use mvcc::Kv;

const FILES: [&str; 2] = ["/outline.0", "/outline.1"];

struct Store {
    backend: Backend,
    kv: Kv,
}

fn open_backend(disk: &MemDisk, has_outline: bool) -> Backend {
    let defaults = OutlineOptions::new("/".into(), mvcc::summarize);
    let outline =
        has_outline.then_some(OutlineOptions { database_bytes_min: 64 << 10, frame_bytes: 200, ..defaults });
    let options =
        Options { page_size: 1024, growth_bytes: 0, map_min_bytes: 4 << 20, outline, ..Options::default() };
    Backend::open(Arc::new(disk.clone()), Path::new("/db"), options).unwrap()
}

impl Store {
    fn open(disk: &MemDisk, has_outline: bool) -> Store {
        let mut backend = open_backend(disk, has_outline);
        Store { kv: Kv::open(&mut backend).unwrap(), backend }
    }

    /// Commits `count` times, with puts, deletes and steps of compactions and defragmentations.
    fn work(&mut self, seed: u64, count: usize) -> Result<(), backend::Error> {
        let (Store { backend, kv }, mut rng) = (self, fastrand::Rng::with_seed(seed));
        for _ in 0..count {
            let mut txn = kv.begin(backend);
            txn.delete_range(vec![rng.u8(..)].into(), Bytes::new()).unwrap();
            for _ in 0..rng.usize(1..6) {
                txn.put(vec![rng.u8(..)].into(), vec![7; rng.usize(..2500)].into(), rng.i64(0..3)).unwrap();
            }
            let _ = txn.finish();
            match rng.u8(..40) {
                0..2 => kv.compact(backend, kv.current_revision()).unwrap(),
                2 => backend.start_defragment(),
                _ => _ = kv.compact_step(backend, 100).unwrap(),
            }
            backend.commit()?;
        }
        Ok(())
    }
}

fn filled(seed: u64) -> MemDisk {
    let disk = MemDisk::new(seed);
    Store::open(&disk, true).work(seed, 60).unwrap();
    assert_eq!(checked_use(&disk), OutlineUse::Used);
    disk
}

/// Opens a copy of the disk, and compares the result with the tree.
fn checked_use(disk: &MemDisk) -> OutlineUse {
    let mut backend = open_backend(&disk.copy_after_crash(0), true);
    assert!(mvcc::outline_matches_records(&backend.take_outline().unwrap(), &backend.read()).unwrap());
    assert!(backend.check().is_empty());
    backend.outline_use()
}

fn read(disk: &MemDisk, path: &str) -> Vec<u8> {
    let file = disk.open(Path::new(path), Open::read()).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn write(disk: &MemDisk, path: &str, bytes: &[u8]) {
    let file = disk.open(Path::new(path), Open::truncate(0o600)).unwrap();
    file.write_at(bytes, 0).and_then(|()| file.sync()).unwrap();
}

#[test]
fn outline_serves_after_every_power_loss_and_stays_small() {
    let (mut disk, mut rng) = (filled(0), fastrand::Rng::with_seed(0));
    for seed in 0..400 {
        disk.crash_at_op(disk.ops() + rng.u64(1..150));
        Store::open(&disk, true).work(seed, 150).unwrap_err();
        disk = disk.crash(seed);
        assert_eq!(checked_use(&disk), OutlineUse::Used, "seed {seed}");
    }
    assert!(FILES.iter().all(|path| read(&disk, path).len() < 64 << 10));
}

#[test]
fn commit_of_another_program_invalidates_the_outline_until_the_next_commit() {
    let disk = filled(1);
    Store::open(&disk, false).work(0, 1).unwrap();
    assert_eq!(checked_use(&disk), OutlineUse::Absent);
    Store::open(&disk, true).work(0, 1).unwrap();
    assert_eq!(checked_use(&disk), OutlineUse::Used);
}

#[test]
fn snapshot_does_not_refer_to_the_outline() {
    let disk = filled(2);
    let source = open_backend(&disk, true).read().snapshot_source();
    let mut bytes = vec![0; source.len() as usize];
    source.read_at(&mut bytes, 0).unwrap();
    drop(source);
    write(&disk, "/db", &bytes);
    assert_eq!(checked_use(&disk), OutlineUse::Absent);
}

#[test]
fn files_of_another_time_or_history_are_refused() {
    let earlier = filled(3);
    let [later, forked] = [1, 2].map(|seed| {
        let disk = earlier.copy_after_crash(0);
        Store::open(&disk, true).work(seed, 2).unwrap();
        disk
    });
    for (database, outline) in [(&earlier, &later), (&later, &earlier), (&later, &forked), (&forked, &later)]
    {
        let disk = outline.copy_after_crash(0);
        write(&disk, "/db", &read(database, "/db"));
        assert!(matches!(checked_use(&disk), OutlineUse::Refused(_)));
    }
}

#[test]
fn damaged_or_truncated_outline_is_refused() {
    let disk = filled(4);
    for path in FILES {
        let bytes = read(&disk, path);
        for at in (0..bytes.len()).step_by(211) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            for damaged in [&flipped, &bytes[..at]] {
                write(&disk, path, damaged);
                assert!(matches!(checked_use(&disk), OutlineUse::Refused(_)), "{path} at {at}");
            }
        }
        write(&disk, path, &bytes);
    }
}

#[test]
fn commits_continue_when_the_outline_fails_and_begin_a_new_one() {
    for report in [None, Some(SpaceReport::Exact), Some(SpaceReport::HidesSize)] {
        let disk = filled(5);
        let mut store = Store::open(&disk, true);
        if let Some(report) = report {
            disk.set_space_report(report);
            disk.leave_free(0);
        } else {
            FILES.iter().for_each(|path| disk.fail_next_sync(Path::new(path)).unwrap());
        }
        store.work(0, 1).unwrap();
        assert!(!store.backend.has_outline());
        disk.set_capacity(None);
        store.work(1, 80).unwrap();
        assert_eq!(checked_use(&disk), OutlineUse::Used);
    }
}

#[test]
fn small_database_and_small_values_get_no_outline() {
    for (count, value_bytes) in [(10, 2000), (3000, 20)] {
        let disk = MemDisk::new(0);
        for _ in 0..2 {
            let Store { mut backend, mut kv } = Store::open(&disk, true);
            let mut txn = kv.begin(&mut backend);
            (0..count)
                .for_each(|n| _ = txn.put(n.to_string().into(), vec![0; value_bytes].into(), 0).unwrap());
            let _ = txn.finish();
            backend.commit().unwrap();
        }
        assert_eq!(disk.list(Path::new("/")).unwrap(), ["db"]);
    }
}

/// Like [`filled`], but the leaves of the last commit, which a start reads, have none of the values of [`Store::work`].
fn filled_earlier(seed: u64) -> MemDisk {
    let disk = filled(seed);
    let Store { mut backend, mut kv } = Store::open(&disk, true);
    let empty_file = || FILES.into_iter().find(|path| read(&disk, path).is_empty());
    for nth in 1..100 {
        let was_empty = empty_file();
        let mut txn = kv.begin(&mut backend);
        txn.put("later".into(), vec![8; 10_000].into(), 0).unwrap();
        let _ = txn.finish();
        backend.commit().unwrap();
        // A commit that copies entries from one file to the other lists their leaves, too.
        if nth >= 3 && was_empty.is_some() && was_empty == empty_file() {
            break;
        }
    }
    disk
}

#[test]
fn damaged_leaf_is_not_read_at_the_start_and_is_an_error_when_met() {
    let disk = filled_earlier(6);
    let mut bytes = read(&disk, "/db");
    let has_values = |page: &&mut [u8]| page[8..10] == [2, 0] && page.ends_with(&[7; 100]);
    bytes.chunks_mut(1024).take(50).filter(has_values).for_each(|page| page[0] ^= 1);
    write(&disk, "/db", &bytes);
    let Store { backend, .. } = Store::open(&disk, true);
    let last = backend.range(backend::Bucket::Key, b"", None).last();
    assert!(matches!(last, Some(Err(backend::Error::Damaged { .. }))));
    assert!(!backend.check().is_empty());
}

#[test]
fn damaged_size_of_a_leaf_does_not_free_the_pages_after_it() {
    let disk = filled_earlier(7);
    let records = Vec::from_iter(open_backend(&disk, true).range(backend::Bucket::Key, b"", None));
    let mut bytes = read(&disk, "/db");
    let has_values = |page: &&mut [u8]| page[8..10] == [2, 0] && page.ends_with(&[7; 100]);
    bytes.chunks_mut(1024).take(50).filter(has_values).for_each(|page| page[12] += 2);
    // No checksum reveals this in a leaf that Go etcd has written.
    backend::bolt::reseal(&mut bytes);
    write(&disk, "/db", &bytes);
    let mut backend = open_backend(&disk, true);
    for record in records {
        backend.delete(backend::Bucket::Key, &record.unwrap().0);
    }
    assert!(matches!(backend.commit(), Err(backend::Error::Damaged { .. })));
}
