//! Follower: handles appends, heartbeats and snapshots from the leader and forwards requests to it.

use super::ElectionCause;
use crate::mutation::Mutation;
use crate::raft::Raft;
use crate::ready::Event;
use crate::{Index, MemberId, Message, MessageKind, ReadState, Role, Snapshot, Term, confchange};

impl Raft {
    pub(crate) fn become_follower(&mut self, term: Term, leader: MemberId) {
        self.reset(term);
        self.role = Role::Follower;
        self.leader = leader;
        self.events.push(Event::Became(self.role, term));
    }

    pub(crate) fn step_follower(&mut self, message: Message) {
        match message.kind {
            MessageKind::App => {
                self.follow_leader(message.from);
                self.handle_append_entries(message);
            }
            MessageKind::Heartbeat => {
                self.follow_leader(message.from);
                self.handle_heartbeat(message);
            }
            MessageKind::Snap => {
                self.follow_leader(message.from);
                self.handle_snapshot(message);
            }
            MessageKind::Prop | MessageKind::ReadIndex | MessageKind::TransferLeader => {
                self.forward_to_leader(message)
            }
            MessageKind::TimeoutNow => self.start_election(ElectionCause::Transfer),
            MessageKind::ReadIndexResp if message.from == self.leader => {
                if let [request] = message.entries.as_slice() {
                    let index = message.index;
                    let context = request.data.clone();
                    self.read_states.push(ReadState { index, context });
                }
            }
            _ => {}
        }
    }

    /// Forgets the leader or withdraws a pre-vote, without changing term, vote or timers. This ends the leader lease, so
    /// that this member answers vote requests. The next message of the leader undoes it.
    pub fn forget_leader(&mut self) {
        if self.has_mutation(Mutation::LostLeaderCountedAsVote)
            && self.role == Role::Follower
            && self.is_promotable()
        {
            let leader = self.leader;
            self.run_election(ElectionCause::Timeout);
            return self.count_vote(leader, true);
        }

        match self.role {
            Role::Follower => self.leader = MemberId::NONE,
            Role::PreCandidate => {
                self.role = Role::Follower;
                self.events.push(Event::Became(self.role, self.term));
            }
            Role::Candidate | Role::Leader => {}
        }
    }

    /// Returns whether an append contradicts committed entries, which no leader of this term or a later one does.
    #[must_use]
    pub fn contradicts_committed(&self, append: &Message) -> bool {
        let mut committed = append.entries.iter().take_while(|entry| entry.index <= self.log.committed);
        self.log.contradicts(append.index, append.log_term)
            || committed.any(|entry| self.log.contradicts(entry.index, entry.term))
    }

    fn follow_leader(&mut self, from: MemberId) {
        self.election_elapsed = 0;
        self.leader = from;
    }

    /// Forwards a request to the leader. Without a known leader the request is dropped, and the sender has to retry.
    fn forward_to_leader(&mut self, mut message: Message) {
        let came_from_leader = self.leader == message.from && message.kind != MessageKind::TransferLeader;
        if self.leader.is_none() || came_from_leader {
            return;
        }

        // `from` is the transfer target or the origin of the read request. It must not be overwritten.
        if message.from.is_none() {
            message.from = self.id;
        }
        if message.kind == MessageKind::TransferLeader {
            // The leader ignores transfer requests of older terms.
            message.term = self.term;
        }
        message.to = self.leader;
        self.messages.push(message);
    }

    fn handle_append_entries(&mut self, message: Message) {
        let Message { from, index, log_term, entries, commit, .. } = message;
        let mut response = self.message(MessageKind::AppResp, from);
        if index < self.log.committed {
            response.index = self.log.committed;
            if self.has_mutation(Mutation::CommittedCountedAsSynced) {
                return self.send(response);
            }
            return self.send_after_persist(response);
        }

        if !are_consecutive((index, log_term), self.term, &entries) {
            return;
        }

        let is_repeated = entries.is_empty() && self.acknowledged == (self.term, index);
        if let Some(last_matching) = self.log.try_append(index, log_term, entries) {
            let has_committed = self.log.commit_to(commit.min(last_matching));
            if commit <= last_matching
                && self.loss.is_some_and(|loss| loss.term < self.term)
                && self.log.term(commit) == Some(self.term)
            {
                // The leader has committed an entry of its own term, and this log matches the leader's log up to that
                // entry. So this log has all entries that were committed before.
                self.loss = None;
            }

            // A repeated response would wake the leader for nothing. If the leader does wait for it, the leader asks
            // again after the next heartbeat. That append commits nothing, so it is answered unless the first response
            // still waits for the disk.
            let is_redundant = is_repeated && (has_committed || index > self.log.unstable.stable);
            if is_redundant && self.config.omits_repeated_acks {
                return;
            }
            self.acknowledged = (self.term, last_matching);
            response.index = last_matching;
        } else {
            // The hint lets the leader skip all entries that cannot match, instead of probing them one by one.
            let (hint, hint_term) =
                self.log.find_conflict_by_term(index.min(self.log.last_index()), log_term);
            response.index = index;
            response.reject = true;
            response.reject_hint = hint;
            response.log_term = hint_term;
        }
        self.send_after_persist(response);
    }

    fn handle_heartbeat(&mut self, message: Message) {
        // The commit index of a heartbeat never exceeds what this member has acknowledged. If it exceeds the log, then
        // entries were lost here, or the message is not from the leader. In both cases nothing is committed.
        if message.commit > self.log.last_index() {
            if self.loss.is_none_or(|loss| loss.term < self.term) {
                self.loss =
                    Some(crate::Loss { term: self.term, leader: message.from, index: message.commit });
            }
            // This leader never sends the entries again. If it needs this member for its quorum, the missing response
            // makes it step down, and the leader of the next term does send them.
            return;
        }

        self.log.commit_to(message.commit);
        // A leader never lowers the commit index that it sends to a member. So either its snapshot has arrived, or the
        // higher index did not come from it.
        let is_loss_of_this_term = |loss: crate::Loss| loss.term == self.term;
        // An entry of a later leader follows all that were committed before.
        let has_entry_of_this_term = || self.log.term(message.commit) == Some(self.term);
        if self.loss.is_some_and(|loss| is_loss_of_this_term(loss) || has_entry_of_this_term()) {
            self.loss = None;
        }

        let mut response = self.message(MessageKind::HeartbeatResp, message.from);
        response.context = message.context;
        self.send(response);
    }

    fn handle_snapshot(&mut self, message: Message) {
        let Some(snapshot) = message.snapshot else { return };
        if snapshot.index > Index::MAX || snapshot.term > self.term || snapshot.conf_state.voters.is_empty() {
            return;
        }

        let mut response = self.message(MessageKind::AppResp, message.from);
        response.index = if self.install(*snapshot) { self.log.last_index() } else { self.log.committed };
        self.send_after_persist(response);
    }

    /// Replaces log and membership with the snapshot. Returns false if the snapshot is not needed or does not contain
    /// this member.
    fn install(&mut self, snapshot: Snapshot) -> bool {
        if snapshot.index <= self.log.committed || !snapshot.conf_state.contains(self.id) {
            return false;
        }
        if self.log.matches(snapshot.index, snapshot.term) {
            // The log already has all entries of the snapshot; they are now known to be committed.
            self.log.commit_to(snapshot.index);
            return false;
        }

        let membership = confchange::from_conf_state(&snapshot.conf_state);
        self.tracker.set_membership(membership, snapshot.index);
        self.restored = None;
        self.log.restore(snapshot);
        self.membership_changed();
        true
    }

    /// Called after each change of the membership.
    pub(crate) fn membership_changed(&mut self) {
        self.events.push(Event::Membership(self.conf_state()));
        if self.role == Role::Leader {
            self.leader_membership_changed();
        }
    }
}

/// Returns whether `entries` are consecutive after `last` (index and term), with terms that do not decrease and do not
/// exceed `term`.
fn are_consecutive(mut last: (Index, Term), term: Term, entries: &[crate::Entry]) -> bool {
    for entry in entries {
        let (last_index, last_term) = last;
        if entry.index != last_index.next() || entry.term < last_term {
            return false;
        }
        last = (entry.index, entry.term);
    }
    last.1 <= term
}
