//! Server of the requests with which members of Balsa take turns to defragment and clear their alarms. The client is
//! `peer::space`.

use grpc::response_body::Body;
use http::{Method, Response, StatusCode, request};
use raft::Index;
use replica::OwnAlarm;

use super::{method_not_allowed, not_found, text_response};
use crate::member::Member;
use crate::peer::identity::{SERVER_FROM, header_str};
use crate::peer::parse_id;
use crate::peer::space::{PREFIX, turn_name};

/// Serves a request whose path begins with [`PREFIX`]. It must come from a current member of this cluster.
pub async fn serve(member: &Member, request: request::Parts) -> Response<Body> {
    if request.method != Method::POST {
        return method_not_allowed("POST");
    }
    if let Err(reason) = member.peers.identity().check(&request.headers) {
        return text_response(StatusCode::PRECONDITION_FAILED, format!("{reason}\n"));
    }
    let from = parse_id(header_str(&request.headers, SERVER_FROM));
    let Some(from) = from.filter(|id| member.peers.get(*id).is_some()) else {
        return text_response(StatusCode::FORBIDDEN, "the sender is not a member\n");
    };
    let path = request.uri.path().strip_prefix(PREFIX).unwrap_or_default();
    if path == "turn" {
        return text_response(StatusCode::OK, turn_name(*member.space.turn.lock()));
    }
    let index = path.strip_prefix("clear/").and_then(|index| index.parse::<u64>().ok());
    let Some(index) = index else { return not_found() };
    let index = Index(index.min(member.leadership.commit_index()));
    match member.clear_nospace(OwnAlarm { member: from.0, index }).await {
        Ok(()) => text_response(StatusCode::OK, ""),
        Err(status) => text_response(StatusCode::CONFLICT, format!("{}\n", status.message)),
    }
}
