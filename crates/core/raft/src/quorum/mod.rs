//! Quorums: majorities and joint majorities.

mod joint;
mod majority;

pub(crate) use joint::Joint;
pub(crate) use majority::Majority;

/// State of an election.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum VoteResult {
    /// A quorum is no longer possible.
    Lost,
    /// Undecided; votes are missing.
    Pending,
    /// A quorum has granted its votes.
    Won,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::MemberId;

    fn majority_pairs() -> impl Iterator<Item = (Majority, Majority)> {
        let sets = || {
            (0u64..64).map(|bits| (1..=6).filter(move |id| bits >> (id - 1) & 1 == 1).map(MemberId).collect())
        };
        sets().flat_map(move |incoming: Majority| sets().map(move |outgoing| (incoming.clone(), outgoing)))
    }

    /// Returns a number for most voters, different in each case. A missing number counts as 0.
    fn numbers(case: usize) -> BTreeMap<MemberId, u64> {
        let number = |id: u64| (case as u64 * 31 + id * id * 7) % 11;
        (1..=6)
            .filter(|id| !(case as u64 + id).is_multiple_of(5))
            .map(|id| (MemberId(id), number(id)))
            .collect()
    }

    fn expected_reached(voters: &Majority, values: &BTreeMap<MemberId, u64>) -> u64 {
        let count_at_least =
            |n: u64| voters.voters().iter().filter(|id| values.get(id).copied().unwrap_or(0) >= n).count();
        (0..=10)
            .rev()
            .find(|n| voters.is_empty() || 2 * count_at_least(*n) > voters.voters().len())
            .unwrap_or(0)
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn reached_is_the_highest_number_of_a_majority_in_both_halves() {
        for (case, (incoming, outgoing)) in majority_pairs().enumerate() {
            let values = numbers(case);
            let reached = |id| values.get(&id).copied().unwrap_or(0);
            let expected = expected_reached(&incoming, &values).min(expected_reached(&outgoing, &values));
            let joint = Joint { incoming, outgoing };
            assert_eq!(joint.highest_reached(reached).min(10), expected, "{joint:?} {values:?}");
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn vote_result_is_pending_while_missing_votes_can_decide() {
        for (case, (incoming, outgoing)) in majority_pairs().enumerate() {
            let votes: BTreeMap<MemberId, bool> =
                numbers(case).into_iter().map(|(id, n)| (id, n % 2 == 0)).collect();
            let wins = |voters: &Majority, missing: bool| {
                let count =
                    voters.voters().iter().filter(|id| votes.get(id).copied().unwrap_or(missing)).count();
                voters.is_empty() || 2 * count > voters.voters().len()
            };
            let expected = if wins(&incoming, false) && wins(&outgoing, false) {
                VoteResult::Won
            } else if wins(&incoming, true) && wins(&outgoing, true) {
                VoteResult::Pending
            } else {
                VoteResult::Lost
            };
            let joint = Joint { incoming, outgoing };
            assert_eq!(joint.vote_result(|id| votes.get(&id).copied()), expected, "{joint:?} {votes:?}");
        }
    }

    #[test]
    fn more_than_nine_voters_are_supported() {
        let many: Majority = (1..=12).map(MemberId).collect();
        assert_eq!(many.highest_reached(|id| id.0), 6);
        let (joint, single) =
            (Joint { incoming: many.clone(), outgoing: many }, [MemberId(3)].into_iter().collect());
        assert_eq!((joint.single_voter(), joint.voters().len()), (None, 12));
        assert_eq!(Joint { incoming: single, ..Joint::default() }.single_voter(), Some(MemberId(3)));
    }
}
