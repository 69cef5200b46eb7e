//! Reference model of a WAL: the appended records, the number of acknowledged ones, and random steps like those of a
//! server.
#![allow(dead_code, clippy::unwrap_used)] // not every test uses all of it

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use disk::Disk;
use fastrand::Rng;
use raft::{ConfState, Entry, EntryKind, HardState, Index, MemberId, Term};
use wal::{Error, Options, Replay, SnapshotRecord, Wal};

pub const DIR: &str = "/member/wal";
pub const METADATA: &[u8] = b"\x08\x01\x10\x02";

#[derive(Clone, Debug)]
pub enum Record {
    Entry(Entry),
    State(HardState),
    Snapshot(SnapshotRecord),
}

/// All appended records, in order. The first `acknowledged` of them are synced.
#[derive(Clone, Debug, Default)]
pub struct Model {
    pub records: Vec<Record>,
    pub acknowledged: usize,
    /// Whether the creation of the WAL is durable.
    pub created: bool,
}

impl Model {
    /// Returns the expected replay if only the first `count` records exist.
    pub fn replay(&self, count: usize, start: &SnapshotRecord) -> Replay {
        let mut replay = Replay { metadata: METADATA.into(), snapshot: start.clone(), ..Replay::default() };
        for record in &self.records[..count] {
            match record {
                Record::Entry(entry) if entry.index > start.index => {
                    replay.entries.truncate((entry.index.0 - start.index.0 - 1) as usize);
                    replay.entries.push(entry.clone());
                }
                Record::Entry(_) => replay.entries.clear(),
                Record::State(state) => replay.hard_state = *state,
                _ => {}
            }
        }
        replay
    }

    /// Returns the expected valid snapshots if only the first `count` records exist.
    pub fn snapshots(&self, count: usize) -> Vec<SnapshotRecord> {
        let committed = self.replay(count, &SnapshotRecord::default()).hard_state.commit;
        let mut found = vec![SnapshotRecord::default()];
        found.extend(self.records[..count].iter().filter_map(|record| match record {
            Record::Snapshot(record) if record.index <= committed => Some(record.clone()),
            _ => None,
        }));
        found
    }

    fn all(&self) -> Replay {
        self.replay(self.records.len(), &SnapshotRecord::default())
    }
}

pub fn entry(index: u64, term: u64, data: Vec<u8>) -> Entry {
    Entry { term: Term(term), index: Index(index), kind: EntryKind::Normal, data: Bytes::from(data) }
}

fn random_entries(random: &mut Rng, model: &Model) -> Vec<Entry> {
    let all = model.all();
    let (commit, last) = (all.hard_state.commit.0, all.entries.len() as u64);
    let term = all.hard_state.term.0.max(1);
    // Sometimes overwrite uncommitted entries.
    let mut index = if random.u64(..4) == 0 { commit + random.u64(..last - commit + 1) } else { last };
    let count = 1 + random.u64(..4);
    (0..count)
        .map(|_| {
            index += 1;
            let len = [0, 3, 100, 600, 1500][random.usize(..5)] + random.u64(..9);
            let zeros = random.u64(..4) == 0;
            let data = (0..len).map(|_| if zeros { 0 } else { 1 + random.u8(..255) }).collect();
            entry(index, term, data)
        })
        .collect()
}

fn random_state(random: &mut Rng, model: &Model, entries: &[Entry]) -> Option<HardState> {
    let all = model.all();
    let last = entries.last().map_or(all.entries.len() as u64, |entry| entry.index.0);
    let mut state = all.hard_state;
    match random.u64(..4) {
        0 => return (state != HardState::default()).then_some(state),
        1 => {
            state.term = Term(state.term.0 + 1 + random.u64(..2));
            state.vote = MemberId(random.u64(..3));
        }
        _ => {}
    }
    state.term = state.term.max(Term(1));
    state.commit = Index(state.commit.0 + random.u64(..last - state.commit.0 + 1));
    Some(state)
}

fn append(random: &mut Rng, wal: &mut Wal, model: &mut Model) -> Result<(), Error> {
    let entries = if random.u64(..5) == 0 { Vec::new() } else { random_entries(random, model) };
    let state = random_state(random, model, &entries);
    // Recorded before the write, because a write interrupted by a crash can be complete.
    model.records.extend(entries.iter().cloned().map(Record::Entry));
    model.records.extend(state.map(Record::State));
    wal.append(state.as_ref(), &entries)
}

fn sync(wal: &mut Wal, model: &mut Model) -> Result<(), Error> {
    wal.sync()?;
    model.acknowledged = model.records.len();
    Ok(())
}

fn snapshot(random: &mut Rng, disk: &dyn Disk, wal: &mut Wal, model: &mut Model) -> Result<(), Error> {
    let all = model.all();
    let index = all.hard_state.commit;
    let Some(entry) = index.0.checked_sub(1).and_then(|at| all.entries.get(at as usize)) else {
        return Ok(());
    };
    let conf_state = ConfState { voters: vec![MemberId(1), MemberId(2)], ..ConfState::default() };
    let record = SnapshotRecord { index, term: entry.term, conf_state: Some(conf_state) };
    model.records.push(Record::Snapshot(record.clone()));
    wal.save_snapshot(&record)?;
    model.acknowledged = model.records.len();
    if random.u64(..2) == 0 {
        wal.release();
        Wal::purge(disk, Path::new(DIR), 2, usize::MAX)?;
    }
    Ok(())
}

/// Opens or creates the WAL and executes `steps` random steps. Updates `model`.
pub fn run(
    disk: &Arc<dyn Disk>,
    options: Options,
    steps: u64,
    random: &mut Rng,
    model: &mut Model,
) -> Result<(), Error> {
    let dir = Path::new(DIR);
    let mut wal = if Wal::exists(&**disk, dir) {
        let start = wal::snapshot_records(&**disk, dir)?.pop().unwrap_or_default();
        Wal::open(disk.clone(), dir, &start, options)?.0
    } else {
        Wal::create(disk.clone(), dir, METADATA, options)?
    };
    model.created = true;
    for _ in 0..steps {
        match random.u64(..10) {
            0..=4 => append(random, &mut wal, model)?,
            5..=8 => sync(&mut wal, model)?,
            _ => snapshot(random, &**disk, &mut wal, model)?,
        }
    }
    sync(&mut wal, model)
}

/// Opens the WAL after a crash and checks that it contains all acknowledged records, possibly followed by further ones
/// in order. Removes the lost records from `model`.
pub fn check(disk: &Arc<dyn Disk>, options: Options, model: &mut Model) -> Result<(), Error> {
    let dir = Path::new(DIR);
    if !Wal::exists(&**disk, dir) {
        assert!(!model.created, "the WAL is missing");
        return Ok(());
    }
    let snapshots = wal::snapshot_records(&**disk, dir)?;
    let start = snapshots.last().expect("the initial snapshot record").clone();
    let read = Wal::read(&**disk, dir, &start)?;
    let (wal, replay) = Wal::open(disk.clone(), dir, &start, options)?;
    drop(wal);
    assert_eq!(read, replay, "reading and opening return the same replay");
    // Purged segments are missing, together with their snapshot records.
    let found = (model.acknowledged..=model.records.len()).find(|count| {
        model.replay(*count, &start) == replay && model.snapshots(*count).ends_with(&snapshots)
    });
    let Some(count) = found else {
        let acknowledged = model.replay(model.acknowledged, &start);
        panic!(
            "found {}\nacknowledged {}\nsnapshots {snapshots:?}",
            summary(&replay),
            summary(&acknowledged)
        );
    };
    model.records.truncate(count);
    model.acknowledged = count;
    Ok(())
}

fn summary(replay: &Replay) -> String {
    let entries: Vec<_> =
        replay.entries.iter().map(|entry| (entry.index.0, entry.term.0, entry.data.len())).collect();
    format!("{:?}, index, term and length of entries {entries:?}", replay.hard_state)
}
