//! Sends the clients of a sick member to other endpoints, each in the way that its library follows
//! (docs/decisions/0043).

use std::any::Any;
use std::future::ready;
use std::time::Duration;

use engine::status::{self, Code, Status};
use futures_util::future::{BoxFuture, FutureExt as _};
use grpc::response_body::StreamResponse;
use http2::Head;
use proto::etcdserverpb as pb;
use proto::methods::{Kind, Method};
use tokio::sync::oneshot;

use super::{Call, path_of};

/// Like [`status::SICK`], if no other member is known to serve.
const CUT_OFF: Status = Status::from_static(
    Code::Unavailable,
    "etcdserver: this member cannot serve now; the request was not executed, send it to another endpoint",
);
/// etcd's Go client repeats even a write after exactly this text.
const NO_CONNECTION: Status = Status::from_static(Code::Unavailable, "there is no connection available");
/// Refusals after which a Go client is taken to have no better endpoint. Round robin may pick the same one again.
const GO_REFUSALS_MAX: u8 = 4;
/// Delay of further refusals, unless the member recovers.
const GO_PAUSE: Duration = Duration::from_secs(1);
/// gRPC may not have kept a longer request for a repetition.
const REPEATED_BYTES_MAX: usize = 128 << 10;

#[derive(Clone, Copy)]
enum Library {
    /// etcd's Go client.
    Go,
    /// gRPC for Java, which jetcd uses.
    Java,
    Other,
}

impl Library {
    fn of(head: &Head, uses_gateway: bool) -> Library {
        let agent = head.fields.get(http::header::USER_AGENT).and_then(|agent| agent.to_str().ok());
        // gRPC appends its name to that of the application.
        match agent.filter(|_| !uses_gateway).and_then(|agent| agent.rsplit(' ').next()) {
            Some(name) if name.starts_with("grpc-go/") && head.fields.contains_key("client-api-version") => {
                Library::Go
            }
            Some(name) if name.starts_with("grpc-java") => Library::Java,
            _ => Library::Other,
        }
    }
}

/// Returns the error for a request that another member should serve. Must be called before the request has any effect.
#[inline]
pub fn refusal(call: &Call, request: &(impl prost::Message + 'static)) -> Option<BoxFuture<'static, Status>> {
    let sickness = call.member.leadership().sickness()?;
    let request = needs_quorum(&call.head, request).then(|| request.encode_to_vec())?;
    match sickness.others_serve {
        true => Some(paced_refusal(call, &request)),
        false => may_have_other_endpoint(call, &request).then(|| ready(CUT_OFF).boxed()),
    }
}

/// Slows down a Go client that keeps coming back. Without a deadline or a request, a repetition looks like a new
/// call, so the pause is short.
#[cold]
pub fn paced_refusal(call: &Call, request: &[u8]) -> BoxFuture<'static, Status> {
    let is_go = matches!(Library::of(&call.head, call.uses_gateway), Library::Go);
    let pauses = is_go && !may_have_other_endpoint(call, request);
    let pause = if call.deadline.is_some() && !request.is_empty() { GO_PAUSE } else { GO_PAUSE / 10 };
    let member = call.member.clone();
    Box::pin(async move {
        if pauses {
            let _ = tokio::time::timeout(pause, member.wait_sends_clients_away(false)).await;
        }
        status::SICK
    })
}

#[cold]
fn needs_quorum(head: &Head, request: &dyn Any) -> bool {
    if let Some(range) = request.downcast_ref::<pb::RangeRequest>() {
        return !range.serializable;
    }
    if let Some(txn) = request.downcast_ref::<pb::TxnRequest>() {
        return !(store::check::is_txn_read_only(txn) && store::check::is_txn_serializable(txn));
    }
    if let Some(list) = request.downcast_ref::<pb::MemberListRequest>() {
        return list.linearizable;
    }
    Method::of_path(path_of(head)).is_some_and(|method| match method.info().service {
        "etcdserverpb.Maintenance" => {
            matches!(method, Method::MaintenanceAlarm | Method::MaintenanceDowngrade)
        }
        "grpc.health.v1.Health" => false,
        _ => true,
    })
}

/// Returns whether the client repeats a refused call by itself, and has not yet come back with this one.
#[cold]
fn may_have_other_endpoint(call: &Call, request: &[u8]) -> bool {
    let (repetitions, key) = (&call.member.repetitions, (call.remote, &call.head.path, request));
    let is_unary =
        Method::of_path(path_of(&call.head)).is_some_and(|method| method.info().kind == Kind::Unary);
    match Library::of(&call.head, call.uses_gateway) {
        Library::Go if is_unary => repetitions.refuses(key, call.deadline, GO_REFUSALS_MAX),
        Library::Go | Library::Java => {
            request.len() <= REPEATED_BYTES_MAX && repetitions.refuses(key, None, 1)
        }
        Library::Other => call.head.fields.contains_key("balsa-has-alternative"),
    }
}

/// Returns the response for a failed call. A refusal gets the form after which the client repeats the call.
#[cold]
pub fn response(head: &Head, uses_gateway: bool, status: Status) -> StreamResponse {
    let others_serve = status == status::SICK || status == status::WRONG_DATA;
    let is_refusal = others_serve || status == CUT_OFF;
    let Some(method) = is_refusal.then(|| Method::of_path(path_of(head))).flatten() else {
        return StreamResponse::Status(status);
    };
    match (Library::of(head, uses_gateway), method.info().kind) {
        (Library::Other, _) => StreamResponse::Status(status),
        // Reads are repeated after any text, so they keep the clear one.
        (Library::Go, _) if matches!(method, Method::KvRange | Method::ClusterMemberList) => {
            StreamResponse::Status(status)
        }
        (Library::Go, Kind::Unary) => StreamResponse::Status(NO_CONNECTION),
        // Watches and keep-alives are opened again until they succeed.
        (Library::Go, Kind::BidiStream) => StreamResponse::Refused { dismisses: false },
        (Library::Go | Library::Java, _) => StreamResponse::Refused { dismisses: others_serve },
    }
}

/// Returns a channel with the error for a stream that must move to another member. It is cheaper to poll with each
/// message than the sickness, which all streams share.
pub fn eviction(call: &Call) -> oneshot::Receiver<Status> {
    let (member, (mut sender, receiver)) = (call.member.clone(), oneshot::channel());
    tokio::spawn(async move {
        let status = tokio::select! {
            () = sender.closed() => return,
            () = member.wait_sends_clients_away(true) => status::SICK,
            () = member.wait_wrong() => status::WRONG_DATA,
        };
        let _ = sender.send(status);
    });
    receiver
}
