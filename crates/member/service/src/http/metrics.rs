//! `/metrics` and `/debug/vars`, with the names that etcd uses.

use std::sync::Arc;

use engine::metrics::Metrics;
use grpc::gzip;
use grpc::response_body::Body;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use proto::etcdserverpb::AlarmType;

use super::{text_response, typed_response};
use crate::member::Member;

const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// Returns the metrics in the Prometheus text format, compressed if the headers of the request permit it.
pub async fn page(member: &Arc<Member>, headers: &HeaderMap) -> Response<Body> {
    let text = text(member);
    if !accepts_gzip(headers) {
        return typed_response(StatusCode::OK, TEXT_FORMAT, text);
    }

    let compress = move |_: &_| gzip::compress(text.as_bytes());
    let Some(compressed) = member.background().run_for(None, &member.background().scrapes, compress).await
    else {
        return text_response(StatusCode::SERVICE_UNAVAILABLE, "the member is stopping\n");
    };
    let mut response = typed_response(StatusCode::OK, TEXT_FORMAT, compressed);
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static(gzip::NAME));
    response
}

/// Returns whether `Accept-Encoding` gives gzip a higher weight than no compression.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let weight_of = |name: &str| {
        let values = headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
        let weights = values.flat_map(|value| value.split(',')).filter_map(|coding| {
            let (coding, weight) = coding.split_once(';').unwrap_or((coding, "q=1"));
            let weight: f32 = weight.trim().strip_prefix("q=")?.parse().ok()?;
            (coding.trim() == name || coding.trim() == "*").then_some(weight)
        });
        weights.fold(0.0, f32::max)
    };
    weight_of(gzip::NAME) > weight_of("identity")
}

fn text(member: &Arc<Member>) -> String {
    let metrics = &member.stats().metrics;
    // The log belongs to the process, and has its own count.
    let dropped_lines = &metrics.balsa_log_dropped_lines_total;
    dropped_lines.set(logging::destination().dropped_lines() as f64);

    metrics.promhttp_metric_handler_requests_in_flight.set(1.0);
    for code in ["200", "500", "503"] {
        metrics.promhttp_metric_handler_requests_total.with(&[code]);
    }
    for (limit, count) in member.stats().refusals.counts() {
        metrics.balsa_limit_reached_total.with(&[limit]).set(count);
    }

    handshakes(metrics, member);
    storage(metrics, member);
    consensus(metrics, member);
    identity(metrics, member);

    let quotas = member.quotas.iter().flat_map(|quotas| quotas.metrics(member));
    let text = metrics.text(member.features.iter().flat_map(|feature| feature.metrics()).chain(quotas));
    metrics.promhttp_metric_handler_requests_total.with(&["200"]).inc();
    text
}

/// Sets the series of all reasons, also those that are 0, so that an alert notices their first increase.
fn handshakes(metrics: &Metrics, member: &Member) {
    let refusals = &member.stats().refusals;
    for (side, failed) in [("client", &refusals.client_handshakes), ("peer", &refusals.peer_handshakes)] {
        for reason in usage::connections::Reason::ALL {
            metrics.balsa_failed_handshakes_total.with(&[reason.name(), side]).set(failed.count(reason));
        }
    }
}

fn storage(metrics: &Metrics, member: &Member) {
    let store = member.store();
    metrics.etcd_disk_defrag_inflight.set_bool(member.is_defragmenting());
    let (size, in_use) = store.reported_sizes();
    metrics.etcd_mvcc_db_total_size_in_bytes.set(size as f64);
    metrics.etcd_mvcc_db_total_size_in_use_in_bytes.set(in_use as f64);
    metrics.etcd_debugging_mvcc_current_revision.set_int(store.revision());
    metrics.etcd_debugging_mvcc_compact_revision.set_int(store.compact_revision());
    metrics.etcd_debugging_mvcc_db_compaction_keys_total.set(store.compacted_records());
    metrics.etcd_mvcc_db_open_read_transactions.set(store.backend().pinned_snapshot_count() as f64);
    metrics.etcd_debugging_auth_revision.set(store.auth().revision as f64);
    metrics.etcd_server_quota_backend_bytes.set(crate::rpc::quota(member) as f64);

    metrics.etcd_debugging_server_alarms.clear();
    for alarm in store.alarms().list(AlarmType::None.into()) {
        let id = format!("{:x}", alarm.member_id);
        metrics.etcd_debugging_server_alarms.with(&[alarm.alarm().as_str_name(), &id]).set(1.0);
    }
}

fn consensus(metrics: &Metrics, member: &Member) {
    let leadership = member.leadership();
    metrics.etcd_server_has_leader.set_bool(leadership.has_leader());
    metrics.etcd_server_is_leader.set_bool(leadership.is_leader());
    metrics.etcd_server_is_learner.set_bool(member.is_learner());
    metrics.etcd_server_leader_changes_seen_total.set(leadership.leader_changes());
    metrics.etcd_server_proposals_applied_total.set(member.applied().index() as f64);
    metrics.etcd_server_proposals_committed_total.set(leadership.commit_index() as f64);
    metrics.etcd_server_proposals_pending.set(member.pending_requests() as f64);
}

fn identity(metrics: &Metrics, member: &Member) {
    let id = format!("{:x}", member.id());
    metrics.etcd_server_id.with(&[&id]).set(1.0);
    metrics.etcd_server_version.with(&[member.version()]).set(1.0);
    metrics.balsa_build_info.with(&[settings::BALSA_VERSION]).set(1.0);
    metrics.etcd_server_go_version.with(&["go0.0"]).set(1.0);
    metrics.go_info.with(&["go0.0"]).set(1.0);

    let members = member.store().members();
    metrics.etcd_cluster_version.clear();
    if let Some(version) = members.cluster_version {
        metrics.etcd_cluster_version.with(&[&version.short()]).set(1.0);
    }

    metrics.etcd_network_known_peers.clear();
    for remote in members.list.keys() {
        metrics.etcd_network_known_peers.with(&[&id, &format!("{remote:x}")]).set(1.0);
    }

    for (name, stage, on) in member.config().features.states() {
        metrics.etcd_server_feature_enabled.with(&[name, stage]).set_bool(on);
    }
}

/// Returns the variables of Go's `expvar` that apply to this server. Balsa adds `slow_requests` and `config`; unlike
/// `cmdline`, `config` includes the values from environment variables and the configuration file.
pub fn vars(member: &Arc<Member>) -> Response<Body> {
    let soft = member.leadership().soft_state();
    let state = match soft.role {
        ::raft::Role::Follower => "StateFollower",
        ::raft::Role::PreCandidate => "StatePreCandidate",
        ::raft::Role::Candidate => "StateCandidate",
        ::raft::Role::Leader => "StateLeader",
    };
    let body = serde_json::json!({
        "cmdline": member.host().command_line,
        "config": member.config().redacted_flags,
        "file_descriptor_limit": file_limit(),
        "memstats": {},
        "slow_requests": member.stats().slow_requests(),
        "raft.status": {
            "id": format!("{:x}", member.id()),
            "term": soft.term.0,
            "lead": format!("{:x}", soft.leader.0),
            "raftState": state,
            "commit": member.leadership().commit_index(),
            "applied": member.applied().index(),
        },
    });
    typed_response(StatusCode::OK, "application/json; charset=utf-8", format!("{body}\n"))
}

/// Returns the limit of open files of this process.
fn file_limit() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(0)
}
