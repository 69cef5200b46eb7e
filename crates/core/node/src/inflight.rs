//! Finds the proposals that were lost with a leader (docs/consensus.md).
//!
//! A proposal is *bound* if it can only be appended in one term. Once an entry of a later term is applied, a bound
//! proposal without a result is lost for good. The node does not decode entries, so it reports all proposals of that
//! term, and the caller ignores those that have their result.

use std::collections::VecDeque;

use raft::{Index, MemberId, Message, MessageKind, Mutation, Raft, Role, Term};

use crate::ProposalError;

/// Number of requests that are remembered: as many as can wait on a member.
const SENT_MAX: usize = 32_768;
/// `reject_hint` in the vote requests and heartbeats of a member that takes bound proposals. Go etcd ignores the field.
const BINDS: Index = Index(1);

/// Where proposals go at present.
#[derive(Clone, Copy, Hash, Debug)]
pub(crate) struct Destination {
    leader: MemberId,
    term: Term,
    is_bound: bool,
}

#[derive(Clone, Hash, Default, Debug)]
pub(crate) struct Inflight {
    /// The latest requests that were appended or forwarded, oldest first.
    sent: VecDeque<(u64, Destination)>,
    /// Unbound requests of an ended term, each with its leader and the tick at which it fails. A leader that has
    /// transferred its leadership may still pass them on.
    overdue: VecDeque<(u64, MemberId, u64)>,
    /// The last member that has announced to take bound proposals, with its term.
    binding: (MemberId, Term),
}

impl Inflight {
    pub(crate) fn announce(messages: &mut [Message]) {
        for message in messages.iter_mut().filter(|message| may_announce(message)) {
            message.reject_hint = BINDS;
        }
    }

    pub(crate) fn observe(&mut self, message: &Message) {
        if may_announce(message) && message.reject_hint == BINDS {
            self.binding = (message.from, message.term);
        }
    }

    /// Returns the term for the message that forwards own proposals, 0 if the leader would not take it.
    pub(crate) fn bound_term(&self, raft: &Raft) -> Term {
        let soft = raft.soft_state();
        if soft.role == Role::Leader || self.binding == (soft.leader, soft.term) {
            soft.term
        } else {
            Term(0)
        }
    }

    pub(crate) fn record(&mut self, raft: &Raft, ids: &[u64]) {
        let soft = raft.soft_state();
        let is_bound = self.bound_term(raft).0 > 0 || raft.has_mutation(Mutation::UnboundProposalRepeated);
        let to = Destination { leader: soft.leader, term: soft.term, is_bound };
        self.sent.drain(..(self.sent.len() + ids.len()).saturating_sub(SENT_MAX));
        self.sent.extend(ids.iter().map(|id| (*id, to)));
    }

    /// Records that a snapshot has replaced entries, among which any proposal may have been.
    pub(crate) fn on_restore(&mut self, raft: &Raft) {
        if !raft.has_mutation(Mutation::RepeatedAfterSnapshot) {
            for (_, to) in &mut self.sent {
                to.is_bound = false;
            }
        }
    }

    /// Returns whether there are proposals of an earlier term.
    pub(crate) fn is_unsettled(&self, raft: &Raft) -> bool {
        self.sent.front().is_some_and(|(_, to)| to.term < raft.soft_state().term)
    }

    /// Reports the bound proposals of the terms whose entries are all applied. The unbound ones fail at `deadline`.
    pub(crate) fn settle(&mut self, raft: &Raft, deadline: u64, failed: &mut Vec<(u64, ProposalError)>) {
        let applied = raft.term_at(raft.applied_index()).unwrap_or_default();
        let applied =
            if raft.has_mutation(Mutation::RepeatedBeforeApply) { raft.soft_state().term } else { applied };
        let ended = self.sent.partition_point(|(_, to)| to.term < applied);
        for (id, to) in self.sent.drain(..ended) {
            if to.is_bound {
                failed.push((id, ProposalError::Lost));
            } else {
                self.overdue.push_back((id, to.leader, deadline));
            }
        }
    }

    /// Fails the unbound proposals whose time is up, or whose leader is `down`.
    pub(crate) fn expire(
        &mut self,
        now: u64,
        down: Option<MemberId>,
        failed: &mut Vec<(u64, ProposalError)>,
    ) {
        self.overdue.retain(|&(id, leader, deadline)| {
            let fails = deadline <= now || down == Some(leader);
            if fails {
                failed.push((id, ProposalError::LeaderLost));
            }
            !fails
        });
    }
}

fn may_announce(message: &Message) -> bool {
    matches!(message.kind, MessageKind::Vote | MessageKind::Heartbeat)
}
