//! The task that proposes to revoke expired leases.

use std::sync::Arc;
use std::time::Duration;

use proto::etcdserverpb as pb;
use raft::Term;
use replica::DueLeases;
use tokio::sync::Semaphore;

use crate::log;
use crate::member::{Field, Member};
use crate::status;
use crate::tokens::AuthInfo;

/// Interval at which expired leases are collected.
const INTERVAL: Duration = Duration::from_millis(500);
/// Limit on concurrent proposals of revocations.
const PARALLEL: usize = 64;

/// Proposes revocations and checkpoints while this member leads, until it stops.
pub async fn run(member: Arc<Member>) {
    let slots = Arc::new(Semaphore::new(PARALLEL));
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // If one round does not handle all due leases, the next round starts immediately. `slots` limits the number of
    // concurrent proposals.
    let mut more = false;
    loop {
        tokio::select! {
            biased;
            () = member.wait_stopping() => return,
            () = tokio::task::yield_now(), if more => {}
            _ = ticks.tick() => {}
        }
        more = false;
        let (due, is_due) = member.leases.collect_due(member.leadership.soft_state().term);
        let Some(due) = due else {
            more = is_due;
            continue;
        };
        if member.linearize().await.is_err() {
            continue;
        }
        let confirmed = member.leases.confirm(due, member.leadership.soft_state().term);
        let Some(DueLeases { expired, checkpoints, term }) = confirmed else { continue };
        more = is_due;
        crate::metrics::METRICS.etcd_debugging_server_lease_expired_total.add(expired.len() as u64);
        if !checkpoints.is_empty() {
            let request = pb::LeaseCheckpointRequest { checkpoints };
            // If this fails, the remaining times are recorded after the next interval.
            let _ =
                member.propose_as_leader(term, &AuthInfo::default(), Field::LeaseCheckpoint, &request).await;
            member.leases.finish_checkpoints();
        }
        for id in expired {
            let Ok(slot) = slots.clone().acquire_owned().await else { return };
            let member = member.clone();
            tokio::spawn(async move {
                revoke(&member, id, term).await;
                drop(slot);
            });
        }
    }
}

/// Proposes to revoke a lease, as `root`, because any key may be attached to it. The proposal is valid only in `term`,
/// because a later leader may have renewed the lease.
async fn revoke(member: &Member, id: i64, term: Term) {
    let auth = member.store.auth();
    let auth_info = match auth.enabled {
        true => AuthInfo { user: store::auth::ROOT.into(), revision: auth.revision },
        false => AuthInfo::default(),
    };
    let request = pb::LeaseRevokeRequest { id };
    match member.propose_as_leader(term, &auth_info, Field::LeaseRevoke, &request).await {
        Ok(_) => {}
        Err(status) if status == status::LEASE_NOT_FOUND || status == status::PROPOSAL_DROPPED => {}
        Err(status) => {
            log::warning!(
                "failed to revoke lease",
                "lease-id" = format!("{id:016x}"),
                "error" = status.message.as_ref()
            );
        }
    }
}
