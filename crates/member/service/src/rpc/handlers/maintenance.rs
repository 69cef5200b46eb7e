//! The Maintenance service: Alarm, Status, Defragment, Hash, HashKV, Snapshot, MoveLeader, Downgrade.

use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::{DefragmentError, SnapshotSource};
use bytes::{Bytes, BytesMut};
use engine::Field;
use engine::copy::{CopyError, PinnedCopy};
use engine::copy_slots::Transfer;
use engine::grpc_status::{self, OrStatus, Status};
use engine::thread::background::Cancellation;
use grpc::message::{Batch, Message};
use logging as log;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::membershippb as mpb;
use sha2::{Digest, Sha256};
use store::{Response, Version};

use crate::member::Member;
use crate::rpc::{Call, Sink};

/// Size of the database chunk in a snapshot response, in bytes.
const SNAPSHOT_CHUNK: usize = 32 * 1024;
/// Pause before a defragmentation is repeated once, so that the read which has pinned its pages can end.
const PINNED_WAIT: Duration = Duration::from_secs(2);
/// How often a download of a snapshot is checked for the pages that it pins.
const QUOTA_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maintenance/Alarm.
pub async fn alarm(call: Call, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, Status> {
    let auth_info = call.authorize(|permission| permission.alarm(&request)).await?;
    match call.member.propose_in(&call.span, &auth_info, Field::Alarm, &request).await? {
        Response::Alarm(mut response) => {
            call.member.fill_header(&mut response.header);
            Ok(response)
        }
        _ => Err(grpc_status::UNEXPECTED_RESULT),
    }
}

/// Maintenance/Status.
pub async fn status(call: Call) -> Result<pb::StatusResponse, Status> {
    let auth_info = call.user().await?;
    let member = &call.member;
    let soft = member.leadership().soft_state();
    let members = member.store().members();

    let mut errors = Vec::new();
    if soft.leader.is_none() {
        errors.push(grpc_status::NO_LEADER.message.into_owned());
    }
    errors.extend(member.store().alarms().list(pb::AlarmType::None.into()).iter().map(alarm_text));
    let data_status = member.database().data_status();
    if data_status.is_damaged() {
        errors.push("data is damaged".to_owned());
    }
    if data_status.is_disputed() {
        errors.push("data is disputed".to_owned());
    }
    if data_status.is_damaged() {
        let values = member.store().kv().damaged_values();
        let visible = values.iter().filter(|value| call.may_read(&auth_info, &value.key));
        errors.extend(visible.map(store::describe_damaged_value));
    }

    let (size, in_use) = member.store().reported_sizes();
    Ok(pb::StatusResponse {
        header: member.header(),
        version: member.version().to_owned(),
        db_size: as_i64(size),
        leader: soft.leader.0,
        raft_index: member.leadership().commit_index(),
        raft_term: member.applied().term(),
        raft_applied_index: member.applied().index(),
        errors,
        db_size_in_use: as_i64(in_use),
        is_learner: member.is_learner(),
        storage_version: member.store().storage_version().map(|v| v.to_string()).unwrap_or_default(),
        db_size_quota: quota(member),
        downgrade_info: Some(pb::DowngradeInfo {
            enabled: members.downgrade.enabled,
            target_version: members.downgrade.target_version.clone(),
        }),
    })
}

/// Returns the quota as reported by Status.
pub fn quota(member: &Member) -> i64 {
    member.store().quota_bytes().map_or(0, as_i64)
}

fn as_i64(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

fn alarm_text(alarm: &pb::AlarmMember) -> String {
    format!("memberID:{} alarm:{}", alarm.member_id, alarm.alarm().as_str_name())
}

/// Maintenance/Defragment: moves pages in small steps as part of normal commits, and responds after the last step.
pub async fn defragment(call: Call, _: pb::DefragmentRequest) -> Result<pb::DefragmentResponse, Status> {
    call.require_admin().await?;
    // The defragmentation continues if the client leaves, and so does the task that reports it.
    tokio::spawn(run_defragmentation(call.member)).await.map_err(|_| grpc_status::STOPPED)??;
    Ok(pb::DefragmentResponse { header: None })
}

/// Limit on the passes for pages that a compaction or a reader has freed during a defragmentation.
const FURTHER_PASSES_MAX: u32 = 5;

/// Returns whether the file exceeds the quota, although at most half of it is in use.
async fn is_needlessly_full(member: &Member) -> Result<bool, Status> {
    let store = member.store();
    if store.quota_bytes().is_none_or(|quota| store.size_bytes() < quota) {
        return Ok(false);
    }
    member.flush().await?;
    Ok(store.size_in_use_bytes() <= store.size_bytes() / 2)
}

async fn run_defragmentation(member: Arc<Member>) -> Result<(), Status> {
    let _running = member.begin_defragment();
    let start = Instant::now();
    let before = member.store().size_bytes();
    let in_use_before = member.store().size_in_use_bytes();
    let path = log::Value::text(member.config().db_path().display());

    log::info!("starting defragment");
    log::info!(
        "defragmenting",
        "path" = path.clone(),
        "current-db-size-bytes" = before,
        "current-db-size" = golang::size(before),
        "current-db-size-in-use-bytes" = in_use_before,
        "current-db-size-in-use" = golang::size(in_use_before)
    );

    member.finish_compaction().await?;
    let mut result = member.defragment().await?;
    if result == Err(DefragmentError::Pinned) {
        tokio::time::sleep(PINNED_WAIT).await;
        result = member.defragment().await?;
    }
    for _ in 0..FURTHER_PASSES_MAX {
        if result.is_err() || !is_needlessly_full(&member).await? {
            break;
        }
        result = member.defragment().await?;
    }
    if let Err(error) = result {
        log::warning!("failed to defragment", "error" = error.to_string());
        return Err(Status::unknown(error.to_string()));
    }

    let after = member.store().size_bytes();
    let in_use = member.store().size_in_use_bytes();
    log::info!(
        "finished defragmenting directory",
        "path" = path,
        "current-db-size-bytes-diff" = as_i64(after) - as_i64(before),
        "current-db-size-bytes" = after,
        "current-db-size" = golang::size(after),
        "current-db-size-in-use-bytes-diff" = as_i64(in_use) - as_i64(in_use_before),
        "current-db-size-in-use-bytes" = in_use,
        "current-db-size-in-use" = golang::size(in_use),
        "took" = start.elapsed()
    );
    log::info!("finished defragment");
    member.stats().metrics.etcd_disk_backend_defrag_duration_seconds.observe_time(start.elapsed());
    Ok(())
}

/// Maintenance/Hash.
pub async fn hash(call: Call, _: pb::HashRequest) -> Result<pb::HashResponse, Status> {
    call.require_admin().await?;
    call.member.catch_up_as_leader().await?;
    call.member.flush().await?;
    let kv = call.member.store().kv().clone();
    let start = Instant::now();
    let background = call.member.background();
    let hashed = background.run_for(Some(call.remote), &background.hashes, move |_| kv.hash()).await;
    let hash = hashed.ok_or(grpc_status::STOPPED)?.or_status()?;
    call.member.stats().metrics.etcd_mvcc_hash_duration_seconds.observe_time(start.elapsed());
    Ok(pb::HashResponse { header: call.member.header(), hash })
}

/// Maintenance/HashKV.
pub async fn hash_kv(call: Call, request: pb::HashKvRequest) -> Result<pb::HashKvResponse, Status> {
    call.require_admin().await?;
    call.member.catch_up_as_leader().await?;
    let kv = call.member.store().kv().clone();
    let start = Instant::now();
    let background = call.member.background();
    let hash = move |_: &Cancellation| kv.hash_kv(request.revision);
    let hashed = background.run_for(Some(call.remote), &background.hashes, hash).await;
    let found = hashed.ok_or(grpc_status::STOPPED)?.or_status()?;
    call.member.stats().metrics.etcd_mvcc_hash_rev_duration_seconds.observe_time(start.elapsed());
    let header = call.member.header_at(found.revision);
    Ok(pb::HashKvResponse {
        header,
        hash: found.hash,
        compact_revision: found.compact_revision,
        hash_revision: found.hash_revision,
    })
}

/// Maintenance/Snapshot: sends the current database, followed by its SHA-256. The pages of the snapshot cannot be
/// reused during the download. A slow download is therefore canceled when another client needs its slot, or when the
/// database approaches its quota.
pub async fn snapshot(call: Call, _: pb::SnapshotRequest, sink: Sink) -> Result<(), Status> {
    let auth_info = call.require_admin().await?;
    let member = &call.member;
    let caller = member.store().begin_admin_session(auth_info.identity()).or_status()?;
    let check_permission = || -> Result<(), Status> {
        member.store().check_session(&caller, |permission| permission.admin()).or_status()
    };

    let transfer = member
        .snapshots
        .begin()
        .ok_or_else(|| member.stats().overloaded(engine::request_limits::SNAPSHOTS))?;
    member.catch_up_as_leader().await?;
    let copy = member.pin_copy().await?;
    let source = copy.source();
    let version = member.store().storage_version().map(|v| v.to_string()).unwrap_or_default();

    let start = Instant::now();
    let total = source.len();
    let size = golang::size(source.len());
    log::info!(
        "sending database snapshot to client",
        "total-bytes" = total,
        "size" = size.clone(),
        "storage-version" = version.clone()
    );

    tokio::select! {
        sent = send_database(member, &copy, &version, &sink, &transfer, check_permission) => sent?,
        () = transfer.wait_evicted() => return Err(grpc_status::SNAPSHOT_TOO_SLOW),
        () = approaches_quota(member, source, &transfer) => return Err(grpc_status::SNAPSHOT_TOO_SLOW),
    }

    member.stats().metrics.etcd_disk_backend_snapshot_duration_seconds.observe_time(start.elapsed());
    log::info!(
        "successfully sent database snapshot to client",
        "total-bytes" = total,
        "size" = size,
        "took" = start.elapsed(),
        "storage-version" = version
    );
    Ok(())
}

/// Waits until a slow download pins so many pages that the database approaches its quota.
async fn approaches_quota(member: &Member, source: &SnapshotSource, transfer: &Transfer) {
    loop {
        tokio::time::sleep(QUOTA_CHECK_INTERVAL).await;
        let size = member.store().size_bytes();
        let quota = member.store().quota_bytes().unwrap_or(u64::MAX);
        let retained = member.store().backend().retained_bytes_max(source);

        let is_near_quota = size > quota / 4 * 3;
        let pins_many_pages = retained > size / 8;
        if transfer.is_slow() && is_near_quota && pins_many_pages {
            return;
        }
    }
}

async fn send_database(
    member: &Member,
    copy: &PinnedCopy,
    version: &str,
    sink: &Sink,
    transfer: &Transfer,
    check_permission: impl Fn() -> Result<(), Status>,
) -> Result<(), Status> {
    let total = copy.source().len();
    let mut offset = 0;
    let mut sum = Sha256::new();
    while offset < total {
        check_permission()?;

        let copy = copy.clone();
        // Read one chunk at a time, so that no thread has to wait for the client.
        let read = member.background().run(move || {
            let piece = copy.read(offset);
            if let Ok(piece) = &piece {
                sum.update(piece);
            }
            (piece, sum)
        });
        let (piece, summed) = read.await.ok_or(grpc_status::STOPPED)?;
        let mut piece = piece.map_err(|error| match error {
            CopyError::Suspect => grpc_status::SNAPSHOT_OF_SUSPECT,
            CopyError::Io(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                grpc_status::unreadable(error)
            }
            error => Status::unknown(error.to_string()),
        })?;
        sum = summed;

        while !piece.is_empty() {
            let blob = piece.split_to(piece.len().min(SNAPSHOT_CHUNK));
            offset += blob.len() as u64;
            send_part(sink, transfer, version, total - offset, blob).await?;
        }
    }

    log::info!(
        "sending database sha256 checksum to client",
        "total-bytes" = total,
        "checksum-size" = <Sha256 as Digest>::output_size()
    );
    send_part(sink, transfer, version, 0, Bytes::copy_from_slice(&sum.finalize())).await
}

async fn send_part(
    sink: &Sink,
    transfer: &Transfer,
    version: &str,
    remaining_bytes: u64,
    blob: Bytes,
) -> Result<(), Status> {
    let len = blob.len();
    sink.send(Ok(snapshot_message(version, remaining_bytes, blob)))
        .await
        .map_err(|_| grpc_status::CANCELED)?;
    transfer.record_bytes(len);
    Ok(())
}

/// Encodes a response without copying the blob. The fields are in order, because the JSON gateway keeps it.
fn snapshot_message(version: &str, remaining_bytes: u64, blob: Bytes) -> Message {
    const BLOB: u32 = 3;
    let before = pb::SnapshotResponse { remaining_bytes, ..Default::default() };
    let after = pb::SnapshotResponse { version: version.to_owned(), ..Default::default() };
    let head_len = before.encoded_len() + key_len(BLOB) + encoded_len_varint(blob.len() as u64);
    let write_head = |out: &mut BytesMut| {
        before.encode_raw(out);
        encode_key(BLOB, WireType::LengthDelimited, out);
        encode_varint(blob.len() as u64, out);
    };
    let mut message = Batch::default();
    message.add(head_len, write_head, &[blob.clone(), after.encode_to_vec().into()]);
    Message::Batch(message)
}

/// Maintenance/MoveLeader.
pub async fn move_leader(
    call: Call,
    request: pb::MoveLeaderRequest,
) -> Result<pb::MoveLeaderResponse, Status> {
    call.require_admin().await?;
    let member = &call.member;
    if !member.leadership().is_leader() {
        return Err(grpc_status::NOT_LEADER);
    }
    let is_voter = member.store().members().list.get(&request.target_id).is_some_and(|m| !m.is_learner);
    if !is_voter {
        return Err(grpc_status::BAD_TRANSFEREE);
    }
    member.transfer_leadership(request.target_id).await?;
    Ok(pb::MoveLeaderResponse { header: None })
}

/// Maintenance/Downgrade.
pub async fn downgrade(call: Call, request: pb::DowngradeRequest) -> Result<pb::DowngradeResponse, Status> {
    call.require_admin().await?;
    let member = &call.member;
    let action = DowngradeAction::try_from(request.action)
        .map_err(|_| Status::from_static(grpc_status::Code::Unknown, "etcdserver: unknown method"))?;

    member.linearize().await?;
    let members = member.store().members();
    let cluster = members.cluster_version.ok_or(grpc_status::CLUSTER_VERSION_UNAVAILABLE)?;

    if action == DowngradeAction::Cancel {
        let cancel = mpb::DowngradeInfoSetRequest { enabled: false, ver: String::new() };
        if let Err(status) = propose_downgrade(member, &cancel).await {
            log::warning!("failed to cancel downgrade", "error" = status.message.as_ref());
        }
    } else {
        let target = Version::parse(&request.version).ok_or(grpc_status::WRONG_DOWNGRADE_FORMAT)?;
        if Some(target.minor) != cluster.minor.checked_sub(1) || target.major != cluster.major {
            return Err(grpc_status::INVALID_DOWNGRADE_TARGET);
        }
        if members.downgrade.enabled {
            return Err(grpc_status::DOWNGRADE_IN_PROCESS);
        }
        if action == DowngradeAction::Enable {
            let enable = mpb::DowngradeInfoSetRequest { enabled: true, ver: target.to_string() };
            propose_downgrade(member, &enable).await?;
            log::info!("downgrade enabled", "target-version" = target.to_string());
        }
    }
    Ok(pb::DowngradeResponse { header: member.header(), version: cluster.short() })
}

async fn propose_downgrade(member: &Member, info: &mpb::DowngradeInfoSetRequest) -> Result<(), Status> {
    if !info.enabled && !member.store().members().downgrade.enabled {
        return Err(grpc_status::NO_INFLIGHT_DOWNGRADE);
    }
    member.propose(&Default::default(), Field::DowngradeInfoSet, info).await.map(|_| ())
}
