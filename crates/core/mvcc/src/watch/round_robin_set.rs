//! A set whose elements are served in round-robin order.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

/// A set whose elements are served in ascending order, then from the first one again.
#[derive(Debug)]
pub(super) struct RoundRobinSet<T> {
    items: BTreeSet<T>,
    last_served: Option<T>,
}

impl<T> Default for RoundRobinSet<T> {
    fn default() -> RoundRobinSet<T> {
        RoundRobinSet { items: BTreeSet::new(), last_served: None }
    }
}

impl<T: Copy + Ord> RoundRobinSet<T> {
    pub fn insert(&mut self, item: T) {
        self.items.insert(item);
    }

    pub fn remove(&mut self, item: T) {
        self.items.remove(&item);
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns up to `max` elements, beginning after the one passed to [`RoundRobinSet::set_last_served`].
    pub fn next(&self, max: usize) -> Vec<T> {
        self.after(self.last_served, max)
    }

    /// Returns up to `max` elements, beginning after `last` and wrapping around.
    pub fn after(&self, last: Option<T>, max: usize) -> Vec<T> {
        let Some(last) = last else { return self.items.iter().copied().take(max).collect() };
        let after = self.items.range((Excluded(last), Unbounded));
        after.chain(self.items.range(..=last)).copied().take(max).collect()
    }

    pub fn set_last_served(&mut self, item: T) {
        self.last_served = Some(item);
    }
}
