//! The lagging watchers of a stream.

use std::collections::BTreeSet;

use super::round_robin_set::RoundRobinSet;
use super::watcher::Serial;

/// Lagging watchers in two orders: round robin, and by the next revision that they need.
#[derive(Debug, Default)]
pub(super) struct LaggingSet {
    round_robin: RoundRobinSet<Serial>,
    by_revision: BTreeSet<(i64, Serial)>,
}

impl LaggingSet {
    /// Adds a watcher that needs revision `next`.
    pub fn insert(&mut self, serial: Serial, next: i64) {
        self.round_robin.insert(serial);
        self.by_revision.insert((next, serial));
    }

    /// Removes a watcher that needed revision `next`.
    pub fn remove(&mut self, serial: Serial, next: i64) {
        self.round_robin.remove(serial);
        self.by_revision.remove(&(next, serial));
        debug_assert_eq!(self.by_revision.len(), self.round_robin.len());
    }

    /// Records that a watcher that needed revision `previous` now needs `next`.
    pub fn advance(&mut self, serial: Serial, previous: i64, next: i64) {
        self.by_revision.remove(&(previous, serial));
        self.by_revision.insert((next, serial));
        debug_assert_eq!(self.by_revision.len(), self.round_robin.len());
    }

    pub fn len(&self) -> usize {
        self.round_robin.len()
    }

    pub fn is_empty(&self) -> bool {
        self.round_robin.is_empty()
    }

    /// Returns up to `max` watchers, beginning after the one passed to [`LaggingSet::set_last_served`].
    pub fn next_in_turn(&self, max: usize) -> Vec<Serial> {
        self.round_robin.next(max)
    }

    pub fn set_last_served(&mut self, serial: Serial) {
        self.round_robin.set_last_served(serial);
    }

    /// Returns the watchers, each with the next revision that it needs, oldest revision first.
    pub fn oldest_first(&self) -> impl Iterator<Item = (i64, Serial)> {
        self.by_revision.iter().copied()
    }
}
