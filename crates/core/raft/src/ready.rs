//! Output of the state machine: what to write, send and apply, and the acknowledgements of that work.

use crate::raft::Raft;
use crate::{
    ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, HardState, Index, MemberId, Message, ReadState,
    Role, Snapshot, SoftState, Term,
};

/// A write to the WAL. Writes must be done in the order of `seq` and acknowledged with [`Raft::on_persisted`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Persist {
    /// Sequence number of this write.
    pub seq: u64,
    /// Hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Entries to append. They replace all existing entries from the first one's index on.
    pub entries: Vec<Entry>,
    /// Snapshot received from the leader. The snapshot file and its WAL record must be written before the hard state.
    pub snapshot: Option<Snapshot>,
    /// Whether the write must be synced. False if at most the commit index changed, except after
    /// [`Raft::sync_commit`].
    pub must_sync: bool,
    /// Messages to send once this write and all earlier ones are synced.
    pub send: Vec<Message>,
}

/// Event to write to the log output. The caller need not act on it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// This member starts an election. The term is the one before the election.
    Campaign(Term),
    /// This member changed its role or term.
    Became(Role, Term),
    /// The membership changed.
    Membership(ConfState),
}

/// Work for the caller, returned by [`Raft::ready`].
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Ready {
    /// Write to the WAL.
    pub persist: Option<Persist>,
    /// Messages to send immediately.
    pub messages: Vec<Message>,
    /// Persisted snapshot. The caller must replace the store with it before it applies the entries in `apply`.
    pub restore: Option<Snapshot>,
    /// Committed entries to apply, in order. See [`crate::Config::ahead_bytes_max`].
    pub apply: Vec<Entry>,
    /// Confirmed read requests.
    pub reads: Vec<ReadState>,
    /// Set if leader, role or term changed.
    pub soft_state: Option<SoftState>,
    /// Events since the last call, in order.
    pub events: Vec<Event>,
}

impl Raft {
    /// Returns all pending work. Each item is returned once.
    ///
    /// If only the commit index of the hard state changed, the hard state is returned together with the next write, or
    /// after [`Raft::flush_commit`].
    pub fn ready(&mut self) -> Ready {
        self.assert_safe();
        self.send_due_appends();

        let is_last_removal = self.has_committed_last_removal();
        self.commit_sync |= is_last_removal;
        let mut ready = Ready {
            persist: self.next_persist(),
            restore: self.restored.take(),
            reads: self.take_read_states(),
            events: std::mem::take(&mut self.events),
            ..Ready::default()
        };

        if is_last_removal {
            self.barrier = ready.persist.as_ref().map(|persist| persist.seq);
        }
        if self.barrier.is_none() {
            ready.apply =
                self.log.next_committed_entries(self.config.applying_bytes_max, self.config.ahead_bytes_max);
            ready.messages = std::mem::take(&mut self.messages);
        }

        let soft_state = self.soft_state();
        if soft_state != self.prev_soft_state {
            self.prev_soft_state = soft_state;
            ready.soft_state = Some(soft_state);
        }
        ready
    }

    /// Returns whether this leader has just committed the removal of the only other voter. That voter stops when it
    /// learns of the commit. If the leader then lost its commit index in a crash, it would wait for that vote for ever.
    fn has_committed_last_removal(&self) -> bool {
        if self.role != Role::Leader || self.pending_conf_index <= self.synced_commit {
            return false;
        }

        let mut other_voters =
            self.tracker.progress.iter().filter(|(id, progress)| **id != self.id && !progress.is_learner);
        let (Some((other, _)), None) = (other_voters.next(), other_voters.next()) else { return false };

        let entries = self.log.iter(self.synced_commit, self.log.committed);
        entries
            .filter(|entry| entry.kind == EntryKind::ConfChange)
            .filter_map(|entry| ConfChange::decode(&entry.data))
            .any(|change| change.kind == ConfChangeKind::RemoveNode && change.node_id == *other)
    }

    fn next_persist(&mut self) -> Option<Persist> {
        let entries = self.log.next_unstable_entries();
        let snapshot = self.log.unstable.snapshot.take();
        let hard_state = self.hard_state();
        let prev = self.prev_hard_state;
        let term_or_vote_changed = (hard_state.term, hard_state.vote) != (prev.term, prev.vote);
        let commit_sync = std::mem::take(&mut self.commit_sync) && hard_state.commit > self.synced_commit;
        let must_sync = !entries.is_empty() || snapshot.is_some() || term_or_vote_changed || commit_sync;
        if must_sync {
            self.synced_commit = hard_state.commit;
        }

        let (to_self, send): (Vec<_>, Vec<_>) = std::mem::take(&mut self.messages_after_persist)
            .into_iter()
            .partition(|message| message.to == self.id);
        let flush = std::mem::take(&mut self.commit_flush) && hard_state != prev;
        let must_wait = (!send.is_empty() && self.log.unstable.has_pending_writes()) || !to_self.is_empty();
        if !(must_sync || flush || must_wait) {
            // The state that these messages depend on is already persisted.
            self.messages.extend(send);
            return None;
        }

        self.prev_hard_state = hard_state;
        let last = self.log.last_index();
        let seq = self.log.unstable.begin(last, snapshot.clone(), to_self);
        let hard_state = Some(hard_state).filter(|state| *state != prev);
        Some(Persist { seq, hard_state, entries, snapshot, must_sync, send })
    }

    /// Returns the confirmed read requests without waiting for the next [`Raft::ready`].
    pub fn take_read_states(&mut self) -> Vec<ReadState> {
        std::mem::take(&mut self.read_states)
    }

    /// Makes the next [`Raft::ready`] return a write for the commit index even if there is nothing else to write.
    pub fn flush_commit(&mut self) {
        self.commit_flush = true;
    }

    /// Like [`Raft::flush_commit`], but the write is synced.
    pub fn sync_commit(&mut self) {
        self.commit_sync = true;
    }

    /// Acknowledges that all writes up to `seq` are synced.
    pub fn on_persisted(&mut self, seq: u64) {
        if self.barrier.is_some_and(|barrier| barrier <= seq) {
            self.barrier = None;
        }

        let finished = self.log.finish_writes(seq);
        if finished.restore.is_some() && !self.log.unstable.has_pending_snapshot() {
            self.restored = finished.restore;
        }
        for message in finished.to_self {
            self.step(message);
        }
        if self.role == Role::Leader {
            self.own_log_persisted();
        }
    }

    /// Acknowledges that all entries up to `index` are applied.
    pub fn on_applied(&mut self, index: Index) {
        let payload = self.log.applied_to(index);
        self.uncommitted_bytes = self.uncommitted_bytes.saturating_sub(payload);
        self.leave_joint_if_due();
    }

    pub(crate) fn send(&mut self, mut message: Message) {
        message.from = self.id;
        self.messages.push(message);
    }

    /// Queues a message that is sent once the current state is persisted.
    pub(crate) fn send_after_persist(&mut self, mut message: Message) {
        message.from = self.id;
        self.messages_after_persist.push(message);
    }

    /// Returns a message in the current term with only the common fields set.
    pub(crate) fn message(&self, kind: crate::MessageKind, to: MemberId) -> Message {
        Message { kind, to, from: self.id, term: self.term, ..Message::default() }
    }
}
