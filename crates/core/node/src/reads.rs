//! Linearizable reads. Reads that arrive while a read index request is in progress share the next one, so one quorum
//! check serves many reads.

use raft::{MemberId, Mutation, Raft, Term};

use crate::{ProposalError, ReadState};

/// Number of ticks after which a read index request is repeated, in case a message or the leader was lost.
const RETRY_TICKS: u64 = 5;
/// Maximum number of waiting reads.
const WAITING_MAX: usize = 10_000;

/// Pending reads. At most one round (read index request) is in progress.
#[derive(Clone, Hash, Default, Debug)]
pub(crate) struct Reads {
    /// Reads that arrived after the current round was started. The index of that round may be too low for them.
    waiting: Vec<u64>,
    /// Reads that the current round will serve.
    in_progress: Vec<u64>,
    /// Number of the latest request.
    last_request: u64,
    /// Number of the first request of the current round. A response to this or any later request completes the round.
    first_request: u64,
    started_at: u64,
    requested_at: u64,
    /// Leader and term to which the latest request was sent. Another leader does not know the request.
    requested_from: (MemberId, Term),
}

impl Reads {
    /// Requests are numbered from `first`, which should differ between restarts, so that late responses to earlier
    /// requests are not mistaken for current ones.
    pub(crate) fn new(first: u64) -> Reads {
        Reads { last_request: first, first_request: first, ..Reads::default() }
    }

    pub(crate) fn add(&mut self, id: u64) -> Result<(), ProposalError> {
        if self.waiting.len() >= WAITING_MAX {
            return Err(ProposalError::TooManyRequests);
        }
        self.waiting.push(id);
        Ok(())
    }

    /// Returns the age of the current round.
    pub(crate) fn ticks(&self, now: u64) -> u64 {
        if self.in_progress.is_empty() { 0 } else { now - self.started_at }
    }

    /// Starts a round if reads are waiting and none is in progress. Repeats the request if the response is overdue or
    /// the leader has changed.
    pub(crate) fn flush(&mut self, raft: &mut Raft, now: u64) {
        if self.in_progress.is_empty() {
            if self.waiting.is_empty() {
                return;
            }
            self.in_progress = std::mem::take(&mut self.waiting);
            self.first_request = self.last_request + 1;
            self.started_at = now;
            self.send_request(raft, now);
        } else if now >= self.requested_at + RETRY_TICKS || leader(raft) != self.requested_from {
            self.send_request(raft, now);
        } else if raft.has_mutation(Mutation::ReadJoinsRound) {
            self.in_progress.append(&mut self.waiting);
        }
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
            if (self.first_request..=self.last_request).contains(&number) {
                reads.extend(self.in_progress.drain(..).map(|id| ReadState { id, index: state.index }));
            }
        }
        reads
    }
}

fn leader(raft: &Raft) -> (MemberId, Term) {
    let state = raft.soft_state();
    (state.leader, state.term)
}
