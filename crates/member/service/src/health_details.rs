//! The body of `/health?detailed=true`, an addition of Balsa that docs/monitoring.md describes.
//!
//! The page is needed most when the member is in trouble, so its values come from memory and never wait for the disk or
//! a quorum. It is served without login, so it has no keys, users, names or addresses. Programs read it: fields may be
//! added, but not renamed or removed.

use std::time::{Duration, Instant, SystemTime};

use engine::feature::health_field;
use engine::stats::sync_timer::SyncTimer;
use engine::task::certificates;
use golang::hex;
use grpc::handshakes::Handshakes;
use proto::etcdserverpb::AlarmType;
use raft::{MemberId, Role};
use usage::connections::FailedHandshakes;
use usage::health::{Alarm, Certificate, Database, Flags, Peer, Raft, RecentSyncs, SyncLatency, Syncs};

use crate::member::Member;

/// Maximum wait for the raft thread. After it, the page lacks the values that only that thread knows.
const RAFT_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the page for the tools, with the problems that the member already knows of. It does not try a read, because the
/// tools do that themselves.
pub async fn page_for_tools(member: &Member) -> String {
    let damage = check_data(member).err().map(|reason| format!("DAMAGED: {reason}"));
    let reason = damage
        .or_else(|| {
            member.features.iter().find_map(|feature| feature.problem()).map(|problem| problem.to_string())
        })
        .or_else(|| degradation(member));
    page(member, reason.as_deref()).await
}

/// Fails with the remedy if the member's data is damaged.
pub fn check_data(member: &Member) -> Result<(), String> {
    if member.database().data_status().is_damaged() {
        return Err(format!("the data of this member is damaged; {}", member.remedy_for_damage()));
    }
    Ok(())
}

/// Describes a fault of the disk.
pub fn degradation(member: &Member) -> Option<String> {
    let fault = member.stats().disk_fault(member.config().election_ms)?;
    Some(format!("DEGRADED: {}", fault.problem()))
}

/// Returns the page. `reason` says why the member is unhealthy, if it is.
pub async fn page(member: &Member, reason: Option<&str>) -> String {
    let status = raft_status(member).await;
    let soft = member.leadership().soft_state();
    let role = match soft.role {
        _ if member.is_learner() => "learner",
        Role::Follower => "follower",
        Role::PreCandidate | Role::Candidate => "candidate",
        Role::Leader => "leader",
    };

    let mut fields = vec![
        health_field("health", if reason.is_none() { "true" } else { "false" }),
        health_field("reason", reason.unwrap_or_default()),
        health_field("member_id", hex(member.id())),
        health_field("release", settings::BALSA_VERSION),
        health_field("role", role),
        health_field("leader_id", (!soft.leader.is_none()).then(|| hex(soft.leader.0))),
        health_field("raft", raft_progress(member, status.as_ref())),
        health_field("peers", peers(member, status.as_ref())),
        health_field("alarms", alarms(member)),
        health_field("database", database_size(member)),
    ];
    fields.extend(member.features.iter().filter_map(|feature| feature.health()));

    let stats = member.stats();
    let [wal, database] = [&stats.wal_syncs, &stats.backend_commits].map(sync_latency);
    let certificates: Vec<_> = stats.certificates.lock().iter().cloned().map(certificate).collect();
    fields
        .extend([health_field("syncs", Syncs { wal, database }), health_field("certificates", certificates)]);

    let [clients, peers] =
        [&stats.refusals.client_handshakes, &stats.refusals.peer_handshakes].map(failed_handshakes);
    if !clients.is_empty() || !peers.is_empty() {
        fields.push(health_field("failed_handshakes", usage::health::Handshakes { clients, peers }));
    }

    let flags = Flags {
        peer_urls_differ: engine::task::flags::has_other_peer_urls(member),
        update_peer_urls: member.config().update_peer_urls,
        force_new_cluster: false,
        force_is_ignored: member.config().force_new_cluster,
    };
    if flags.peer_urls_differ || flags.update_peer_urls || flags.force_is_ignored {
        fields.push(health_field("flags", flags));
    }

    if member.config().has_root_password() && !member.store().auth().enabled {
        fields.push(health_field("root_password_unused", true));
    }
    let streams_ahead = member.future_watches.count();
    if streams_ahead > 0 {
        fields.push(health_field("watch_streams_ahead", streams_ahead));
    }

    let text = format!("{{\n{}\n}}", fields.join(",\n"));
    // Without a space after the names, scripts that search for `"health":"true"` work as with the plain answer.
    text.lines().map(|line| line.replacen("\": ", "\":", 1) + "\n").collect()
}

/// Asks the raft thread for its status, unless this is the only member: then that thread syncs the WAL and may hang.
async fn raft_status(member: &Member) -> Option<node::Status> {
    if member.store().members().list.len() <= 1 {
        return None;
    }
    tokio::time::timeout(RAFT_STATUS_TIMEOUT, member.node_status()).await.ok()?.ok()
}

fn raft_progress(member: &Member, status: Option<&node::Status>) -> Raft {
    // The published commit index only covers persisted entries, so it would hide the lag of a stalled disk.
    let committed = status.map_or_else(|| member.leadership().commit_index(), |status| status.committed.0);
    let applied_index = member.applied().index();
    let committed_index = committed.max(applied_index);
    let (last_index, last_term) = status
        .filter(|_| !member.leadership().has_leader())
        .map(|status| (status.last_index.0, status.last_term.0))
        .unzip();
    Raft {
        last_index,
        last_term,
        committed_index,
        applied_index,
        synced_index: Some(member.synced_index()),
        lag_entries: committed_index - applied_index,
    }
}

fn peers(member: &Member, status: Option<&node::Status>) -> Vec<Peer> {
    let lag_of = |id| {
        let status = status?;
        let peer = status.peers.iter().find(|peer| peer.id == MemberId(id))?;
        Some(status.committed.0.saturating_sub(peer.matched.0))
    };
    let peer = |id| Peer {
        member_id: hex(id),
        connected: member.peers().active_since(MemberId(id)).is_some(),
        lag_entries: lag_of(id),
        round_trip_ms: member.peers().get(MemberId(id)).and_then(|peer| peer.round_trip()).map(millis),
        problem: member
            .peers()
            .get(MemberId(id))
            .and_then(|peer| peer.problem())
            .map(|problem| problem.name().to_owned())
            .filter(|_| !member.leadership().has_leader()),
        tls_failure: member.peers().get(MemberId(id)).and_then(|peer| peer.tls_failure()),
    };
    member.store().members().list.keys().copied().filter(|id| *id != member.id()).map(peer).collect()
}

/// Sums up the failures by reason, and leaves out their addresses and errors.
fn failed_handshakes(handshakes: &Handshakes) -> Vec<FailedHandshakes> {
    let mut sums: Vec<FailedHandshakes> = Vec::new();
    for FailedHandshakes { reason, count, last_s_ago, .. } in handshakes.recent(Instant::now()) {
        match sums.iter_mut().find(|sum| sum.reason == reason) {
            Some(sum) => sum.count += count,
            None => sums.push(FailedHandshakes { reason, count, last_s_ago, ..FailedHandshakes::default() }),
        }
    }
    sums
}

fn alarms(member: &Member) -> Vec<Alarm> {
    let active = member.store().alarms().list(AlarmType::None.into()).into_iter();
    active
        .map(|alarm| Alarm { alarm: alarm.alarm().as_str_name().into(), member_id: hex(alarm.member_id) })
        .collect()
}

fn database_size(member: &Member) -> Database {
    let (size_bytes, in_use_bytes) = member.store().reported_sizes();
    let quota_bytes = member.store().quota_bytes();
    let percent_of = |quota| (size_bytes as f64 / quota as f64 * 1000.0).floor() / 10.0;
    Database { size_bytes, in_use_bytes, quota_bytes, quota_used_percent: quota_bytes.map(percent_of) }
}

fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}

fn sync_latency(timer: &SyncTimer) -> SyncLatency {
    let recent = timer.last_minute(Instant::now());
    let latest = timer.within(Duration::from_secs(10), Instant::now());
    SyncLatency {
        max_of_10_s_ms: (latest.count > 0).then(|| millis(latest.max)),
        running_ms: timer.running().map(millis),
        last_ms: timer.last().map(millis),
        last_minute: RecentSyncs {
            count: recent.count,
            mean_ms: recent.total.checked_div(recent.count).map(millis),
            max_ms: (recent.count > 0).then(|| millis(recent.max)),
            above_10_ms: Some(recent.above_10_ms),
            above_25_ms: Some(recent.above_25_ms),
        },
    }
}

fn certificate(expiry: tls::Expiry) -> Certificate {
    let days = certificates::seconds_left(&expiry, SystemTime::now()) / certificates::DAY_S as f64;
    // Rounds down, so that the number is negative as soon as the certificate has expired.
    Certificate { path: expiry.path, days_left: days.floor() as i64 }
}
