//! Log replication: appends, their responses and snapshots for followers that are too far behind.

use crate::raft::Raft;
use crate::tracker::ProgressState;
use crate::{Entry, Index, MemberId, Message, MessageKind, Snapshot};

/// What happens to an append that has no entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IfEmpty {
    /// The append is sent, as a probe or for its commit index.
    Send,
    /// The append is not sent.
    Skip,
}

impl Raft {
    /// Sends new entries and the commit index to all followers, if either has changed since the last call.
    /// [`Raft::ready`] calls this function, so that several changes are sent in one message.
    pub(crate) fn send_due_appends(&mut self) {
        if !std::mem::take(&mut self.append_due) {
            return;
        }
        let own = self.id;
        let peers: Vec<MemberId> = self.tracker.progress.keys().copied().filter(|id| *id != own).collect();
        let committed = self.log.committed;
        for peer in peers {
            let needs_commit = self
                .tracker
                .progress
                .get(&peer)
                .is_some_and(|progress| progress.needs_commit_update(committed));
            let if_empty = if needs_commit { IfEmpty::Send } else { IfEmpty::Skip };
            if self.send_append(peer, if_empty) {
                self.send_remaining_appends(peer);
            }
        }
    }

    /// Sends appends to `to` until its window is full or no entries are left.
    #[inline]
    pub(crate) fn send_remaining_appends(&mut self, to: MemberId) {
        while self.send_append(to, IfEmpty::Skip) {}
    }

    /// Sends the next entries to `to`, or a snapshot if they were compacted. Returns false if nothing was sent.
    pub(crate) fn send_append(&mut self, to: MemberId, if_empty: IfEmpty) -> bool {
        let Some(progress) = self.tracker.progress.get_mut(&to) else { return false };
        if to == self.id || progress.is_paused() {
            return false;
        }

        if let Some(index) = progress.foreign_commit {
            // No entry has the term 0. So the follower either finds its history contradicted, or rejects the claim.
            progress.paused = true;
            self.send(Message { index, ..self.message(MessageKind::App, to) });
            return false;
        }

        let prev = progress.next.prev();
        let Some(log_term) = self.log.term(prev) else { return self.send_spilled(to, if_empty) };
        let is_full = progress.state == ProgressState::Replicate && progress.inflights.is_full();
        let is_repeated = progress.has_probed && self.config.spares_slow_links;
        let entries = if is_full || progress.denies_matched {
            Vec::new()
        } else if is_repeated {
            // The empty entry that begins a term costs nothing, and shows a follower where two histories diverge.
            self.log.entry(progress.next).filter(|entry| entry.data.is_empty()).into_iter().cloned().collect()
        } else {
            self.log.entries(progress.next, self.log.last_index(), self.config.message_bytes_max)
        };
        if entries.is_empty() && if_empty == IfEmpty::Skip {
            return false;
        }

        let bytes = entries.iter().map(Entry::size).sum();
        progress.record_append(entries.len(), bytes, self.log.committed);
        let commit = self.log.committed;
        let message =
            Message { index: prev, log_term, entries, commit, ..self.message(MessageKind::App, to) };
        self.send(message);
        true
    }

    /// Sends a `Snap` message without data to `to`. The caller adds the data of a snapshot that is at least as recent.
    pub(crate) fn send_snapshot(&mut self, to: MemberId) -> bool {
        let index = self.log.applied;
        let (Some(progress), Some(term)) = (self.tracker.progress.get_mut(&to), self.log.term(index)) else {
            return false;
        };
        if !progress.recent_active {
            return false;
        }

        progress.become_snapshot(index);
        let snapshot = Snapshot { index, term, conf_state: self.conf_state(), ..Snapshot::default() };
        let message = self.message(MessageKind::Snap, to);
        self.send(Message { snapshot: Some(Box::new(snapshot)), ..message });
        true
    }

    pub(crate) fn handle_append_response(&mut self, message: &Message) {
        let first = self.first_available_index();
        let last = self.log.last_index();
        let Some(progress) = self.tracker.progress.get_mut(&message.from) else { return };
        progress.recent_active = true;

        let is_foreign = message.index > last && !message.reject && progress.state == ProgressState::Probe;
        progress.foreign_commit = is_foreign.then_some(message.index);
        if message.from == self.id || message.index > last {
            return;
        }
        if message.reject {
            return self.handle_append_rejection(message);
        }

        let was_paused = progress.is_paused();
        let is_first_response = progress.matched == message.index && progress.state == ProgressState::Probe;
        let has_advanced = progress.update(message.index);
        if !has_advanced && !is_first_response {
            return;
        }
        if progress.matched >= self.log.first_index() {
            progress.has_chosen_source = false;
        }

        match progress.state {
            ProgressState::Probe => progress.become_replicate(),
            // The log has the entries after `matched`, so replication continues even if the caller has not reported the
            // end of the snapshot transfer yet.
            ProgressState::Snapshot(_) if progress.matched.next() >= first => progress.become_replicate(),
            ProgressState::Snapshot(_) => {}
            ProgressState::Replicate => progress.inflights.free_to(message.index),
        }

        let matched = progress.matched;
        let needs_commit = progress.needs_commit_update(self.log.committed);
        let has_committed = self.advance_commit();
        if !has_committed && (was_paused || needs_commit) {
            let if_empty = if needs_commit { IfEmpty::Send } else { IfEmpty::Skip };
            self.send_append(message.from, if_empty);
        }

        self.send_remaining_appends(message.from);
        if message.from == self.transferee && matched == last {
            self.send_timeout_now(message.from);
        }
    }

    /// Moves `next` back to where the follower's log may match, using the hint of the follower and the terms in this
    /// log.
    fn handle_append_rejection(&mut self, message: &Message) {
        let hint = if message.log_term.0 > 0 {
            self.log.find_conflict_by_term(message.reject_hint, message.log_term).0
        } else {
            message.reject_hint
        };
        let Some(progress) = self.tracker.progress.get_mut(&message.from) else { return };
        if progress.decrease_next(message.index, hint) {
            if progress.state == ProgressState::Replicate {
                progress.become_probe();
            }
            self.send_append(message.from, IfEmpty::Send);
        }
    }

    pub(crate) fn handle_unreachable(&mut self, peer: MemberId) {
        let Some(progress) = self.tracker.progress.get_mut(&peer) else { return };
        // The peer may come back with other files.
        progress.foreign_commit = None;
        // Messages sent without waiting for responses are probably lost.
        if progress.state == ProgressState::Replicate {
            progress.become_probe();
        }
    }

    pub(crate) fn handle_snapshot_status(&mut self, peer: MemberId, ok: bool) {
        let Some(progress) = self.tracker.progress.get_mut(&peer) else { return };
        if !matches!(progress.state, ProgressState::Snapshot(_)) {
            return;
        }
        if ok {
            progress.become_probe();
        } else {
            progress.snapshot_failed();
        }
        // If the snapshot was sent, wait for the response; if it failed, wait for the next heartbeat.
        progress.paused = true;
    }

    /// Returns the highest index known to be persisted on `peer`.
    #[must_use]
    pub fn matched(&self, peer: MemberId) -> Option<Index> {
        self.tracker.progress.get(&peer).map(|progress| progress.matched)
    }
}
