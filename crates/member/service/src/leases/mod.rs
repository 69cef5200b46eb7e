//! Renews leases: on the leader itself, or through the [`Forwarder`] of a follower.

mod forwarder;

use std::time::Duration;

use engine::grpc_status::{self, Status};
use engine::{Engine, Field};
use futures_util::{StreamExt as _, stream};
use replica::Confirmation;
use store::lease::Renewal;

pub use forwarder::{BATCH_MAX, Forwarder};

/// Pause before the next attempt.
pub const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Limit on the checkpoints that one batch of renewals clears at a time.
const CLEARING_MAX: usize = 1024;

/// A lease to renew.
#[derive(Clone, Copy)]
pub struct KeepAlive {
    pub id: i64,
    /// The new TTL in seconds, or 0 if the lease does not exist. `None` until the leader has answered.
    pub ttl: Option<i64>,
}

impl KeepAlive {
    pub fn of(id: i64) -> KeepAlive {
        KeepAlive { id, ttl: None }
    }
}

/// Returns the leases without an answer.
pub fn unanswered(leases: &mut [KeepAlive]) -> impl Iterator<Item = &mut KeepAlive> {
    leases.iter_mut().filter(|lease| lease.ttl.is_none())
}

/// Renews leases if this member is the leader. Otherwise they stay unanswered. Does a linearizable read unless
/// `confirmation` is enough for all of them.
pub async fn renew_local(
    engine: &Engine,
    leases: &mut [KeepAlive],
    confirmation: Option<Confirmation>,
) -> Result<(), Status> {
    let deadline = tokio::time::Instant::now() + engine.request_timeout();
    if let Some(confirmation) = confirmation {
        for lease in unanswered(leases) {
            let _ = renew(engine, lease, confirmation);
        }
    }

    while unanswered(leases).next().is_some() && engine.linearize_as_leader().await? {
        if tokio::time::Instant::now() >= deadline {
            return Err(grpc_status::TIMEOUT);
        }

        let mut checkpointed = Vec::new();
        for lease in unanswered(leases) {
            match renew(engine, lease, Confirmation::Applied) {
                Some(Renewal::ClearCheckpointFirst) => checkpointed.push(lease.id),
                Some(Renewal::NotPrimary) => return Ok(()),
                _ => {}
            }
        }

        if checkpointed.is_empty() && unanswered(leases).next().is_some() {
            engine.leases().wait_for_revocation(RETRY_PAUSE).await;
        }
        let mut clearing =
            stream::iter(checkpointed).map(|id| clear_checkpoint(engine, id)).buffer_unordered(CLEARING_MAX);
        while let Some(cleared) = clearing.next().await {
            cleared?;
        }
    }
    Ok(())
}

/// Tries to renew a lease with the clock of this member.
pub fn renew(engine: &Engine, lease: &mut KeepAlive, confirmation: Confirmation) -> Option<Renewal> {
    let renewal = engine.leases().renew(lease.id, confirmation)?;
    lease.ttl = match renewal {
        Renewal::Renewed { ttl } => {
            engine.stats().metrics.etcd_debugging_lease_renewed_total.inc();
            Some(ttl)
        }
        Renewal::NotFound => Some(0),
        Renewal::Expired | Renewal::ClearCheckpointFirst | Renewal::NotPrimary => None,
    };
    Some(renewal)
}

/// Proposes as the leader, so that the lease cannot expire while its renewal waits for room in the log.
async fn clear_checkpoint(engine: &Engine, id: i64) -> Result<(), Status> {
    let request = replica::clear_checkpoint_request(id);
    let anonymous = engine::AuthInfo::default();
    let as_leader = node::Precondition::leader_in(engine.leadership().soft_state().term);

    match engine.propose_as_leader(as_leader, &(), &anonymous, Field::LeaseCheckpoint, &request).await {
        // An ordinary proposal waits for the next leader.
        Err(status) if status == grpc_status::PROPOSAL_DROPPED => {
            engine.propose(&anonymous, Field::LeaseCheckpoint, &request).await.map(drop)
        }
        result => result.map(drop),
    }
}
