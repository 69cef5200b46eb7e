//! Applies entries to a store outside of a running member. Each entry has the result that it had there.

use std::sync::Arc;

use backend::Backend;
use mvcc::EventBatch;
use raft::Entry;
use store::Store;

/// The write buffer is committed at this size, or at this number of changes.
const BUFFER_BYTES: usize = 16 << 20;
const BUFFER_OPS: usize = 50_000;
/// Number of records that one step of a compaction processes.
const COMPACTION_STEP_RECORDS: usize = 1000;
/// The default of `--bcrypt-cost`, for the plain passwords in entries of old releases.
const BCRYPT_COST: u32 = 10;

/// Why a replay cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The entry with this index would have ended a member.
    #[error("cannot apply entry {0}: {1}")]
    Entry(u64, store::ApplyError),
    /// The database cannot be read or written.
    #[error(transparent)]
    Store(#[from] store::Error),
}

/// Loads a store that refuses nothing because of a setting.
pub fn open(backend: Backend) -> Result<Store, store::Error> {
    let hash_password =
        Some(store::HashPassword { hash: |text, cost| bcrypt::hash(text, cost).ok(), cost: BCRYPT_COST });
    Store::open(
        backend,
        store::Options { quota_bytes: -1, lease_ttl_min: 0, hash_password, ..Default::default() },
    )
}

/// Applies an entry, and returns its events. Commits whenever the write buffer is large.
pub fn apply(store: &mut Store, entry: &Entry) -> Result<Option<Arc<EventBatch>>, Error> {
    let events = apply_in_memory(store, entry)?;
    maintain(store)?;
    Ok(events)
}

/// Like [`apply`], but leaves the file unchanged.
pub(crate) fn apply_in_memory(store: &mut Store, entry: &Entry) -> Result<Option<Arc<EventBatch>>, Error> {
    if entry.changes_members() {
        crate::apply_conf_change(store, entry);
        return Ok(None);
    }
    let index = entry.index.0;
    let term = entry.term.0;
    let outcome = store.apply(store::Entry { index, term, data: &entry.data }, |_| false);
    match outcome.result {
        Err(error) if error.is_fatal() => Err(Error::Entry(index, error)),
        _ => Ok(outcome.events),
    }
}

/// Writes all that was applied.
pub fn finish(store: &mut Store) -> Result<(), store::Error> {
    maintain(store)?;
    store.commit()
}

/// Completes a compaction, and keeps the write buffer small.
fn maintain(store: &mut Store) -> Result<(), store::Error> {
    loop {
        if store.pending_bytes() >= BUFFER_BYTES || store.pending_ops() >= BUFFER_OPS {
            store.commit()?;
            store.backend().read().advise_dont_need();
        }
        if !store.needs_maintenance() {
            return Ok(());
        }
        store.maintain(COMPACTION_STEP_RECORDS)?;
    }
}
