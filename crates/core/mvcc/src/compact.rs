//! Compaction. A request takes effect immediately. Records are deleted in small steps between other writes.
//!
//! etcd's hash needs all records, including those that are kept. Another thread can read them ([`CompactionRead`]), so that
//! the writer only queues the deletes.
//!
//! Damage is reported, but does not stop a compaction. A damaged value is kept or deleted like any other. An unreadable
//! node is kept, and so is a record that is out of order.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use backend::{Backend, Bucket, Pruning, ReadTx, schema};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::hash::{Digest, HashKv};
use crate::kv::Kv;
use crate::revision_set::RevisionSet;
use crate::{Error, Revision, record};

/// Maximum budget of a step, in keys or records.
const STEP_MAX: usize = 1000;
/// A step ends after reading this many bytes of records, because each has to be read from the file and hashed.
const STEP_BYTES_MAX: usize = 1 << 20;

/// A [`CompactionRead`] continues for up to this many steps while it finds nothing to delete.
const EMPTY_STEPS_MAX: usize = 8;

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
        /// accepted, or if this one has met damage.
        hash: Option<HashKv>,
    },
}

/// What must happen before [`Kv::compact_step`] can run without reading a record.
pub enum NextStep {
    /// The step can run now.
    Ready,
    /// The caller must run this read first.
    Read(CompactionRead),
    /// The caller must wait for a read that is still running.
    Reading,
}

/// Reads and hashes the next records of a compaction, on any thread. Has no effect if the store is replaced meanwhile.
pub struct CompactionRead {
    scan: Arc<Mutex<Scan>>,
    tx: ReadTx,
    budget: usize,
}

impl CompactionRead {
    /// Runs the read, which blocks on the disk. If it fails, the next step returns the error.
    pub fn run(self) {
        let mut scan = self.scan.lock();
        debug_assert!(scan.found.is_none(), "the deletes of the previous read would be lost");

        let mut found = scan.read(&self.tx, self.budget);
        for _ in 1..EMPTY_STEPS_MAX {
            let Some(earlier) = found.as_ref().ok().filter(|found| found.count == 0 && !found.is_last) else {
                break;
            };
            found = scan.read(&self.tx, self.budget).map(|mut later| {
                later.pruning.keep_all(&earlier.pruning);
                later
            });
        }

        // The next commit can reuse the pages that the transaction has pinned.
        drop(self.tx);
        scan.found = Some(found);
    }
}

/// A compaction in progress.
#[derive(Debug)]
pub(crate) struct Compaction {
    revision: i64,
    phase: Phase,
    scan: Arc<Mutex<Scan>>,
    deleted: u64,
    /// Number of records that the last step has visited.
    step_records: usize,
}

#[derive(Debug)]
enum Phase {
    /// Removing compacted revisions from the index. All keys up to this one are done.
    Index(Option<Bytes>),
    /// Deleting records that are not kept.
    Records,
    /// Like `Records`, while a [`CompactionRead`] finds the records for the next step.
    Reading,
}

/// The walk of a compaction through the records.
#[derive(Debug)]
struct Scan {
    /// Start (inclusive) and end (exclusive) of the bucket keys that are left.
    from: Bytes,
    end: [u8; 8],
    /// Revisions to keep among them.
    keep: RevisionSet,
    digest: Option<Digest>,
    has_ledger: bool,
    /// Set after an unreadable node. That node may hold the put of a deleted key, which would reappear if its tombstone
    /// were removed.
    keeps_tombstones: bool,
    damage: Option<Error>,
    /// The result of a [`CompactionRead`].
    found: Option<Result<Found, Error>>,
}

/// The records that one step deletes.
#[derive(Debug, Default)]
struct Found {
    pruning: Pruning,
    /// Number of records to delete.
    count: u64,
    /// Number of records that the step has visited.
    visited: usize,
    /// For prefix quotas: the key, the length and the revision of each deleted record.
    freed: Vec<(Vec<u8>, usize, Revision)>,
    is_last: bool,
}

impl Compaction {
    pub fn new(revision: i64, previous: i64, stores_hash: bool) -> Compaction {
        debug_assert!(previous < revision, "compaction {revision} follows compaction {previous}");
        let scan = Scan {
            from: Bytes::copy_from_slice(&Revision::default().to_bytes()),
            // Greater than every bucket key of the compact revision, and not greater than any of the next one.
            end: revision.saturating_add(1).to_be_bytes(),
            keep: RevisionSet::default(),
            digest: stores_hash.then(|| Digest::new(revision, previous)),
            has_ledger: false,
            keeps_tombstones: false,
            damage: None,
            found: None,
        };
        Compaction {
            revision,
            phase: Phase::Index(None),
            scan: Arc::new(Mutex::new(scan)),
            deleted: 0,
            step_records: 0,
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

    /// Whether a compaction waits for an earlier one.
    pub fn is_compaction_overdue(&self) -> bool {
        self.compactions.len() > 1
    }

    /// Returns how many records the last step of the running compaction has visited.
    pub fn compaction_step_records(&self) -> usize {
        self.compactions.front().map_or(0, |job| job.step_records)
    }

    /// Lets another thread read the records for the next step. A caller that has called this function must not run
    /// that step until a call returns [`NextStep::Ready`].
    pub fn prepare_compact_step(&mut self, backend: &Backend, budget: usize) -> NextStep {
        let Some(job) = self.compactions.front_mut() else { return NextStep::Ready };
        match job.phase {
            Phase::Records => {
                job.phase = Phase::Reading;
                let budget = budget.clamp(1, STEP_MAX);
                NextStep::Read(CompactionRead { scan: job.scan.clone(), tx: backend.read(), budget })
            }
            // A running read holds the lock while it waits for the disk. Blocking here would delay all entries.
            Phase::Reading if job.scan.try_lock().is_none_or(|scan| scan.found.is_none()) => {
                NextStep::Reading
            }
            Phase::Reading | Phase::Index(_) => NextStep::Ready,
        }
    }

    /// Performs a bounded step of the oldest compaction: visits about `budget` keys or records (capped at 1000), and
    /// at most about 1 MiB of records.
    ///
    /// # Errors
    /// [`Error::Damaged`], [`Error::Backend`]. The compaction cannot be continued after an error.
    pub fn compact_step(&mut self, backend: &mut Backend, budget: usize) -> Result<CompactProgress, Error> {
        let budget = budget.clamp(1, STEP_MAX);
        let Some(job) = self.compactions.front_mut() else { return Ok(CompactProgress::Idle) };
        let mut scan = job.scan.lock();
        debug_assert!(job.revision <= self.shared.compacted(), "readers would miss deleted records");
        // The whole index comes first. Until then `keep` is incomplete, and the scan would delete live records.
        if let Phase::Index(after) = &job.phase {
            let keep = |revision| scan.keep.insert(revision);
            let last = self.shared.index.write().compact(after.as_deref(), job.revision, budget, keep);
            job.phase = if last.is_some() { Phase::Index(last) } else { Phase::Records };
            let keeps_nothing = scan.keep.is_empty();
            if let Some(digest) = &mut scan.digest {
                digest.set_keep_is_empty(keeps_nothing);
            }
            scan.has_ledger = self.shared.ledger.is_some();
            return Ok(CompactProgress::More);
        }

        assert_eq!(matches!(job.phase, Phase::Reading), scan.found.is_some(), "a step overtakes its read");
        let found = scan.found.take().unwrap_or_else(|| scan.read(&backend.read(), budget));
        if let Some(error) = scan.damage.take() {
            // A hash over damaged or skipped records would differ from that of the other members.
            scan.digest = None;
            self.shared.record_damage(&error);
        }
        drop(scan);

        job.phase = Phase::Records;
        let Found { pruning, count, visited, freed, is_last } = found?;
        job.step_records = visited;
        job.deleted += count;
        backend.prune(pruning);
        if let Some(ledger) = &self.shared.ledger {
            for (key, bytes, revision) in freed {
                ledger.remove(&key, bytes, revision);
            }
        }
        Ok(if is_last { self.finish(backend) } else { CompactProgress::More })
    }

    fn finish(&mut self, backend: &mut Backend) -> CompactProgress {
        let Some(job) = self.compactions.pop_front() else { return CompactProgress::Idle };
        debug_assert!(
            self.shared.finished_compact_revision() < job.revision,
            "compactions finish out of order"
        );

        // The mark follows the last deletes into the write buffer. After a restart, nothing resumes a marked compaction.
        backend.put(
            Bucket::Meta,
            Bytes::from_static(schema::meta::FINISHED_COMPACT),
            encode_compact_revision(job.revision),
        );
        self.stored_finished_revision = Some(job.revision);
        self.shared.finished.store(job.revision, Ordering::Release);

        let hash = job.scan.lock().digest.as_ref().map(|digest| digest.finish(self.current_revision()));
        if let Some(hash) = hash {
            self.shared.hashes.lock().store(hash);
        }
        CompactProgress::Done { revision: job.revision, deleted: job.deleted, hash }
    }
}

impl Scan {
    /// Finds the next records that are not kept.
    fn read(&mut self, tx: &ReadTx, budget: usize) -> Result<Found, Error> {
        assert!(budget > 0, "the scan would never advance");
        let mut found = Found::default();
        let mut visited = 0;
        let mut last_key = self.from.to_vec();

        let read = tx.scan(Bucket::Key, &self.from, Some(&self.end), |scanned| {
            let Ok((key, record)) = scanned else {
                self.keeps_tombstones = true;
                self.damage = scanned.err().map(Error::from);
                return Ok(());
            };

            // In a node without a checksum, a key can be wrong. A step that began at such a key would move backwards, and
            // the scan would never end.
            let is_out_of_order = key < &last_key[..] || (key == last_key && visited > 0);
            if is_out_of_order {
                self.keeps_tombstones = true;
                self.damage =
                    Some(Error::Damaged("the records are not in the order of their revisions".into()));
                return Ok(());
            }

            if visited == budget || found.pruning.scanned_bytes() >= STEP_BYTES_MAX {
                return Err(Stop::Full(Bytes::copy_from_slice(key)));
            }
            visited += 1;
            key.clone_into(&mut last_key);

            let value = record.value().unwrap_or_else(|error| {
                self.damage = Some(error.into());
                record.unchecked_value()
            });
            let stored = record::decode_key(key).map_err(Stop::Failed)?;
            // The set shrinks as the scan advances, because dropping a large set at the end would delay entries.
            self.keep.prune_below(stored.revision);
            let kept = self.keep.contains(stored.revision) || (self.keeps_tombstones && stored.tombstone);

            if let Some(digest) = &mut self.digest {
                digest.record(stored, kept, key, value);
            }
            if kept {
                found.pruning.keep(key, value);
            } else {
                found.pruning.delete(key, value);
                found.count += 1;
                // A compaction must not fail only on members with quotas.
                if self.has_ledger
                    && let Ok(fields) = record::fields(value, stored.revision)
                {
                    found.freed.push((fields.key.to_vec(), value.len(), stored.revision));
                }
            }
            Ok(())
        });

        found.visited = visited;
        match read {
            Ok(()) => found.is_last = true,
            Err(Stop::Full(next)) => self.from = next,
            Err(Stop::Failed(error)) => return Err(error),
        }
        Ok(found)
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
