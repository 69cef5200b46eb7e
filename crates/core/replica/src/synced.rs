//! How far the WAL of this member is durable. The store runs ahead of it, but no file may (docs/consensus.md).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft::Index;

/// The index up to which the WAL has the committed entries durably. Clones share it.
#[derive(Clone, Default, Debug)]
pub struct SyncedIndex(Arc<AtomicU64>);

impl SyncedIndex {
    /// Returns the index.
    pub fn get(&self) -> Index {
        Index(self.0.load(Ordering::Acquire))
    }

    pub(crate) fn advance(&self, index: Index) {
        self.0.fetch_max(index.0, Ordering::Release);
    }

    /// Records that the [`crate::LogWriter`] has stopped without an error, so that all entries are durable.
    pub fn complete(&self) {
        self.advance(Index(u64::MAX));
    }
}
