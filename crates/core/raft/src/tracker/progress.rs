//! Replication progress of one follower.

use super::Inflights;
use crate::{Index, MemberId};

/// How the leader replicates to a follower.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum ProgressState {
    /// The matching index is unknown: one append at a time.
    Probe,
    /// The matching index is known: appends are sent without waiting, within the window.
    Replicate,
    /// A snapshot up to this index is being sent: no appends until it succeeds or fails.
    Snapshot(Index),
}

/// Progress of one follower.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Progress {
    /// Highest index known to be persisted on the follower.
    pub(crate) matched: Index,
    /// Highest index that the follower has reported to hold in memory. It only steers what is sent.
    received: Index,
    /// Index of the next entry to send.
    pub(crate) next: Index,
    pub(crate) state: ProgressState,
    /// No more appends are sent until the follower responds.
    pub(crate) paused: bool,
    /// The follower has responded since the last quorum check.
    pub(crate) recent_active: bool,
    pub(crate) is_learner: bool,
    /// A [`crate::LogRead`] is unanswered, possibly one of an earlier term.
    pub(crate) awaits_read: bool,
    /// The leader has chosen between its WAL and a snapshot since the follower fell behind.
    pub(crate) has_chosen_source: bool,
    /// The follower has rejected an entry that it had acknowledged. Appends are empty until it accepts one.
    pub(crate) denies_matched: bool,
    /// The follower reports that it has committed this entry, which the leader did not have.
    pub(crate) foreign_commit: Option<Index>,
    /// A probe for `next` has been sent, and may still be on its way.
    pub(crate) has_probed: bool,
    /// Highest commit index sent to the follower.
    sent_commit: Index,
    pub(crate) inflights: Inflights,
}

impl Progress {
    pub(crate) fn new(next: Index, is_learner: bool, inflights: Inflights) -> Progress {
        Progress {
            matched: Index(0),
            received: Index(0),
            next,
            state: ProgressState::Probe,
            paused: false,
            recent_active: false,
            is_learner,
            awaits_read: false,
            has_chosen_source: false,
            denies_matched: false,
            foreign_commit: None,
            has_probed: false,
            sent_commit: Index(0),
            inflights,
        }
    }

    /// Resets the progress at the beginning of a term.
    pub(crate) fn reset(&mut self, next: Index) {
        self.matched = Index(0);
        self.received = Index(0);
        self.next = next;
        self.recent_active = false;
        self.has_chosen_source = false;
        self.sent_commit = Index(0);
        self.set_state(ProgressState::Probe);
    }

    fn set_state(&mut self, state: ProgressState) {
        self.state = state;
        self.denies_matched = false;
        self.foreign_commit = None;
        self.has_probed = false;
        self.paused = false;
        self.inflights.clear();
    }

    pub(crate) fn become_probe(&mut self) {
        self.next = match self.state {
            // The follower may have installed the snapshot although its response has not arrived yet.
            ProgressState::Snapshot(index) => self.matched.max(index).next(),
            _ => self.matched.max(self.received).next(),
        };
        self.set_state(ProgressState::Probe);
        self.sent_commit = self.sent_commit.min(self.next.prev());
    }

    pub(crate) fn become_replicate(&mut self) {
        self.set_state(ProgressState::Replicate);
        self.next = self.matched.max(self.received).next();
    }

    /// Records that the follower has the log up to `index` in memory.
    pub(crate) fn record_receipt(&mut self, index: Index) {
        self.received = index;
        match self.state {
            ProgressState::Probe => self.become_replicate(),
            ProgressState::Replicate => self.inflights.free_to(index),
            ProgressState::Snapshot(_) => {}
        }
    }

    pub(crate) fn become_snapshot(&mut self, index: Index) {
        self.set_state(ProgressState::Snapshot(index));
        self.has_chosen_source = true;
        self.next = index.next();
        self.sent_commit = index;
    }

    /// Returns to probing after a failed snapshot.
    pub(crate) fn snapshot_failed(&mut self) {
        self.set_state(ProgressState::Probe);
        self.next = self.matched.next();
        self.sent_commit = self.sent_commit.min(self.matched);
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.paused || matches!(self.state, ProgressState::Snapshot(_))
    }

    /// Records that the follower's log matches up to `index`. Returns whether `matched` changed.
    pub(crate) fn update(&mut self, index: Index) -> bool {
        if index <= self.matched {
            return false;
        }
        self.matched = index;
        self.next = self.next.max(index.next());
        self.paused = false;
        true
    }

    /// Handles a rejected append after index `rejected`; `hint` is the highest index that may match. Returns false if
    /// the rejection is outdated.
    pub(crate) fn decrease_next(&mut self, rejected: Index, hint: Index) -> bool {
        if self.state == ProgressState::Replicate {
            if rejected <= self.matched {
                return false;
            }
            self.next = self.matched.next();
        } else {
            if self.next.prev() != rejected {
                return false;
            }
            if rejected <= self.matched {
                // The same append would be rejected again, so the next one waits for a heartbeat.
                self.denies_matched = true;
                return false;
            }
            self.next = rejected.min(hint.next()).max(self.matched.next());
            self.has_probed = false;
            self.paused = false;
        }

        self.received = self.received.min(hint);
        self.sent_commit = self.sent_commit.min(self.next.prev());
        true
    }

    /// Records a sent append.
    pub(crate) fn record_append(&mut self, entries: usize, bytes: usize, commit: Index) {
        self.sent_commit = commit;
        if self.state == ProgressState::Replicate {
            if entries > 0 {
                self.next = Index(self.next.0 + entries as u64);
                self.inflights.add(self.next.prev(), bytes);
            }
            self.paused = self.inflights.is_full();
        } else {
            self.paused = true;
            self.has_probed = true;
        }
    }

    /// Returns whether sending `commit` would let the follower commit more entries.
    pub(crate) fn needs_commit_update(&self, commit: Index) -> bool {
        commit > self.sent_commit && self.sent_commit < self.next.prev()
    }

    /// Records the commit index of a sent heartbeat.
    pub(crate) fn record_heartbeat(&mut self, commit: Index) {
        self.sent_commit = self.sent_commit.max(commit);
    }
}

/// Progress by member id. Sorted, so that the iteration order is deterministic.
pub(crate) type ProgressMap = std::collections::BTreeMap<MemberId, Progress>;
