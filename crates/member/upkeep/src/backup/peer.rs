//! Client of the request with which members find out whether they see the same backup (docs/formats/peers.md).

use backup::Position;
use engine::peer::Peers;
use prost::Message;

/// The path of the request.
pub const PATH: &str = "/balsa/backup/1/position";

/// Asks a member for the last log object that it has seen.
pub async fn position(peers: &Peers, of: &store::Member) -> Option<Position> {
    let body = peers.ask(of, PATH).await.ok()?.filter(|body| !body.is_empty())?;
    Position::decode(body).ok()
}
