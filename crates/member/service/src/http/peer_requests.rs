//! Server of the requests between members that are not Raft messages: leases, promotion of a learner, hashes, state of
//! a downgrade. The client is `peer::rpc_client`.
#![expect(clippy::result_large_err, reason = "an error is the response that the handler returns anyway")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::grpc_status::{self, OrStatus, Status};
use engine::peer::{client, rpc_client};
use grpc::response_body::Body;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use logging as log;
use proto::{etcdserverpb as pb, leasepb};
use serde::Deserialize;

use super::{method_not_allowed, not_found, text_response, typed_response};
use crate::leases::{self, KeepAlive};
use crate::member::Member;
use crate::rpc::handlers::cluster;
use crate::rpc::handlers::lease;

/// Limit on the length of a request body.
const BODY_BYTES_MAX: usize = 64 << 10;
/// Time within which the whole request body must arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Time beyond two rounds of heartbeats for which a batch waits for leases that are unknown or expired.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(100);
/// The TTL in the response to a batch for a lease that was not renewed in time.
const TTL_UNANSWERED: i64 = -1;

/// Serves `request`. Responds with 404 if the path is unknown.
pub async fn serve(member: &Arc<Member>, request: Request<Incoming>) -> Response<Body> {
    let path = request.uri().path().to_owned();
    match path.as_str() {
        "/leases" => renew(member, request).await,
        rpc_client::RENEWALS_PATH => renew_all(member, request).await.unwrap_or_else(|refused| refused),
        "/leases/internal" => time_to_live(member, request).await,
        "/members/hashkv" => hash_kv(member, request).await,
        "/downgrade/enabled" => downgrade_enabled(member, request.method()).await,
        _ => match path.strip_prefix("/members/promote/") {
            Some(id) => with_cluster_id(member, promote(member, &request, id).await),
            None => serve_feature(member, request.into_parts().0).await,
        },
    }
}

async fn serve_feature(member: &Member, request: http::request::Parts) -> Response<Body> {
    let Some(response) = member.features.iter().find_map(|feature| feature.route(&request)) else {
        return not_found();
    };
    response.await
}

/// Adds the header with the cluster id to a response.
pub fn with_cluster_id(member: &Member, mut response: Response<Body>) -> Response<Body> {
    if let Ok(id) = HeaderValue::from_str(&format!("{:x}", member.cluster_id())) {
        response.headers_mut().insert("x-etcd-cluster-id", id);
    }
    response
}

/// Returns an error response in the format of Go's `http.Error`.
fn refuse(status: StatusCode, text: &str) -> Response<Body> {
    text_response(status, format!("{text}\n"))
}

/// Reads the request body.
async fn body(request: Request<Incoming>) -> Result<Bytes, Response<Body>> {
    let collected = client::collect(request.into_body(), BODY_BYTES_MAX);
    match tokio::time::timeout(BODY_TIMEOUT, collected).await.unwrap_or(Err(client::Error::Timeout)) {
        Ok(body) => Ok(body),
        Err(client::Error::TooLong(_)) => {
            Err(refuse(StatusCode::PAYLOAD_TOO_LARGE, "request body too large"))
        }
        Err(_) => Err(refuse(StatusCode::BAD_REQUEST, "error reading body")),
    }
}

/// Decodes a request about leases.
async fn lease_request<M: prost::Message + Default>(request: Request<Incoming>) -> Result<M, Response<Body>> {
    if request.method() != Method::POST {
        return Err(refuse(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed"));
    }
    let body = body(request).await?;
    M::decode(body).map_err(|_| refuse(StatusCode::BAD_REQUEST, "error unmarshalling request"))
}

fn protobuf(message: &impl prost::Message) -> Response<Body> {
    typed_response(StatusCode::OK, "application/protobuf", message.encode_to_vec())
}

async fn renew(member: &Arc<Member>, request: Request<Incoming>) -> Response<Body> {
    let request: pb::LeaseKeepAliveRequest = match lease_request(request).await {
        Ok(request) => request,
        Err(refused) => return refused,
    };
    let mut lease = [KeepAlive::of(request.id)];
    let renewal = async { leases::renew_local(member, &mut lease, member.ask_quorum().await?).await };
    match renewal.await.map(|()| lease[0].ttl) {
        Ok(Some(0)) => refuse(StatusCode::NOT_FOUND, "lease not found"),
        Ok(Some(ttl)) => protobuf(&pb::LeaseKeepAliveResponse { header: None, id: request.id, ttl }),
        Ok(None) => refuse(StatusCode::BAD_REQUEST, grpc_status::NOT_PRIMARY_LESSOR.message.as_ref()),
        Err(status) => refuse(StatusCode::BAD_REQUEST, status.message.as_ref()),
    }
}

async fn renew_all(
    member: &Arc<Member>,
    request: Request<Incoming>,
) -> Result<Response<Body>, Response<Body>> {
    if request.method() != Method::POST {
        return Err(method_not_allowed("POST"));
    }
    let ids = rpc_client::decode_numbers(&body(request).await?);
    let ids = ids.ok_or_else(|| refuse(StatusCode::BAD_REQUEST, "error unmarshalling request"))?;
    let mut all = Vec::from_iter(ids.into_iter().map(KeepAlive::of));

    let start = std::time::Instant::now();
    let confirmed =
        member.ask_quorum().await.and_then(|confirmed| confirmed.ok_or(grpc_status::NOT_PRIMARY_LESSOR));
    let confirmation = confirmed.map_err(|status| refuse(StatusCode::BAD_REQUEST, &status.message))?;
    // A lease that needs the disk must not delay the leases of other clients. The follower asks for that lease again.
    let renewal = leases::renew_local(member, &mut all, Some(confirmation));
    let _ = tokio::time::timeout(2 * start.elapsed() + BATCH_DELAY_MAX, renewal).await;

    let ttls = Vec::from_iter(all.iter().map(|lease| lease.ttl.unwrap_or(TTL_UNANSWERED)));
    Ok(typed_response(StatusCode::OK, "application/octet-stream", rpc_client::encode_numbers(&ttls)))
}

async fn time_to_live(member: &Arc<Member>, request: Request<Incoming>) -> Response<Body> {
    let request: leasepb::LeaseInternalRequest = match lease_request(request).await {
        Ok(request) => request,
        Err(refused) => return refused,
    };
    let Some(request) = request.lease_time_to_live_request else {
        return refuse(StatusCode::BAD_REQUEST, "error unmarshalling request");
    };

    let is_primary = member.linearize_as_leader().await == Ok(true);
    if is_primary && member.store().lease(request.id).is_none() {
        return refuse(StatusCode::NOT_FOUND, "lease not found");
    }

    let leader = member.clone();
    let answer = move || {
        if !is_primary {
            return None;
        }
        let mut response = lease::local_time_to_live(&leader, &request)?;
        response.header = Some(pb::ResponseHeader::default());
        Some(protobuf(&leasepb::LeaseInternalResponse { lease_time_to_live_response: Some(response) }))
    };
    // Listing many keys would delay the messages of Raft, which share this event loop.
    let background = member.background();
    let response = match request.keys {
        true => background.run_for(None, &background.reads, move |_| answer()).await.flatten(),
        false => answer(),
    };
    response.unwrap_or_else(|| {
        refuse(StatusCode::INTERNAL_SERVER_ERROR, &grpc_status::NOT_PRIMARY_LESSOR.message)
    })
}

async fn promote(member: &Arc<Member>, request: &Request<Incoming>, id: &str) -> Response<Body> {
    if request.method() != Method::POST {
        return method_not_allowed("POST");
    }
    let Ok(member_id) = id.parse::<u64>() else {
        return refuse(StatusCode::NOT_FOUND, &format!("member {id} not found in cluster"));
    };
    let token = request.headers().get(header::AUTHORIZATION).and_then(|token| token.to_str().ok());
    match promote_as(member, token, member_id).await {
        Ok(members) => {
            let list = store::members_to_json(&members);
            typed_response(StatusCode::OK, "application/json", list)
        }
        Err(status) => {
            log::warning!(
                "failed to promote a member",
                "member-id" = format!("{member_id:x}"),
                "error" = status.message.as_ref()
            );
            refuse_promotion(&status)
        }
    }
}

async fn promote_as(
    member: &Arc<Member>,
    token: Option<&str>,
    id: u64,
) -> Result<Vec<store::Member>, Status> {
    let auth_info = member.auth_info(|| token, None).await?;
    member.store().check_admin(auth_info.identity()).or_status()?;
    cluster::promote_local(member, id).await
}

fn refuse_promotion(status: &Status) -> Response<Body> {
    if *status == grpc_status::MEMBER_NOT_FOUND {
        refuse(StatusCode::NOT_FOUND, "membership: ID not found")
    } else if *status == grpc_status::MEMBER_NOT_LEARNER {
        refuse(StatusCode::PRECONDITION_FAILED, "membership: can only promote a learner member")
    } else if *status == grpc_status::LEARNER_NOT_READY {
        refuse(StatusCode::PRECONDITION_FAILED, status.message.as_ref())
    } else {
        let text = "{\"message\":\"Internal Server Error\"}";
        typed_response(StatusCode::INTERNAL_SERVER_ERROR, "application/json", text)
    }
}

async fn hash_kv(member: &Arc<Member>, request: Request<Incoming>) -> Response<Body> {
    #[derive(Deserialize)]
    struct HashRequest {
        #[serde(default)]
        revision: i64,
    }

    if request.method() != Method::GET {
        return method_not_allowed("GET");
    }
    let own = format!("{:x}", member.cluster_id());
    let expected = request.headers().get("x-etcd-cluster-id").filter(|id| !id.is_empty());
    if expected.is_some_and(|id| id.as_bytes() != own.as_bytes()) {
        return refuse(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch");
    }

    let body = match body(request).await {
        Ok(body) => body,
        Err(refused) => return refused,
    };
    let Ok(HashRequest { revision }) = serde_json::from_slice(&body) else {
        return refuse(StatusCode::BAD_REQUEST, "error unmarshalling request");
    };

    // A differing hash makes a leader raise CORRUPT, and a starting member exit. Both skip a peer that returns an error.
    // A member that does not list itself yet may be a learner too.
    let may_be_learner = member.store().members().list.get(&member.id()).is_none_or(|own| own.is_learner);
    if may_be_learner {
        return refuse(StatusCode::CONFLICT, "a Balsa learner compares its hash itself; no action is needed");
    }

    let kv = member.store().kv().clone();
    let background = member.background();
    match background.run_for(None, &background.peer_hashes, move |_| kv.hash_kv(revision)).await {
        Some(Ok(found)) => {
            let json = hash_json(&found);
            with_cluster_id(member, typed_response(StatusCode::OK, "application/json", json))
        }
        Some(Err(error)) => {
            log::warning!(
                "failed to get hashKV",
                "requested-revision" = revision,
                "error" = error.to_string()
            );
            refuse(StatusCode::BAD_REQUEST, &error.to_string())
        }
        None => refuse(StatusCode::INTERNAL_SERVER_ERROR, grpc_status::STOPPED.message.as_ref()),
    }
}

/// Encodes a hash like Go's JSON of the protobuf struct, which omits fields that are zero.
fn hash_json(found: &mvcc::HashKv) -> String {
    let field = |name: &str, value: i64| match value {
        0 => String::new(),
        value => format!(",\"{name}\":{value}"),
    };
    format!(
        "{{\"header\":{{{}}}{}{}{}}}",
        field("revision", found.revision).trim_start_matches(','),
        field("hash", found.hash.into()),
        field("compact_revision", found.compact_revision),
        field("hash_revision", found.hash_revision),
    )
}

async fn downgrade_enabled(member: &Arc<Member>, method: &Method) -> Response<Body> {
    if method != Method::GET {
        return method_not_allowed("GET");
    }
    let response = match member.linearize().await {
        Ok(()) => {
            let text = if member.store().members().downgrade.enabled { "true" } else { "false" };
            typed_response(StatusCode::OK, "text/plain", text)
        }
        Err(status) => {
            refuse(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed linearized read: {}", status.message))
        }
    };
    with_cluster_id(member, response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_is_encoded_like_the_json_of_etcd() {
        let mut hash = mvcc::HashKv { hash: 123, compact_revision: 4, revision: 7, hash_revision: 5 };
        let full = r#"{"header":{"revision":7},"hash":123,"compact_revision":4,"hash_revision":5}"#;
        assert_eq!(hash_json(&hash), full);
        hash = mvcc::HashKv { hash: 0, compact_revision: -1, revision: 0, hash_revision: 0 };
        assert_eq!(hash_json(&hash), r#"{"header":{},"compact_revision":-1}"#);
    }
}
