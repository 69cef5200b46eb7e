//! Leader: proposals, heartbeats, quorum check, reads and leadership transfer.

use super::IfEmpty;
use crate::mutation::Mutation;
use crate::raft::{ProposeError, Raft};
use crate::read_index::Pending;
use crate::ready::Event;
use crate::tracker::ProgressState;
use crate::{ConfChangeV2, Entry, EntryKind, Index, MemberId, Message, MessageKind, ReadState, Role};

/// On links that are backed up, appends are only repeated during one of this many ticks.
const RETRY_TICKS: u32 = 5;

impl Raft {
    pub(crate) fn become_leader(&mut self) {
        self.reset(self.term);
        self.role = Role::Leader;
        self.leader = self.id;
        // Only a quorum of restored members elects a member with a loss, and the cluster then rolls back to the restore.
        self.loss = None;
        self.events.push(Event::Became(self.role, self.term));

        if let Some(own) = self.tracker.progress.get_mut(&self.id) {
            own.recent_active = true;
            own.become_replicate();
            own.update(self.log.unstable.stable);
        }

        // The uncommitted entries may contain a conf change.
        self.pending_conf_index = self.log.last_index();
        // Entries of older terms are only committed together with an entry of this term.
        self.append_own(vec![Entry::default()]);
    }

    pub(crate) fn tick_leader(&mut self) {
        self.heartbeat_elapsed += 1;
        if self.election_elapsed >= self.config.election_ticks {
            self.election_elapsed = 0;
            if self.config.check_quorum {
                self.check_quorum();
            }
            // The transfer target did not take over within an election timeout.
            self.transferee = MemberId::NONE;
        }

        if self.role == Role::Leader && self.heartbeat_elapsed >= self.config.heartbeat_ticks {
            self.heartbeat_elapsed = 0;
            if self.config.spares_slow_links {
                self.reads.count_beat();
            }
            self.send_heartbeats();
        }
    }

    fn check_quorum(&mut self) {
        if !self.tracker.quorum_active(self.id) {
            return self.become_follower(self.term, MemberId::NONE);
        }
        for (id, progress) in &mut self.tracker.progress {
            progress.recent_active = *id == self.id;
        }
    }

    pub(crate) fn send_heartbeats(&mut self) {
        let context = self.reads.heartbeat_context();
        let own = self.id;
        let term = self.term;
        let committed = self.log.committed;
        for (id, progress) in self.tracker.progress.iter_mut().filter(|(id, _)| **id != own) {
            // Entries beyond `matched` may be missing on the follower, which must not commit them.
            let commit = progress.matched.min(committed);
            progress.record_heartbeat(commit);
            self.messages.push(Message {
                kind: MessageKind::Heartbeat,
                to: *id,
                from: own,
                term,
                commit,
                context: context.clone(),
                ..Message::default()
            });
        }
    }

    pub(crate) fn step_leader(&mut self, message: Message) {
        match message.kind {
            MessageKind::Prop => drop(self.append_proposals(message.entries)),
            MessageKind::ReadIndex => self.handle_read_index(message),
            MessageKind::AppResp => self.handle_append_response(&message),
            MessageKind::HeartbeatResp => self.handle_heartbeat_response(&message),
            MessageKind::TransferLeader => self.handle_transfer_leader(message.from),
            _ => {}
        }
    }

    pub(crate) fn append_proposals(&mut self, mut entries: Vec<Entry>) -> Result<(), ProposeError> {
        if entries.is_empty() {
            return Ok(());
        }
        if !self.tracker.progress.contains_key(&self.id) {
            return Err(ProposeError::NotMember);
        }
        if !self.transferee.is_none() {
            return Err(ProposeError::Transferring);
        }

        let bytes = entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        let total = self.uncommitted_bytes.saturating_add(bytes);
        if self.uncommitted_bytes > 0 && bytes > 0 && total > self.config.uncommitted_bytes_max {
            return Err(ProposeError::TooMuchUncommitted);
        }

        for (entry, index) in entries.iter_mut().zip(self.log.last_index().0 + 1..) {
            if !entry.changes_members() {
                continue;
            }
            if self.may_append_conf_change(entry) {
                self.pending_conf_index = Index(index);
            } else {
                *entry = Entry::default();
            }
        }

        self.uncommitted_bytes = total;
        self.append_own(entries);
        Ok(())
    }

    /// Returns whether a conf change may be appended now. Only one may be pending, and a joint configuration must be
    /// left before the next change.
    fn may_append_conf_change(&self, entry: &Entry) -> bool {
        let leaves = match entry.kind {
            EntryKind::ConfChangeV2 => match ConfChangeV2::decode(&entry.data) {
                Some(change) => change.leaves_joint(),
                None => return false,
            },
            _ => false,
        };
        !self.conf_change_pending() && leaves == self.tracker.membership.voters.is_joint()
    }

    fn append_own(&mut self, entries: Vec<Entry>) {
        let term = self.term;
        let first = self.log.last_index().0 + 1;
        self.log.append(entries.into_iter().zip(first..).map(|(entry, index)| Entry {
            term,
            index: Index(index),
            ..entry
        }));
        self.append_due = true;
    }

    /// Proposes to leave a joint configuration with `auto_leave`, once the conf change that entered it is applied.
    pub(crate) fn leave_joint_if_due(&mut self) {
        if self.role == Role::Leader && self.tracker.membership.auto_leave && !self.conf_change_pending() {
            let leave = Entry { kind: EntryKind::ConfChangeV2, ..Entry::default() };
            // The proposal is rejected during a leadership transfer. It is repeated when more entries are applied.
            let _ = self.append_proposals(vec![leave]);
        }
    }

    /// Counts the leader's own persisted entries towards the quorum.
    pub(crate) fn own_log_persisted(&mut self) {
        let counts_unsynced = self.has_mutation(Mutation::UnsyncedLeaderCounted);
        let stable = if counts_unsynced { self.log.last_index() } else { self.log.unstable.stable };
        let Some(own) = self.tracker.progress.get_mut(&self.id) else { return };
        let has_advanced = own.update(stable);
        if has_advanced {
            self.advance_commit();
        }
    }

    /// Advances the commit index to the highest index that a quorum has persisted, provided that the entry at this
    /// index has the current term. Returns whether the commit index changed.
    pub(crate) fn advance_commit(&mut self) -> bool {
        let index = self.tracker.committed().min(self.log.last_index());
        let own_term = self.log.matches(index, self.term) || self.has_mutation(Mutation::OldTermCommitted);
        if !own_term || !self.log.commit_to(index) {
            return false;
        }

        self.append_due = true;
        for request in self.reads.take_postponed() {
            self.handle_read_index(request);
        }
        true
    }

    fn handle_read_index(&mut self, mut request: Message) {
        if request.entries.len() != 1 {
            return;
        }
        if request.from.is_none() {
            request.from = self.id;
        }

        let committed = self.log.committed;
        if !self.log.matches(committed, self.term) && !self.has_mutation(Mutation::ReadBeforeOwnTerm) {
            // Without a committed entry of its own term, the leader does not know the latest commit index. This also
            // applies to a single voter after a restart.
            return self.reads.postpone(request);
        }

        if self.is_single_voter()
            || self.is_confirmed_by(&request)
            || self.has_mutation(Mutation::ReadUnconfirmed)
        {
            return self.complete_read(Pending { request, index: committed, beats: 0 });
        }

        let waits_for_beat = self.reads.is_backed_up();
        self.reads.push(request, committed);
        if !waits_for_beat {
            self.send_heartbeats();
        }
    }

    /// Returns whether the sender of a read request and this leader are a quorum. Both were in this term after the read
    /// began, which is all that a heartbeat would show.
    fn is_confirmed_by(&self, request: &Message) -> bool {
        let is_pair = |id| u64::from(id == self.id || id == request.from);
        request.log_term == self.term
            && request.from != self.id
            && !self.conf_change_pending()
            && (self.tracker.membership.voters.highest_reached(is_pair) == 1
                || self.has_mutation(Mutation::ReadOfMinority))
    }

    fn complete_read(&mut self, pending: Pending) {
        let Pending { request, index, .. } = pending;
        if request.from == self.id {
            let context = request.entries.into_iter().next().map(|entry| entry.data).unwrap_or_default();
            return self.read_states.push(ReadState { index, context });
        }

        let mut response = self.message(MessageKind::ReadIndexResp, request.from);
        response.index = index;
        response.entries = request.entries;
        self.send(response);
    }

    fn handle_heartbeat_response(&mut self, message: &Message) {
        let is_receipt = message.log_term.0 > 0
            && (self.log.matches(message.index, message.log_term)
                || self.has_mutation(Mutation::ReceiptTermUnchecked));
        if is_receipt && self.has_mutation(Mutation::ReceiptCountedAsSync) {
            self.handle_append_response(message);
        }

        let Some(progress) = self.tracker.progress.get_mut(&message.from) else { return };
        progress.recent_active = true;
        if is_receipt {
            progress.record_receipt(message.index);
        }

        // The follower is reachable, so retry, with an empty append if the window is full.
        let should_retry =
            is_receipt || !self.reads.is_backed_up() || self.election_elapsed.is_multiple_of(RETRY_TICKS);
        if should_retry {
            progress.paused = false;
        }
        if should_retry
            && (progress.matched < self.log.last_index() || progress.state == ProgressState::Probe)
        {
            self.send_append(message.from, IfEmpty::Send);
            if is_receipt {
                self.send_remaining_appends(message.from);
            }
        }

        let voters = &self.tracker.membership.voters;
        if message.context.is_empty() || !voters.contains(message.from) {
            return;
        }
        for confirmed in self.reads.ack(message.from, &message.context, self.id, voters) {
            self.complete_read(confirmed);
        }
    }

    fn handle_transfer_leader(&mut self, to: MemberId) {
        let Some(progress) = self.tracker.progress.get(&to) else { return };
        if progress.is_learner || to == self.transferee {
            return;
        }

        // A new transfer request replaces the pending one. A request for the leader itself only cancels it.
        self.transferee = MemberId::NONE;
        if to == self.id {
            return;
        }

        // The transfer is aborted if it takes longer than an election timeout.
        self.election_elapsed = 0;
        self.transferee = to;
        if progress.matched == self.log.last_index() {
            self.send_timeout_now(to);
        } else {
            self.send_append(to, IfEmpty::Send);
        }
    }

    /// Requests that `to` starts an election immediately. Sends due appends first, because `to` ignores messages of the
    /// current term once it campaigns in a new one.
    pub(crate) fn send_timeout_now(&mut self, to: MemberId) {
        self.send_due_appends();
        let message = self.message(MessageKind::TimeoutNow, to);
        self.send(message);
    }

    pub(crate) fn leader_membership_changed(&mut self) {
        let voters = &self.tracker.membership.voters;
        if !self.transferee.is_none() && !voters.contains(self.transferee) {
            self.transferee = MemberId::NONE;
        }
        // A leader that was removed or demoted continues until another member is elected.
        if !voters.contains(self.id) || voters.incoming.is_empty() {
            return;
        }
        // The new configuration may need a smaller quorum, which may have been reached already.
        self.advance_commit();
        self.append_due = true;
    }
}
