//! The exports of the crate `balsa`.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::path::{Path, PathBuf};
use std::time::Duration;

use balsa::config::{
    Audit, AuditMode, Backup, ClientFiles, ClusterState, Config, Discovery, EmulatedVersion, FeatureGates,
    Metrics, Scheme, Tracing, Url,
};
use balsa::{Builder, End, Error, Fatal, Member};
use client::Client;
use server::config::AutoCompaction;
use server::log::Line;
use tls::{Files, Protocols};

use crate::frozen::checks::*;

types! {
    Builder [Auto + Clone + Debug + Default];
    Client [Is<balsa::Client>];
    Member [Shared + Debug];
}

structs! {
    Url [Data + Eq + PartialOrd + Ord + Display] { scheme: Scheme, host: String }
    Audit [Data + Default + Eq] { path: String, max_size_mb: u64, max_age_days: u64, max_backups: u64, policy: String,
        mode: AuditMode }
    Backup [Data + Eq + Default] { url: String, key_file: String, unencrypted: bool, interval: Duration,
        base_interval: Duration, retention: Duration, cloud_metadata: bool }
    Config [Data + Default] { name: String, data_dir: String, wal_dir: String, snapshot_count: u64,
        snapshot_catchup_entries: u64, has_snapshot_catchup_entries: bool, max_snapshots: u64, max_wals: u64,
        heartbeat_ms: u64, election_ms: u64, initial_election_tick_advance: bool, listen_peer_urls: Vec<Url>,
        listen_client_urls: Vec<Url>, listen_client_http_urls: Vec<Url>, listen_metrics_urls: Vec<Url>,
        memory_mlock: bool, event_loops: u32, memory_limit_bytes: i64, quota_backend_bytes: i64,
        backend_freelist_type: String, backend_batch_interval: Duration, backend_batch_limit: i64, max_txn_ops: u64,
        max_request_bytes: u64, max_concurrent_streams: u32, grpc_keepalive_min_time: Duration,
        grpc_keepalive_interval: Duration, grpc_keepalive_timeout: Duration, socket_reuse_port: bool,
        socket_reuse_address: bool, enable_grpc_gateway: bool, raft_read_timeout: Duration,
        raft_write_timeout: Duration, features: FeatureGates, emulated_version: EmulatedVersion,
        advertise_peer_urls: Vec<Url>, advertise_client_urls: Vec<Url>, initial_cluster: String,
        initial_cluster_state: ClusterState, initial_cluster_token: String, discovery: Discovery, discovery_srv: String,
        discovery_srv_name: String, strict_reconfig_check: bool, pre_vote: bool, fast_failover: bool, auto_repair: bool,
        max_learners: i64, auto_compaction_mode: String, auto_compaction_retention: String, client_tls: Files,
        client_auto_tls: bool, peer_tls: Files, peer_auto_tls: bool, cipher_suites: Vec<String>,
        tls_min_version: String, tls_max_version: String, self_signed_cert_validity_years: u64, cors: Vec<String>,
        host_whitelist: Vec<String>, auth_token: String, auth_token_ttl_s: u64, bcrypt_cost: u64, enable_pprof: bool,
        metrics: Metrics, log: server::log::Options, audit: Audit, backup: Backup,
        warning_unary_request_duration: Duration, warning_apply_duration: Duration, tracing: Tracing,
        corrupt_check_time: Duration, compact_hash_check_time: Duration, compaction_batch_limit: i64,
        compaction_sleep_interval: Duration, watch_progress_notify_interval: Duration, slow_disk_handover: Duration,
        downgrade_check_time: Duration, auto_defrag: bool, bootstrap_defrag_threshold_megabytes: u64,
        force_new_cluster: bool, unsafe_no_fsync: bool, log_lines: Vec<Line>,
        redacted_flags: BTreeMap<&'static str, String> }
    Discovery [Data + Eq + Default] { token: String, endpoints: Vec<String>, dial_timeout: Duration,
        request_timeout: Duration, keepalive_time: Duration, keepalive_timeout: Duration, insecure_transport: bool,
        insecure_skip_tls_verify: bool, cert: String, key: String, cacert: String, user: String, password: String }
    FeatureGates [Data + Eq + Default + Display] { all_alpha: bool, all_beta: bool, compact_hash_check: bool,
        fast_lease_keep_alive: bool, initial_corrupt_check: bool, lease_checkpoint: bool,
        lease_checkpoint_persist: bool, priority_request: bool, set_member_local_addr: bool,
        stop_grpc_service_on_defrag: bool, txn_mode_write_with_shared_buffer: bool }
    Tracing [Data + Eq + Default] { enabled: bool, address: String, service_name: String, instance_id: String,
        sampling_rate: i64 }
    ClientFiles [Data + Default + Eq + for<'a> From<&'a Files>] { ca_file: String, cert_file: String, key_file: String,
        skip_verify: bool, server_name: Option<String>, allowed_cn: Vec<String>, allowed_hostname: Vec<String> }
    Fatal [Data + Eq + std::error::Error + Display] { what: &'static str, error: String } [..]
}

enums! {
    Scheme [Data + Copy + Eq + PartialOrd + Ord] { Http = 0, Https = 1, Unix = 2, Unixs = 3 }
    AuditMode [Data + Copy + Default + Eq] { Blocking = 0, BestEffort = 1 }
    ClusterState [Data + Copy + Default + Eq] { New = 0, Existing = 1 }
    EmulatedVersion [Data + Copy + Default + Eq + PartialOrd + Ord + Display] { V3_5 = 0, V3_6 = 1, V3_7 = 2 }
    Metrics [Data + Copy + Default + Eq] { Basic = 0, Extensive = 1 }
    Error [Shared + Debug + std::error::Error + Display + From<End>] { Settings(a: String),
        Start(a: Box<dyn std::error::Error + Send + Sync>), Ended(a: End) } [_]
    End [Data + Eq + std::error::Error + Display] { Stopped, Removed, Inconsistent(a: String), Failed(a: Fatal) } [_]
}

functions! {
    Scheme::is_secure(this: Scheme) -> bool;
    Url::http(host: &str, port: u16) -> Url;
    Url::parse(text: &str) -> Result<Url, String>;
    Url::parse_list(text: &str) -> Result<Vec<Url>, String>;
    Url::is_socket_file(this: &Url) -> bool;
    Url::host_name(this: &Url) -> &str;
    Url::port(this: &Url) -> &str;
    Backup::problem(this: &Backup) -> Option<&'static str>;
    Config::replace_zeros(this: &mut Config);
    Config::auto_tls_conflicts(this: &Config) -> impl Iterator<Item = String>;
    Config::bcrypt_cost(this: &Config) -> u32;
    Config::auto_compaction(this: &Config) -> Result<AutoCompaction, String>;
    Config::initial_members(this: &Config) -> Result<BTreeMap<&str, Vec<Url>>, String>;
    Config::member_dir(this: &Config) -> PathBuf;
    Config::wal_path(this: &Config) -> PathBuf;
    Config::snap_path(this: &Config) -> PathBuf;
    Config::db_path(this: &Config) -> PathBuf;
    Config::tls_protocols(this: &Config) -> Protocols;
    Config::tick(this: &Config) -> Duration;
    Config::election_ticks(this: &Config) -> u32;
    Config::request_timeout(this: &Config) -> Duration;
    Config::commit_interval(this: &Config) -> Duration;
    Config::commit_ops_max(this: &Config) -> usize;
    Config::compaction_batch(this: &Config) -> usize;
    Config::progress_interval(this: &Config) -> Duration;
    FeatureGates::states(this: &FeatureGates) -> Vec<(&'static str, &'static str, bool)>;
    Builder::new() -> Builder;
    Builder::cluster(size: usize) -> Vec<Builder>;
    Builder::name(this: Builder, name: impl Into<String>) -> Builder;
    Builder::data_dir(this: Builder, dir: impl AsRef<Path>) -> Builder;
    Builder::client_url(this: Builder, url: &str) -> Builder;
    Builder::peer_url(this: Builder, url: &str) -> Builder;
    Builder::initial_cluster(this: Builder, members: &str) -> Builder;
    Builder::join(this: Builder, members: &str) -> Builder;
    Builder::drop_v2_keys(this: Builder, drops: bool) -> Builder;
    Builder::emulated_patch(this: Builder, patch: u32) -> Builder;
    Builder::password_cache(this: Builder, is_enabled: bool) -> Builder;
    Builder::auto_compaction_minimum(this: Builder, minimum: Option<std::time::Duration>) -> Builder;
    Builder::avoid_leadership(this: Builder, avoids: bool) -> Builder;
    Builder::prefix_quota(this: Builder, limits: &str) -> Builder;
    Builder::configure(this: Builder, change: impl FnOnce(&mut Config)) -> Builder;
    Builder::config(this: &Builder) -> &Config;
    Builder::start(this: &Builder) -> impl Async<Result<Member, Error>>;
    Builder::launch(this: &Builder) -> impl Async<Result<Member, Error>>;
    Fatal::is_damaged_database(this: &Fatal) -> bool;
    Member::id(this: &Member) -> u64;
    Member::endpoints(this: &Member) -> &[String];
    Member::client(this: &Member) -> impl Async<Result<Client, client::Error>>;
    Member::ready(this: &Member) -> impl Async<Result<(), End>>;
    Member::ended(this: &Member) -> impl Async<End>;
    Member::stop(this: Member) -> impl Async<End>;
}

// The crates `client` and `proto` are exported as a whole.
types! {
    balsa::client::Client [Is<Client>];
    balsa::proto::mvccpb::KeyValue [Is<proto::mvccpb::KeyValue>];
}
