//! Mutations of the algorithm, which the simulator enables to verify that its checkers detect them. They have an effect
//! only with the feature `mutations`, which server builds do not enable.

use crate::raft::Raft;

/// A deliberate bug.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutation {
    /// The leader commits entries of older terms by counting replicas.
    OldTermCommitted,
    /// The leader serves reads before it has committed an entry of its term.
    ReadBeforeOwnTerm,
    /// A follower that forgets its leader takes the vote of that leader for granted.
    LostLeaderCountedAsVote,
    /// The leader counts entries that a follower has only in memory towards the quorum.
    ReceiptCountedAsSync,
    /// The leader takes a receipt for entries that differ from its own.
    ReceiptTermUnchecked,
    /// The leader counts its own entries towards the quorum before they are synced.
    UnsyncedLeaderCounted,
    /// A follower acknowledges committed entries without waiting for its sync.
    CommittedCountedAsSynced,
    /// The commit index in a vote has no effect.
    VoteCommitIgnored,
    /// The commit index in a vote is taken although the log has another entry there.
    VoteCommitUnmatched,
    /// The commit index in a pre-vote is taken without the sender's term.
    VoteCommitWithoutTerm,
    /// A member starts with two uncommitted conf changes after a torn write.
    EarlierChangeUncommitted,
    /// The leader serves reads without asking a quorum.
    ReadUnconfirmed,
    /// A follower's read request confirms the leader although the two are no quorum.
    ReadOfMinority,
    /// A read shares a read index that was requested before the read arrived.
    ReadJoinsRound,
    /// A proposal counts as lost as soon as a later term begins.
    RepeatedBeforeApply,
    /// A proposal that is bound to one term is appended in another.
    BoundTermIgnored,
    /// A proposal counts as lost although a snapshot may have contained it.
    RepeatedAfterSnapshot,
    /// A proposal counts as lost although its leader does not bind proposals.
    UnboundProposalRepeated,
    /// The election timer runs while votes are synced.
    ElectionTimerRuns,
    /// Each short stall moves the leadership.
    PauseIgnored,
    /// A read of the WAL that hangs does not count as a stall.
    HungLogReadIgnored,
    /// A member that cannot serve never reports its sickness.
    SicknessUnreported,
    /// A member tells others that it serves without having checked it.
    HealthUnchecked,
}

impl Raft {
    #[doc(hidden)]
    #[cfg(feature = "mutations")]
    pub fn has_mutation(&self, mutation: Mutation) -> bool {
        self.config.mutation == Some(mutation)
    }

    #[doc(hidden)]
    #[cfg(not(feature = "mutations"))]
    pub fn has_mutation(&self, _mutation: Mutation) -> bool {
        false
    }
}
