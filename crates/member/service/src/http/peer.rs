//! The service of a peer listener: Raft messages and snapshots (docs/formats/peers.md), version, members and probing.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use engine::peer::client::Host;
use engine::peer::codec::{Kind, MESSAGE_BYTES_MAX};
use engine::peer::identity::{self, header_str};
use engine::peer::snapshot::ReceiveError;
use engine::peer::stream_writer::{self, StreamRequest};
use engine::peer::{client, parse_id};
use grpc::http1::{Http1Connection, ReadAhead, ResponseFuture};
use grpc::memory::Stage;
use grpc::response_body::Body;
use grpc::security::Security;
use grpc::server::Service;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Body as _;
use hyper::body::Incoming;
use logging as log;

use super::peer_requests::{self, with_cluster_id};
use super::{method_not_allowed, text_response, typed_response, version};
use crate::member::Member;

/// Timeout for the body of a message. The timeout between two chunks is the same as on a stream.
const BODY_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the service of a peer listener.
pub fn service(member: Arc<Member>) -> Service {
    let handler = move |request, connection: &Arc<Http1Connection>| -> ResponseFuture {
        let member = member.clone();
        let connection = connection.clone();
        Box::pin(async move { handle(&member, request, &connection).await })
    };
    Service { http1: Arc::new(handler), http2: None, http2_requires_tls: false, security: Security::Plain }
}

async fn handle(
    member: &Arc<Member>,
    request: Request<Incoming>,
    connection: &Arc<Http1Connection>,
) -> Response<Body> {
    let path = request.uri().path();
    if let Some(refusal) = super::access::peer_refusal(member, request.headers(), path, &connection.client) {
        return refusal;
    }
    match request.uri().path() {
        "/version" => version(member, connection.request(request).method()),
        "/members" => members(member, connection.request(request).method()),
        "/raft/probing" => probing(),
        "/raft" => with_cluster_id(member, receive_message(member, request, connection).await),
        "/raft/snapshot" => with_cluster_id(member, receive_snapshot(member, request).await),
        path if path.starts_with("/raft/stream/") => {
            let request = request.map(drop);
            let refusal = open_stream(member, &request, connection).await;
            member.peers().note_unknown_peer(request.headers());
            with_stream_headers(member, refusal)
        }
        _ => peer_requests::serve(member, request).await,
    }
}

/// Returns an error in Go's format.
fn error_response(status: StatusCode, reason: impl std::fmt::Display) -> Response<Body> {
    text_response(status, format!("{reason}\n"))
}

fn no_content() -> Response<Body> {
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Refuses all but POST requests from members with the same history.
fn refuse_post(member: &Member, request: &Request<Incoming>) -> Option<Response<Body>> {
    if request.method() != Method::POST {
        return Some(method_not_allowed("POST"));
    }
    if let Err(reason) = member.peers().identity().check(request.headers()) {
        return Some(error_response(StatusCode::PRECONDITION_FAILED, reason));
    }
    let reason = member.peers().check_history(request.headers()).err()?;
    Some(error_response(StatusCode::PRECONDITION_FAILED, reason))
}

/// Receives a single Raft message.
async fn receive_message(
    member: &Arc<Member>,
    request: Request<Incoming>,
    connection: &Arc<Http1Connection>,
) -> Response<Body> {
    if let Some(refusal) = refuse_post(member, &request) {
        return refusal;
    }

    let peers = member.peers();
    peers.add_sender(request.headers());
    let length_max = usize::try_from(MESSAGE_BYTES_MAX).unwrap_or(usize::MAX);
    let announced = request.body().size_hint().lower().min(MESSAGE_BYTES_MAX) as usize;
    let mut reserved = connection.client.memory.reserve(Stage::Request, announced).await;
    reserved.set_awaits_client(true);

    let mut memory = connection.memory();
    let track_memory = |bytes| memory.set(bytes);
    let body =
        client::collect_within(request.into_body(), length_max, peers.dialer().read_timeout(), track_memory);
    let Ok(Ok(body)) = tokio::time::timeout(BODY_TIMEOUT, body).await else {
        return error_response(StatusCode::BAD_REQUEST, "error reading raft message");
    };

    let len = body.len() as u64;
    let Ok(message) = wal::codec::decode_message(body) else {
        return error_response(StatusCode::BAD_REQUEST, "error unmarshalling raft message");
    };
    let from = peers.log_name(Some(message.from));
    match peers.receive(message) {
        Ok(()) => {
            member.stats().metrics.etcd_network_peer_received_bytes_total.with(&[&from]).add(len);
            no_content()
        }
        Err(_) => error_response(StatusCode::INTERNAL_SERVER_ERROR, "error processing raft message"),
    }
}

/// Receives a snapshot with its database.
async fn receive_snapshot(member: &Arc<Member>, request: Request<Incoming>) -> Response<Body> {
    if let Some(refusal) = refuse_post(member, &request) {
        return refusal;
    }
    let peers = member.peers();
    peers.add_sender(request.headers());
    let from = peers.log_name(parse_id(header_str(request.headers(), identity::SERVER_FROM)));
    match peers.receive_snapshot(&from, request.into_body()).await {
        Ok(()) => no_content(),
        Err(reason @ (ReceiveError::Head(_) | ReceiveError::WrongType)) => {
            error_response(StatusCode::BAD_REQUEST, reason)
        }
        Err(reason) => error_response(StatusCode::INTERNAL_SERVER_ERROR, reason),
    }
}

fn with_stream_headers(member: &Member, mut response: Response<Body>) -> Response<Body> {
    let version = HeaderValue::from_static(member.peers().identity().version);
    response.headers_mut().insert(identity::SERVER_VERSION, version);
    with_cluster_id(member, response)
}

/// Opens a stream of Raft messages to the peer that requests it. Returns only to refuse it.
async fn open_stream(
    member: &Arc<Member>,
    request: &Request<()>,
    connection: &Http1Connection,
) -> Response<Body> {
    if request.method() != Method::GET {
        return method_not_allowed("GET");
    }
    let peers = member.peers();
    let headers = request.headers();
    if let Err(reason) = peers.identity().check(headers) {
        return error_response(StatusCode::PRECONDITION_FAILED, reason);
    }

    let path = request.uri().path();
    let local = peers.identity().id.to_string();
    let Some((kind, from)) = stream_of(path) else {
        return error_response(StatusCode::NOT_FOUND, "invalid path");
    };
    let Some(from) = parse_id(from) else {
        log::warning!(
            "failed to parse path into ID",
            "local-member-id" = local,
            "remote-peer-id-stream-handler" = peers.identity().id.to_string(),
            "path" = path.to_owned()
        );
        return error_response(StatusCode::NOT_FOUND, "invalid from");
    };

    if peers.is_removed(from) {
        log::warning!(
            "rejected stream from remote peer because it was removed",
            "local-member-id" = local,
            "remote-peer-id-stream-handler" = peers.identity().id.to_string(),
            "remote-peer-id-from" = from.to_string()
        );
        return error_response(StatusCode::GONE, "removed member");
    }

    let Some(peer) = peers.get(from) else {
        peers.add_sender(headers);
        log::warning!(
            "failed to find remote peer in cluster",
            "local-member-id" = local,
            "remote-peer-id-stream-handler" = peers.identity().id.to_string(),
            "remote-peer-id-from" = from.to_string(),
            "cluster-id" = format!("{:x}", member.cluster_id())
        );
        return error_response(StatusCode::NOT_FOUND, "error sender not found");
    };

    let to = header_str(headers, identity::RAFT_TO);
    if to != local {
        log::warning!(
            "ignored streaming request; ID mismatch",
            "local-member-id" = local.clone(),
            "remote-peer-id-stream-handler" = local,
            "remote-peer-id-header" = to.to_owned(),
            "remote-peer-id-from" = from.to_string(),
            "cluster-id" = format!("{:x}", member.cluster_id())
        );
        return error_response(StatusCode::PRECONDITION_FAILED, "to field mismatch");
    }

    // This check comes last, so that a member which disaster recovery has removed learns of its removal.
    if let Err(reason) = peers.check_history(headers) {
        return error_response(StatusCode::PRECONDITION_FAILED, reason);
    }

    peers.follow(&peer, headers);
    let mut head = with_stream_headers(member, Response::new(Body::Empty)).map(drop);
    head.headers_mut().insert(identity::INCARNATION, peers.incarnation().into());
    *head.version_mut() = request.version();

    let peers = peers.clone();
    let request = StreamRequest { peer, kind, host: Host(connection.client.remote.ip()) };
    let write = async move |socket: ReadAhead| {
        if let Some(socket) = socket.into_socket() {
            stream_writer::run(peers, request, head, socket).await;
        }
    };
    connection.take_over(move |socket| Box::pin(write(socket))).await
}

/// Returns the stream type and the sender from the path of a stream.
fn stream_of(path: &str) -> Option<(Kind, &str)> {
    let (kind, from) = path.strip_prefix("/raft/stream/")?.split_once('/')?;
    Some((Kind::ALL.into_iter().find(|known| known.path() == kind)?, from))
}

/// Returns the list of members. New members request it when they join the cluster.
fn members(member: &Member, method: &Method) -> Response<Body> {
    if method != Method::GET {
        return method_not_allowed("GET");
    }
    let list = store::members_to_json(member.store().members().list.values());
    let mut response = typed_response(StatusCode::OK, "application/json", list);
    identity::add_member_name(response.headers_mut(), &member.config().name);
    if let Some(origin) = member.peers().identity().origin.as_ref().and_then(|origin| origin.parse().ok()) {
        response.headers_mut().insert(identity::ORIGIN, origin);
    }
    with_cluster_id(member, response)
}

fn probing() -> Response<Body> {
    let now = golang::timestamp(SystemTime::now());
    typed_response(
        StatusCode::OK,
        "text/plain; charset=utf-8",
        format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n"),
    )
}
