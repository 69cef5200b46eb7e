//! Waits until the WAL has caught up with the store. Waits are rare, so they poll, and a sync need not wake anybody.

use std::time::Duration;

use raft::Index;
use replica::SyncedIndex;

use crate::end_reason::Failure;

/// Pause between two checks of the index.
pub const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Blocks until `index` is synced. Returns false if the member has failed instead.
pub fn wait(synced: &SyncedIndex, index: Index, failure: &Failure) -> bool {
    while synced.get() < index && !failure.is_set() {
        std::thread::sleep(POLL_INTERVAL);
    }
    !failure.is_set()
}
