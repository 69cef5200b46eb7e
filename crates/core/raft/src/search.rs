//! Hooks for the crate `search`, which fires timers in any order instead of counting ticks (docs/testing.md).

use std::hash::{Hash, Hasher};

use crate::role::ElectionCause;
use crate::{MemberId, Raft, Role};

/// A timer that [`Raft::tick`] advances.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Timeout {
    /// A leader sends heartbeats.
    Heartbeat,
    /// A follower stops ignoring vote requests.
    Lease,
    /// A leader fails its quorum check, and any other member campaigns.
    Election,
}

#[doc(hidden)]
impl Raft {
    /// Acts as if a timer had expired.
    pub fn expire(&mut self, timeout: Timeout) {
        match (timeout, self.role) {
            (Timeout::Heartbeat, Role::Leader) => self.send_heartbeats(),
            (Timeout::Lease, Role::Follower) => self.election_elapsed = self.config.election_ticks,
            (Timeout::Election, Role::Leader) => self.become_follower(self.term, MemberId::NONE),
            (Timeout::Election, _) => self.start_election(ElectionCause::Timeout),
            _ => {}
        }
    }

    /// Hashes the state that remains after [`Raft::ready`], except what only ticks read.
    ///
    /// A new field that has an effect without ticks must be hashed here, or the search takes different states for
    /// equal.
    pub fn hash_untimed(&self, state: &mut impl Hasher) {
        (self.id, self.term, self.vote, self.role, self.leader, self.has_active_leader()).hash(state);
        (&self.log, &self.tracker, &self.reads, self.transferee, self.pending_conf_index).hash(state);
        (self.uncommitted_bytes, self.loss, self.restore, self.acknowledged).hash(state);
        (self.synced_commit, self.prev_hard_state, self.barrier.is_some()).hash(state);
    }
}
