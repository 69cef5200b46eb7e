//! Shortens the first election timeout of a started member, as etcd does: once two other members are connected, the
//! remaining ticks are enough to receive a heartbeat if there is a leader.

use std::sync::Arc;
use std::time::Duration;

use golang::hex;
use logging as log;
use node::Input;
use raft::MemberId;

use crate::member::Member;

/// Time within which the other members must be connected.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which connected members are counted.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Ticks that remain for a heartbeat of an existing leader.
const TICKS_LEFT: u32 = 2;

/// Skips most ticks of the election timeout once two other members are connected. Gives up after [`CONNECT_TIMEOUT`].
pub async fn run(member: Arc<Member>) {
    let election_ticks = member.config.election_ticks();
    if member.store.members().list.len() == 1 {
        return;
    }
    if !member.config.initial_election_tick_advance {
        log::info!("skipping initial election tick advance", "election-ticks" = election_ticks);
        return;
    }
    log::info!("starting initial election tick advance", "election-ticks" = election_ticks);
    let connected = async {
        while active_peers(&member) <= 1 {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    if tokio::time::timeout(CONNECT_TIMEOUT, connected).await.is_err() {
        return;
    }
    let ticks = election_ticks.saturating_sub(TICKS_LEFT);
    log::info!(
        "initialized peer connections; fast-forwarding election ticks",
        "local-member-id" = hex(member.id),
        "forward-ticks" = ticks,
        "forward-duration" = member.config.tick() * ticks,
        "election-ticks" = election_ticks,
        "election-timeout" = Duration::from_millis(member.config.election_ms),
        "active-remote-members" = active_peers(&member)
    );
    for _ in 0..ticks {
        if member.push(Input::Tick).is_err() {
            return;
        }
    }
}

fn active_peers(member: &Member) -> usize {
    let members = member.store.members();
    let others = members.list.keys().filter(|id| **id != member.id);
    others.filter(|id| member.peers.active_since(MemberId(**id)).is_some()).count()
}
