//! The Cluster service: MemberAdd, MemberRemove, MemberUpdate, MemberPromote, MemberList.

use std::time::Duration;

use ::raft::{ConfChangeKind, MemberId};
use engine::grpc_status::{self, Status};
use engine::peer::normalized_urls;
use engine::peer::rpc_client::{self, RequestError};
use http::StatusCode;
use logging as log;
use proto::etcdserverpb as pb;
use store::Members;
use tokio::time::Instant;

use crate::member::Member;
use crate::rpc::Call;
use golang::hex;

/// A learner may be promoted when its log reaches this fraction of the leader's log.
const LEARNER_READY: f64 = 0.9;
/// Time for which a member must have been connected to count as healthy.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// Pause before the next attempt to reach the leader.
const LEADER_RETRY: Duration = Duration::from_millis(50);
/// Time in which a learner must complete a linearizable read, if a follower promotes it.
const LEARNER_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the members after all entries that are known to be committed. The leader holds back a change until it has
/// applied the previous one, so a check against an outdated list of members could permit the loss of the quorum.
async fn committed_members(member: &Member) -> Result<Members, Status> {
    let applied = member.applied().wait_for_index(member.leadership().commit_index());
    tokio::time::timeout(member.request_timeout(), applied).await.map_err(|_| grpc_status::TIMEOUT)?;
    Ok(Members::clone(&member.store().members()))
}

/// Cluster/MemberAdd.
pub async fn add(call: Call, request: pb::MemberAddRequest) -> Result<pb::MemberAddResponse, Status> {
    let mut urls = normalized_urls(&request.peer_ur_ls).ok_or(grpc_status::MEMBER_BAD_URLS)?;
    urls.sort();
    call.require_admin().await?;

    let member = &call.member;
    if member.config().strict_reconfig_check {
        let members = committed_members(member).await?;
        if !request.is_learner && !may_add_voter(&members) {
            log::warning!(
                "rejecting member add request; not enough healthy members",
                "local-member-id" = hex(member.id()),
                "requested-member-add" = urls.join(","),
                "error" = grpc_status::NOT_ENOUGH_STARTED.message.as_ref()
            );
            return Err(grpc_status::NOT_ENOUGH_STARTED);
        }
        if !connected_to_quorum(member, &members) {
            log::warning!(
                "rejecting member add request; local member has not been connected to majority peers, reconfigure breaks active quorum",
                "local-member-id" = hex(member.id()),
                "requested-member-add" = urls.join(","),
                "error" = grpc_status::UNHEALTHY.message.as_ref()
            );
            return Err(grpc_status::UNHEALTHY);
        }
    }

    let id = replica::bootstrap::member_id(&urls, "", Some(engine::unix_seconds()));
    let added = store::Member { id, peer_urls: urls, is_learner: request.is_learner, ..Default::default() };
    let members = member.propose_member(added.clone()).await?;
    Ok(pb::MemberAddResponse {
        header: member.bare_header(),
        member: Some(to_proto(&added)),
        members: list_to_proto(&members),
    })
}

/// Cluster/MemberRemove.
pub async fn remove(
    call: Call,
    request: pb::MemberRemoveRequest,
) -> Result<pb::MemberRemoveResponse, Status> {
    call.require_admin().await?;
    let member = &call.member;
    let members = committed_members(member).await?;
    let is_voter = members.list.get(&request.id).is_none_or(|m| !m.is_learner);

    if member.config().strict_reconfig_check && is_voter {
        if !may_remove_voter(&members, request.id) {
            log::warning!(
                "rejecting member remove request; not enough healthy members",
                "local-member-id" = hex(member.id()),
                "requested-member-remove-id" = hex(request.id),
                "error" = grpc_status::NOT_ENOUGH_STARTED.message.as_ref()
            );
            return Err(grpc_status::NOT_ENOUGH_STARTED);
        }
        if !has_quorum_without(member, &members, request.id) {
            log::warning!(
                "rejecting member remove request; local member has not been connected to all peers, reconfigure breaks active quorum",
                "local-member-id" = hex(member.id()),
                "requested-member-remove" = hex(request.id),
                "error" = grpc_status::UNHEALTHY.message.as_ref()
            );
            return Err(grpc_status::UNHEALTHY);
        }
    }

    let removed = members.list.get(&request.id).cloned();
    let members = member.propose_conf_change(ConfChangeKind::RemoveNode, request.id, Vec::new()).await?;
    if let Some(removed) = removed {
        log::info!(
            "removed member",
            "cluster-id" = hex(member.cluster_id()),
            "local-member-id" = hex(member.id()),
            "removed-remote-peer-id" = hex(removed.id),
            "removed-remote-peer-urls" = &removed.peer_urls,
            "removed-remote-peer-is-learner" = removed.is_learner
        );
    }
    Ok(pb::MemberRemoveResponse { header: member.bare_header(), members: list_to_proto(&members) })
}

/// Cluster/MemberUpdate.
pub async fn update(
    call: Call,
    request: pb::MemberUpdateRequest,
) -> Result<pb::MemberUpdateResponse, Status> {
    call.require_admin().await?;
    let is_known = call.member.store().members().list.contains_key(&request.id);
    // For an unknown member, the error is "member not found", whatever the URLs are.
    let urls = if is_known {
        normalized_urls(&request.peer_ur_ls).ok_or(grpc_status::MEMBER_BAD_URLS)?
    } else {
        request.peer_ur_ls
    };

    let updated = store::Member { id: request.id, peer_urls: urls, ..Default::default() };
    let member = &call.member;
    let members =
        member.propose_conf_change(ConfChangeKind::UpdateNode, request.id, updated.to_json()).await?;

    log::info!(
        "updated member",
        "cluster-id" = hex(member.cluster_id()),
        "local-member-id" = hex(member.id()),
        "updated-remote-peer-id" = hex(updated.id),
        "updated-remote-peer-urls" = &updated.peer_urls,
        "updated-remote-peer-is-learner" = members.iter().any(|m| m.id == updated.id && m.is_learner)
    );
    Ok(pb::MemberUpdateResponse { header: member.bare_header(), members: list_to_proto(&members) })
}

/// Cluster/MemberPromote.
pub async fn promote(
    call: Call,
    request: pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse, Status> {
    call.require_admin().await?;
    let member = &call.member;
    // The leader would not know a caller without a token: a certificate cannot be forwarded.
    let is_known_by_certificate = member.store().is_auth_enabled() && call.token().is_none();
    let members = match promote_local(member, request.id).await {
        Err(status) if status == grpc_status::NOT_LEADER && is_known_by_certificate => count_promotion(
            member,
            promote_learner(member, request.id, has_applied_all(member, request.id)).await,
        )?,
        Err(status) if status == grpc_status::NOT_LEADER => promote_at_leader(&call, request.id).await?,
        promoted => promoted?,
    };
    Ok(pb::MemberPromoteResponse { header: member.bare_header(), members: list_to_proto(&members) })
}

/// Promotes a learner. Fails unless this member is the leader, the only member that knows the learner's progress.
pub async fn promote_local(member: &Member, id: u64) -> Result<Vec<store::Member>, Status> {
    if !member.leadership().is_leader() {
        return Err(grpc_status::NOT_LEADER);
    }
    count_promotion(member, promote_learner(member, id, has_most_entries(member, id)).await)
}

fn count_promotion(
    member: &Member,
    promoted: Result<Vec<store::Member>, Status>,
) -> Result<Vec<store::Member>, Status> {
    match &promoted {
        Ok(_) => member.stats().metrics.etcd_server_learner_promote_successes.inc(),
        Err(status) => {
            member.stats().metrics.etcd_server_learner_promote_failures.with(&[promote_reason(status)]).inc()
        }
    }
    promoted
}

/// Returns the reason of a failed promotion for metrics, in the internal error texts of etcd.
fn promote_reason(status: &Status) -> &str {
    if *status == grpc_status::MEMBER_NOT_FOUND {
        "membership: ID not found"
    } else if *status == grpc_status::MEMBER_NOT_LEARNER {
        "membership: can only promote a learner member"
    } else {
        &status.message
    }
}

async fn promote_learner(
    member: &Member,
    id: u64,
    is_in_sync: impl Future<Output = Result<bool, Status>>,
) -> Result<Vec<store::Member>, Status> {
    check_learner_ready(member, id, is_in_sync).await?;
    let members = member.propose_promotion(id).await?;
    log::info!(
        "promote member",
        "cluster-id" = hex(member.cluster_id()),
        "local-member-id" = hex(member.id()),
        "promoted-member-id" = hex(id)
    );
    Ok(members)
}

/// Forwards a promotion to the leader, and retries until the request times out.
async fn promote_at_leader(call: &Call, id: u64) -> Result<Vec<store::Member>, Status> {
    let member = &call.member;
    let deadline = Instant::now() + member.request_timeout();
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(grpc_status::TIMEOUT);
        }
        if member.leadership().is_leader() {
            return promote_local(member, id).await;
        }
        if let Some(urls) = member.leader_urls() {
            match rpc_client::promote(member.peers().dialer(), &urls, id, call.token(), left).await {
                Ok(members) => return Ok(members),
                Err(RequestError::Refused(StatusCode::NOT_FOUND, _)) => {
                    return Err(grpc_status::MEMBER_NOT_FOUND);
                }
                Err(RequestError::Refused(StatusCode::PRECONDITION_FAILED, text)) => {
                    // Both refusals have the same HTTP status in etcd's protocol, so only the text tells them apart.
                    if text.contains(grpc_status::LEARNER_NOT_READY.message.as_ref()) {
                        return Err(grpc_status::LEARNER_NOT_READY);
                    }
                    return Err(grpc_status::MEMBER_NOT_LEARNER);
                }
                // The leader may have changed.
                Err(_) => {}
            }
        }
        tokio::time::sleep(LEADER_RETRY).await;
    }
}

/// Returns whether the learner has nearly all entries of this member, which must be the leader.
async fn has_most_entries(member: &Member, id: u64) -> Result<bool, Status> {
    let status = member.node_status().await?;
    let matched = |id: u64| status.peers.iter().find(|p| p.id.0 == id).map(|p| p.matched.0);
    let leader = matched(member.id()).unwrap_or(status.last_index.0).max(1);
    let learner = matched(id).ok_or(grpc_status::MEMBER_NOT_FOUND)?;
    Ok(learner as f64 >= LEARNER_READY * leader as f64)
}

/// Returns whether the learner can complete a linearizable read, which requires all committed entries. Members of
/// Balsa and of etcd do such a read before they tell whether the cluster is being downgraded.
async fn has_applied_all(member: &Member, id: u64) -> Result<bool, Status> {
    let urls = member.store().members().list.get(&id).ok_or(grpc_status::MEMBER_NOT_FOUND)?.peer_urls.clone();
    Ok(rpc_client::downgrade_enabled(member.peers().dialer(), &urls, LEARNER_READ_TIMEOUT).await.is_ok())
}

async fn check_learner_ready(
    member: &Member,
    id: u64,
    is_in_sync: impl Future<Output = Result<bool, Status>>,
) -> Result<(), Status> {
    let members = member.store().members();
    match members.list.get(&id) {
        None => return Err(grpc_status::MEMBER_NOT_FOUND),
        Some(m) if !m.is_learner => return Err(grpc_status::MEMBER_NOT_LEARNER),
        Some(_) => {}
    }

    if !is_in_sync.await? {
        return Err(grpc_status::LEARNER_NOT_READY);
    }

    let started = members.list.values().filter(|m| !m.is_learner && m.is_started()).count() + 1;
    let voters = members.voters().count() + 1;
    let quorum = voters / 2 + 1;
    if member.config().strict_reconfig_check && started < quorum {
        return Err(grpc_status::NOT_ENOUGH_STARTED);
    }
    Ok(())
}

/// Cluster/MemberList.
pub async fn list(call: Call, request: pb::MemberListRequest) -> Result<pb::MemberListResponse, Status> {
    call.user().await?;
    if request.linearizable {
        call.member.linearize().await?;
    }
    let members = call.member.store().members();
    Ok(pb::MemberListResponse {
        header: call.member.bare_header(),
        members: members.list.values().map(to_proto).collect(),
    })
}

/// Returns whether the started voters form a quorum after another voter is added. A single started voter may always add
/// one.
fn may_add_voter(members: &Members) -> bool {
    let voters: Vec<_> = members.list.values().filter(|m| !m.is_learner).collect();
    let started = voters.iter().filter(|m| m.is_started()).count();
    (started == 1 && voters.len() == 1) || started > voters.len().div_ceil(2)
}

/// Returns whether the started voters form a quorum after voter `id` is removed.
fn may_remove_voter(members: &Members, id: u64) -> bool {
    let rest: Vec<_> = members.list.values().filter(|m| !m.is_learner && m.id != id).collect();
    let started = rest.iter().filter(|m| m.is_started()).count();
    !rest.is_empty() && started > rest.len() / 2
}

/// Returns whether this member is connected to enough voters for a quorum of the cluster with the new member, even if
/// the new member does not start. Only connections that have existed for [`HEALTH_INTERVAL`] count.
fn connected_to_quorum(member: &Member, members: &Members) -> bool {
    let voters = members.voters().count();
    voters == 1 || count_connected_voters(member, members, HEALTH_INTERVAL) > voters.div_ceil(2)
}

/// Returns whether this member stays connected to a quorum without voter `id`. An inactive voter may always be removed.
fn has_quorum_without(member: &Member, members: &Members, id: u64) -> bool {
    let is_active = id == member.id() || member.peers().active_since(MemberId(id)).is_some();
    let rest = members.voters().count().saturating_sub(1);
    !is_active || count_connected_voters(member, members, HEALTH_INTERVAL).saturating_sub(1) > rest / 2
}

/// Counts the voters, including this member, that have been connected for `at_least`.
fn count_connected_voters(member: &Member, members: &Members, at_least: Duration) -> usize {
    let since = |id: u64| member.peers().active_since(MemberId(id));
    let is_stable = |id: u64| id == member.id() || since(id).is_some_and(|since| since.elapsed() >= at_least);
    members.voters().filter(|voter| is_stable(*voter)).count()
}

/// Converts a member to its API message.
pub fn to_proto(member: &store::Member) -> pb::Member {
    pb::Member {
        id: member.id,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}

fn list_to_proto(members: &[store::Member]) -> Vec<pb::Member> {
    members.iter().map(to_proto).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(started: &[bool]) -> Members {
        let member = |(at, started): (usize, &bool)| {
            let id = at as u64 + 1;
            let name = if *started { "n".to_owned() } else { String::new() };
            (id, store::Member { id, name, ..Default::default() })
        };
        Members { list: started.iter().enumerate().map(member).collect(), ..Default::default() }
    }

    #[test]
    fn voter_is_added_only_while_enough_have_started() {
        assert!(may_add_voter(&members(&[true])));
        assert!(!may_add_voter(&members(&[true, false])));
        assert!(may_add_voter(&members(&[true, true])));
        assert!(may_add_voter(&members(&[true, true, true])));
        assert!(!may_add_voter(&members(&[true, true, false])));
    }

    #[test]
    fn last_voter_and_needed_voter_are_not_removed() {
        assert!(!may_remove_voter(&members(&[true]), 1));
        assert!(may_remove_voter(&members(&[true, true, true]), 3));
        assert!(!may_remove_voter(&members(&[true, true, false, false]), 1));
    }
}
