//! How far the WAL of this member is durable. The store runs ahead of it, but no file may (docs/consensus.md).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use raft::Index;

/// The index up to which the WAL has the committed entries durably. Clones share it.
#[derive(Clone, Default, Debug)]
pub struct SyncedIndex(Arc<Shared>);

#[derive(Default, Debug)]
struct Shared {
    index: AtomicU64,
    is_syncing: AtomicBool,
}

impl SyncedIndex {
    /// Returns the index.
    pub fn get(&self) -> Index {
        Index(self.0.index.load(Ordering::Acquire))
    }

    pub(crate) fn advance(&self, index: Index) {
        self.0.index.fetch_max(index.0, Ordering::Release);
    }

    /// Returns whether the log has entries that are not synced yet.
    pub(crate) fn is_syncing(&self) -> bool {
        self.0.is_syncing.load(Ordering::Relaxed)
    }

    pub(crate) fn set_syncing(&self, is_syncing: bool) {
        self.0.is_syncing.store(is_syncing, Ordering::Relaxed);
    }

    /// Records that the [`crate::LogWriter`] has stopped without an error, so that all entries are durable.
    pub fn complete(&self) {
        self.advance(Index(u64::MAX));
    }
}
