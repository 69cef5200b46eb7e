//! The Lease service: LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive, LeaseLeases.

use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use engine::Field;
use engine::peer::rpc_client;
use engine::status::{self, OrStatus, Status};
use engine::thread::background::Cancellation;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use grpc::frame::{self, Messages};
use grpc::response_body::{Batch, Message};
use prost::Message as _;
use proto::etcdserverpb as pb;
use replica::Confirmation;
use store::Response;
use store::lease::Renewal;
use tokio::time::Instant;

use super::Call;
use super::fields::{self, Part};
use crate::member::Member;

/// Pause before the next attempt to reach the leader.
const RETRY: Duration = Duration::from_millis(50);
/// Maximum number of keep-alive responses that are sent together.
const KEEP_ALIVES_MAX: usize = 512;
/// Size from which no further keep-alives of a stream are taken together. A request can be padded with unknown fields.
const KEEP_ALIVES_BYTES_MAX: usize = 16 << 10;
/// Number of keep-alives of a stream that a follower forwards at a time: as many as it keeps idle connections.
const FORWARDED_MAX: usize = 4;

/// Lease/LeaseGrant.
pub async fn grant(call: Call, mut request: pb::LeaseGrantRequest) -> Result<pb::LeaseGrantResponse, Status> {
    let auth_info = call.user().await?;
    super::kv::check_quota(&call.member, store::quota::lease_grant_cost(), &auth_info, |permission| {
        permission.user()
    })
    .await?;
    while request.id == 0 {
        request.id = (call.member.next_id() & (i64::MAX as u64)) as i64;
    }
    match call.write(&call.span.child(&request), &auth_info, Field::LeaseGrant, &request, 0).await? {
        Response::LeaseGrant(mut response) => {
            call.member.fill_header(&mut response.header);
            Ok(response)
        }
        _ => Err(status::UNEXPECTED_RESULT),
    }
}

/// Lease/LeaseRevoke.
pub async fn revoke(call: Call, request: pb::LeaseRevokeRequest) -> Result<pb::LeaseRevokeResponse, Status> {
    let span = call.span.child(&request);
    let auth_info = call.user().await?;
    let revoked = call.write(&span, &auth_info, Field::LeaseRevoke, &request, 0).await;
    if matches!(&revoked, Err(status) if *status == status::LEASE_NOT_FOUND) {
        call.audited.set_deleted_keys(&[]);
    }
    match revoked? {
        Response::LeaseRevoke(mut response, keys) => {
            call.audited.set_deleted_keys(&keys);
            call.meter.count_keys(keys.len() as u64);
            call.member.fill_header(&mut response.header);
            Ok(response)
        }
        _ => Err(status::UNEXPECTED_RESULT),
    }
}

/// Lease/LeaseKeepAlive: sends a response for each request. Requests that arrive together are answered together.
pub fn keep_alive(
    call: Call,
    mut messages: Messages,
) -> impl FnMut(&mut Context<'_>) -> Poll<Option<Result<Message, Status>>> + Send + 'static {
    // `pending` are renewals in progress. `ended` holds back the end of the stream, with its error if there is one,
    // until all earlier responses are sent.
    let mut pending: Option<Renewals> = None;
    let mut ended: Option<Option<Status>> = None;
    move |cx| {
        let mut responses = Batch::default();
        while responses.len() < KEEP_ALIVES_MAX && ended.is_none() {
            let next = match &mut pending {
                Some(renewals) => match renewals.poll_next_unpin(cx) {
                    Poll::Ready(None) => {
                        pending = None;
                        continue;
                    }
                    Poll::Ready(Some(next)) => Poll::Ready(next),
                    Poll::Pending => Poll::Pending,
                },
                None => match messages.poll_next(cx) {
                    Poll::Pending => Poll::Pending,
                    Poll::Ready(received) => match renew_alone(&call, &received) {
                        Some(response) => Poll::Ready(Ok(Some(response))),
                        None => {
                            pending =
                                Some(renew_all(call.clone(), take_arrived(received, &mut messages, cx)));
                            continue;
                        }
                    },
                },
            };
            match next {
                Poll::Pending if responses.is_empty() => return Poll::Pending,
                Poll::Pending => break,
                Poll::Ready(Ok(Some(response))) => {
                    let len = response.encoded_len();
                    responses.add(len, |out| response.encode_raw(out), &[]);
                }
                Poll::Ready(end) => ended = Some(end.err()),
            }
        }
        Poll::Ready(match ended.take_if(|_| responses.is_empty()) {
            Some(end) => end.map(Err),
            None => Some(Ok(Message::Batch(responses))),
        })
    }
}

fn log_receive_error(member: &Member, status: Status) -> Status {
    super::log_receive_error(member, &status, "lease-keepalive");
    status
}

/// A message of a stream, its end, or its error.
type Next<T> = Result<Option<T>, Status>;
type Renewals = BoxStream<'static, Next<pb::LeaseKeepAliveResponse>>;

/// Renews a lease at once, if this is the only member and no permission has to be checked.
fn renew_alone(call: &Call, received: &Next<Bytes>) -> Option<pb::LeaseKeepAliveResponse> {
    let (member, bytes) = (&call.member, received.as_ref().ok()?.as_ref()?);
    if !member.leadership().allows_local_reads(member.applied().index())
        || member.store().is_auth_enabled()
        || !fields::is_quick_to_decode(Part::Plain, bytes)
    {
        return None;
    }
    let request: pb::LeaseKeepAliveRequest = frame::decode_streamed(bytes).ok()?;
    // The header is filled before the renewal, because its revision must not be newer than the state that the renewal
    // has seen.
    let header = member.header();
    let ttl = renewed_ttl(member, &member.leases().renew(request.id, Confirmation::Applied)?)?;
    drop(call.span.child(&request));
    Some(pb::LeaseKeepAliveResponse { header, id: request.id, ttl })
}

/// Returns `first` and the requests that have arrived with it.
fn take_arrived(first: Next<Bytes>, messages: &mut Messages, cx: &mut Context<'_>) -> Vec<Next<Bytes>> {
    let (mut arrived, mut bytes) = (vec![first], 0);
    while let Some(Ok(Some(last))) = arrived.last() {
        bytes += last.len();
        if arrived.len() == KEEP_ALIVES_MAX || bytes >= KEEP_ALIVES_BYTES_MAX {
            break;
        }
        let Poll::Ready(next) = messages.poll_next(cx) else { break };
        arrived.push(next);
    }
    arrived
}

/// Answers requests in order. On the leader, one round of heartbeats confirms all of them.
fn renew_all(call: Call, requests: Vec<Next<Bytes>>) -> Renewals {
    let renewals = async move {
        let has_request = matches!(requests.first(), Some(Ok(Some(_))));
        let confirmation = if has_request { call.member.ask_quorum().await } else { Ok(None) };
        let answer = move |request| check_and_renew(call.clone(), request, confirmation.clone());
        stream::iter(requests).map(answer).buffered(FORWARDED_MAX)
    };
    renewals.flatten_stream().boxed()
}

/// Checks the permissions for a renewal, and renews the lease on the leader.
async fn check_and_renew(
    call: Call,
    received: Next<Bytes>,
    confirmation: Result<Option<Confirmation>, Status>,
) -> Next<pb::LeaseKeepAliveResponse> {
    let member = &call.member;
    let failed = |status| log_receive_error(member, status);
    let Some(bytes) = received.map_err(failed)? else { return Ok(None) };
    let request: pb::LeaseKeepAliveRequest = call.decode_streamed(bytes).await.map_err(failed)?;
    let (_span, header, id) = (call.span.child(&request), member.header(), request.id);
    let auth_info = call.user().await?;
    member.store().check(auth_info.identity(), |permission| permission.lease_keys_write(id)).or_status()?;
    let ttl = tokio::select! {
        biased;
        ttl = renew(&call, id, confirmation?) => ttl?,
        status = super::steer::renewal_moves(&call) => return Err(status),
    };
    Ok(Some(pb::LeaseKeepAliveResponse { header, id, ttl }))
}

/// Renews a lease on the leader. Returns the new TTL in seconds, or 0 if the lease does not exist.
async fn renew(call: &Call, id: i64, mut confirmation: Option<Confirmation>) -> Result<i64, Status> {
    let member = &call.member;
    let deadline = Instant::now() + member.request_timeout();
    loop {
        if let LocalRenewal::Ttl(ttl) = renew_local(member, id, confirmation.take()).await? {
            return Ok(ttl);
        }
        let ask = |urls: Vec<String>| async move {
            rpc_client::renew(member.peers().dialer(), &urls, id, time_left(deadline)).await
        };
        if let Some(Ok(renewed)) = Box::pin(forward(member, ask)).await {
            return Ok(renewed.unwrap_or(0));
        }
        wait_for_retry(member, deadline).await?;
        super::steer::refuse_renewal(call).map_or(Ok(()), Err)?;
    }
}

/// Sends a request to the peer URLs of the leader. Gives up when another member leads, because the former one may hang.
/// Losing sight of the leader is no reason: on a lossy link, the request may get through before the heartbeats.
async fn forward<F: Future>(member: &Member, ask: impl FnOnce(Vec<String>) -> F) -> Option<F::Output> {
    let mut changes = member.leadership().subscribe();
    let asked = changes.borrow().leader;
    let response = ask(member.leader_urls()?);
    tokio::select! {
        response = response => Some(response),
        _ = changes.wait_for(|now| !now.leader.is_none() && now.leader != asked) => None,
    }
}

/// The result of a renewal on this member.
pub enum LocalRenewal {
    /// The new TTL in seconds, or 0 if the lease does not exist.
    Ttl(i64),
    /// This member is not the leader.
    NotPrimary,
}

/// Renews a lease if this member is the leader. Does a linearizable read unless `confirmation` is enough.
pub async fn renew_local(
    member: &Member,
    id: i64,
    mut confirmation: Option<Confirmation>,
) -> Result<LocalRenewal, Status> {
    let deadline = Instant::now() + member.request_timeout();
    while Instant::now() < deadline {
        let Some(renewal) = confirmation.take().and_then(|confirmed| member.leases().renew(id, confirmed))
        else {
            if !member.linearize_as_leader().await? {
                return Ok(LocalRenewal::NotPrimary);
            }
            confirmation = Some(Confirmation::Applied);
            continue;
        };
        if let Some(ttl) = renewed_ttl(member, &renewal) {
            return Ok(LocalRenewal::Ttl(ttl));
        }
        match renewal {
            Renewal::Renewed { .. } | Renewal::NotFound => {}
            Renewal::Expired => member.leases().wait_for_revocation(RETRY).await,
            Renewal::ClearCheckpointFirst => clear_checkpoint(member, id).await?,
            Renewal::NotPrimary => return Ok(LocalRenewal::NotPrimary),
        }
    }
    Err(status::TIMEOUT)
}

/// Returns the TTL, or `None` if the renewal has to be repeated.
fn renewed_ttl(member: &Member, renewal: &Renewal) -> Option<i64> {
    match renewal {
        Renewal::Renewed { ttl } => {
            member.stats().metrics.etcd_debugging_lease_renewed_total.inc();
            Some(*ttl)
        }
        Renewal::NotFound => Some(0),
        Renewal::Expired | Renewal::ClearCheckpointFirst | Renewal::NotPrimary => None,
    }
}

fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Waits before the next attempt. Returns an error after the deadline.
async fn wait_for_retry(member: &Member, deadline: Instant) -> Result<(), Status> {
    if member.is_stopping() {
        return Err(status::STOPPED);
    }
    if Instant::now() >= deadline {
        return Err(if member.leadership().has_leader() { status::TIMEOUT } else { status::NO_LEADER });
    }
    tokio::time::sleep(RETRY).await;
    Ok(())
}

async fn clear_checkpoint(member: &Member, id: i64) -> Result<(), Status> {
    let request = replica::clear_checkpoint_request(id);
    member.propose(&Default::default(), Field::LeaseCheckpoint, &request).await.map(|_| ())
}

/// Lease/LeaseTimeToLive.
pub async fn time_to_live(call: Call, request: pb::LeaseTimeToLiveRequest) -> Result<Message, Status> {
    let member = &call.member;
    let auth_info = call.user().await?;
    if request.keys {
        member
            .store()
            .check(auth_info.identity(), |permission| permission.lease_keys_read([request.id]))
            .or_status()?;
    }
    let deadline = Instant::now() + member.request_timeout();
    let mut response = loop {
        if member.linearize_as_leader().await? {
            let local = if request.keys {
                let member = member.clone();
                call.long_read(move |_| local_time_to_live(&member, &request)).await?
            } else {
                local_time_to_live(member, &request)
            };
            if let Some(response) = local {
                break response;
            }
        }
        let ask = |urls: Vec<String>| async move {
            rpc_client::time_to_live(member.peers().dialer(), &urls, request, time_left(deadline)).await
        };
        let forwarded = tokio::select! {
            forwarded = forward(member, ask) => forwarded,
            () = member.wait_call_moves() => return Err(status::SICK),
        };
        if let Some(Ok(found)) = forwarded {
            break found.unwrap_or_else(|| lease_not_found(&request));
        }
        wait_for_retry(member, deadline).await?;
    };
    response.header = None;
    if !request.keys {
        member.fill_header(&mut response.header);
        return Ok(Message::of(&response));
    }
    // The leader may have applied keys and permission changes that this member did not know when it checked the lease.
    while let Err(status) = member.linearize().await {
        if status != status::LEADER_CHANGED || Instant::now() >= deadline {
            return Err(status);
        }
    }
    member.fill_header(&mut response.header);
    let (store, audited) = (member.store().clone(), call.audited.clone());
    let checked = move |_: &Cancellation| {
        audited.set_listed_keys(&response.keys);
        store.check(auth_info.identity(), |permission| permission.keys_read(&response.keys)).or_status()?;
        Ok::<_, Status>(Message::of(&response))
    };
    call.long_read(checked).await?
}

fn lease_not_found(request: &pb::LeaseTimeToLiveRequest) -> pb::LeaseTimeToLiveResponse {
    pb::LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..Default::default() }
}

/// Returns the remaining TTL of a lease from the timers of this member, or `None` if they do not run.
pub fn local_time_to_live(
    member: &Member,
    request: &pb::LeaseTimeToLiveRequest,
) -> Option<pb::LeaseTimeToLiveResponse> {
    let mut response = lease_not_found(request);
    if let Some(left) = member.leases().time_to_live(request.id)? {
        response.ttl = left.remaining;
        response.granted_ttl = left.granted;
        if request.keys {
            response.keys = member.store().lease_keys(request.id);
        }
    }
    Some(response)
}

/// Lease/LeaseLeases.
pub async fn leases(call: Call, _: pb::LeaseLeasesRequest) -> Result<Message, Status> {
    let auth_info = call.user().await?;
    let member = call.member.clone();
    if member.leadership().is_leader() {
        member.linearize().await?;
    }
    let list = move |_: &Cancellation| {
        let mut ids = member.leases().ids_by_remaining_ttl();
        if ids.is_empty() {
            ids = member.store().leases().iter().map(|lease| lease.id).collect();
        }
        member
            .store()
            .check(auth_info.identity(), |permission| permission.lease_keys_read(ids.iter().copied()))
            .or_status()?;
        let leases = ids.into_iter().map(|id| pb::LeaseStatus { id }).collect();
        Ok::<_, Status>(Message::of(&pb::LeaseLeasesResponse { header: member.header(), leases }))
    };
    call.long_read(list).await?
}
