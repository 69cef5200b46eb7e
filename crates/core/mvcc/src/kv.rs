//! Write access to the multi-version store. Owned by the apply thread, the only writer.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use backend::Backend;
use parking_lot::{Mutex, RwLock};

use crate::compact::Compaction;
use crate::hash::StoredHashes;
use crate::index::Index;
use crate::prefix_quota::{Ledger, Rules};
use crate::{Error, KvReader, Revision, WriteTxn};

/// State shared between the writer and the readers.
///
/// The writer puts a change into the index and its record into the backend before it publishes the new current
/// revision. A reader first loads the current revision, then pins the backend, then reads the index. Every revision in
/// the index up to the loaded one therefore has a record in the pinned backend.
#[derive(Debug)]
pub(crate) struct Shared {
    pub index: RwLock<Index>,
    /// Newest revision visible to readers.
    pub current: AtomicI64,
    /// Revision of the newest compaction, finished or not; -1 if none.
    pub compacted: AtomicI64,
    /// Revision of the newest compaction that has deleted all its records; -1 if none.
    pub finished: AtomicI64,
    /// See [`KvReader::future_tombstone_bytes`].
    pub tombstone_bytes: AtomicU64,
    pub hashes: Mutex<StoredHashes>,
    /// The first lost record, or else the first damage that was met, until [`KvReader::take_damage`].
    pub damage: Mutex<Option<Error>>,
    /// Whether `damage` is set, so that each request can check that without the lock. Changes only under that lock.
    pub has_damage: AtomicBool,
    /// The candidates for [`KvReader::damaged_values`].
    pub damaged_values: Mutex<BTreeSet<Revision>>,
    /// `None` without prefix quotas.
    pub ledger: Option<Ledger>,
}

impl Shared {
    /// Remembers the error of a read if it shows damage.
    #[cold]
    pub fn record_damage(&self, error: &Error) {
        if error.is_damage() {
            let mut damage = self.damage.lock();
            // A failed checksum can be found again after a restart, and must not hide a lost record.
            if damage.as_ref().is_none_or(|known| error.is_lost_record() && !known.is_lost_record()) {
                *damage = Some(error.clone());
            }
            self.has_damage.store(true, Ordering::Release);
        }
    }

    pub fn take_damage(&self) -> Option<Error> {
        let mut damage = self.damage.lock();
        self.has_damage.store(false, Ordering::Release);
        damage.take()
    }

    pub fn current(&self) -> i64 {
        self.current.load(Ordering::Acquire)
    }

    pub fn compacted(&self) -> i64 {
        self.compacted.load(Ordering::Acquire)
    }

    pub fn finished_compact_revision(&self) -> i64 {
        self.finished.load(Ordering::Acquire)
    }
}

/// The multi-version store. It owns the index and other state derived from the backend. The backend itself is passed to
/// each method.
#[derive(Debug)]
pub struct Kv {
    pub(crate) shared: Arc<Shared>,
    /// Compactions in progress, oldest first.
    pub(crate) compactions: VecDeque<Compaction>,
    /// The scheduled compact revision, as stored in bucket `meta`.
    pub(crate) stored_scheduled_revision: Option<i64>,
    /// The finished compact revision, as stored in bucket `meta`.
    pub(crate) stored_finished_revision: Option<i64>,
}

impl Kv {
    /// Rebuilds the index from the outline or a scan of all records, and resumes an interrupted compaction (see
    /// [`Kv::compact_step`]).
    ///
    /// # Errors
    /// [`Error::Damaged`] if a record or a stored compact revision is malformed, [`Error::Backend`].
    pub fn open(backend: &mut Backend) -> Result<Kv, Error> {
        Kv::open_with_quotas(backend, &Rules::default())
    }

    /// Like [`Kv::open`], and counts the space of the prefixes that `rules` limit.
    ///
    /// # Errors
    /// As [`Kv::open`].
    pub fn open_with_quotas(backend: &mut Backend, rules: &Rules) -> Result<Kv, Error> {
        crate::restore::open(&backend.read(), backend.take_outline(), rules)
    }

    /// Passes each existing key whose record has a lease to `each`, in order, with the id of the lease.
    pub fn for_each_leased(&self, each: impl FnMut(&[u8], i64)) {
        self.shared.index.read().for_each_leased(each);
    }

    /// Checks that no record was missing when the store was opened.
    ///
    /// # Errors
    /// [`Error::Damaged`].
    pub fn check_complete(&self) -> Result<(), Error> {
        self.shared.damage.lock().clone().map_or(Ok(()), Err)
    }

    /// Panics unless the revisions of the store and of its compactions are in order.
    pub fn assert_invariants(&self) {
        let finished = self.shared.finished_compact_revision();
        let compacted = self.compact_revision();
        let current = self.current_revision();
        assert!(
            finished <= compacted && compacted <= current,
            "revisions are out of order: {finished} finished, {compacted} compacted, {current} current"
        );
        assert_eq!(
            self.is_compacting(),
            finished < compacted,
            "the compaction of revision {compacted} is lost or repeated"
        );
    }

    /// Replaces this store and its `backend` with a later state of the same history, as received in a snapshot.
    /// Existing readers switch to the new state. A read in progress may combine both states, which agree on everything
    /// that is not compacted.
    pub fn replace(&mut self, other: Kv, backend: &mut Backend, other_backend: Backend) {
        let shared = &self.shared;
        let new = &other.shared;

        // The compact revision is raised first, so that readers report compacted records as compacted, not as missing.
        shared.compacted.fetch_max(new.compacted(), Ordering::AcqRel);
        backend.replace(other_backend);
        std::mem::swap(&mut *shared.index.write(), &mut *new.index.write());
        std::mem::swap(&mut *shared.hashes.lock(), &mut *new.hashes.lock());
        if let (Some(ledger), Some(new)) = (&shared.ledger, &new.ledger) {
            ledger.replace(new);
        }

        shared.tombstone_bytes.store(new.tombstone_bytes.load(Ordering::Relaxed), Ordering::Relaxed);
        shared.finished.store(new.finished_compact_revision(), Ordering::Release);
        shared.current.store(new.current(), Ordering::Release);
        shared.take_damage();

        self.compactions = other.compactions;
        self.stored_scheduled_revision = other.stored_scheduled_revision;
        self.stored_finished_revision = other.stored_finished_revision;
    }

    /// Returns the newest revision; 1 for an empty store.
    pub fn current_revision(&self) -> i64 {
        self.shared.current()
    }

    /// Returns the revision of the newest compaction, finished or not; -1 if there was none.
    pub fn compact_revision(&self) -> i64 {
        self.shared.compacted()
    }

    /// Returns the number of keys in the index, including deleted ones that are not compacted yet.
    pub fn indexed_keys(&self) -> usize {
        self.shared.index.read().len()
    }

    /// Begins a write transaction. Its changes become visible with [`WriteTxn::finish`].
    pub fn begin<'a>(&'a mut self, backend: &'a mut Backend) -> WriteTxn<'a> {
        WriteTxn::new(&self.shared, backend)
    }

    /// Creates a reader, which can be used on any thread.
    pub fn reader(&self, backend: &Backend) -> KvReader {
        KvReader::new(self.shared.clone(), backend.reader())
    }
}
