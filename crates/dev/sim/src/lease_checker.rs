//! Checks that no lease expires before its TTL, measured in the simulation's own time.

use std::collections::{BTreeMap, BTreeSet};

use proto::etcdserverpb as pb;
use raft::Term;

/// Set in the ids of requests that a member's lease clock proposed.
pub(crate) const LEASE_CLOCK_REQUEST: u64 = 1 << 63;

/// The latest guarantee for a lease.
struct Guarantee {
    ttl_s: i64,
    /// Index of the entry that granted the lease.
    granted_at: u64,
    /// Earliest time from which the TTL counts.
    since_ms: u64,
    /// Term of the leader that confirmed a keep-alive for `since_ms`.
    renewed_in: Option<Term>,
}

/// Guarantees for all leases.
#[derive(Default)]
pub(crate) struct LeaseChecker {
    /// Simulated time.
    pub now_ms: u64,
    guarantees: BTreeMap<i64, Guarantee>,
    /// Ids of the revocations that lease clocks have proposed.
    proposed: BTreeSet<u64>,
    /// Number of expired leases.
    pub expired: u64,
    /// Number of successful keep-alives.
    pub renewed: u64,
}

impl LeaseChecker {
    /// Records that the lease clock of a member proposes a revocation.
    pub fn revocation_proposed(&mut self, request: u64) {
        self.proposed.insert(request);
    }

    /// Processes a request when the first member applies it.
    pub fn record_applied(&mut self, index: u64, request: &pb::InternalRaftRequest) -> Result<(), String> {
        let now_ms = self.now_ms;
        if let Some(grant) = &request.lease_grant {
            let guarantee =
                Guarantee { ttl_s: grant.ttl.max(2), granted_at: index, since_ms: now_ms, renewed_in: None };
            self.guarantees.insert(grant.id, guarantee);
        }
        let Some(revoke) = &request.lease_revoke else { return Ok(()) };
        let Some(guarantee) = self.guarantees.remove(&revoke.id) else { return Ok(()) };
        let request = request.header.as_ref().map_or(0, |header| header.id);
        if !self.proposed.contains(&request) {
            return Ok(());
        }
        self.expired += 1;
        let id = revoke.id;
        let ttl_s = guarantee.ttl_s;
        let lived_ms = now_ms - guarantee.since_ms;
        if lived_ms < ttl_s as u64 * 1000 {
            return Err(format!(
                "lease {id} of {ttl_s} s expired {lived_ms} ms after it was granted or kept alive"
            ));
        }
        Ok(())
    }

    /// Records a successful keep-alive that arrived at `arrived_ms` on the leader of `term`, which had applied the
    /// entries up to `applied`. That leader may have been deposed.
    pub fn record_renewal(&mut self, id: i64, arrived_ms: u64, term: Term, applied: u64) {
        self.renewed += 1;
        // A later grant of the same id is another lease.
        let is_extended =
            |lease: &&mut Guarantee| lease.granted_at <= applied && lease.since_ms <= arrived_ms;
        if let Some(guarantee) = self.guarantees.get_mut(&id).filter(is_extended) {
            (guarantee.since_ms, guarantee.renewed_in) = (arrived_ms, Some(term));
        }
    }

    /// Checks that the clock of the leader of `term` keeps the times that earlier leaders have confirmed. Few leases
    /// expire during a run, so this finds a violation long before it would have an effect. `ends_by` returns whether
    /// the clock ends a lease by a given time.
    pub fn check_clock(
        &self,
        term: Term,
        applied: u64,
        ends_by: impl Fn(u64, i64) -> bool,
    ) -> Result<(), String> {
        for (id, lease) in self.guarantees.iter().filter(|(_, lease)| lease.granted_at <= applied) {
            let until_ms = lease.since_ms + lease.ttl_s as u64 * 1000;
            if let Some(earlier) = lease.renewed_in.filter(|earlier| *earlier < term)
                && ends_by(until_ms - 1, *id)
            {
                return Err(format!(
                    "lease {id} was kept alive until {until_ms} ms in term {earlier}, but ends earlier in term {term}"
                ));
            }
        }
        Ok(())
    }
}
