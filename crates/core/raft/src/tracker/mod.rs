//! Membership, replication progress of each member and votes of the current election.

mod inflights;
mod progress;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use inflights::Inflights;
pub(crate) use progress::{Progress, ProgressMap, ProgressState};

use crate::quorum::{Joint, VoteResult};
use crate::{ConfState, Index, MemberId};

/// Membership of the cluster.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) struct Membership {
    pub(crate) voters: Joint,
    pub(crate) learners: BTreeSet<MemberId>,
    pub(crate) learners_next: BTreeSet<MemberId>,
    pub(crate) auto_leave: bool,
}

impl Membership {
    pub(crate) fn conf_state(&self) -> ConfState {
        ConfState {
            voters: self.voters.incoming.voters().to_vec(),
            learners: self.learners.iter().copied().collect(),
            voters_outgoing: self.voters.outgoing.voters().to_vec(),
            learners_next: self.learners_next.iter().copied().collect(),
            auto_leave: self.auto_leave,
        }
    }

    pub(crate) fn contains(&self, id: MemberId) -> bool {
        self.voters.contains(id) || self.learners.contains(&id)
    }
}

/// Per-member state of the leader or candidate.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Tracker {
    pub(crate) membership: Membership,
    pub(crate) progress: ProgressMap,
    votes: BTreeMap<MemberId, bool>,
    empty_inflights: Inflights,
}

impl Tracker {
    pub(crate) fn new(inflight_count_max: usize, inflight_bytes_max: usize) -> Tracker {
        Tracker {
            membership: Membership::default(),
            progress: ProgressMap::new(),
            votes: BTreeMap::new(),
            empty_inflights: Inflights::new(inflight_count_max, inflight_bytes_max),
        }
    }

    /// Replaces the membership. Remaining members keep their progress.
    pub(crate) fn set_membership(&mut self, membership: Membership, last: Index) {
        self.progress.retain(|id, _| membership.contains(*id));
        for id in membership.voters.voters().into_iter().chain(membership.learners.iter().copied()) {
            let is_learner = !membership.voters.contains(id);
            let progress = self.progress.entry(id).or_insert_with(|| {
                let mut progress =
                    Progress::new(last.max(Index(1)), is_learner, self.empty_inflights.clone());
                // Otherwise the next quorum check could depose the leader before the new member had a chance to
                // respond.
                progress.recent_active = true;
                progress
            });
            progress.is_learner = is_learner;
        }
        self.membership = membership;
    }

    /// Returns the highest index that a quorum has persisted.
    pub(crate) fn committed(&self) -> Index {
        let matched = |id| self.progress.get(&id).map_or(0, |progress| progress.matched.0);
        Index(self.membership.voters.highest_reached(matched))
    }

    /// Returns whether a quorum has responded recently. This member counts as active.
    pub(crate) fn quorum_active(&self, own: MemberId) -> bool {
        let active = |id| Some(id == own || self.progress.get(&id).is_some_and(|p| p.recent_active));
        self.membership.voters.vote_result(active) == VoteResult::Won
    }

    pub(crate) fn clear_votes(&mut self) {
        self.votes.clear();
    }

    /// Records a vote and returns the state of the election. Only the first vote of each member counts.
    pub(crate) fn record_vote(&mut self, id: MemberId, granted: bool) -> VoteResult {
        self.votes.entry(id).or_insert(granted);
        self.membership.voters.vote_result(|id| self.votes.get(&id).copied())
    }
}
