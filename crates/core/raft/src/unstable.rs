//! Tracks which part of the log is persisted and which writes are in progress.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use crate::{Index, Message, Snapshot};

/// A write that is not acknowledged yet.
#[derive(Clone, Debug)]
struct Write {
    seq: u64,
    /// Entries up to this index are persisted by this write. Lowered if the log is truncated while the write is in
    /// progress.
    last: Index,
    restore: Option<Snapshot>,
    to_self: Vec<Message>,
}

/// Effects of completed writes.
#[derive(Default, Debug)]
pub(crate) struct CompletedWrites {
    /// Persisted snapshot that can now replace the store.
    pub(crate) restore: Option<Snapshot>,
    /// Messages of this member to itself, which depended on the writes.
    pub(crate) to_self: Vec<Message>,
}

/// Positions in the log. Invariant: `stable <= submitted <= last index`.
#[derive(Clone, Default, Debug)]
pub(crate) struct Unstable {
    /// Entries up to this index are part of a write.
    pub(crate) submitted: Index,
    /// Entries up to this index are persisted.
    pub(crate) stable: Index,
    /// Received snapshot that is not part of a write yet.
    pub(crate) snapshot: Option<Snapshot>,
    writes: VecDeque<Write>,
    seq: u64,
}

/// Leaves out the sequence numbers, of which only the order has an effect.
impl Hash for Unstable {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Unstable { submitted, stable, snapshot, writes, seq: _ } = self;
        (submitted, stable, snapshot, writes.len()).hash(state);
        for Write { last, restore, to_self, seq: _ } in writes {
            (last, restore, to_self).hash(state);
        }
    }
}

impl Unstable {
    /// Creates the state of a log that is persisted up to `last`.
    pub(crate) fn new(last: Index) -> Unstable {
        Unstable { submitted: last, stable: last, ..Unstable::default() }
    }

    pub(crate) fn has_pending_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    pub(crate) fn pending_writes(&self) -> impl ExactSizeIterator<Item = u64> {
        self.writes.iter().map(|write| write.seq)
    }

    /// Returns whether a received snapshot is not persisted yet.
    pub(crate) fn has_pending_snapshot(&self) -> bool {
        self.snapshot.is_some() || self.writes.iter().any(|write| write.restore.is_some())
    }

    /// Records that the entries after `keep` were removed. Writes in progress contain the removed entries, so their
    /// completion must not mark new entries at these indexes as stable.
    pub(crate) fn truncate(&mut self, keep: Index) {
        self.submitted = self.submitted.min(keep);
        self.stable = self.stable.min(keep);
        for write in &mut self.writes {
            write.last = write.last.min(keep);
        }
    }

    /// Replaces the log with a received snapshot.
    pub(crate) fn restore(&mut self, snapshot: Snapshot) {
        self.truncate(Index(0));
        self.submitted = snapshot.index;
        self.snapshot = Some(snapshot);
    }

    /// Starts a write that persists the log up to `last`. Returns its sequence number.
    pub(crate) fn begin(&mut self, last: Index, restore: Option<Snapshot>, to_self: Vec<Message>) -> u64 {
        self.submitted = last;
        self.seq += 1;
        self.writes.push_back(Write { seq: self.seq, last, restore, to_self });
        self.seq
    }

    /// Completes all writes up to `seq`.
    pub(crate) fn finish(&mut self, seq: u64) -> CompletedWrites {
        let mut finished = CompletedWrites::default();
        while self.writes.front().is_some_and(|write| write.seq <= seq) {
            let Some(write) = self.writes.pop_front() else { break };
            self.stable = self.stable.max(write.last);
            finished.restore = write.restore.or(finished.restore);
            finished.to_self.extend(write.to_self);
        }
        finished
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completed_write_of_replaced_entries_does_not_make_new_entries_stable() {
        let mut unstable = Unstable::new(Index(3));
        let first = unstable.begin(Index(7), None, Vec::new());
        unstable.truncate(Index(5));
        let second = unstable.begin(Index(9), None, Vec::new());
        unstable.finish(first);
        assert_eq!(unstable.stable, Index(5));
        unstable.finish(second);
        assert_eq!(unstable.stable, Index(9));
        assert!(!unstable.has_pending_writes());
    }
}
