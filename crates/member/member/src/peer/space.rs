//! Client of the requests with which members of Balsa take turns to defragment and clear their alarms
//! (docs/formats/peers.md). The server is `http::space`. Go etcd responds with 404.

use raft::Index;
use replica::Turn;

use super::Peers;

/// Prefix of all paths.
pub const PREFIX: &str = "/balsa/space/1/";

/// Returns the body of the response to `turn`.
pub fn turn_name(turn: Turn) -> &'static str {
    match turn {
        Turn::Idle => "idle",
        Turn::Waiting => "waiting",
        Turn::Claimed => "claimed",
    }
}

/// Asks a member for its turn. One that does not answer must not hold up the others, and counts as idle.
pub async fn turn(peers: &Peers, of: &store::Member) -> Turn {
    let name = peers.ask(of, &format!("{PREFIX}turn")).await.unwrap_or_default();
    [Turn::Waiting, Turn::Claimed].into_iter().find(|turn| turn_name(*turn) == name).unwrap_or_default()
}

/// Asks the leader to clear the alarm of this member, which was its own at `index`.
pub async fn clear_alarm(peers: &Peers, leader: &store::Member, index: Index) -> Result<(), String> {
    peers.ask(leader, &format!("{PREFIX}clear/{index}")).await.map(drop)
}
