//! The lease clock of the leader, and the revocation of expired leases.

use std::collections::BTreeSet;
use std::sync::Arc;

use node::{Precondition, ReadSet};
use prost::Message;
use proto::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest};
use raft::{Entry, Index, Term};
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
#[derive(Clone, Debug)]
pub struct DueLeases {
    /// Expired leases.
    pub expired: Vec<i64>,
    /// Remaining TTLs to replicate, and the condition under which they are still correct. `None` until
    /// [`DueLeases::confirm`], because a lease may be renewed before that.
    pub checkpoints: Option<(LeaseCheckpointRequest, Precondition)>,
    /// Term in which this member is the leader.
    term: Term,
}

impl DueLeases {
    /// Collects the expired leases. Returns `None` if there are none and no checkpoint is due, or if the clock does not
    /// run.
    pub fn collect(clock: &mut LeaseClock, now_ms: u64, term: Term) -> Option<DueLeases> {
        let expired = clock.take_expired(now_ms, EXPIRED_MAX);
        let is_due = !expired.is_empty() || clock.is_checkpoint_due(now_ms);
        is_due.then_some(DueLeases { expired, checkpoints: None, term })
    }

    /// Returns the leases to propose for revocation or checkpointing, after a linearizable read in `current_term` has
    /// completed. Returns `None` if this member has lost the leadership since [`DueLeases::collect`]. Omits leases that
    /// were renewed or granted again in the meantime. The clock must have seen all entries up to `applied`.
    pub fn confirm(
        mut self,
        clock: &mut LeaseClock,
        now_ms: u64,
        current_term: Term,
        applied: Index,
    ) -> Option<DueLeases> {
        if !clock.is_primary() || self.term != current_term {
            return None;
        }
        self.expired.retain(|id| clock.has_ended(now_ms, *id));
        let checkpoints = clock.checkpoints(now_ms, CHECKPOINTS_MAX);
        if !checkpoints.is_empty() {
            let ids = checkpoints.iter().map(|checkpoint| checkpoint.id).collect();
            let read_set = Arc::new(CheckpointedLeases { ids, applied });
            let precondition = Precondition { term: self.term, read_set: Some(read_set) };
            self.checkpoints = Some((LeaseCheckpointRequest { checkpoints }, precondition));
        }
        Some(self)
    }

    /// Returns the condition for the proposals that revoke the expired leases. The proposals are only valid in this
    /// term, because a later leader may have renewed the leases.
    pub fn revocation_precondition(&self) -> Precondition {
        Precondition::leader_in(self.term)
    }
}

/// Returns the request that removes the checkpoint of a lease. It must be applied before the lease is renewed.
pub fn clear_checkpoint_request(id: i64) -> LeaseCheckpointRequest {
    LeaseCheckpointRequest { checkpoints: vec![LeaseCheckpoint { id, remaining_ttl: 0 }] }
}

/// Leases whose remaining TTL was read for a checkpoint. Two kinds of entries can make that TTL too short: a grant that
/// reuses the id, and the checkpoint of 0 that precedes a renewal. If the checkpoint followed one of them in the log,
/// the next leader would expire the lease too early.
#[derive(Debug)]
struct CheckpointedLeases {
    ids: BTreeSet<i64>,
    applied: Index,
}

/// Two fields of `InternalRaftRequest`. Decoding skips the others, which can be large.
#[derive(Message)]
struct LeaseFields {
    #[prost(message, optional, tag = "8")]
    lease_grant: Option<LeaseGrantRequest>,
    #[prost(message, optional, tag = "11")]
    lease_checkpoint: Option<LeaseCheckpointRequest>,
}

impl ReadSet for CheckpointedLeases {
    fn applied(&self) -> Index {
        self.applied
    }

    fn conflicts_with(&self, entry: &Entry) -> bool {
        let Ok(fields) = LeaseFields::decode(&entry.data[..]) else { return false };
        let granted = fields.lease_grant.map(|grant| grant.id);
        let checkpoints = fields.lease_checkpoint.iter().flat_map(|request| &request.checkpoints);
        checkpoints.map(|checkpoint| checkpoint.id).chain(granted).any(|id| self.ids.contains(&id))
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{InternalRaftRequest, PutRequest};
    use store::lease::clock::ClockOptions;

    use super::*;

    #[test]
    fn checkpoint_conflicts_with_a_new_grant_or_a_renewal_of_its_lease() {
        let mut clock =
            LeaseClock::new(ClockOptions { checkpoint_ms: Some(60_000), ..ClockOptions::default() });
        // Lease 2 is granted later, so its checkpoint is not due.
        clock.promote(0, 0, [(1, 150, 0)]);
        clock.observe(1000, LeaseChange::Granted { id: 2, ttl: 150 });
        let due = DueLeases::collect(&mut clock, 60_000, Term(1)).unwrap();
        let due = due.confirm(&mut clock, 60_000, Term(1), Index(7)).unwrap();
        let (request, precondition) = due.checkpoints.unwrap();
        assert_eq!(request.checkpoints, [LeaseCheckpoint { id: 1, remaining_ttl: 90 }]);

        let read_set = precondition.read_set.unwrap();
        let conflicts = |request: InternalRaftRequest| {
            read_set.conflicts_with(&Entry { data: request.encode_to_vec().into(), ..Entry::default() })
        };
        for (id, expected) in [(1, true), (2, false)] {
            let lease_grant = Some(LeaseGrantRequest { id, ttl: 150 });
            assert_eq!(conflicts(InternalRaftRequest { lease_grant, ..Default::default() }), expected);
            let lease_checkpoint = Some(clear_checkpoint_request(id));
            assert_eq!(conflicts(InternalRaftRequest { lease_checkpoint, ..Default::default() }), expected);
        }
        let put = Some(PutRequest { lease: 1, ..Default::default() });
        assert!(!conflicts(InternalRaftRequest { put, ..Default::default() }));
    }
}
