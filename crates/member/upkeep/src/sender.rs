//! Checks who has sent a request to the route of a feature.

use engine::Engine;
use engine::peer::identity::{SERVER_FROM, header_str};
use engine::peer::parse_id;
use grpc::page::{method_not_allowed, text_response};
use grpc::response_body::Body;
use http::{Method, Response, StatusCode, request};

/// Refuses all but POST requests from this cluster.
pub fn refusal(engine: &Engine, request: &request::Parts) -> Option<Response<Body>> {
    if request.method != Method::POST {
        return Some(method_not_allowed("POST"));
    }
    let reason = engine.peers().identity().check(&request.headers).err()?;
    Some(text_response(StatusCode::PRECONDITION_FAILED, format!("{reason}\n")))
}

/// Calls `serve` with the id of the sender, if that is a current member of this cluster.
pub async fn serve_member<F: Future<Output = Response<Body>>>(
    engine: &Engine,
    request: &request::Parts,
    serve: impl FnOnce(u64) -> F,
) -> Response<Body> {
    if let Some(refusal) = refusal(engine, request) {
        return refusal;
    }
    match parse_id(header_str(&request.headers, SERVER_FROM)).filter(|id| engine.peers().get(*id).is_some()) {
        Some(from) => serve(from.0).await,
        None => text_response(StatusCode::FORBIDDEN, "the sender is not a member\n"),
    }
}
