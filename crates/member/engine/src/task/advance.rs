//! Shortens the first election timeout of a started member, as etcd does: once two other members are connected, the
//! remaining ticks are enough to receive a heartbeat if there is a leader.

use std::sync::Arc;
use std::time::Duration;

use golang::hex;
use logging as log;
use node::Input;
use raft::MemberId;

use crate::handle::Engine;

/// Time within which the other members must be connected.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which connected members are counted.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Ticks that remain for a heartbeat of an existing leader.
const TICKS_LEFT: u32 = 2;

/// Skips most ticks of the election timeout once two other members are connected. Gives up after [`CONNECT_TIMEOUT`].
pub async fn run(engine: Arc<Engine>) {
    let election_ticks = engine.config().election_ticks();
    if engine.store().members().list.len() == 1 {
        return;
    }
    if !engine.config().initial_election_tick_advance {
        log::info!("skipping initial election tick advance", "election-ticks" = election_ticks);
        return;
    }

    log::info!("starting initial election tick advance", "election-ticks" = election_ticks);
    let connected = async {
        while active_peers(&engine) <= 1 {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    if tokio::time::timeout(CONNECT_TIMEOUT, connected).await.is_err() {
        return;
    }

    let ticks = election_ticks.saturating_sub(TICKS_LEFT);
    log::info!(
        "initialized peer connections; fast-forwarding election ticks",
        "local-member-id" = hex(engine.id()),
        "forward-ticks" = ticks,
        "forward-duration" = engine.config().tick() * ticks,
        "election-ticks" = election_ticks,
        "election-timeout" = Duration::from_millis(engine.config().election_ms),
        "active-remote-members" = active_peers(&engine)
    );

    // The timeout has been running since the start, so the ticks could end it before a leader is heard.
    tokio::time::sleep(engine.config().tick() * (TICKS_LEFT + 1)).await;
    if engine.leadership().has_leader() {
        return;
    }
    for _ in 0..ticks {
        if engine.push(Input::Tick).is_err() {
            return;
        }
    }
}

fn active_peers(engine: &Engine) -> usize {
    let members = engine.store().members();
    let others = members.list.keys().filter(|id| **id != engine.id());
    others.filter(|id| engine.peers().active_since(MemberId(**id)).is_some()).count()
}
