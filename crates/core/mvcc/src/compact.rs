//! Compaction. A request takes effect immediately. Records are deleted in small steps between other writes.

use std::sync::atomic::Ordering;

use backend::{Backend, Bucket, Pruning, schema};
use bytes::Bytes;

use crate::hash::{Digest, HashKv};
use crate::kv::Kv;
use crate::prefix_quota::Ledger;
use crate::revision_set::RevisionSet;
use crate::{Error, Revision, record};

/// Maximum budget of a step, in keys or records.
const STEP_MAX: usize = 1000;
/// A step ends after reading this many bytes of records, because each has to be read from the file and hashed.
const STEP_BYTES_MAX: usize = 1 << 20;

/// Progress after a compaction step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactProgress {
    /// There is nothing to compact.
    Idle,
    /// There is more to do.
    More,
    /// A compaction has finished. Others may be pending.
    Done {
        /// The compact revision.
        revision: i64,
        /// Number of deleted records.
        deleted: u64,
        /// The hash of the store at that revision; `None` if the previous compaction had not finished when this one was
        /// accepted.
        hash: Option<HashKv>,
    },
}

/// A compaction in progress.
#[derive(Debug)]
pub(crate) struct Compaction {
    revision: i64,
    stores_hash: bool,
    phase: Phase,
    /// Revisions to keep among the records not yet visited.
    keep: RevisionSet,
    digest: Digest,
    deleted: u64,
}

#[derive(Debug)]
enum Phase {
    /// Removing compacted revisions from the index. All keys up to this one are done.
    Index(Option<Bytes>),
    /// Deleting records that are not kept, from this bucket key on.
    Records(Bytes),
}

impl Compaction {
    pub fn new(revision: i64, previous: i64, stores_hash: bool) -> Compaction {
        Compaction {
            revision,
            stores_hash,
            phase: Phase::Index(None),
            keep: RevisionSet::default(),
            digest: Digest::new(revision, previous),
            deleted: 0,
        }
    }
}

impl Kv {
    /// Accepts a compaction. From now on reads below `revision` are refused, also after a restart, and
    /// [`Kv::compact_step`] has work to do.
    ///
    /// # Errors
    /// [`Error::Compacted`] if `revision` is not newer than the last compaction, [`Error::FutureRevision`] if it is
    /// newer than the current revision.
    pub fn compact(&mut self, backend: &mut Backend, revision: i64) -> Result<(), Error> {
        let previous = self.compact_revision();
        if revision <= previous {
            return Err(Error::Compacted);
        }
        if revision > self.current_revision() {
            return Err(Error::FutureRevision);
        }
        // A hash is only comparable if it covers all records since the previous compaction. No hash is stored for
        // revision 0: requests for the hash of the current revision also contain 0, so they would receive the stored
        // hash, as in etcd.
        let stores_hash = revision > 0 && self.stored_scheduled_revision == self.stored_finished_revision;
        self.stored_scheduled_revision = Some(revision);
        backend.put(
            Bucket::Meta,
            Bytes::from_static(schema::meta::SCHEDULED_COMPACT),
            encode_compact_revision(revision),
        );
        self.shared.compacted.store(revision, Ordering::Release);
        self.compactions.push_back(Compaction::new(revision, previous, stores_hash));
        Ok(())
    }

    /// Whether a compaction is in progress.
    pub fn is_compacting(&self) -> bool {
        !self.compactions.is_empty()
    }

    /// Performs a bounded step of the oldest compaction: visits about `budget` keys or records (capped at 1000), and
    /// at most about 1 MiB of records.
    ///
    /// # Errors
    /// [`Error::Damaged`], [`Error::Backend`]. The compaction cannot be continued after an error.
    pub fn compact_step(&mut self, backend: &mut Backend, budget: usize) -> Result<CompactProgress, Error> {
        let budget = budget.clamp(1, STEP_MAX);
        let Some(job) = self.compactions.front_mut() else { return Ok(CompactProgress::Idle) };
        match &job.phase {
            Phase::Index(after) => {
                let keep = &mut job.keep;
                let last =
                    self.shared.index.write().compact(after.as_deref(), job.revision, budget, |revision| {
                        keep.insert(revision);
                    });
                job.phase = match last {
                    Some(last) => Phase::Index(Some(last)),
                    None => {
                        job.digest.set_keep_is_empty(job.keep.is_empty());
                        Phase::Records(Bytes::copy_from_slice(&Revision::default().to_bytes()))
                    }
                };
            }
            Phase::Records(from) => {
                match job.delete_records(backend, self.shared.ledger.as_ref(), from.clone(), budget)? {
                    Some(next) => job.phase = Phase::Records(next),
                    None => return Ok(self.finish(backend)),
                }
            }
        }
        Ok(CompactProgress::More)
    }

    fn finish(&mut self, backend: &mut Backend) -> CompactProgress {
        let Some(job) = self.compactions.pop_front() else { return CompactProgress::Idle };
        backend.put(
            Bucket::Meta,
            Bytes::from_static(schema::meta::FINISHED_COMPACT),
            encode_compact_revision(job.revision),
        );
        self.stored_finished_revision = Some(job.revision);
        self.shared.finished.store(job.revision, Ordering::Release);
        let mut hash = None;
        if job.stores_hash {
            let stored = job.digest.finish(self.current_revision());
            self.shared.hashes.lock().store(stored);
            hash = Some(stored);
        }
        CompactProgress::Done { revision: job.revision, deleted: job.deleted, hash }
    }
}

impl Compaction {
    /// Deletes the next records that are not kept. Returns the bucket key to continue at, or `None` at the end.
    fn delete_records(
        &mut self,
        backend: &mut Backend,
        ledger: Option<&Ledger>,
        from: Bytes,
        budget: usize,
    ) -> Result<Option<Bytes>, Error> {
        // Greater than every bucket key of the compact revision, and not greater than any of the next one.
        let end = self.revision.saturating_add(1).to_be_bytes();
        let (mut pruning, mut count) = (Pruning::default(), 0);
        let read = backend.read().for_each(Bucket::Key, &from, Some(&end), |key, value| {
            if count == budget || pruning.scanned_bytes() >= STEP_BYTES_MAX {
                return Err(Stop::Full(Bytes::copy_from_slice(key)));
            }
            count += 1;
            let stored = record::decode_key(key).map_err(Stop::Failed)?;
            // Dropping a large set at the end would delay entries.
            self.keep.prune_below(stored.revision);
            let kept = self.keep.contains(stored.revision);
            if self.stores_hash {
                self.digest.record(stored, kept, key, value);
            }
            if kept {
                pruning.keep(key, value);
            } else {
                pruning.delete(key, value);
                self.deleted += 1;
                if let Some(ledger) = ledger {
                    ledger.remove(value, stored.revision);
                }
            }
            Ok(())
        });
        let next = match read {
            Ok(()) => None,
            Err(Stop::Full(next)) => Some(next),
            Err(Stop::Failed(error)) => return Err(error),
        };
        backend.prune(pruning);
        Ok(next)
    }
}

/// Why a step ended before the last record.
enum Stop {
    /// The budget is used up. The next step continues at this bucket key.
    Full(Bytes),
    Failed(Error),
}

impl From<backend::Error> for Stop {
    fn from(error: backend::Error) -> Stop {
        Stop::Failed(error.into())
    }
}

fn encode_compact_revision(revision: i64) -> Bytes {
    Bytes::copy_from_slice(&Revision::new(revision, 0).to_bytes())
}
