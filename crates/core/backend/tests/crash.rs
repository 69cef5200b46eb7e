//! Power failures, failed syncs and full disks, at every write and sync of a run.
#![allow(clippy::unwrap_used)]

use crate::seeds;

use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Bucket, Error, Options};
use bytes::Bytes;
use disk::MemDisk;
use fastrand::Rng;

const FILE: &str = "/db";
const COMMITS: u64 = 14;

fn open(disk: &MemDisk) -> Result<Backend, Error> {
    let sizes = Options { page_size: 1024, growth_bytes: 8192, map_min_bytes: 1 << 20, ..Options::default() };
    let opts = Options { streamed_bytes_min: 1, ..sizes };
    Backend::open(Arc::new(disk.clone()), Path::new(FILE), opts)
}

fn key(n: u64) -> Bytes {
    Bytes::copy_from_slice(&n.to_be_bytes())
}

/// Makes the changes of commit `n`: ascending keys, a counter, a member, and deletes of older keys. Each third commit has a
/// batch, and so writes its leaves early.
fn change(backend: &mut Backend, n: u64) {
    let mut random = Rng::with_seed(n);
    for at in 0..20 + random.u64(..40) {
        let len = random.u64(..if at == 7 { 5000 } else { 200 }) as usize;
        backend.put(Bucket::Key, key(n * 1000 + at), Bytes::from(vec![n as u8; len]));
    }
    if n % 3 == 1 {
        let records = (100..200).map(|at| (key(n * 1000 + at), Bytes::from(vec![at as u8; 40])));
        backend.put_many(Arc::new(crate::model::Batch(records.collect())));
        backend.delete(Bucket::Key, &key(n * 1000 + 150));
    }
    if n > 2 {
        (0..60).for_each(|at| backend.delete(Bucket::Key, &key((n - 2) * 1000 + at)));
    }
    backend.put(Bucket::Meta, Bytes::from_static(b"consistent_index"), key(n));
    backend.put(Bucket::Members, key(n % 3), key(n));
}

fn commit_up_to(backend: &mut Backend, commits: u64) -> Result<(), Error> {
    for n in 1..=commits {
        change(backend, n);
        backend.commit()?;
        if n % 5 == 0 {
            backend.start_defragment();
        }
    }
    Ok(())
}

/// Returns all records.
fn contents(backend: &Backend) -> Vec<(Bucket, Bytes, Bytes)> {
    let mut all = Vec::new();
    for bucket in Bucket::ALL {
        let records = backend.range(bucket, b"", None);
        all.extend(records.map(|record| record.unwrap()).map(|(key, value)| (bucket, key, value)));
    }
    all
}

fn expected() -> Vec<Vec<(Bucket, Bytes, Bytes)>> {
    let state = |n| {
        let mut backend = open(&MemDisk::new(0)).unwrap();
        commit_up_to(&mut backend, n).unwrap();
        contents(&backend)
    };
    (0..=COMMITS).map(state).collect()
}

/// Returns the number of acknowledged commits and the error that ended the run.
fn run(disk: &MemDisk) -> (u64, Option<Error>) {
    let mut acknowledged = 0;
    let mut commit_all = || {
        let mut backend = open(disk)?;
        for n in 1..=COMMITS {
            change(&mut backend, n);
            backend.commit()?;
            acknowledged = n;
            if n % 5 == 0 {
                backend.start_defragment();
            }
        }
        Ok(())
    };
    let failed = commit_all().err();
    (acknowledged, failed)
}

#[test]
fn power_failure_keeps_acknowledged_commits_and_at_most_one_more() {
    let expected = expected();
    let complete = MemDisk::new(0);
    assert!(run(&complete).1.is_none());
    let ops = complete.ops();
    assert!(ops > COMMITS * 4);
    for op in 1..=ops {
        for seed in seeds::seeds(2) {
            let disk = MemDisk::new(seed);
            disk.crash_at_op(op);
            let (acknowledged, _) = run(&disk);
            let backend = open(&disk.crash(seed)).unwrap_or_else(|e| panic!("op {op}, seed {seed}: {e}"));
            assert_eq!(backend.check().len(), 0, "op {op}, seed {seed}");
            let found = contents(&backend);
            let is_state_after = |n: u64| expected.get(n as usize).is_some_and(|state| *state == found);
            assert!(
                is_state_after(acknowledged) || is_state_after(acknowledged + 1),
                "op {op}, seed {seed}: not the state after {acknowledged} commits, nor the next"
            );
        }
    }
}

#[test]
fn writes_continue_after_a_power_failure() {
    for seed in seeds::seeds(20) {
        let mut random = Rng::with_seed(seed);
        let mut disk = MemDisk::new(seed);
        let mut committed = 0;
        while committed < 40 {
            let mut backend = open(&disk).unwrap();
            let index = backend.get(Bucket::Meta, b"consistent_index").unwrap();
            let index = index.map_or(0, |index| u64::from_be_bytes(index[..].try_into().unwrap()));
            assert!(index == committed || index == committed + 1, "seed {seed}: {index} after {committed}");
            assert_eq!(backend.check().len(), 0, "seed {seed}");
            committed = index;
            disk.crash_at_op(disk.ops() + 1 + random.u64(..25));
            loop {
                change(&mut backend, committed + 1);
                if backend.commit().is_err() {
                    break;
                }
                committed += 1;
            }
            drop(backend);
            disk = disk.crash(random.u64(..));
        }
    }
}

#[test]
fn failed_sync_ends_all_writes() {
    let disk = MemDisk::new(1);
    let mut backend = open(&disk).unwrap();
    commit_up_to(&mut backend, 3).unwrap();
    disk.fail_next_sync(Path::new(FILE)).unwrap();
    change(&mut backend, 4);
    assert!(matches!(backend.commit(), Err(Error::Disk { .. })));
    assert!(matches!(backend.commit(), Err(Error::Poisoned)), "no more writes are accepted");
    let index = backend.get(Bucket::Meta, b"consistent_index").unwrap();
    assert_eq!(index, Some(key(4)), "readers still see the uncommitted write buffer");
}

#[test]
fn full_disk_keeps_committed_records() {
    let expected = expected();
    let complete = MemDisk::new(0);
    assert!(run(&complete).1.is_none());
    let mut failed = 0;
    for capacity in (0..120).map(|n| n * 2048) {
        let disk = MemDisk::new(capacity);
        disk.set_capacity(Some(capacity));
        let (acknowledged, error) = run(&disk);
        failed += u64::from(error.is_some());
        disk.set_capacity(None);
        let backend = open(&disk).unwrap();
        let found = contents(&backend);
        let is_state_after = |n: u64| expected.get(n as usize).is_some_and(|state| *state == found);
        assert!(
            is_state_after(acknowledged) || is_state_after(acknowledged + 1),
            "{acknowledged} commits acknowledged at capacity {capacity}"
        );
    }
    assert!(failed > 10, "the disk was full {failed} times");
}

#[test]
fn file_is_locked_until_the_backend_is_dropped() {
    let disk = MemDisk::new(0);
    let first = open(&disk).unwrap();
    assert!(matches!(open(&disk), Err(Error::Locked(_))));
    drop(first);
    assert!(open(&disk).is_ok());
}
