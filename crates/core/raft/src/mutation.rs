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
}

impl Raft {
    #[cfg(feature = "mutations")]
    pub(crate) fn has_mutation(&self, mutation: Mutation) -> bool {
        self.config.mutation == Some(mutation)
    }

    #[cfg(not(feature = "mutations"))]
    pub(crate) fn has_mutation(&self, _mutation: Mutation) -> bool {
        false
    }
}
