//! Elections: pre-vote and vote.

use bytes::Bytes;

use crate::mutation::Mutation;
use crate::quorum::VoteResult;
use crate::raft::Raft;
use crate::ready::Event;
use crate::{CAMPAIGN_TRANSFER, MemberId, Message, MessageKind, Role, Term};

/// The reason for an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ElectionCause {
    /// The election timeout has expired, or the caller has asked for an election.
    Timeout,
    /// The leader transfers its leadership to this member.
    Transfer,
}

impl Raft {
    /// Starts an election, unless this member is the leader, is not promotable or has unapplied membership changes.
    /// Elections caused by a leadership transfer skip the pre-vote, because the leader itself requested them.
    pub(crate) fn start_election(&mut self, cause: ElectionCause) {
        let can_campaign =
            self.is_promotable() && !self.log.has_unapplied_membership() && self.term.0 < u64::MAX;
        if self.role == Role::Leader || !can_campaign {
            return;
        }

        self.events.push(Event::Campaign(self.term));
        if self.config.pre_vote && cause == ElectionCause::Timeout {
            self.run_pre_vote();
        } else {
            self.run_election(cause);
        }
    }

    fn run_pre_vote(&mut self) {
        self.role = Role::PreCandidate;
        self.leader = MemberId::NONE;
        self.events.push(Event::Became(self.role, self.term));
        self.tracker.clear_votes();

        let next_term = Term(self.term.0 + 1);
        for message in self.vote_requests(MessageKind::PreVote, next_term, Bytes::new()) {
            self.send(message);
        }
        // A pre-vote changes no persistent state, so the member's own vote counts without a write.
        self.count_vote(self.id, true);
    }

    pub(super) fn run_election(&mut self, cause: ElectionCause) {
        self.reset(Term(self.term.0 + 1));
        self.role = Role::Candidate;
        self.events.push(Event::Became(self.role, self.term));
        self.vote = self.id;

        let context = match cause {
            ElectionCause::Timeout => Bytes::new(),
            ElectionCause::Transfer => Bytes::from_static(CAMPAIGN_TRANSFER),
        };
        // The requests carry the new term and the end of the log, which must both be persisted first.
        for message in self.vote_requests(MessageKind::Vote, self.term, context) {
            self.send_after_persist(message);
        }

        let own = self.message(MessageKind::VoteResp, self.id);
        self.send_after_persist(own);
    }

    fn vote_requests(&self, kind: MessageKind, term: Term, context: Bytes) -> Vec<Message> {
        let others = self.tracker.membership.voters.voters().into_iter().filter(|id| *id != self.id);
        let index = self.log.last_index();
        let log_term = self.log.last_term();
        let entries = vec![self.log.last_committed()];
        let request =
            Message { term, index, log_term, entries, context, ..self.message(kind, MemberId::NONE) };
        others.map(|to| Message { to, ..request.clone() }).collect()
    }

    /// Advances the commit index to the one in a vote request or rejection, if this log contains that entry. Without a
    /// leader, this is the only way to learn that a conf change is committed (docs/consensus.md).
    pub(crate) fn commit_from_vote(&mut self, message: &Message) {
        let [committed] = message.entries.as_slice() else { return };
        if self.role == Role::Leader || committed.index <= self.log.committed {
            return;
        }
        if !self.may_be_voter(message.from) {
            return;
        }
        let has_entry = self.log.matches(committed.index, committed.term)
            || (self.has_mutation(Mutation::VoteCommitUnmatched) && committed.index <= self.log.last_index());
        if !has_entry || self.has_mutation(Mutation::VoteCommitIgnored) {
            return;
        }

        // As with an append, the commit index is only taken together with the sender's term. Otherwise this member could
        // acknowledge the entry to an older leader. A pre-vote request carries the term after the sender's.
        let term = Term(message.term.0 - u64::from(message.kind == MessageKind::PreVote));
        if term > self.term && !self.has_mutation(Mutation::VoteCommitWithoutTerm) {
            if !self.may_adopt_term(term) {
                return;
            }
            self.become_follower(term, MemberId::NONE);
        }

        self.log.commit_to(committed.index);
        // The election was started with a membership that is now known to be outdated.
        if self.role != Role::Follower && self.log.has_unapplied_membership() {
            self.become_follower(self.term, MemberId::NONE);
        }
    }

    pub(crate) fn step_candidate(&mut self, message: Message) {
        match (message.kind, self.role) {
            (MessageKind::App | MessageKind::Heartbeat | MessageKind::Snap, _) => {
                // Another candidate has won the election of this term.
                self.become_follower(message.term, message.from);
                self.step_follower(message);
            }
            (MessageKind::VoteResp, Role::Candidate) | (MessageKind::PreVoteResp, Role::PreCandidate) => {
                self.count_vote(message.from, !message.reject);
                if message.reject {
                    self.commit_from_vote(&message);
                }
            }
            _ => {}
        }
    }

    pub(super) fn count_vote(&mut self, from: MemberId, granted: bool) {
        match self.tracker.record_vote(from, granted) {
            VoteResult::Won if self.role == Role::PreCandidate => self.run_election(ElectionCause::Timeout),
            VoteResult::Won => self.become_leader(),
            // This is also correct for a pre-candidate, because a pre-vote does not change the term.
            VoteResult::Lost => self.become_follower(self.term, MemberId::NONE),
            VoteResult::Pending => {}
        }
    }
}
