//! Asks the other voters for the limits of their volumes, from which the quota in force follows.

use engine::Engine;
use futures_util::future::join_all;
use logging as log;

use super::peer;
use super::volumes::INTERVAL;

/// Keeps the limits of the other voters current. One that does not answer keeps its last limit. Never returns.
pub async fn ask_voters(engine: &Engine) {
    let mut leadership = engine.leadership().subscribe();
    let mut reported = None;
    loop {
        // The voters of a new cluster are not yet known when the volumes are first measured.
        engine.record_volume_limit(engine.id(), engine.volume_limit());
        let members = engine.store().members();
        let voters = members.list.values().filter(|other| !other.is_learner && other.id != engine.id());
        let ask = async |voter| {
            if let Ok(limit) = peer::volume_limit(engine.peers(), voter).await {
                engine.record_volume_limit(voter.id, limit);
            }
        };
        // Writes begin with the first leader, and by then a quorum can answer.
        tokio::select! {
            _ = join_all(voters.map(ask)) => {}
            Ok(()) = leadership.changed() => continue,
        }

        let limits = Some((engine.store().quota().without_keys().limit(), engine.volume_limit()));
        if engine.leadership().has_leader() && limits != reported {
            reported = limits;
            log_limits(engine);
        }
        let _ = tokio::time::timeout(INTERVAL, leadership.changed()).await;
    }
}

fn log_limits(engine: &Engine) {
    let quota = engine.store().quota().without_keys();
    let Some((in_force, configured)) = quota.limit().zip(quota.configured_bytes) else { return };
    if quota.is_lowered() {
        log::warning!(
            "lowered the quota to what the volumes of a quorum hold; to use all of --quota-backend-bytes, grow the volumes",
            "quota-size" = golang::size(in_force),
            "configured-quota-size" = golang::size(configured)
        );
    }
    if let Some(limit) = engine.volume_limit().filter(|limit| *limit < in_force) {
        log::warning!(
            "the volume of this member cannot hold the quota, and the member exits when it is full; grow the volume",
            "quota-size" = golang::size(in_force),
            "database-limit" = golang::size(limit)
        );
    }
}
