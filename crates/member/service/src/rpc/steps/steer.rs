//! Carries out what [`node::steering`] decides, in the way that the library of each client follows.

use std::any::Any;
use std::future::ready;
use std::time::Duration;

use engine::grpc_status::{self, Code, Status};
use engine::thread::watch::WatchSender;
use futures_util::future::{BoxFuture, FutureExt as _};
use grpc::response_body::StreamResponse;
use grpc::status::Referral;
use http2::Head;
use node::steering::{Action, Call as Asked, Client as Library, Connection, can_move, connection, decide};
use node::{Ailment, Sickness};
use proto::etcdserverpb as pb;
use proto::methods::{Kind, Method};
use proto::refusal;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::intercept::Unmet;
use crate::member::Member;
use crate::rpc::{Call, Client, Remote, path_of};

/// Like [`grpc_status::SICK`], if no other member is known to serve.
const CUT_OFF: Status = Status::referring(Referral::Reconnect, refusal::CUT_OFF);
/// Like [`CUT_OFF`], for streams, during a start, and after [`BALANCER_TIME`].
const STILL_CUT_OFF: Status = Status::referring(Referral::KeepConnection, refusal::STILL_CUT_OFF);
/// A load balancer needs about this long to notice a fault. If the quorum is lost, it then has no ready member. A client
/// that gave up its connection would lose its serializable reads, and return up to two minutes late.
const BALANCER_TIME: Duration = Duration::from_millis(5500);
const NO_CONNECTION: Status = Status::from_static(Code::Unavailable, refusal::NO_CONNECTION);
/// Refusals after which a Go client is taken to have no better endpoint. Round robin may pick the same one again.
const GO_REFUSALS_MAX: u8 = 8;
/// Election timeouts of sickness after which a stream moves. A watch that requires a leader would end soon after.
const STREAM_TIMEOUTS: u32 = node::LASTING_TIMEOUTS - 1;
/// gRPC may not have kept a longer request for a repetition.
const REPEATED_BYTES_MAX: usize = 128 << 10;
/// Go's client repeats a single renewal at once and without limit, perhaps at other sick members first. It reopens its
/// stream of periodic renewals only after 500 ms.
const RENEWAL_PAUSE_MAX: Duration = Duration::from_millis(400);

fn library_of(head: &Head, uses_gateway: bool) -> Library {
    let agent = head.fields.get(http::header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    // gRPC appends its name to that of the application.
    match agent.filter(|_| !uses_gateway).and_then(|agent| agent.rsplit(' ').next()) {
        Some(name) if name.starts_with("grpc-go/") && head.fields.contains_key("client-api-version") => {
            Library::Go
        }
        Some(name) if name.starts_with("grpc-java") => Library::Java,
        _ if head.fields.contains_key(refusal::HAS_ALTERNATIVE) => Library::WithAlternative,
        _ => Library::Other,
    }
}

/// Returns the action for a call, if the member is sick.
fn action(member: &Member, library: Library, asked: Asked) -> Action {
    member.leadership().sickness().map_or(Action::Keep, |sickness| decide(sickness, library, asked))
}

/// Returns the error that moves a call.
fn referral(member: &Member, sickness: Sickness, library: Library, asked: Asked) -> Status {
    let fault_time = election_timeout(member) * node::LASTING_TIMEOUTS + member.leadership().sickness_age();
    match connection(sickness, library, asked, fault_time < BALANCER_TIME) {
        Connection::Leave => grpc_status::SICK,
        Connection::Reopen => CUT_OFF,
        Connection::Keep => STILL_CUT_OFF,
    }
}

/// Returns whether a call that already waits may still be refused.
pub fn is_movable(method: Method, head: &Head, uses_gateway: bool) -> bool {
    let has_steps = matches!(method, Method::Lock | Method::ElectionCampaign);
    can_move(library_of(head, uses_gateway), Asked::Waiting { has_steps })
}

/// Returns a future that fails if another member should serve the request. Must be called before the request has any
/// effect.
#[inline]
pub fn refusal(
    call: &Call,
    request: &(impl prost::Message + 'static),
) -> Option<BoxFuture<'static, Result<(), Status>>> {
    let starting = || call.member.leadership().is_starting().then_some(Sickness::alone(Ailment::Starting));
    let sickness = call.member.leadership().sickness().or_else(starting)?;
    let request = needs_quorum(&call.head, request).then(|| request.encode_to_vec())?;
    refuse(call, sickness, &request)
}

#[cold]
fn refuse(call: &Call, sickness: Sickness, request: &[u8]) -> Option<BoxFuture<'static, Result<(), Status>>> {
    let library = library_of(&call.head, call.uses_gateway);
    let member = call.member.clone();
    // An entry is a little longer than its request.
    let asked = Asked::Request {
        is_small: request.len() < node::LARGE_BYTES / 2,
        is_unary: kind_of(&call.head) == Some(Kind::Unary),
    };

    let action = decide(sickness, library, asked);
    if action != Action::Keep
        && may_have_other_endpoint(&member, &call.head, (library, call.remote), call.deadline, request)
    {
        return Some(ready(Err(referral(&member, sickness, library, asked))).boxed());
    }

    // The client waits in parts, because its limited number of attempts must last until its deadline.
    let time_left =
        call.deadline.map_or(member.request_timeout(), |at| at.saturating_duration_since(Instant::now()));
    let time = (time_left / 3).max(election_timeout(&member) / 2);
    let part = async move {
        let recovered = member.wait_sends_clients_away(false);
        tokio::time::timeout(time, recovered).await.map_err(|_| grpc_status::SICK)
    };
    (action == Action::MoveInParts).then(|| part.boxed())
}

/// Holds back a call to a member that has found no quorum since its start, unless an operator needs it to find out why.
pub async fn wait_started(
    member: &Member,
    head: &Head,
    client: &Client,
    deadline: Option<Instant>,
) -> Result<(), Status> {
    use Method::{ClusterMemberList, MaintenanceHashKv, MaintenanceSnapshot, MaintenanceStatus};
    if !member.leadership().is_starting() {
        return Ok(());
    }

    let asked = match Method::of_path(path_of(head)) {
        Some(ClusterMemberList | MaintenanceHashKv | MaintenanceSnapshot | MaintenanceStatus) => {
            Asked::Inspection
        }
        _ => Asked::Leaderless,
    };

    let library = library_of(head, client.uses_gateway);
    let sickness = Sickness::alone(Ailment::Starting);
    let action = decide(sickness, library, asked);
    if action == Action::Admit {
        return Ok(());
    }
    if action != Action::Keep
        && may_have_other_endpoint(member, head, (library, client.remote), deadline, &[])
    {
        return Err(referral(member, sickness, library, asked));
    }

    let time_left = deadline.map(|at| at.saturating_duration_since(Instant::now()));
    let (time, status) = match action {
        Action::MoveInParts if kind_of(head) == Some(Kind::BidiStream) => {
            (election_timeout(member), STILL_CUT_OFF)
        }
        Action::MoveInParts => {
            ((time_left.unwrap_or(member.request_timeout()) / 3).max(election_timeout(member)), STILL_CUT_OFF)
        }
        _ => (time_left.unwrap_or(Duration::MAX), grpc_status::DEADLINE),
    };
    tokio::time::timeout(time, member.leadership().wait_started()).await.map_err(|_| status)
}

/// Reconsiders a call that fails its conditions. A client tries its other endpoints before it gets the error of a missing
/// leader.
#[cold]
pub fn not_admitted(
    member: &Member,
    head: &Head,
    client: &Client,
    deadline: Option<Instant>,
    unmet: Unmet,
) -> Result<(), Status> {
    let library = library_of(head, client.uses_gateway);
    let asked = match Method::of_path(path_of(head)) {
        Some(method @ (Method::Watch | Method::LeaseKeepAlive)) => {
            Asked::LeaderlessStream { is_watch: method == Method::Watch }
        }
        _ => Asked::Leaderless,
    };

    let action = match unmet {
        Unmet::Voter => return Err(grpc_status::NOT_FOR_LEARNER),
        Unmet::RightData => decide(Sickness::alone(Ailment::WrongData), library, asked),
        Unmet::Leader => action(member, library, asked),
    };

    match (action, asked) {
        (Action::Admit, _) => Ok(()),
        (Action::Refuse, _) if member.store().alarms().is_active(pb::AlarmType::Corrupt) => {
            Err(grpc_status::CORRUPT)
        }
        (Action::Refuse, _) => Err(grpc_status::WRONG_DATA),
        (Action::Move, Asked::Leaderless)
            if may_have_other_endpoint(member, head, (library, client.remote), deadline, &[]) =>
        {
            Err(grpc_status::SICK)
        }
        (Action::Move, Asked::LeaderlessStream { .. })
            if member.repetitions.refuses((client.remote, &head.path), None, 1) =>
        {
            Err(STILL_CUT_OFF)
        }
        _ => Err(grpc_status::NO_LEADER),
    }
}

/// Sends a read that has met damage to another member. A client that keeps coming back gets `failure` itself.
#[cold]
pub fn refer_unreadable(call: &Call, failure: Status) -> Status {
    let member = &call.member;
    // Locks and elections also read, but their earlier steps may have had an effect.
    let is_whole_call = matches!(
        Method::of_path(path_of(&call.head)),
        Some(Method::KvRange | Method::KvRangeStream | Method::KvTxn)
    );
    if !is_whole_call || member.is_only_voter() {
        return failure;
    }

    let library = library_of(&call.head, call.uses_gateway);
    let client = (library, call.remote);
    let moves = match library {
        // HTTP clients with several endpoints move on after the status 503.
        Library::Other if call.uses_gateway => member.has_intact_peer(),
        _ => may_have_other_endpoint(member, &call.head, client, call.deadline, failure.message.as_bytes()),
    };
    if !moves {
        return failure;
    }
    // A member with damage of its own probably has this value.
    let referral = if member.has_intact_peer() { Referral::OthersServe } else { Referral::KeepConnection };
    let message = format!("{}{failure}", refusal::UNREADABLE);
    Status { referral: Some(referral), ..Status::new(Code::Unavailable, message) }
}

fn kind_of(head: &Head) -> Option<Kind> {
    Method::of_path(path_of(head)).map(|method| method.info().kind)
}

fn election_timeout(member: &Member) -> Duration {
    Duration::from_millis(member.config().election_ms)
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
fn may_have_other_endpoint(
    member: &Member,
    head: &Head,
    (library, remote): (Library, Remote),
    deadline: Option<Instant>,
    request: &[u8],
) -> bool {
    let repetitions = &member.repetitions;
    match library {
        Library::Go if kind_of(head) != Some(Kind::ServerStream) => {
            repetitions.refuses((remote, &head.path, request), deadline, GO_REFUSALS_MAX)
        }
        // The only repetition comes on a new connection.
        Library::Go | Library::Java => {
            request.len() <= REPEATED_BYTES_MAX
                && repetitions.refuses((remote.ip(), &head.path, request), None, 1)
        }
        Library::WithAlternative => true,
        Library::Other => false,
    }
}

/// Returns the response for a failed call. A refusal gets the form after which the client repeats the call.
#[cold]
pub fn response(head: &Head, uses_gateway: bool, status: Status) -> StreamResponse {
    let others_serve = status.referral == Some(Referral::OthersServe);
    let redirect = if status.referral == Some(Referral::KeepConnection) {
        StreamResponse::Status
    } else {
        StreamResponse::Redirected
    };

    let Some(method) = status.referral.and_then(|_| Method::of_path(path_of(head))) else {
        return StreamResponse::Status(status);
    };
    match (library_of(head, uses_gateway), method.info().kind) {
        (Library::Other | Library::WithAlternative, _) => StreamResponse::Status(status),
        // Clients retry reads, watches and keep-alives after any error text, so these keep the text that explains the cause.
        (Library::Go, kind)
            if kind == Kind::BidiStream || matches!(method, Method::KvRange | Method::ClusterMemberList) =>
        {
            redirect(status)
        }
        (Library::Go, Kind::Unary) => redirect(NO_CONNECTION),
        (Library::Go | Library::Java, _) => StreamResponse::Refused { dismisses: others_serve },
    }
}

/// Returns whether a new stream is a watch that should try another endpoint.
pub fn refuses_watch(call: &Call) -> bool {
    let library = library_of(&call.head, call.uses_gateway);
    let asked = Asked::Watch { has_token: call.token().is_some() };
    action(&call.member, library, asked) == Action::Move
        && path_of(&call.head) == Method::Watch.info().path
        && may_have_other_endpoint(&call.member, &call.head, (library, call.remote), None, &[])
}

/// Returns a channel that tells whether a watch stream must end at its next progress notification, and requests that
/// notification. Returns `None` if the stream always stays.
pub fn watch_moves(call: &Call, stream: WatchSender) -> Option<watch::Receiver<bool>> {
    let library = library_of(&call.head, call.uses_gateway);
    let asked = Asked::Watch { has_token: call.token().is_some() };
    if !can_move(library, asked) {
        return None;
    }

    let member = call.member.clone();
    let (moves, receiver) = watch::channel(false);

    tokio::spawn(async move {
        let follow = async {
            loop {
                member.wait_sends_clients_away(false).await;
                moves.send_replace(false);
                member.wait_sends_clients_away(true).await;
                let recovered = member.wait_sends_clients_away(false);
                let lasts = tokio::time::timeout(election_timeout(&member) * STREAM_TIMEOUTS, recovered)
                    .await
                    .is_err();
                if lasts && action(&member, library, asked) == Action::Move {
                    moves.send_replace(true);
                    stream.progress();
                }
            }
        };
        tokio::select! {
            () = moves.closed() => {}
            () = follow => {}
        }
    });
    Some(receiver)
}

/// An attempt to renew leases.
#[derive(Clone, Copy)]
pub struct Renewal {
    /// Identifies the call by its client, its first lease and its deadline.
    hash: u64,
    first_arrival: Instant,
}

impl Renewal {
    /// Begins the attempt of a request that has just arrived.
    pub fn begin(call: &Call, first_lease: Option<i64>) -> Renewal {
        let repetitions = &call.member.repetitions;
        let hash = repetitions.hash((call.remote.ip(), first_lease), call.deadline);
        let earlier =
            call.member.leadership().sickness().and_then(|_| repetitions.take(hash, RENEWAL_PAUSE_MAX));
        Renewal { hash, first_arrival: earlier.unwrap_or_else(Instant::now) }
    }
}

/// Waits until a renewal should go to another member. It needs only the link to the leader.
pub async fn renewal_moves(call: &Call, renewal: Renewal) -> Status {
    tokio::select! {
        status = renewal_loses_link(call, renewal) => status,
        status = renewal_is_overdue(call, renewal) => status,
    }
}

async fn renewal_is_overdue(call: &Call, renewal: Renewal) -> Status {
    tokio::time::sleep(election_timeout(&call.member) * STREAM_TIMEOUTS).await;
    let asked = Asked::OverdueRenewal { has_token: call.token().is_some() };
    let mut changes = call.member.leadership().subscribe_sickness();
    loop {
        if let Some(status) = move_renewal(call, renewal, asked) {
            return status;
        }
        // The member owns the sender, so the wait cannot fail.
        let _ = changes.changed().await;
    }
}

async fn renewal_loses_link(call: &Call, renewal: Renewal) -> Status {
    let mut changes = call.member.leadership().subscribe_sickness();
    let ailment = changes.borrow().map(|sickness| sickness.ailment);
    if ailment == Some(Ailment::Link) {
        // The client may have come back, and a request can reach a known leader although the streams are stuck.
        tokio::time::sleep(election_timeout(&call.member) * STREAM_TIMEOUTS).await;
    }
    let moves = |sickness: Sickness| {
        let asked = Asked::WaitingRenewal { has_token: call.token().is_some(), was_well: ailment.is_none() };
        decide(sickness, library_of(&call.head, call.uses_gateway), asked) == Action::Move
    };
    // The member owns the sender, so the wait cannot fail.
    let _ = changes.wait_for(|now| now.is_some_and(moves)).await;
    match refuse_renewal(call, renewal) {
        Some(status) => status,
        None => std::future::pending().await,
    }
}

/// Returns the error that moves a renewal, if the link to the leader is down and the client can move. A renewal that
/// keeps coming back gets the error of Go etcd, after the same time. The next call has all that time again.
pub fn refuse_renewal(call: &Call, renewal: Renewal) -> Option<Status> {
    move_renewal(call, renewal, Asked::Renewal { has_token: call.token().is_some() })
}

fn move_renewal(call: &Call, renewal: Renewal, asked: Asked) -> Option<Status> {
    let member = &call.member;
    let sickness = member.leadership().sickness()?;
    let library = library_of(&call.head, call.uses_gateway);
    if decide(sickness, library, asked) != Action::Move {
        return None;
    }

    if renewal.first_arrival.elapsed() >= member.request_timeout() {
        return Some(if member.leadership().has_leader() {
            grpc_status::TIMEOUT
        } else {
            grpc_status::NO_LEADER
        });
    }
    member.repetitions.remember(renewal.hash, renewal.first_arrival);
    Some(referral(member, sickness, library, asked))
}

/// Returns a channel with the error for a stream of a member that stops, or whose data is wrong. It is cheaper to poll with
/// each message than the state that all streams share.
pub fn eviction(call: &Call) -> oneshot::Receiver<Status> {
    let member = call.member.clone();
    let (mut sender, receiver) = oneshot::channel();
    tokio::spawn(async move {
        let status = tokio::select! {
            () = sender.closed() => return,
            () = member.wait_wrong() => grpc_status::WRONG_DATA,
            () = member.wait_stopping() => grpc_status::STOPPED,
        };
        let _ = sender.send(status);
    });
    receiver
}
