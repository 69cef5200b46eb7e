//! Joint majorities: both the old and the new voters have to agree while the membership changes.

use super::{Majority, VoteResult};
use crate::MemberId;

/// The current voters and, in a joint configuration, the previous ones.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) struct Joint {
    pub(crate) incoming: Majority,
    pub(crate) outgoing: Majority,
}

impl Joint {
    pub(crate) fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    pub(crate) fn contains(&self, id: MemberId) -> bool {
        self.incoming.contains(id) || self.outgoing.contains(id)
    }

    /// Returns all voters without duplicates, sorted by id.
    pub(crate) fn voters(&self) -> Vec<MemberId> {
        let mut all = [self.incoming.voters(), self.outgoing.voters()].concat();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns the only voter, if there is exactly one.
    pub(crate) fn single_voter(&self) -> Option<MemberId> {
        match (self.incoming.voters(), self.is_joint()) {
            ([only], false) => Some(*only),
            _ => None,
        }
    }

    /// Returns the highest number that both majorities have reached.
    pub(crate) fn highest_reached(&self, reached_by: impl Fn(MemberId) -> u64) -> u64 {
        self.incoming.highest_reached(&reached_by).min(self.outgoing.highest_reached(&reached_by))
    }

    /// Returns `Won` if both majorities are won and `Lost` if one is lost.
    pub(crate) fn vote_result(&self, vote_of: impl Fn(MemberId) -> Option<bool>) -> VoteResult {
        self.incoming.vote_result(&vote_of).min(self.outgoing.vote_result(&vote_of))
    }
}
