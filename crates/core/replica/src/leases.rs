//! The lessor: renews leases and revokes expired ones while this member leads.
//!
//! A member can be deposed without knowing it, and followers can acknowledge a revocation that the leader has not
//! applied. [`Lessor::renew`] therefore needs a [`Confirmation`] from after the request arrived. A renewal is not
//! replicated, but any successor is elected later, and gives each lease its full TTL (docs/decisions/0031).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use node::{Precondition, ReadSet};
use prost::Message;
use proto::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest};
use raft::{Entry, Index, Raft, Role, Term};
use store::LeaseChange;
use store::lease::clock::{CHECKPOINTS_MAX, EXPIRED_MAX};
use store::lease::{ClockOptions, LeaseClock, Renewal};

use crate::Mutation;
use crate::expiry::{ExpiryQueue, LeasedKeys};
use crate::mutation::InjectedMutation;

/// A change of the lease clock that results from applied entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaseUpdate {
    /// This member has started to lead in the term. Contains id, TTL and remaining TTL of each lease.
    Started(Term, Vec<(i64, i64, i64)>),
    /// A lease was granted, revoked or checkpointed.
    Changed(LeaseChange),
    /// This member no longer leads.
    Stopped,
}

/// The result of a read index request that was sent after a keep-alive had arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Confirmation {
    /// The request was answered, and this is the term of this member afterwards.
    Quorum(Term),
    /// Its index is also applied, as for a linearizable read.
    Applied,
}

/// The lease clock, and the rules for using it. All times are milliseconds of one monotonic clock.
pub struct Lessor {
    clock: LeaseClock,
    expired: ExpiryQueue,
    election_ms: u64,
    /// Term in which the clock was started.
    term: Term,
    /// Leases with a committed revocation that may be unapplied, each with its index.
    revoking: BTreeMap<i64, Index>,
    /// Index up to which the log was searched for revocations.
    observed: Index,
    /// Earliest time at which this member could have been elected without an early election.
    regular_election_ms: u64,
    mutation: InjectedMutation,
}

/// Leases that the leader has to revoke or to checkpoint. A linearizable read must confirm the leadership first,
/// because another member may have become leader without this member's knowledge.
#[derive(Clone, Debug)]
pub struct DueLeases {
    /// Expired leases.
    pub expired: Vec<i64>,
    /// Remaining TTLs to replicate, and the condition under which they are still correct. `None` until
    /// [`Lessor::confirm_due`], because a lease may be renewed before that.
    pub checkpoints: Option<(LeaseCheckpointRequest, Precondition)>,
    /// Term in which this member is the leader.
    term: Term,
}

impl Lessor {
    /// Returns a lessor whose clock does not run. `election_ms` is the election timeout.
    pub fn new(options: ClockOptions, election_ms: u64) -> Lessor {
        Lessor {
            clock: LeaseClock::new(options),
            expired: ExpiryQueue::default(),
            election_ms,
            term: Term(0),
            revoking: BTreeMap::new(),
            observed: Index(0),
            regular_election_ms: 0,
            mutation: InjectedMutation::default(),
        }
    }

    /// Injects a bug. Has no effect without the feature `mutations`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Returns the clock.
    pub fn clock(&self) -> &LeaseClock {
        &self.clock
    }

    /// Returns the term in which the clock was started.
    pub fn term(&self) -> Term {
        self.term
    }

    /// Records the start of an early election. If this member wins it, leases end no sooner than after a regular one:
    /// the former leader may be a member of Go etcd that still runs, and renews leases without asking a quorum.
    pub fn cover_early_election(&mut self, now_ms: u64) {
        self.regular_election_ms = now_ms + self.election_ms;
    }

    /// Applies a change. A clock that starts extends all leases by the election timeout.
    pub fn update(&mut self, now_ms: u64, update: LeaseUpdate) {
        match update {
            LeaseUpdate::Started(term, leases) => {
                self.term = term;
                let early_ms = self.regular_election_ms.saturating_sub(now_ms);
                self.clock.promote(now_ms, self.election_ms + early_ms, leases);
            }
            LeaseUpdate::Changed(change) => self.clock.observe(now_ms, change),
            LeaseUpdate::Stopped => {
                self.clock.demote();
                self.expired = ExpiryQueue::default();
            }
        }
    }

    /// Notes the revocations that a leader has committed but not applied. Must be called before the response to a read
    /// index request is passed on.
    pub fn observe_log(&mut self, raft: &Raft) {
        self.revoking.retain(|_, index| *index > raft.applied_index());
        if raft.soft_state().role == Role::Leader {
            let observed = std::mem::replace(&mut self.observed, raft.committed());
            let after = observed.max(raft.applied_index());
            let entries = raft.committed_after(after);
            self.revoking.extend(entries.filter_map(|entry| Some((revoked_lease(entry)?, entry.index))));
        }
    }

    /// Renews a lease. Returns `None` if unapplied entries may change the result, so that it needs
    /// [`Confirmation::Applied`]. Other keep-alives do not wait for a slow disk.
    pub fn renew(&mut self, now_ms: u64, id: i64, confirmation: Confirmation) -> Option<Renewal> {
        let renewal = self.clock.renew(now_ms, id);
        if renewal == Renewal::Expired {
            self.expired.hasten(id);
        }
        let Confirmation::Quorum(term) = confirmation else { return Some(renewal) };
        let is_certain = match renewal {
            Renewal::Renewed { .. } => {
                !self.revoking.contains_key(&id) || self.mutation.is(Mutation::RevokedLeaseRenewed)
            }
            _ => self.mutation.is(Mutation::UnappliedLeaseNotFound),
        };
        (is_certain && term == self.term).then_some(renewal)
    }

    /// Returns the time until [`Lessor::collect_due`] continues with leases that are already due.
    pub fn backlog_wait_ms(&self, now_ms: u64) -> Option<u64> {
        if self.clock.is_due(now_ms) { Some(0) } else { self.expired.wait_ms(now_ms) }
    }

    /// Collects the expired leases whose turn it is. Returns `None` if there are none and no checkpoint is due, or if the
    /// clock does not run.
    pub fn collect_due(&mut self, now_ms: u64, term: Term, keys: &impl LeasedKeys) -> Option<DueLeases> {
        let expired = self.expired.pass(self.clock.take_expired(now_ms, EXPIRED_MAX), keys, now_ms);
        let is_due = !expired.is_empty() || self.clock.is_checkpoint_due(now_ms);
        is_due.then_some(DueLeases { expired, checkpoints: None, term })
    }

    /// Returns the leases to propose for revocation or checkpointing, after a linearizable read in `current_term` has
    /// completed. Returns `None` if this member has lost the leadership since [`Lessor::collect_due`]. Omits leases
    /// that were renewed or granted again in the meantime. The clock must have seen all entries up to `applied`.
    pub fn confirm_due(
        &mut self,
        mut due: DueLeases,
        now_ms: u64,
        current_term: Term,
        applied: Index,
    ) -> Option<DueLeases> {
        if !self.clock.is_primary() || due.term != current_term {
            return None;
        }

        due.expired.retain(|id| self.clock.has_ended(now_ms, *id));
        let checkpoints = self.clock.checkpoints(now_ms, CHECKPOINTS_MAX);
        if !checkpoints.is_empty() {
            let ids = checkpoints.iter().map(|checkpoint| checkpoint.id).collect();
            let read_set = Arc::new(CheckpointedLeases { ids, applied });
            let precondition = Precondition { term: due.term, read_set: Some(read_set) };
            due.checkpoints = Some((LeaseCheckpointRequest { checkpoints }, precondition));
        }
        Some(due)
    }

    /// See [`LeaseClock::retry_soon`].
    pub fn retry_soon(&mut self, now_ms: u64, id: i64) {
        self.clock.retry_soon(now_ms, id);
    }

    /// Returns the condition for the proposal that revokes lease `id` of `due`, or `None` if the lease is no longer
    /// expired. The proposal is only valid in this term, because a later leader may have renewed the lease. The clock
    /// must have seen all entries up to `applied`.
    pub fn revocation(&self, due: &DueLeases, id: i64, now_ms: u64, applied: Index) -> Option<Precondition> {
        let read_set = Arc::new(ExpiredLease { id, applied });
        self.clock.has_ended(now_ms, id).then_some(Precondition { term: due.term, read_set: Some(read_set) })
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

/// An expired lease. If another entry revokes it first, a client may grant its id again, and the revocation of the
/// expired lease would end the new one.
#[derive(Debug)]
struct ExpiredLease {
    id: i64,
    applied: Index,
}

/// The fields of `InternalRaftRequest` about leases. Decoding skips the others, which can be large.
#[derive(Message)]
struct LeaseFields {
    #[prost(message, optional, tag = "8")]
    lease_grant: Option<LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    lease_revoke: Option<LeaseRevokeRequest>,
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

impl ReadSet for ExpiredLease {
    fn applied(&self) -> Index {
        self.applied
    }

    fn conflicts_with(&self, entry: &Entry) -> bool {
        revoked_lease(entry) == Some(self.id)
    }
}

fn revoked_lease(entry: &Entry) -> Option<i64> {
    Some(LeaseFields::decode(&entry.data[..]).ok()?.lease_revoke?.id)
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{InternalRaftRequest, PutRequest};

    use super::*;
    use crate::expiry::tests::Attached;

    const RENEWED: Option<Renewal> = Some(Renewal::Renewed { ttl: 150 });

    /// Returns a lessor that leads in term 1 since time 0, with lease 1.
    fn leading(checkpoint_ms: Option<u64>) -> Lessor {
        let mut lessor = Lessor::new(ClockOptions { checkpoint_ms, ..ClockOptions::default() }, 1000);
        lessor.update(0, LeaseUpdate::Started(Term(1), vec![(1, 150, 0)]));
        lessor
    }

    #[test]
    fn quorum_alone_confirms_only_a_known_lease_in_the_term_of_the_clock() {
        let (mut lessor, quorum) = (leading(None), |term| Confirmation::Quorum(Term(term)));
        assert_eq!(lessor.renew(100, 1, quorum(1)), RENEWED);
        assert_eq!(lessor.renew(100, 1, quorum(2)), None, "a successor has answered");
        assert_eq!(lessor.renew(100, 2, quorum(1)), None, "the grant may be unapplied");
        assert_eq!(lessor.renew(100, 2, Confirmation::Applied), Some(Renewal::NotFound));
        lessor.update(200, LeaseUpdate::Stopped);
        assert_eq!(lessor.renew(200, 1, Confirmation::Applied), Some(Renewal::NotPrimary));
    }

    #[test]
    fn early_election_does_not_end_leases_earlier() {
        let mut lessor = Lessor::new(ClockOptions::default(), 1000);
        lessor.cover_early_election(0);
        lessor.update(50, LeaseUpdate::Started(Term(2), vec![(1, 10, 0)]));
        assert!(!lessor.clock().has_ended(11_999, 1) && lessor.clock().has_ended(12_001, 1));
    }

    #[test]
    fn revocation_of_an_expired_lease_does_not_end_a_new_one_with_its_id() {
        let mut lessor = leading(None);
        let due = lessor.collect_due(151_000, Term(1), &Attached(0)).unwrap();
        let read_set = lessor.revocation(&due, 1, 151_000, Index(7)).unwrap().read_set.unwrap();
        for (id, expected) in [(1, true), (2, false)] {
            let request =
                InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id }), ..Default::default() };
            let entry = Entry { data: request.encode_to_vec().into(), ..Entry::default() };
            assert_eq!(read_set.conflicts_with(&entry), expected);
        }
        lessor.update(151_001, LeaseUpdate::Changed(LeaseChange::Revoked { id: 1 }));
        lessor.update(151_002, LeaseUpdate::Changed(LeaseChange::Granted { id: 1, ttl: 150 }));
        assert!(lessor.revocation(&due, 1, 151_003, Index(9)).is_none());
    }

    #[test]
    fn checkpoint_conflicts_with_a_new_grant_or_a_renewal_of_its_lease() {
        let mut lessor = leading(Some(60_000));
        // Lease 2 is granted later, so its checkpoint is not due.
        lessor.update(1000, LeaseUpdate::Changed(LeaseChange::Granted { id: 2, ttl: 150 }));
        let due = lessor.collect_due(60_000, Term(1), &Attached(0)).unwrap();
        let due = lessor.confirm_due(due, 60_000, Term(1), Index(7)).unwrap();
        let (request, precondition) = due.checkpoints.unwrap();
        assert_eq!(request.checkpoints, [LeaseCheckpoint { id: 1, remaining_ttl: 91 }]);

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
