//! Client of the requests with which members of Balsa take turns to defragment and clear their alarms
//! (docs/formats/peers.md). The server is `http::space`. Go etcd responds with 404.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use raft::Index;
use replica::Turn;

use super::Peers;

/// Prefix of all paths.
pub const PREFIX: &str = "/balsa/space/1/";
const TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: usize = 4096;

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
    let name = call(peers, of, "turn").await.unwrap_or_default();
    [Turn::Waiting, Turn::Claimed].into_iter().find(|turn| turn_name(*turn) == name).unwrap_or_default()
}

/// Asks the leader to clear the alarm of this member, which was its own at `index`.
pub async fn clear_alarm(peers: &Peers, leader: &store::Member, index: Index) -> Result<(), String> {
    call(peers, leader, &format!("clear/{index}")).await.map(drop)
}

async fn call(peers: &Peers, to: &store::Member, path: &str) -> Result<String, String> {
    let mut failure = String::new();
    for url in &to.peer_urls {
        let request = Request::post(format!("{PREFIX}{path}")).body(Bytes::new());
        let mut request = request.map_err(|error| error.to_string())?;
        peers.identity().add_headers(request.headers_mut());
        match peers.dialer().request(url, request, RESPONSE_BYTES_MAX, TIMEOUT).await {
            Ok(response) => {
                let text = String::from_utf8_lossy(response.body()).trim().to_owned();
                return match response.status() {
                    StatusCode::OK => Ok(text),
                    StatusCode::NOT_FOUND => Err(format!("{url} runs Go etcd or an older version of Balsa")),
                    _ => Err(text),
                };
            }
            Err(error) => failure = error.to_string(),
        }
    }
    Err(failure)
}
