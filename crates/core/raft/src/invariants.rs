//! What must hold after each step. [`Raft::ready`] asserts the cheap part, which guards what is written and applied.

use crate::{Raft, Role};

impl Raft {
    /// Panics if the state contradicts itself. Reads the whole log, so only tests call it.
    pub fn assert_invariants(&self) {
        self.assert_safe();
        self.log.assert_consistent();

        let membership = &self.tracker.membership;
        assert!(
            self.tracker.progress.keys().all(|id| membership.contains(*id)),
            "a former member is tracked"
        );
        assert!(membership.learners.iter().all(|id| !membership.voters.contains(*id)), "a learner votes");
        if matches!(self.role, Role::Leader | Role::Candidate) {
            assert_eq!(self.vote, self.id, "a candidate or leader has voted for another member");
        }
        if self.role != Role::Leader {
            assert!(self.transferee.is_none(), "a follower transfers the leadership");
            return;
        }

        assert_eq!(self.leader, self.id, "a leader follows another");
        assert_eq!(self.log.last_term(), self.term, "a leader has no entry of its term");
        for (id, progress) in &self.tracker.progress {
            let last = if *id == self.id { self.log.unstable.stable } else { self.log.last_index() };
            assert!(
                progress.matched <= last,
                "member {id} is counted for entries that it cannot have synced"
            );
            assert!(
                progress.matched < progress.next,
                "member {id} would get entries that it has acknowledged"
            );
        }
    }

    /// Panics if the next write would lower the term or the commit index, or change the vote within a term.
    pub(crate) fn assert_safe(&self) {
        let old = self.prev_hard_state;
        let new = self.hard_state();
        let keeps_vote = new.term > old.term || old.vote.is_none() || new.vote == old.vote;
        assert!(
            new.term >= old.term && new.commit >= old.commit && keeps_vote,
            "the hard state would go from {old:?} to {new:?}"
        );
        self.log.assert_ordered();
    }
}
