//! A probe is small, so it passes a link that loses large packets. A member whose entries got stuck in one term therefore
//! tries the link to the next leader with a large request, before it forwards writes over it.

use raft::{MemberId, Raft, Role, Term};

#[derive(Default, Debug)]
pub(crate) struct LinkCheck {
    /// The term in which entries got stuck.
    doubted: Option<Term>,
    /// Ticks for which a later leader has been known.
    pub(super) ticks: u64,
    /// Value of `ticks` at which the next check is due.
    due: u64,
}

impl LinkCheck {
    pub(crate) fn doubt(&mut self, raft: &Raft) {
        self.doubted.get_or_insert(raft.soft_state().term);
    }

    pub(crate) fn pass(&mut self) {
        *self = LinkCheck::default();
    }

    /// Returns whether proposals wait for a check.
    pub(crate) fn is_pending(&self, raft: &Raft) -> bool {
        let soft = raft.soft_state();
        self.doubted.is_some_and(|term| term < soft.term)
            && soft.role == Role::Follower
            && !soft.leader.is_none()
    }

    pub(super) fn tick(&mut self, raft: &Raft) {
        (self.ticks, self.due) = if self.is_pending(raft) { (self.ticks + 1, self.due) } else { (0, 0) };
    }

    /// Returns the leader if a check is due. The next one follows after `ticks`.
    pub(crate) fn take_due(&mut self, raft: &Raft, ticks: u64) -> Option<MemberId> {
        (self.is_pending(raft) && self.ticks >= self.due).then(|| {
            self.due = self.ticks + ticks;
            raft.soft_state().leader
        })
    }
}
