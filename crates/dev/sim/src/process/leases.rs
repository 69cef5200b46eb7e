//! Keep-alives and the expiry of leases. Both need a quorum that confirms the leadership.

use bytes::Bytes;
use node::{Input, ReadState};
use proto::etcdserverpb as pb;
use replica::{Confirmation, DueLeases};
use store::lease::Renewal;

use super::reads::Read;
use super::{Env, Process, Reply};
use crate::lease_checker::LeaseChecker;
use crate::{Mutation, workload};

/// A keep-alive of a client.
pub(super) struct KeepAlive {
    pub id: u64,
    lease: i64,
    /// Simulated time at which the request arrived.
    arrived_ms: u64,
}

impl Process {
    /// Renews a lease after a read index request.
    pub fn keep_alive(&mut self, id: u64, lease: i64, checker: &mut LeaseChecker) {
        let request = KeepAlive { id, lease, arrived_ms: checker.now_ms };
        if self.mutation == Some(Mutation::LeaseRenewedWithoutQuorum) {
            return self.renew(request, Confirmation::Quorum(self.lessor.term()), checker);
        }
        self.next_id += 1;
        self.keep_alives.insert(self.next_id, request);
        self.push(Input::ConfirmLeader { id: self.next_id });
    }

    /// Processes the response to a read index request, if a keep-alive waits for it.
    pub(super) fn leadership_confirmed(&mut self, read: &ReadState, checker: &mut LeaseChecker) {
        let Some(request) = self.keep_alives.remove(&read.id).filter(|_| !self.is_damaged) else { return };
        self.renew(request, Confirmation::Quorum(self.soft_state().term), checker);
    }

    /// Answers a keep-alive, or tries again after a linearizable read.
    pub(super) fn renew(
        &mut self,
        request: KeepAlive,
        confirmation: Confirmation,
        checker: &mut LeaseChecker,
    ) {
        let KeepAlive { id, lease, arrived_ms } = request;
        let reply = match self.lessor.renew(self.clock_ms(checker.now_ms), lease, confirmation) {
            None => return self.linearize(Read::KeepAlive(request)),
            Some(Renewal::Renewed { ttl }) => {
                checker.record_renewal(lease, arrived_ms, self.lessor.term(), self.applier.index().0);
                Reply::Renewed { id, ttl }
            }
            Some(Renewal::NotFound) => Reply::Renewed { id, ttl: 0 },
            Some(Renewal::ClearCheckpointFirst) => {
                let (id, data) = self.encode_checkpoints(replica::clear_checkpoint_request(lease));
                self.keep_alives.insert(id, request);
                return self.propose(id, data);
            }
            Some(Renewal::Expired | Renewal::NotPrimary) => Reply::Rejected { id },
        };
        self.replies.push(reply);
    }

    /// Repeats the keep-alive that has waited for proposal `id` to clear its checkpoint, if there is one.
    pub(super) fn resume_keep_alive(&mut self, id: u64) {
        if let Some(request) = self.keep_alives.remove(&id) {
            self.linearize(Read::KeepAlive(request));
        }
    }

    /// Returns whether the lease clock runs.
    pub fn is_lessor(&self) -> bool {
        self.lessor.clock().is_primary() && !self.is_damaged
    }

    /// See [`LeaseChecker::check_clock`].
    pub fn check_lease_clock(&self, checker: &LeaseChecker) -> Result<(), String> {
        if self.is_damaged {
            return Ok(());
        }
        let ends_by = |at_ms, id| self.lessor.clock().has_ended(self.clock_ms(at_ms), id);
        checker.check_clock(self.lessor.term(), self.applier.index().0, ends_by)
    }

    pub(super) fn leases_are_due(&self, now_ms: u64) -> bool {
        let now_ms = self.clock_ms(now_ms);
        let clock = self.lessor.clock();
        !self.confirms_leases
            && (self.lessor.backlog_wait_ms(now_ms) == Some(0) || clock.is_checkpoint_due(now_ms))
    }

    /// Returns a new request id and the encoded request.
    fn encode_checkpoints(&mut self, request: pb::LeaseCheckpointRequest) -> (u64, Bytes) {
        self.next_id += 1;
        (self.next_id, workload::encode(self.next_id, |r| r.lease_checkpoint = Some(request)))
    }

    /// Collects expired leases. They are revoked after a linearizable read.
    pub(super) fn expire(&mut self, env: &mut Env<'_>) -> String {
        let now_ms = self.clock_ms(env.ledger.leases.now_ms);
        let term = self.soft_state().term;
        let Some(due) = self.lessor.collect_due(now_ms, term, &Magnified(self.store().reader())) else {
            return String::new();
        };
        let line = format!("leases {:?} have expired", due.expired);
        self.confirms_leases = true;
        self.linearize(Read::Leases(due));
        line
    }

    pub(super) fn revoke(&mut self, due: DueLeases, env: &mut Env<'_>) -> String {
        self.confirms_leases = false;
        let now_ms = self.clock_ms(env.ledger.leases.now_ms);
        let term = self.soft_state().term;
        let applied = self.applier.index();
        let Some(mut due) = self.lessor.confirm_due(due, now_ms, term, applied) else {
            return "no longer leader: the expired leases are kept".into();
        };
        if let Some((request, precondition)) = due.checkpoints.take() {
            let (id, data) = self.encode_checkpoints(request);
            self.propose_as_leader(id, data, precondition);
        }
        for &id in &due.expired {
            let Some(precondition) = self.lessor.revocation(&due, id, now_ms, applied) else { continue };
            self.next_id += 1;
            env.ledger.leases.revocation_proposed(self.next_id);
            self.revocations.insert(self.next_id, id);
            let revoke = pb::LeaseRevokeRequest { id };
            let data = workload::encode(self.next_id, |request| request.lease_revoke = Some(revoke));
            self.propose_as_leader(self.next_id, data, precondition);
        }
        format!("propose to revoke {:?}", due.expired)
    }
}

/// Lets the few keys of a lease count as many, so that leases wait for their turn.
struct Magnified(store::StoreReader);

impl replica::LeasedKeys for Magnified {
    fn ttl(&self, lease: i64) -> i64 {
        self.0.ttl(lease)
    }
    fn count(&self, lease: i64) -> usize {
        1000 * self.0.lease_key_count(lease)
    }

    fn attachments(&self) -> u64 {
        self.0.lease_attachments()
    }
}
