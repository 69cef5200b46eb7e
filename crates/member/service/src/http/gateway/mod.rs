//! The JSON gateway: the gRPC API as JSON over HTTP, below `/v3/` (docs/http.md).
//!
//! A request is converted to a gRPC call and passed to [`rpc::serve`], like a call from a connection. Admission,
//! deadlines, permissions, budgets, metrics and the audit log therefore apply unchanged. No route has its own handler.
//!
//! A long range is counted first, and then converted while the client reads it. If it fails on the way, its JSON is
//! incomplete, and a line with the error follows.

mod errors;
mod metadata;
mod one_chunk;
mod requests;
mod responses;
mod websocket;

use std::sync::Arc;
use std::time::Duration;

use engine::grpc_status::{self, Code, Status};
use futures_util::future::{FutureExt as _, OptionFuture};
use grpc::http1::{Http1Connection, InputEnd};
use grpc::listener::Client;
use grpc::request_body::RequestBody;
use grpc::response_body::{Body, StreamResponse};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use proto::methods::{Kind, Method};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::json::Ignored;
use crate::member::Member;
use crate::rpc;
use crate::traffic::Caller;
use errors::ErrorFormat;
use requests::{Input, Requests};
use responses::Responses;

/// Beginning of all routes.
pub const PREFIX: &str = "/v3/";
const JSON: &str = "application/json";
/// The response header that names the unknown fields and enum values of a request.
const IGNORED: HeaderName = HeaderName::from_static("balsa-ignored");
/// A stream sends its head with its first message. If the request has unknown names, it waits only this long for one.
const HEAD_DELAY_MAX: Duration = Duration::from_secs(1);
/// Time for which an endless stream goes on after its client has closed the sending side, for the first messages.
const HALF_CLOSED_STREAM_TIME: Duration = Duration::from_millis(250);

pub use websocket::is_requested as is_websocket;

/// Returns whether a request is a login or has a token. The call itself checks them.
pub fn has_credentials(headers: &HeaderMap, path: &str) -> bool {
    Method::of_route(path) == Some(Method::Authenticate)
        || rpc::token_in(&metadata::of(headers, None)).is_some()
        || websocket::is_requested(headers) && websocket::token(headers).is_some()
}

/// Handles a request whose `path` begins with [`PREFIX`]. `upgrade` is set if the connection can change its protocol.
pub async fn serve(
    member: &Arc<Member>,
    path: &str,
    request: Request<RequestBody>,
    client: &Client,
    upgrade: Option<Arc<Http1Connection>>,
    input_end: InputEnd,
) -> Response<Body> {
    let errors = ErrorFormat::of(member);
    let (head, body) = request.into_parts();

    let Some(method) = Method::of_route(path) else {
        return errors.no_route(StatusCode::NOT_FOUND, Code::NotFound);
    };
    if let Some(connection) = upgrade.as_ref().filter(|_| websocket::is_requested(&head.headers)) {
        return websocket::serve(member, method, &head, connection.clone()).await;
    }
    if !metadata::is_post(&head) {
        return errors.no_route(StatusCode::METHOD_NOT_ALLOWED, Code::Unimplemented);
    }

    let mut ignored = Ignored::default();
    let call = start_call(member, method, &head.headers, body, client, input_end, &mut ignored);
    let mut response = match call.await {
        Ok(responses) => respond(responses, &ignored, errors).await,
        Err(status) => errors.response(&status),
    };

    if let Some(connection) = upgrade.filter(|_| one_chunk::is_needed(&head.headers))
        && let Some(length) = one_chunk::length(&response)
    {
        return one_chunk::send(connection, length, response.into_body()).await;
    }

    if !ignored.is_empty()
        && let Ok(names) = HeaderValue::try_from(ignored.to_string())
    {
        response.headers_mut().insert(IGNORED, names);
    }
    response
}

/// Reads the first request from `body` and runs the gRPC call. Its unknown names are stored in `ignored`. An error
/// means that the call has not begun, or was canceled.
async fn start_call(
    member: &Arc<Member>,
    method: Method,
    headers: &HeaderMap,
    body: RequestBody,
    client: &Client,
    input_end: InputEnd,
    ignored: &mut Ignored,
) -> Result<Responses, Status> {
    let deadline = metadata::timeout(headers)?.map(|timeout| Instant::now() + timeout);
    let count_failure = |_: &Status| {
        Caller::new(&member.traffic, client, rpc::method_name(method)).count_page(0, true, Duration::ZERO);
    };

    let length = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    let Input { messages, refusal, memory } = Requests::new(member, method, body, length, client)
        .into_input(ignored)
        .await
        .inspect_err(count_failure)?;

    // All calls share `--max-concurrent-streams`, as they share one connection in Go etcd.
    let free_stream = unless_ended(&input_end, member.gateway.streams.clone().acquire_owned());
    let stream = match deadline {
        Some(at) => tokio::time::timeout_at(at, free_stream).await.map_err(|_| grpc_status::DEADLINE)?,
        None => free_stream.await,
    };
    let stream = stream?.map_err(|_| grpc_status::STOPPED)?;

    let _memory = memory.and_then(|memory| memory.long).filter(|_| rpc::keeps_request(method));
    let head = http2::Head::post(method.info().path, metadata::of(headers, deadline));
    let client = Client { uses_gateway: true, ..client.clone() };
    let call = rpc::serve(member, Arc::new(head), messages, &client);
    let response = match method {
        // A client that has left must not get the lock.
        Method::Lock | Method::ElectionCampaign => unless_ended(&input_end, call).await?,
        _ if is_write(method) => unless_abandoned(member, &input_end, call).await?,
        _ => call.await,
    };

    let response = match response {
        StreamResponse::Body(body) | StreamResponse::CompressibleBody(body) => Ok(body),
        StreamResponse::Status(status) | StreamResponse::Rejected(_, status) => Err(status),
        StreamResponse::Refused { .. } | StreamResponse::Redirected(_) => Err(grpc_status::SICK),
        StreamResponse::Http(_) => {
            Err(Status::from_static(Code::Internal, "the method is not a gRPC method"))
        }
    };
    let is_stream = method.info().kind != Kind::Unary;
    let interruption = is_stream.then(|| interruption(method, refusal, input_end).boxed());
    Ok(Responses::new(method, response, is_stream.then_some(stream), interruption, client.memory))
}

/// Runs `work`, but does not wait for it after the client has closed its sending side.
async fn unless_ended<T>(input_end: &InputEnd, work: impl Future<Output = T>) -> Result<T, Status> {
    tokio::select! {
        biased;
        result = work => Ok(result),
        () = input_end.wait() => Err(grpc_status::CANCELED),
    }
}

/// Runs a write until its client has closed the sending side and there is no leader. A client such as `nc` closes that side
/// and still waits for the response. But a client that has left may write through another member, and the next leader would
/// overwrite that with the abandoned write.
async fn unless_abandoned<T>(
    member: &Member,
    input_end: &InputEnd,
    write: impl Future<Output = T>,
) -> Result<T, Status> {
    let abandoned = async {
        input_end.wait().await;
        // The member owns the sender, so the wait cannot fail.
        let _ = member.leadership().subscribe().wait_for(|soft| soft.leader.is_none()).await;
    };
    tokio::select! {
        biased;
        result = write => Ok(result),
        () = abandoned => Err(grpc_status::CANCELED),
    }
}

/// Returns whether a method may propose a change. The others include all that a member answers without a leader.
fn is_write(method: Method) -> bool {
    let is_local = matches!(
        method,
        Method::KvRange
            | Method::ClusterMemberList
            | Method::MaintenanceStatus
            | Method::MaintenanceDefragment
            | Method::MaintenanceHash
            | Method::MaintenanceHashKv
    );
    method.info().kind == Kind::Unary && !is_local
}

/// Waits for a reason to end a stream early: a later request is refused, or the client of an endless stream has left.
async fn interruption(
    method: Method,
    refusal: Option<oneshot::Receiver<Status>>,
    input_end: InputEnd,
) -> Status {
    let left = async {
        input_end.wait().await;
        tokio::time::sleep(HALF_CLOSED_STREAM_TIME).await;
    };
    tokio::select! {
        Some(Ok(status)) = OptionFuture::from(refusal) => status,
        () = left, if matches!(method, Method::Watch | Method::ElectionObserve) => grpc_status::CANCELED,
        else => std::future::pending().await,
    }
}

/// Returns the HTTP response. Its status depends on the first message, or on the error in its place.
async fn respond(mut responses: Responses, ignored: &Ignored, errors: ErrorFormat) -> Response<Body> {
    let is_stream = responses.is_stream();
    let first = match is_stream && !ignored.is_empty() {
        true => tokio::time::timeout(HEAD_DELAY_MAX, responses.next()).await.ok(),
        false => Some(responses.next().await),
    };

    let mut length = None;
    let body = match first {
        Some(Some(Err(status))) if is_stream => return errors.stream_response(&status),
        Some(Some(Err(status))) => return errors.response(&status),
        Some(None) => return Response::new(Body::Empty),
        Some(Some(Ok(all))) if responses.has_ended() => Body::from_bytes(all),
        Some(Some(Ok(first))) if is_stream => responses.into_body(Some(first), errors),
        Some(Some(Ok(first))) => {
            length = match responses.count_rest().await {
                Ok(rest) => Some(first.len() + rest),
                Err(status) => return errors.response(&status),
            };
            responses.into_body(Some(first), errors)
        }
        None => responses.into_body(None, errors),
    };

    let mut response = Response::new(body);
    response.headers_mut().extend(length.map(|length| (header::CONTENT_LENGTH, length.into())));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    response.headers_mut().insert("grpc-metadata-content-type", HeaderValue::from_static("application/grpc"));
    response
}
