//! Simulates a power failure at every write of the WAL. Afterwards all acknowledged records must be present, in order,
//! and the WAL must be usable. `BALSA_LONG=1` runs more scripts.
#![allow(clippy::unwrap_used)]

use crate::model;

use std::path::Path;
use std::sync::Arc;

use disk::{Disk, MemDisk};
use fastrand::Rng;
use model::Model;
use wal::{Error, Options, Wal};

const LONG_RUN_FACTOR: u64 = 40;

fn scripts(count: u64) -> std::ops::Range<u64> {
    0..if std::env::var_os("BALSA_LONG").is_some() { count * LONG_RUN_FACTOR } else { count }
}

fn new_disk() -> MemDisk {
    let disk = MemDisk::new(3);
    disk.create_dir_all(Path::new("/member"), 0o700).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    disk
}

fn shared_disk(disk: &MemDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

#[test]
fn crash_at_any_write_keeps_acknowledged_records() {
    for seed in scripts(6) {
        let options = Options { segment_bytes: [1500, 4096, 20_000][(seed % 3) as usize] };
        let run_script = |disk: &MemDisk, model: &mut Model| {
            model::run(&shared_disk(disk), options, 30, &mut Rng::with_seed(seed), model)
        };
        let complete = new_disk();
        run_script(&complete, &mut Model::default()).unwrap();
        for op in new_disk().ops() + 1..=complete.ops() {
            for variant in 0..3 {
                let (disk, mut model) = (new_disk(), Model::default());
                disk.crash_at_op(op);
                assert!(run_script(&disk, &mut model).is_err());
                recover(&disk, op * 3 + variant, options, &mut model)
                    .unwrap_or_else(|error| panic!("script {seed}, write {op}, variant {variant}: {error}"));
            }
        }
    }
}

/// Recovers after a crash, sometimes with another crash during the repair. Then continues writing and checks the state
/// after a further crash.
fn recover(disk: &MemDisk, seed: u64, options: Options, model: &mut Model) -> Result<(), Error> {
    let mut random = Rng::with_seed(seed);
    let mut disk = disk.crash(seed);
    if random.u64(..2) == 0 {
        disk.crash_at_op(disk.ops() + 1 + random.u64(..8));
        let _ = model::check(&shared_disk(&disk), options, model);
        disk = disk.crash(seed + 1);
    }
    model::check(&shared_disk(&disk), options, model)?;
    model::run(&shared_disk(&disk), options, 8, &mut random, model)?;
    let restarted = disk.crash(seed + 2);
    model::check(&shared_disk(&restarted), options, model)?;
    assert_eq!(model.acknowledged, model.records.len());
    Ok(())
}

#[test]
fn failed_sync_poisons_the_wal() {
    let (disk, dir) = (new_disk(), Path::new(model::DIR));
    let mut wal = Wal::create(shared_disk(&disk), dir, b"m", Options { segment_bytes: 4096 }).unwrap();
    let first = dir.join("0000000000000000-0000000000000000.wal");
    disk.fail_next_sync(&first).unwrap();
    wal.append(None, &[model::entry(1, 1, vec![1])]).unwrap();
    assert!(matches!(wal.sync(), Err(Error::Io { what: "sync", path, .. }) if path == first));
    assert!(matches!(wal.sync(), Err(Error::Poisoned)));
    assert!(matches!(wal.append(None, &[]), Err(Error::Poisoned)));
    assert!(matches!(wal.save_snapshot(&Default::default()), Err(Error::Poisoned)));
}

#[test]
fn full_disk_poisons_the_wal_but_keeps_acknowledged_records() {
    let (disk, dir) = (new_disk(), Path::new(model::DIR));
    let options = Options { segment_bytes: 4096 };
    let mut wal = Wal::create(shared_disk(&disk), dir, b"m", options).unwrap();
    disk.set_capacity(Some(6000));
    let mut acknowledged = 0;
    while wal
        .append(None, &[model::entry(acknowledged + 1, 1, vec![7; 300])])
        .and_then(|()| wal.sync())
        .is_ok()
    {
        acknowledged += 1;
    }
    assert!(acknowledged > 5);
    assert!(matches!(wal.sync(), Err(Error::Poisoned)));
    drop(wal);
    let (mut wal, replay) = Wal::open(shared_disk(&disk), dir, &Default::default(), options).unwrap();
    assert!(replay.entries.len() as u64 >= acknowledged);
    // Even a new segment only needs the space of its records.
    for index in (replay.entries.len() as u64 + 1..).take(20) {
        disk.leave_free(500);
        wal.append(None, &[model::entry(index, 1, vec![7; 300])]).and_then(|()| wal.sync()).unwrap();
    }
}

#[test]
fn appending_a_commit_index_does_not_access_the_disk() {
    let (disk, dir) = (new_disk(), Path::new(model::DIR));
    let mut wal = Wal::create(shared_disk(&disk), dir, b"m", Options::default()).unwrap();
    let state = |term, commit| raft::HardState {
        term: raft::Term(term),
        vote: raft::MemberId(1),
        commit: raft::Index(commit),
    };
    wal.append(Some(&state(1, 0)), &[model::entry(1, 1, vec![])]).unwrap();
    wal.sync().unwrap();
    let before = (disk.ops(), disk.syncs());
    wal.append(Some(&state(1, 1)), &[]).unwrap();
    assert_eq!((disk.ops(), disk.syncs()), before);
    assert_eq!(wal.hard_state(), state(1, 1));
}
