//! Linearizable reads: a read must see every write that was acknowledged before the read began. Reads in a
//! single-member cluster need no quorum, see [`crate::Work::LocalReads`].

use raft::{Index, MemberId};

use crate::Mutation;
use crate::mutation::InjectedMutation;

/// Linearizable reads that need a quorum. One read index request serves all reads that are waiting when it is sent.
pub struct ReadQueue<T> {
    waiting: Vec<T>,
    mutation: InjectedMutation,
}

/// Reads that are served together.
pub struct ReadRound<T> {
    reads: Vec<T>,
    leader: MemberId,
    mutation: InjectedMutation,
}

impl<T> ReadQueue<T> {
    /// Returns an empty queue.
    pub fn new() -> ReadQueue<T> {
        ReadQueue { waiting: Vec::new(), mutation: InjectedMutation::default() }
    }

    /// Injects a bug. Has no effect without the feature `mutations`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Adds a read to the next round.
    pub fn push(&mut self, read: T) {
        self.waiting.push(read);
    }

    /// Returns whether no read waits for the next round.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Starts a round with all waiting reads. The read index request must be sent afterwards, because its index may be
    /// too low for reads that arrive later. `leader` is the current leader.
    pub fn start_round(&mut self, leader: MemberId) -> Option<ReadRound<T>> {
        let reads = std::mem::take(&mut self.waiting);
        (!reads.is_empty()).then_some(ReadRound { reads, leader, mutation: self.mutation })
    }
}

impl<T> Default for ReadQueue<T> {
    fn default() -> ReadQueue<T> {
        ReadQueue::new()
    }
}

impl<T> ReadRound<T> {
    /// Returns whether the reads must fail because the leader has changed or was lost. Reads that began without a known
    /// leader continue.
    pub fn has_lost_leader(&self, leader: MemberId) -> bool {
        !self.leader.is_none() && leader != self.leader
    }

    /// Returns the index that the store must have applied before it serves the reads. `confirmed` is the response to a
    /// read index request of this round.
    pub fn required_index(&self, confirmed: Index) -> Index {
        if self.mutation.is(Mutation::ReadBeforeApplied) { Index(0) } else { confirmed }
    }

    /// Returns the number of reads.
    pub fn read_count(&self) -> usize {
        self.reads.len()
    }

    /// Returns the reads, so that the caller can serve them or report a failure.
    pub fn into_reads(self) -> Vec<T> {
        self.reads
    }
}
