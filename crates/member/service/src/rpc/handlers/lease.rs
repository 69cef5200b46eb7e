//! The Lease service: LeaseGrant, LeaseRevoke, LeaseTimeToLive and LeaseLeases. LeaseKeepAlive has its own module.

use std::time::Duration;

use engine::Field;
use engine::grpc_status::{self, OrStatus, Status};
use engine::peer::rpc_client;
use engine::thread::background::Cancellation;
use grpc::message::Message;
use proto::etcdserverpb as pb;
use store::Response;
use tokio::time::Instant;

use crate::leases::RETRY_PAUSE;
use crate::member::Member;
use crate::rpc::Call;

/// Estimated memory for listing one lease.
const LISTED_LEASE_BYTES: usize = 32;
/// Estimated memory for listing one key of a lease.
const LISTED_KEY_BYTES: usize = 256;

/// Lease/LeaseGrant.
pub async fn grant(call: Call, mut request: pb::LeaseGrantRequest) -> Result<pb::LeaseGrantResponse, Status> {
    let auth_info = call.user().await?;
    crate::rpc::steps::space::check_quota(&call.member, &auth_info, &request).await?;
    while request.id == 0 {
        request.id = (call.member.next_id() & (i64::MAX as u64)) as i64;
    }
    match call.write(&call.span.child(&request), &auth_info, Field::LeaseGrant, &request, 0).await? {
        Response::LeaseGrant(mut response) => {
            call.member.fill_header(&mut response.header);
            Ok(response)
        }
        _ => Err(grpc_status::UNEXPECTED_RESULT),
    }
}

/// Lease/LeaseRevoke.
pub async fn revoke(call: Call, request: pb::LeaseRevokeRequest) -> Result<pb::LeaseRevokeResponse, Status> {
    let span = call.span.child(&request);
    let auth_info = call.user().await?;
    call.check_for_older_members(&auth_info, |permission| permission.lease_keys_write(request.id)).await?;
    let revoked = call.write(&span, &auth_info, Field::LeaseRevoke, &request, 0).await;
    if matches!(&revoked, Err(status) if *status == grpc_status::LEASE_NOT_FOUND) {
        call.audited.set_deleted_keys(&[]);
    }
    match revoked? {
        Response::LeaseRevoke(mut response, keys) => {
            call.audited.set_deleted_keys(&keys.sample);
            call.meter.count_keys(keys.count as u64);
            call.member.fill_header(&mut response.header);
            Ok(response)
        }
        _ => Err(grpc_status::UNEXPECTED_RESULT),
    }
}

fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Waits before the next attempt. Returns an error after the deadline.
pub async fn wait_for_retry(member: &Member, deadline: Instant) -> Result<(), Status> {
    if member.is_stopping() {
        return Err(grpc_status::STOPPED);
    }
    if Instant::now() >= deadline {
        return Err(if member.leadership().has_leader() {
            grpc_status::TIMEOUT
        } else {
            grpc_status::NO_LEADER
        });
    }
    tokio::time::sleep(RETRY_PAUSE).await;
    Ok(())
}

/// Lease/LeaseTimeToLive.
pub async fn time_to_live(call: Call, request: pb::LeaseTimeToLiveRequest) -> Result<Message, Status> {
    let member = &call.member;
    let auth_info = call.user().await?;

    let mut memory = None;
    if request.keys {
        member
            .store()
            .check(auth_info.identity(), |permission| permission.lease_keys_read([request.id]))
            .or_status()?;
        memory = call.reserve(member.store().lease_key_count(request.id) * LISTED_KEY_BYTES).await;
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
            rpc_client::time_to_live(member.forwarder.dialer(), &urls, request, time_left(deadline)).await
        };
        let forwarded = tokio::select! {
            forwarded = member.forwarder.ask(ask) => forwarded,
            () = member.wait_call_moves() => return Err(grpc_status::SICK),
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
        if status != grpc_status::LEADER_CHANGED || Instant::now() >= deadline {
            return Err(status);
        }
    }
    member.fill_header(&mut response.header);

    let store = member.store().clone();
    let audited = call.audited.clone();
    let checked = move |_: &Cancellation| {
        audited.set_listed_keys(&response.keys);
        store.check(auth_info.identity(), |permission| permission.keys_read(&response.keys)).or_status()?;
        Ok::<_, Status>(Message::of(&response))
    };
    Ok(call.long_read(checked).await??.holding(memory))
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

    let memory = call.reserve(member.store().lease_count() * LISTED_LEASE_BYTES).await;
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
    Ok(call.long_read(list).await??.holding(memory))
}
