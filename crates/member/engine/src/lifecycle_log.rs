//! Log lines of the start and the stop of a member, with etcd's texts and fields.

use std::time::Duration;

use golang::hex;
use logging::{self as log, REMOVED};
use settings::{AutoCompaction, BCRYPT_COST, BCRYPT_COSTS, ClusterState, Config};
use store::quota::QUOTA_DEFAULT_BYTES;

use crate::opened_member::OpenedMember;
pub use crate::opened_member::StartTimes;

/// A higher `--max-request-bytes` causes a warning.
const RECOMMENDED_REQUEST_BYTES: u64 = 10 << 20;
/// A higher `--quota-backend-bytes` causes a warning.
const QUOTA_BYTES_RECOMMENDED: u64 = 8 << 30;

/// Logs the configuration, after the listeners are bound and before files are opened.
pub fn starting(config: &Config, was_initialized: bool) {
    let state = match config.initial_cluster_state {
        ClusterState::New => "new",
        ClusterState::Existing => "existing",
    };
    let retention = retention(config);
    let registry = &config.discovery;

    log::info!(
        "starting an etcd server",
        "etcd-version" = crate::announced_version(config),
        "balsa-version" = settings::BALSA_VERSION,
        "git-sha" = settings::GIT_SHA,
        "go-version" = settings::GO_VERSION,
        "go-os" = std::env::consts::OS,
        "go-arch" = settings::go_arch(),
        "max-cpu-set" = crate::resources::cpus(),
        "max-cpu-available" = crate::resources::cpus_available(),
        "member-initialized" = was_initialized,
        "name" = &config.name,
        "data-dir" = &config.data_dir,
        "wal-dir" = &config.wal_dir,
        "wal-dir-dedicated" = &config.wal_dir,
        "member-dir" = log::Value::text(config.member_dir().display()),
        "force-new-cluster" = config.force_new_cluster,
        "heartbeat-interval" = config.tick(),
        "election-timeout" = Duration::from_millis(config.election_ms),
        "initial-election-tick-advance" = config.initial_election_tick_advance,
        "snapshot-count" = config.snapshot_count,
        "max-wals" = config.max_wals,
        "max-snapshots" = config.max_snapshots,
        "snapshot-catchup-entries" = config.snapshot_catchup_entries,
        "initial-advertise-peer-urls" = &config.advertise_peer_urls,
        "listen-peer-urls" = &config.listen_peer_urls,
        "advertise-client-urls" = &config.advertise_client_urls,
        "listen-client-urls" = &config.listen_client_urls,
        "listen-metrics-urls" = &config.listen_metrics_urls,
        "local-address" = config.local_address().map(|address| address.to_string()).unwrap_or_default(),
        "cors" = &config.cors,
        "host-whitelist" = &config.host_whitelist,
        "initial-cluster" = if was_initialized { "" } else { config.initial_cluster.as_str() },
        "initial-cluster-state" = state,
        // With a discovery service, its token is the cluster token.
        "initial-cluster-token" =
            if registry.token.is_empty() { &config.initial_cluster_token } else { REMOVED },
        "quota-backend-bytes" = match config.quota_backend_bytes {
            0 => QUOTA_DEFAULT_BYTES.cast_signed(),
            given => given,
        },
        "max-request-bytes" = config.max_request_bytes,
        "max-concurrent-streams" = config.max_concurrent_streams,
        "pre-vote" = config.pre_vote,
        "feature-gates" = config.features.to_string(),
        "initial-corrupt-check" = config.features.initial_corrupt_check,
        "corrupt-check-time-interval" = config.corrupt_check_time,
        "compact-check-time-interval" = config.compact_hash_check_time,
        "auto-compaction-mode" = &config.auto_compaction_mode,
        "auto-compaction-retention" = retention,
        "auto-compaction-interval" = retention,
        "discovery-token" = if registry.token.is_empty() { "" } else { REMOVED },
        "discovery-endpoints" = registry.endpoints.join(","),
        "discovery-dial-timeout" = registry.dial_timeout,
        "discovery-request-timeout" = registry.request_timeout,
        "discovery-keepalive-time" = registry.keepalive_time,
        "discovery-keepalive-timeout" = registry.keepalive_timeout,
        "discovery-insecure-transport" = registry.insecure_transport,
        "discovery-insecure-skip-tls-verify" = registry.insecure_skip_tls_verify,
        "discovery-cert" = &registry.cert,
        "discovery-key" = &registry.key,
        "discovery-cacert" = &registry.cacert,
        // The flag may have the form `user:password`.
        "discovery-user" = registry.user.split(':').next().unwrap_or_default(),
        "downgrade-check-interval" = config.downgrade_check_time,
        "max-learners" = config.max_learners,
        "v2-deprecation" = "write-only"
    );

    if config.max_request_bytes > RECOMMENDED_REQUEST_BYTES {
        log::warning!(
            "exceeded recommended request limit",
            "max-request-bytes" = config.max_request_bytes,
            "max-request-size" = golang::size(config.max_request_bytes),
            "recommended-request-bytes" = RECOMMENDED_REQUEST_BYTES,
            "recommended-request-size" = golang::size(RECOMMENDED_REQUEST_BYTES)
        );
    }
}

/// Returns the retention of automatic compaction. A number of revisions is logged as nanoseconds, as in etcd.
fn retention(config: &Config) -> Duration {
    match config.auto_compaction() {
        Ok(AutoCompaction::Periodic(age)) => age,
        Ok(AutoCompaction::Revision(count)) => Duration::from_nanos(count.unsigned_abs()),
        Ok(AutoCompaction::Off) | Err(_) => Duration::ZERO,
    }
}

/// Logs the duration of each part of the start. Called when the member is ready to serve clients.
pub fn ready(start: &StartTimes) {
    let took = start.begun.elapsed();
    log::info!(
        "took to become ready",
        "took" = took,
        "opening-db" = start.took.backend,
        "reading-wal" = start.took.log,
        "restoring-store" = start.took.store,
        "other-files" =
            start.opened.saturating_sub(start.took.backend + start.took.log.max(start.took.store)),
        "replaying-and-joining" = took.saturating_sub(start.opened)
    );
}

/// Logs the state that was restored from disk.
pub fn booted(config: &Config, booted: &OpenedMember) {
    let member = hex(booted.member_id);
    let cluster = hex(booted.cluster_id);
    let store = booted.store.reader();

    log::info!(
        "opened backend db",
        "path" = log::Value::text(config.db_path().display()),
        "took" = booted.took.backend
    );
    if booted.was_initialized {
        log::info!(
            "recovered v3 backend",
            "backend-size-bytes" = store.size_bytes(),
            "backend-size" = golang::size(store.size_bytes()),
            "backend-size-in-use-bytes" = store.size_in_use_bytes(),
            "backend-size-in-use" = golang::size(store.size_in_use_bytes())
        );
    }
    log::info!("restore consistentIndex", "index" = store.applied_index());

    if booted.was_initialized {
        log::info!(
            "restarting local member",
            "cluster-id" = cluster.clone(),
            "local-member-id" = member.clone(),
            "commit-index" = booted.restored.hard_state.commit.0
        );
    } else {
        log::info!(
            "starting local member",
            "local-member-id" = member.clone(),
            "cluster-id" = cluster.clone()
        );
    }

    for part in ["bootstrapping cluster", "bootstrapping storage", "bootstrapping raft"] {
        log::info!(part);
    }
    log::info!("bootstrap successfully");
    auth(config);

    if store.compact_revision() >= 0 {
        log::info!(
            "restored last compact revision",
            "meta-bucket-name-key" = "finishedCompactRev",
            "restored-compact-revision" = store.compact_revision()
        );
    }
    log::info!("kvstore restored", "current-rev" = store.revision());
    quota(config, store.quota().configured_bytes);

    let members = store.members();
    for known in members.list.values() {
        log::info!(
            "recovered/added member from store",
            "cluster-id" = cluster.clone(),
            "local-member-id" = member.clone(),
            "recovered-remote-peer-id" = hex(known.id),
            "recovered-remote-peer-urls" = &known.peer_urls,
            "recovered-remote-peer-is-learner" = known.is_learner
        );
    }

    let version = crate::announced_version(config);
    match members.cluster_version {
        Some(agreed) => {
            log::info!("enabled capabilities for version", "cluster-version" = agreed.short());
            log::info!("set cluster version from store", "cluster-version" = agreed.short());
            log::info!(
                "starting etcd server",
                "local-member-id" = member,
                "local-server-version" = version,
                "cluster-id" = cluster,
                "cluster-version" = agreed.short()
            );
        }
        None => log::info!(
            "starting etcd server",
            "local-member-id" = member,
            "local-server-version" = version,
            "cluster-version" = "to_be_decided"
        ),
    }
}

fn quota(config: &Config, bytes: Option<u64>) {
    let name = "v3-applier";
    match bytes {
        None => log::info!(
            "disabled backend quota",
            "quota-name" = name,
            "quota-size-bytes" = config.quota_backend_bytes
        ),
        Some(bytes) => {
            if bytes > QUOTA_BYTES_RECOMMENDED {
                log::warning!(
                    "quota exceeds the maximum value",
                    "quota-name" = name,
                    "quota-size-bytes" = bytes,
                    "quota-size" = golang::size(bytes),
                    "quota-maximum-size-bytes" = QUOTA_BYTES_RECOMMENDED,
                    "quota-maximum-size" = golang::size(QUOTA_BYTES_RECOMMENDED)
                );
            }

            let text = match config.quota_backend_bytes {
                0 => "enabled backend quota with default value",
                _ => "enabled backend quota",
            };
            let size = golang::size(bytes);
            log::info!(text, "quota-name" = name, "quota-size-bytes" = bytes, "quota-size" = size);
        }
    }
}

fn auth(config: &Config) {
    if !BCRYPT_COSTS.contains(&config.bcrypt_cost) {
        log::warning!(
            "use default bcrypt cost instead of the invalid given cost",
            "min-cost" = *BCRYPT_COSTS.start(),
            "max-cost" = *BCRYPT_COSTS.end(),
            "default-cost" = BCRYPT_COST,
            "given-cost" = config.bcrypt_cost
        );
    }
    if config.auth_token.starts_with("simple") {
        log::warning!("simple token is not cryptographically signed");
    }
}

/// Logs that the only voter of a cluster skips the election timeout.
pub fn fast_forwarded(config: &Config, member_id: u64, ticks: u32) {
    log::info!(
        "started as single-node; fast-forwarding election ticks",
        "local-member-id" = hex(member_id),
        "forward-ticks" = ticks,
        "forward-duration" = config.tick() * ticks,
        "election-ticks" = config.election_ticks(),
        "election-timeout" = Duration::from_millis(config.election_ms)
    );
}

/// Logs that the member was removed from the cluster. Start scripts, such as Bitnami's, wait for the text of the error.
pub(crate) fn removed(is_in_own_log: bool) {
    log::warning!("server has been removed from the cluster");
    log::warning!("server error", "error" = "the member has been permanently removed from the cluster");
    if is_in_own_log {
        log::warning!("data-dir used by this member must be removed");
    } else {
        log::warning!(
            "another member reports the removal; if that one was recovered or forced, this data directory may have later writes, so keep it"
        );
    }
}

/// Logs that the member begins to stop, or that its start has failed.
pub fn closing(config: &Config) {
    log::info!(
        "closing etcd server",
        "name" = &config.name,
        "data-dir" = &config.data_dir,
        "advertise-peer-urls" = &config.advertise_peer_urls,
        "advertise-client-urls" = &config.advertise_client_urls
    );
}

/// Logs that the member has stopped.
pub fn closed(config: &Config) {
    log::info!(
        "closed etcd server",
        "name" = &config.name,
        "data-dir" = &config.data_dir,
        "advertise-peer-urls" = &config.advertise_peer_urls,
        "advertise-client-urls" = &config.advertise_client_urls
    );
}
