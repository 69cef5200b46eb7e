//! Opening a store: rebuilds the index from the outline, or a scan of all records.
//!
//! The records are stored in revision order, but the index needs key order. The scan is therefore split into parts.
//! Several threads sort each part by key into a run, and the runs are merged.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use backend::{Bucket, Outline, ReadTx, schema};
use parking_lot::{Mutex, RwLock};

use crate::compact::Compaction;
use crate::hash::StoredHashes;
use crate::index::Index;
use crate::kv::Shared;
use crate::prefix_quota::{Ledger, Rules};
use crate::record;
use crate::run::{self, Run};
use crate::sequence::{PartialSequence, Sequence};
use crate::{Error, Kv, Revision};

/// Maximum number of parts of a scan, each of which becomes a run.
pub(crate) const PARTS_MAX: usize = 32;
/// As in etcd, records outside of these revisions are ignored.
const FIRST: Revision = Revision::new(1, 0);
const END: Revision = Revision::new(i64::MAX, i64::MAX);

/// Builds the index. Missing records are no error, because tools can use the others: see [`Kv::check_complete`].
pub(crate) fn open(backend: &ReadTx, outline: Option<Outline>, rules: &Rules) -> Result<Kv, Error> {
    let stored_scheduled_revision = read_compact_revision(backend, schema::meta::SCHEDULED_COMPACT)?;
    let stored_finished_revision = read_compact_revision(backend, schema::meta::FINISHED_COMPACT)?;
    let finished = stored_finished_revision.unwrap_or(-1);
    let scheduled = stored_scheduled_revision.unwrap_or(0);

    let runs = outline.map_or_else(|| scan(backend), |outline| read_outline(&outline))?;
    let newest = runs.iter().map(Run::newest).max().unwrap_or(0);
    let current = newest.max(finished).max(scheduled).max(1);
    if current == i64::MAX {
        return Err(Error::greatest_revision());
    }

    let mut sequence = Sequence::after(finished.max(scheduled));
    let gap = runs.iter().flat_map(Run::revisions).find_map(|revision| sequence.add(revision).err());

    let mut compactions = VecDeque::new();
    // Unlike etcd, this also resumes an interrupted compaction of revision 0, so that all members refuse the same
    // revisions.
    let resumes = stored_scheduled_revision.is_some_and(|scheduled| scheduled > finished);
    if resumes {
        compactions.push_back(Compaction::new(scheduled, finished, false));
    }

    let index = Index::new(run::merge(&runs, finished.max(scheduled))?);
    let shared = Shared {
        ledger: Ledger::open(rules, &runs, &index),
        tombstone_bytes: index.key_lens().map(crate::estimate::tombstone_bytes).sum::<u64>().into(),
        index: RwLock::new(index),
        current: AtomicI64::new(current),
        compacted: AtomicI64::new(if resumes { scheduled } else { finished }),
        finished: AtomicI64::new(finished),
        hashes: Mutex::new(StoredHashes::default()),
        has_damage: gap.is_some().into(),
        damage: Mutex::new(gap),
        damaged_values: Mutex::default(),
    };
    Ok(Kv { shared: Arc::new(shared), compactions, stored_scheduled_revision, stored_finished_revision })
}

/// Returns the bounds of the parts of a scan.
fn cuts(tx: &ReadTx) -> Result<Vec<Vec<u8>>, Error> {
    let from = FIRST.to_bytes();
    let to = END.to_bytes();
    let inner = tx
        .partition_keys(Bucket::Key, PARTS_MAX)?
        .into_iter()
        .filter(|cut| from[..] < **cut && **cut < to[..]);
    Ok(std::iter::once(from.to_vec()).chain(inner).chain([to.to_vec()]).collect())
}

/// Reads all records into runs. Each run is sorted by key, and its records are older than those of the next run.
fn scan(tx: &ReadTx) -> Result<Vec<Run>, Error> {
    let cuts = cuts(tx)?;
    let parts: Vec<&[Vec<u8>]> = cuts.windows(2).collect();
    let read = |part: &[Vec<u8>]| {
        let mut run = Run::default();
        let [from, to] = part else { return Ok(run) };
        // The index needs no value, so a damaged one fails only its own reads.
        tx.scan(Bucket::Key, from, Some(to), |scanned| {
            let (key, stored) = scanned?;
            run.push(key, stored.unchecked_value())
        })?;
        run.sort();
        tx.advise_dont_need();
        Ok(run)
    };
    run::in_parallel(&parts, |part| read(part))
}

/// Checks the records as [`Kv::open`] and [`Kv::check_complete`] do, without the memory for an index.
///
/// # Errors
/// [`Error::Damaged`] if a record is malformed or missing, [`Error::Backend`].
pub fn check_records(tx: &ReadTx) -> Result<(), Error> {
    let scheduled = read_compact_revision(tx, schema::meta::SCHEDULED_COMPACT)?;
    let compacted = read_compact_revision(tx, schema::meta::FINISHED_COMPACT)?.max(scheduled);
    let start = Sequence::after(compacted.unwrap_or(0));
    let cuts = cuts(tx)?;
    let parts: Vec<&[Vec<u8>]> = cuts.windows(2).collect();
    let checked = run::in_parallel(&parts, |part| check_part(tx, &part[0], &part[1], &start))?;
    start.join(checked)
}

/// Checks the records with `from <= key < to`.
fn check_part(tx: &ReadTx, from: &[u8], to: &[u8], start: &Sequence) -> Result<PartialSequence, Error> {
    let mut revisions = PartialSequence::default();
    tx.for_each::<Error>(Bucket::Key, from, Some(to), |key, value| {
        let revision = record::decode_key(key)?.revision;
        record::fields(value, revision)?;
        revisions.add(start, revision);
        Ok(())
    })?;
    tx.advise_dont_need();
    Ok(revisions)
}

/// Like [`scan`], without reading the database.
fn read_outline(outline: &Outline) -> Result<Vec<Run>, Error> {
    let from = FIRST.to_bytes();
    let to = END.to_bytes();
    run::in_parallel(&outline.parts(PARTS_MAX), |part| {
        let mut run = Run::default();
        for summary in part.clone().filter(|summary| (&from[..]..&to[..]).contains(&summary.key)) {
            run.push_summary(&summary)?;
        }
        run.sort();
        Ok(run)
    })
}

/// Returns whether an outline gives the same index and leased keys as a scan of all records.
///
/// # Errors
/// [`Error::Damaged`] if a record or a summary is malformed, [`Error::Backend`].
pub fn outline_matches_records(outline: &Outline, tx: &ReadTx) -> Result<bool, Error> {
    let outlined = read_outline(outline)?;
    let scanned = scan(tx)?;
    Ok(outlined.iter().flat_map(Run::contents).eq(scanned.iter().flat_map(Run::contents)))
}

pub(crate) fn read_compact_revision(backend: &ReadTx, key: &[u8]) -> Result<Option<i64>, Error> {
    let Some(value) = backend.get(Bucket::Meta, key)? else { return Ok(None) };
    let revision = Revision::from_bytes(&value);
    let malformed =
        || Error::Damaged(format!("compaction mark {} is malformed", String::from_utf8_lossy(key)));
    revision.map(|revision| Some(revision.main)).ok_or_else(malformed)
}
