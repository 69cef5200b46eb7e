//! The lease clock of the leader, and the revocation of expired leases.

use proto::etcdserverpb::LeaseCheckpoint;
use raft::Term;
use store::LeaseChange;
use store::lease::LeaseClock;
use store::lease::clock::{CHECKPOINTS_MAX, EXPIRED_MAX};

/// A change of the lease clock that results from applied entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaseUpdate {
    /// This member has started to lead. Contains id, TTL and remaining TTL of each lease.
    Started(Vec<(i64, i64, i64)>),
    /// A lease was granted, revoked or checkpointed.
    Changed(LeaseChange),
    /// This member no longer leads.
    Stopped,
}

impl LeaseUpdate {
    /// Applies the change. A clock that starts extends all leases by `extend_ms`, the election timeout.
    pub fn apply(self, clock: &mut LeaseClock, now_ms: u64, extend_ms: u64) {
        match self {
            LeaseUpdate::Started(leases) => clock.promote(now_ms, extend_ms, leases),
            LeaseUpdate::Changed(change) => clock.observe(now_ms, change),
            LeaseUpdate::Stopped => clock.demote(),
        }
    }
}

/// Leases that the leader has to revoke or to checkpoint. A linearizable read must confirm the leadership first,
/// because another member may have become leader without this member's knowledge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DueLeases {
    /// Expired leases.
    pub expired: Vec<i64>,
    /// Remaining TTLs to replicate. Empty until [`DueLeases::confirm`], because a lease may be renewed before that.
    /// After proposing them, the caller must call [`LeaseClock::finish_checkpoints`].
    pub checkpoints: Vec<LeaseCheckpoint>,
    /// Term in which this member is the leader. The proposals must only be valid in this term, because a later leader
    /// may have renewed the leases.
    pub term: Term,
}

impl DueLeases {
    /// Collects the expired leases. Returns `None` if there are none and no checkpoint is due, or if the clock does not
    /// run.
    pub fn collect(clock: &mut LeaseClock, now_ms: u64, term: Term) -> Option<DueLeases> {
        let expired = clock.take_expired(now_ms, EXPIRED_MAX);
        let is_due = !expired.is_empty() || clock.is_checkpoint_due(now_ms);
        is_due.then_some(DueLeases { expired, checkpoints: Vec::new(), term })
    }

    /// Returns the leases to propose for revocation or checkpointing, after a linearizable read in term `now_term` has
    /// completed. Returns `None` if this member has lost the leadership since [`DueLeases::collect`]. Omits leases that
    /// were renewed or granted again in the meantime.
    pub fn confirm(mut self, clock: &mut LeaseClock, now_ms: u64, now_term: Term) -> Option<DueLeases> {
        if !clock.is_primary() || self.term != now_term {
            return None;
        }
        self.expired.retain(|id| clock.has_ended(now_ms, *id));
        self.checkpoints = clock.checkpoints(now_ms, CHECKPOINTS_MAX);
        Some(self)
    }
}
