//! Linearizable reads. Those that arrive together share a read index request, which does not wait for earlier ones.

use std::collections::VecDeque;

use raft::{MemberId, Mutation, Raft, Role, Term};

use crate::{ProposalError, ReadState};

/// Number of ticks after which a read index request is repeated, in case a message or the leader was lost.
const RETRY_TICKS: u64 = 5;
/// Maximum number of waiting reads.
const WAITING_MAX: usize = 10_000;
/// No further round starts while this many reads are in progress.
const IN_PROGRESS_MAX: usize = 256;
/// A follower whose round is this old may be on a full link, and starts only one round in each tick.
const SLOW_TICKS: u64 = 2;
/// A member numbers its requests from its seed, shifted by this many bits.
pub(crate) const REQUEST_NUMBER_BITS: u32 = 20;

/// How soon a read starts a round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Urgency {
    /// At once, unless the link is slow.
    Urgent,
    /// After the rounds in progress, or at the next tick.
    Patient,
}

/// Reads that share a read index request.
#[derive(Clone, Hash, Debug)]
struct Round {
    reads: Vec<u64>,
    /// A response to this or any later request completes the round.
    first_request: u64,
    started_at: u64,
}

/// Pending reads.
#[derive(Clone, Hash, Default, Debug)]
pub(crate) struct Reads {
    /// Reads that arrived after the latest request. Its index may be too low for them.
    waiting: Vec<u64>,
    /// Whether one of them should not wait for the next tick.
    is_urgent: bool,
    /// Oldest first.
    rounds: VecDeque<Round>,
    /// Number of the latest request.
    last_request: u64,
    requested_at: u64,
    /// Leader and term to which the latest request was sent. Another leader does not know the request.
    requested_from: (MemberId, Term),
}

impl Reads {
    /// Requests are numbered from `first`, which should differ between restarts, so that late responses to earlier
    /// requests are not mistaken for current ones.
    pub(crate) fn new(first: u64) -> Reads {
        Reads { last_request: first, ..Reads::default() }
    }

    pub(crate) fn add(&mut self, id: u64, urgency: Urgency) -> Result<(), ProposalError> {
        if self.waiting.len() >= WAITING_MAX {
            return Err(ProposalError::TooManyRequests);
        }
        self.waiting.push(id);
        self.is_urgent |= urgency == Urgency::Urgent;
        Ok(())
    }

    /// Returns the age of the oldest round.
    pub(crate) fn ticks(&self, now: u64) -> u64 {
        self.rounds.front().map_or(0, |round| now - round.started_at)
    }

    /// Starts a round if reads are waiting and it is their turn. Repeats the request if the response is overdue or the
    /// leader has changed.
    pub(crate) fn flush(&mut self, raft: &mut Raft, now: u64) {
        if raft.has_mutation(Mutation::ReadJoinsRound)
            && let Some(latest) = self.rounds.back_mut()
        {
            latest.reads.append(&mut self.waiting);
        }

        if !self.waiting.is_empty() && self.may_start_round(raft, now) {
            self.is_urgent = false;
            let reads = std::mem::take(&mut self.waiting);
            self.rounds.push_back(Round { reads, first_request: self.last_request + 1, started_at: now });
            return self.send_request(raft, now);
        }

        if !self.rounds.is_empty()
            && (now >= self.requested_at + RETRY_TICKS || leader(raft) != self.requested_from)
        {
            self.send_request(raft, now);
        }
    }

    fn may_start_round(&self, raft: &Raft, now: u64) -> bool {
        // A leader spares slow links by itself.
        let is_link_free = self.ticks(now) < SLOW_TICKS || raft.soft_state().role == Role::Leader;
        let is_due = self.rounds.is_empty() || now > self.requested_at || (self.is_urgent && is_link_free);
        is_due && self.rounds.iter().map(|round| round.reads.len()).sum::<usize>() < IN_PROGRESS_MAX
    }

    fn send_request(&mut self, raft: &mut Raft, now: u64) {
        self.requested_at = now;
        self.requested_from = leader(raft);
        if self.requested_from.0.is_none() {
            return;
        }
        self.last_request += 1;
        raft.read_index(self.last_request.to_be_bytes().to_vec().into());
    }

    /// Processes confirmed read index requests and returns the reads that may be served.
    pub(crate) fn handle_read_states(&mut self, confirmed: &[raft::ReadState]) -> Vec<ReadState> {
        let mut reads = Vec::new();
        for state in confirmed {
            let Ok(number) = state.context.as_ref().try_into().map(u64::from_be_bytes) else { continue };
            let last_request = self.last_request;
            let is_answered = |round: &Round| (round.first_request..=last_request).contains(&number);
            while self.rounds.front().is_some_and(is_answered)
                && let Some(round) = self.rounds.pop_front()
            {
                reads.extend(round.reads.into_iter().map(|id| ReadState { id, index: state.index }));
            }
        }
        reads
    }
}

fn leader(raft: &Raft) -> (MemberId, Term) {
    let state = raft.soft_state();
    (state.leader, state.term)
}
