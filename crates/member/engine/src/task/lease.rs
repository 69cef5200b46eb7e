//! The task that proposes to revoke expired leases.

use std::sync::Arc;
use std::time::Duration;

use logging as log;
use node::Precondition;
use proto::etcdserverpb as pb;
use raft::Index;
use tokio::sync::Semaphore;

use crate::grpc_status;
use crate::handle::{AuthInfo, Engine, Field, Span};

/// Interval at which expired leases are collected.
const INTERVAL: Duration = Duration::from_millis(500);
/// Limit on concurrent proposals of revocations.
const PARALLEL: usize = 64;

/// Proposes revocations and checkpoints while this member leads, until it stops.
pub async fn run<S: Span + 'static>(engine: Arc<Engine>, begin_span: impl Fn(&pb::LeaseRevokeRequest) -> S) {
    let slots = Arc::new(Semaphore::new(PARALLEL));
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let backlog_wait = engine.leases().backlog_wait();
        tokio::select! {
            biased;
            () = engine.wait_stopping() => return,
            () = tokio::time::sleep(backlog_wait.unwrap_or_default()), if backlog_wait.is_some() => {}
            _ = ticks.tick() => {}
        }
        if backlog_wait.is_some() {
            // Behind a slow disk, rounds would otherwise pile up and then be applied at once.
            drop(slots.acquire_many(PARALLEL as u32).await);
        }

        let term = engine.leadership().soft_state().term;
        let Some(due) = engine.leases().collect_due(term, engine.store()) else { continue };
        // This also waits until the committed revocations are applied.
        if engine.linearize().await.is_err() {
            continue;
        }

        let applied = Index(engine.applied().index());
        let confirmed = engine.leases().confirm(due, engine.leadership().soft_state().term, applied);
        let Some(mut due) = confirmed else { continue };
        engine.stats().metrics.etcd_debugging_server_lease_expired_total.add(due.expired.len() as u64);

        if let Some((request, precondition)) = due.checkpoints.take() {
            // If this fails, the next leader gives the leases more time (docs/decisions/0026).
            let _ = engine
                .propose_as_leader(precondition, &(), &AuthInfo::default(), Field::LeaseCheckpoint, &request)
                .await;
        }

        for &id in &due.expired {
            let Ok(slot) = slots.clone().acquire_owned().await else { return };
            let applied = Index(engine.applied().index());
            let Some(precondition) = engine.leases().revocation(&due, id, applied) else { continue };
            let engine = engine.clone();
            let span = begin_span(&pb::LeaseRevokeRequest { id });
            tokio::spawn(async move {
                revoke(&engine, span, id, precondition).await;
                drop(slot);
            });
        }
    }
}

/// Proposes to revoke a lease, as `root`, because any key may be attached to it.
async fn revoke(engine: &Engine, span: impl Span, id: i64, precondition: Precondition) {
    let request = pb::LeaseRevokeRequest { id };
    let root = engine.own_identity();
    match engine.propose_as_leader(precondition, &span, &root, Field::LeaseRevoke, &request).await {
        Ok(_) => {}
        Err(status) if status == grpc_status::LEASE_NOT_FOUND => {}
        Err(status) if status == grpc_status::PROPOSAL_DROPPED => engine.leases().retry_soon(id),
        Err(status) => {
            log::warning!(
                "failed to revoke lease",
                "lease-id" = format!("{id:016x}"),
                "error" = status.message.as_ref()
            );
        }
    }
}
