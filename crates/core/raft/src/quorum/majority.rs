//! Majority quorum of a set of voters.

use super::VoteResult;
use crate::MemberId;

/// A set of voters, sorted by id. An empty set wins every vote, so that the empty outgoing half of a non-joint
/// configuration has no effect.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) struct Majority {
    voters: Vec<MemberId>,
}

impl Majority {
    pub(crate) fn voters(&self) -> &[MemberId] {
        &self.voters
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.voters.is_empty()
    }

    pub(crate) fn contains(&self, id: MemberId) -> bool {
        self.voters.binary_search(&id).is_ok()
    }

    pub(crate) fn insert(&mut self, id: MemberId) {
        if let Err(at) = self.voters.binary_search(&id) {
            self.voters.insert(at, id);
        }
    }

    pub(crate) fn remove(&mut self, id: MemberId) {
        if let Ok(at) = self.voters.binary_search(&id) {
            self.voters.remove(at);
        }
    }

    /// Returns the highest number that more than half of the voters have reached, or `u64::MAX` without voters.
    pub(crate) fn highest_reached(&self, reached_by: impl Fn(MemberId) -> u64) -> u64 {
        const INLINE_MAX: usize = 9;
        let count = self.voters.len();
        if count == 0 {
            return u64::MAX;
        }

        let mut inline = [0; INLINE_MAX];
        let mut heap = Vec::new();
        let numbers: &mut [u64] = if count <= INLINE_MAX {
            &mut inline[..count]
        } else {
            heap.resize(count, 0);
            &mut heap
        };

        for (number, voter) in numbers.iter_mut().zip(&self.voters) {
            *number = reached_by(*voter);
        }
        numbers.sort_unstable();
        let quorum = count / 2 + 1;
        numbers[count - quorum]
    }

    /// Counts votes; `None` is a missing vote.
    pub(crate) fn vote_result(&self, vote_of: impl Fn(MemberId) -> Option<bool>) -> VoteResult {
        let needed = self.voters.len() / 2 + 1;
        let mut yes = 0;
        let mut missing = 0;
        for voter in &self.voters {
            match vote_of(*voter) {
                Some(true) => yes += 1,
                Some(false) => {}
                None => missing += 1,
            }
        }

        if yes >= needed || self.voters.is_empty() {
            VoteResult::Won
        } else if yes + missing >= needed {
            VoteResult::Pending
        } else {
            VoteResult::Lost
        }
    }
}

impl FromIterator<MemberId> for Majority {
    fn from_iter<T: IntoIterator<Item = MemberId>>(ids: T) -> Self {
        let mut voters: Vec<MemberId> = ids.into_iter().collect();
        voters.sort_unstable();
        voters.dedup();
        Majority { voters }
    }
}
