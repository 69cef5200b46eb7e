//! Concurrent readers, writer and committer. Readers must see each put exactly once at any time.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use backend::{Backend, Bucket, Error, Options, ReadTx, Reader};
use bytes::Bytes;
use disk::{Disk, MemDisk};

const PUTS: u64 = 60_000;

fn open(disk: &MemDisk) -> Backend {
    let opts = Options { growth_bytes: 1 << 16, map_min_bytes: 1 << 16, ..Options::default() };
    Backend::open(Arc::new(disk.clone()), Path::new("/db"), opts).unwrap()
}

fn key(n: u64) -> Bytes {
    Bytes::copy_from_slice(&n.to_be_bytes())
}

/// Reads the published revision and then starts a transaction, which must contain all records up to it.
fn check_reads(reader: &Reader, published: &AtomicU64) -> u64 {
    let last = published.load(Ordering::Acquire);
    let read = reader.read();
    let from = last.saturating_sub(3000);
    let mut expected = from;
    for record in read.range(Bucket::Key, &from.to_be_bytes(), Some(&last.to_be_bytes())) {
        let (found, value) = record.unwrap();
        assert_eq!(found, key(expected), "each revision is returned once, in order");
        assert_eq!(value, found);
        expected += 1;
    }
    assert_eq!(expected, last, "no revision is missing");
    let index = read.get(Bucket::Meta, b"index").unwrap();
    assert!(last == 0 || index >= Some(key(last - 1)), "the index does not decrease");
    last
}

#[test]
fn readers_see_each_put_once_during_commits() {
    let mut backend = open(&MemDisk::new(0));
    let (published, done) = (AtomicU64::new(0), AtomicBool::new(false));
    let (committer, reader) = (backend.committer(), backend.reader());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Acquire) {
                if !committer.commit_sealed().unwrap() {
                    std::thread::yield_now();
                }
            }
        });
        for _ in 0..2 {
            scope.spawn(|| {
                let mut seen = 0;
                while seen < PUTS && !done.load(Ordering::Acquire) {
                    seen = check_reads(&reader, &published);
                }
            });
        }
        for n in 0..PUTS {
            backend.put(Bucket::Key, key(n), key(n));
            backend.put(Bucket::Meta, Bytes::from_static(b"index"), key(n));
            published.store(n + 1, Ordering::Release);
            if n % 500 == 0 {
                backend.seal();
            }
            if n % 3000 == 0 {
                backend.start_defragment();
            }
        }
        done.store(true, Ordering::Release);
    });
    backend.commit().unwrap();
    assert_eq!(backend.read().range(Bucket::Key, b"", None).count() as u64, PUTS);
    assert_eq!(backend.check().len(), 0);
}

#[test]
fn returned_bytes_remain_valid_after_the_backend_is_dropped() {
    let disk = MemDisk::new(0);
    let mut backend = open(&disk);
    (0..1000).for_each(|n| backend.put(Bucket::Key, key(n), Bytes::from(vec![n as u8; 200])));
    backend.commit().unwrap();
    let values: Vec<_> = backend.range(Bucket::Key, b"", None).map(|record| record.unwrap().1).collect();
    for round in 1..20_u64 {
        (0..1000).for_each(|n| backend.delete(Bucket::Key, &key((round - 1) * 1000 + n)));
        (0..1000).for_each(|n| backend.put(Bucket::Key, key(round * 1000 + n), Bytes::from(vec![0xee; 200])));
        backend.commit().unwrap();
    }
    backend.defragment().unwrap();
    drop(backend);
    for (n, value) in values.iter().enumerate() {
        assert!(value.iter().all(|byte| *byte == n as u8), "record {n} was overwritten");
    }
}

#[test]
fn size_in_use_decreases_with_the_commit_despite_older_readers() {
    let mut backend = open(&MemDisk::new(0));
    (0..5000).for_each(|n| backend.put(Bucket::Key, key(n), Bytes::from(vec![1; 300])));
    backend.commit().unwrap();
    let (before, reader) = (backend.size_in_use(), backend.read());
    (0..5000).for_each(|n| backend.delete(Bucket::Key, &key(n)));
    backend.commit().unwrap();
    assert!(backend.size_in_use() < before / 10, "{} of {before}", backend.size_in_use());
    assert_eq!(reader.size_in_use(), before);
    drop((reader, backend));
}

#[test]
fn defragmentation_truncates_the_file_and_keeps_all_records() {
    let disk = MemDisk::new(0);
    let mut backend = open(&disk);
    for n in 0..20_000 {
        backend.put(Bucket::Key, key(n), Bytes::from(vec![n as u8; 300]));
        if n % 2000 == 0 {
            backend.commit().unwrap();
        }
    }
    backend.commit().unwrap();
    (0..20_000).filter(|n| n % 20 != 0).for_each(|n| backend.delete(Bucket::Key, &key(n)));
    backend.commit().unwrap();
    let (before, in_use) = (backend.size(), backend.size_in_use());
    backend.defragment().unwrap();
    assert!(backend.size() < before / 8, "{} of {before}, {in_use} in use", backend.size());
    assert_eq!(backend.check().len(), 0);
    drop(backend);
    let backend = open(&disk);
    let values = backend.range(Bucket::Key, b"", None).map(|record| record.unwrap());
    assert!(values.zip((0..20_000).step_by(20)).all(|((k, v), n)| k == key(n) && v == vec![n as u8; 300]));
    assert_eq!(backend.range(Bucket::Key, b"", None).count(), 1000);
}

#[test]
fn defragmentation_during_writes_truncates_the_file() {
    let disk = MemDisk::new(0);
    let mut backend = open(&disk);
    let put = |backend: &mut Backend, n| backend.put(Bucket::Key, key(n), Bytes::from(vec![n as u8; 300]));
    for n in 0..80_000 {
        put(&mut backend, n);
        if n % 8000 == 0 {
            backend.commit().unwrap();
        }
    }
    backend.commit().unwrap();
    // Delete the older half, so that the remaining records are at the end of the file.
    (0..40_000).for_each(|n| backend.delete(Bucket::Key, &key(n)));
    backend.commit().unwrap();
    backend.start_defragment();
    let (committer, mut newest, mut steps) = (backend.committer(), 80_000, 0);
    while backend.is_defragmenting() {
        (newest..newest + 20).for_each(|n| put(&mut backend, n));
        newest += 20;
        assert!(backend.seal(), "a step does not block the next buffer");
        committer.commit_sealed().unwrap();
        steps += 1;
    }
    assert!((4..100).contains(&steps), "{steps} steps");
    let file = disk.open(Path::new("/db"), disk::Open::read()).unwrap().len().unwrap();
    let in_use = backend.size_in_use();
    assert!(file < in_use + in_use / 10, "{file} bytes, {in_use} in use");
    assert_eq!(backend.check().len(), 0);
    let left = backend.range(Bucket::Key, b"", None).map(|record| record.unwrap().0);
    assert!(left.eq((40_000..newest).map(key)));
}

#[test]
fn deletes_are_visible_immediately_except_for_revisions() {
    let mut backend = open(&MemDisk::new(0));
    for bucket in [Bucket::Key, Bucket::Alarm] {
        backend.put(bucket, key(1), key(1));
    }
    backend.commit().unwrap();
    for bucket in [Bucket::Key, Bucket::Alarm] {
        backend.delete(bucket, &key(1));
    }
    assert!(backend.get(Bucket::Key, &key(1)).unwrap().is_some());
    assert!(backend.get(Bucket::Alarm, &key(1)).unwrap().is_none());
    assert_eq!(backend.range(Bucket::Alarm, b"", None).count(), 0);
    backend.commit().unwrap();
    assert!(backend.get(Bucket::Key, &key(1)).unwrap().is_none());
}

#[test]
fn read_only_transaction_requires_that_there_is_no_writer() {
    let disk = MemDisk::new(0);
    let mut backend = open(&disk);
    (0..1000).for_each(|n| backend.put(Bucket::Key, key(n), key(n)));
    backend.commit().unwrap();
    assert!(matches!(ReadTx::open(&disk, Path::new("/db")), Err(Error::Locked(_))));
    let size = backend.size();
    drop(backend);
    let ops = disk.ops();
    let read = ReadTx::open(&disk, Path::new("/db")).unwrap();
    assert_eq!(read.range(Bucket::Key, b"", None).count(), 1000);
    assert_eq!((read.size(), read.check().len(), disk.ops()), (size, 0, ops));
    assert!(ReadTx::open(&disk, Path::new("/db")).is_ok(), "several readers can share the file");
}

#[test]
fn large_write_buffers_are_merged_with_the_file_in_both_directions() {
    let mut backend = open(&MemDisk::new(0));
    let mut model = BTreeMap::new();
    // Three states with different ranges of keys: file, sealed write buffer and active write buffer.
    for (round, run) in [(0u64, 7), (1, 600), (2, 450)] {
        for n in (0..3000).filter(|n| (n / run) % 2 == 0) {
            if (n + round) % 5 == 0 {
                backend.delete(Bucket::Lease, &n.to_be_bytes());
                model.remove(&key(n));
            } else {
                backend.put(Bucket::Lease, key(n), key(round));
                model.insert(key(n), key(round));
            }
        }
        match round {
            0 => backend.commit().unwrap(),
            1 => assert!(backend.seal()),
            _ => {}
        }
    }
    for (from, to) in [(0, None), (5, Some(2500)), (301, Some(1500)), (2999, None), (7, Some(7))] {
        let to = to.map(key);
        let within = |k: &Bytes| *k >= key(from) && to.as_ref().is_none_or(|to| k < to);
        let mut expected: Vec<_> = model.clone().into_iter().filter(|(k, _)| within(k)).collect();
        let read = backend.read();
        let ascending: Vec<_> =
            read.range(Bucket::Lease, &key(from), to.as_deref()).map(Result::unwrap).collect();
        assert!(ascending == expected, "from {from}");
        let descending = read.range_rev(Bucket::Lease, &key(from), to.as_deref());
        expected.reverse();
        assert!(descending.map(Result::unwrap).collect::<Vec<_>>() == expected, "down to {from}");
    }
    assert_eq!(backend.reader().size(), backend.read().size());
}
