//! The settings of a member, and their defaults.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use golang::Url;

use super::features::FeatureGates;

// The values that apply if a flag is 0.
const COMMIT_INTERVAL_DEFAULT: Duration = Duration::from_millis(100);
const COMMIT_OPS_DEFAULT: usize = 10_000;
const COMPACTION_BATCH_DEFAULT: usize = 1_000;
const COMPACTION_PAUSE_DEFAULT: Duration = Duration::from_millis(10);
const PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(600);
/// A shorter interval of progress notifications is raised to this one.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The configuration of a member. `Config::default()` has etcd's defaults.
///
/// Fields have the values that were configured, so 0 may mean "use the default". Methods return the effective values.
/// Later releases add fields, so begin with the default, and change what you need.
#[derive(Clone, PartialEq)]
pub struct Config {
    // --- member ---
    /// Name of the member.
    pub name: String,
    /// Data directory, which contains `member/`. The program replaces an empty value by `<name>.etcd`.
    pub data_dir: String,
    /// Directory of the WAL. Empty means `<data-dir>/member/wal`.
    pub wal_dir: String,
    /// Number of applied entries between two snapshots.
    pub snapshot_count: u64,
    /// Number of log entries before a snapshot that are kept for slow followers.
    pub snapshot_catchup_entries: u64,
    /// Whether `snapshot_catchup_entries` was set, even if to its default.
    pub has_snapshot_catchup_entries: bool,
    /// Number of `.snap` files to keep. 0 means all.
    pub max_snapshots: u64,
    /// Number of WAL segments to keep. 0 means all.
    pub max_wals: u64,
    /// Heartbeat interval of the leader in milliseconds, which is also the length of a tick.
    pub heartbeat_ms: u64,
    /// Election timeout in milliseconds.
    pub election_ms: u64,
    /// Shorten the first election timeout after the start.
    pub initial_election_tick_advance: bool,
    /// URLs to listen on for peers.
    pub listen_peer_urls: Vec<Url>,
    /// URLs to listen on for clients: gRPC, and also HTTP unless `listen_client_http_urls` is set.
    pub listen_client_urls: Vec<Url>,
    /// URLs to listen on for HTTP requests of clients, without gRPC.
    pub listen_client_http_urls: Vec<Url>,
    /// Additional URLs to listen on, which serve only metrics and health checks.
    pub listen_metrics_urls: Vec<Url>,
    /// Lock the pages of the database in memory.
    pub memory_mlock: bool,
    /// Number of event loops for clients. 0 means one for each processor that the process may use, up to 16.
    pub event_loops: u32,
    /// Memory from which the budgets are derived. 0 means the limit of the cgroup, a negative value no limit.
    pub memory_limit_bytes: i64,
    /// Size of the database at which a NOSPACE alarm is raised. 0 means 2 GiB, a negative value disables the quota.
    pub quota_backend_bytes: i64,
    /// `map` or `array`. Has no effect, because Balsa has only one type of free list.
    pub backend_freelist_type: String,
    /// Time after which buffered writes are committed to the database. Zero means 100 ms.
    pub backend_batch_interval: Duration,
    /// Number of operations after which buffered writes are committed to the database. 0 means 10,000.
    pub backend_batch_limit: i64,
    /// Limit on the operations in a transaction.
    pub max_txn_ops: u64,
    /// Limit on the size of a client request.
    pub max_request_bytes: u64,
    /// Limit on the concurrent HTTP/2 streams of a client connection.
    pub max_concurrent_streams: u32,
    /// Shortest permitted interval between two pings of a client.
    pub grpc_keepalive_min_time: Duration,
    /// Interval of pings to idle clients. Zero disables them.
    pub grpc_keepalive_interval: Duration,
    /// Time within which a client must respond to a ping. Zero disables the timeout.
    pub grpc_keepalive_timeout: Duration,
    /// Set `SO_REUSEPORT` on listeners.
    pub socket_reuse_port: bool,
    /// Has no effect, because `SO_REUSEADDR` is always set on listeners, as in etcd.
    pub socket_reuse_address: bool,
    /// Serve the JSON gateway under `/v3/`.
    pub enable_grpc_gateway: bool,
    /// Read timeout of peer connections, at least 5 s.
    pub raft_read_timeout: Duration,
    /// Write timeout of peer connections, at least 5 s.
    pub raft_write_timeout: Duration,
    /// Feature gates.
    pub features: FeatureGates,
    /// The etcd version that the member announces, and that can read its files.
    pub emulated_version: EmulatedVersion,

    // --- clustering ---
    /// Peer URLs that are advertised to the other members.
    pub advertise_peer_urls: Vec<Url>,
    /// Client URLs that are advertised to members and clients.
    pub advertise_client_urls: Vec<Url>,
    /// Initial members as `name=url,...`. Empty if they are found by discovery.
    pub initial_cluster: String,
    /// Whether to create a cluster or to join one.
    pub initial_cluster_state: ClusterState,
    /// Part of the input from which the ids of the cluster and its members are derived.
    pub initial_cluster_token: String,
    /// Settings of the v3 discovery service.
    pub discovery: Discovery,
    /// DNS domain whose SRV records contain the initial members.
    pub discovery_srv: String,
    /// Suffix of the SRV service name.
    pub discovery_srv_name: String,
    /// Refuse membership changes that would lose the quorum.
    pub strict_reconfig_check: bool,
    /// Use the pre-vote phase of Raft.
    pub pre_vote: bool,
    /// Elect a leader at once when the process of the current one is gone. Exists only in Balsa.
    pub fast_failover: bool,
    /// Replace a damaged database with a copy from a quorum. Exists only in Balsa.
    pub auto_repair: bool,
    /// Limit on the number of learners.
    pub max_learners: i64,
    /// `periodic` or `revision`.
    pub auto_compaction_mode: String,
    /// Time or number of revisions to retain. See [`Config::auto_compaction`].
    pub auto_compaction_retention: String,

    // --- security ---
    /// TLS files for client connections.
    pub client_tls: tls::Files,
    /// Use a self-signed certificate for clients if no files are given.
    pub client_auto_tls: bool,
    /// TLS files for connections between members.
    pub peer_tls: tls::Files,
    /// Use a self-signed certificate between members if no files are given.
    pub peer_auto_tls: bool,
    /// Go's names of the permitted cipher suites. Empty means the defaults of the TLS library.
    pub cipher_suites: Vec<String>,
    /// Lowest TLS version.
    pub tls_min_version: String,
    /// Highest TLS version. Empty means the highest one that the TLS library supports.
    pub tls_max_version: String,
    /// Validity of self-signed certificates in years.
    pub self_signed_cert_validity_years: u64,
    /// Origins permitted by CORS, or `*` for all. Empty means all with authentication, and otherwise only loopback and
    /// the URLs of this member.
    pub cors: Vec<String>,
    /// Host names accepted in HTTP requests without TLS. Empty or `*` means all.
    pub host_whitelist: Vec<String>,

    // --- auth ---
    /// `simple`, or `jwt,` followed by options.
    pub auth_token: String,
    /// Lifetime of simple tokens in seconds.
    pub auth_token_ttl_s: u64,
    /// Cost of password hashes.
    pub bcrypt_cost: u64,

    // --- monitoring ---
    /// Serve `/debug/pprof/`.
    pub enable_pprof: bool,
    /// Which metrics are collected.
    pub metrics: Metrics,
    /// Settings of the log.
    pub log: logging::Options,
    /// Settings of the audit log.
    pub audit: Audit,
    /// Settings of the continuous backup.
    pub backup: super::Backup,
    /// Unary requests that take longer are logged as a warning.
    pub warning_unary_request_duration: Duration,
    /// Entries that take longer to apply are logged as a warning.
    pub warning_apply_duration: Duration,
    /// OpenTelemetry traces.
    pub tracing: Tracing,

    // --- maintenance ---
    /// Interval at which the hashes of all members are compared. Zero disables this.
    pub corrupt_check_time: Duration,
    /// Interval at which the leader compares the hashes of compactions.
    pub compact_hash_check_time: Duration,
    /// Number of revisions that a step of a compaction removes. 0 means 1,000.
    pub compaction_batch_limit: i64,
    /// Pause between the steps of a compaction. Zero means none, or 10 ms if `compaction_batch_limit` is set.
    pub compaction_sleep_interval: Duration,
    /// Interval of progress notifications on idle watches. Zero means 10 minutes.
    pub watch_progress_notify_interval: Duration,
    /// Duration of a WAL sync after which a leader transfers leadership to a voter with a faster disk. Zero disables
    /// this. Exists only in Balsa.
    pub slow_disk_handover: Duration,
    /// Interval at which the leader checks whether a downgrade is complete.
    pub downgrade_check_time: Duration,
    /// Defragment when much of the file is free, and clear the own NOSPACE alarm when there is room. Exists only in Balsa.
    pub auto_defrag: bool,
    /// Defragment the database at the start if this frees at least this many megabytes. 0 disables this.
    pub bootstrap_defrag_threshold_megabytes: u64,

    // --- only in Balsa ---
    /// Whether a member without data asks the others whether to bootstrap a cluster, to join one, or to wait.
    pub auto_bootstrap: bool,
    /// The history that a compaction near the quota leaves: a duration, `off`, or empty for the default.
    pub auto_compaction_minimum: String,
    /// Whether this member leads only while no other can.
    pub avoid_leadership: bool,
    /// Whether clients and the leadership move away from a member whose disk, links or process fail.
    pub avoid_sick_members: bool,
    /// Whether the program only checks these settings.
    pub check_config: bool,
    /// Whether the first start on the data of Go etcd may drop keys of the v2 API.
    pub drop_v2_keys: bool,
    /// The patch number of the emulated version, or 0 if none is named.
    pub emulated_patch: u32,
    /// The file that lists the wanted members, or empty.
    pub members_file: String,
    /// Whether a password that was just verified is accepted again without a hash.
    pub password_cache: bool,
    /// Limits on the space of prefixes, as lists of `PATTERN=LIMIT`.
    pub prefix_quota: Vec<String>,
    /// The file in which a person accepts a rescue, or empty.
    pub rescue_file: String,
    /// The password with which a new cluster creates the user root, or empty.
    pub root_password: String,
    /// The file that has this password, or empty. It takes precedence over `root_password`.
    pub root_password_file: String,
    /// Whether members find each other at the peer URLs in their flags, and store those.
    pub update_peer_urls: bool,

    // --- unsafe ---
    /// Start a single-member cluster from existing data.
    pub force_new_cluster: bool,
    /// Never sync files. A crash loses data.
    pub unsafe_no_fsync: bool,

    /// Log lines about the configuration, to be written after the log was opened.
    pub log_lines: Vec<logging::Line>,
    /// Values of all flags without secrets, from whichever source they were read. Shown at `/debug/vars`.
    pub redacted_flags: BTreeMap<&'static str, String>,
}

/// Value of `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClusterState {
    /// Create a cluster.
    #[default]
    New,
    /// Join a running cluster.
    Existing,
}

/// Value of `--metrics`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Metrics {
    /// Counters and etcd's own histograms.
    #[default]
    Basic,
    /// Additionally a histogram of durations for each RPC.
    Extensive,
}

/// The etcd version that a member emulates (`--emulated-version`, which exists only in Balsa).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum EmulatedVersion {
    /// 3.5. Etcd 3.5 can read all files.
    V3_5,
    /// 3.6.
    V3_6,
    /// 3.7.
    #[default]
    V3_7,
}

impl std::fmt::Display for EmulatedVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            EmulatedVersion::V3_5 => "3.5",
            EmulatedVersion::V3_6 => "3.6",
            EmulatedVersion::V3_7 => "3.7",
        })
    }
}

/// Automatic compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Disabled.
    Off,
    /// Retains the revisions of this period.
    Periodic(Duration),
    /// Retains this many revisions.
    Revision(i64),
}

/// Settings of the v3 discovery service, which is another etcd cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct Discovery {
    /// Identifies the new cluster.
    pub token: String,
    /// Endpoints of the discovery service.
    pub endpoints: Vec<String>,
    /// Timeout of a connection attempt.
    pub dial_timeout: Duration,
    /// Timeout of a request.
    pub request_timeout: Duration,
    /// Interval of pings.
    pub keepalive_time: Duration,
    /// Time within which a ping must be answered.
    pub keepalive_timeout: Duration,
    /// Connect without TLS.
    pub insecure_transport: bool,
    /// Do not verify the certificate of the discovery service.
    pub insecure_skip_tls_verify: bool,
    /// File with the client certificate.
    pub cert: String,
    /// File with the key of the client certificate.
    pub key: String,
    /// File with the trusted certificate authorities.
    pub cacert: String,
    /// User name.
    pub user: String,
    /// Password.
    pub password: String,
}

/// Omits the secrets: the token, the password, the user, which may have the form `user:password`, and the key, which may
/// be a PKCS #11 URI with a PIN.
impl std::fmt::Debug for Discovery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Discovery")
            .field("endpoints", &self.endpoints)
            .field("dial_timeout", &self.dial_timeout)
            .field("request_timeout", &self.request_timeout)
            .field("keepalive_time", &self.keepalive_time)
            .field("keepalive_timeout", &self.keepalive_timeout)
            .field("insecure_transport", &self.insecure_transport)
            .field("insecure_skip_tls_verify", &self.insecure_skip_tls_verify)
            .field("cert", &self.cert)
            .field("cacert", &self.cacert)
            .finish_non_exhaustive()
    }
}

impl Default for Discovery {
    fn default() -> Self {
        Discovery {
            token: String::new(),
            endpoints: Vec::new(),
            dial_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            keepalive_time: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(6),
            insecure_transport: true,
            insecure_skip_tls_verify: false,
            cert: String::new(),
            key: String::new(),
            cacert: String::new(),
            user: String::new(),
            password: String::new(),
        }
    }
}

/// Settings of the audit log, which exists only in Balsa.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Audit {
    /// Path of the file. Empty disables the audit log.
    pub path: String,
    /// Size in megabytes at which the file is rotated. 0 means 100.
    pub max_size_mb: u64,
    /// Days for which old files are kept. 0 means no limit.
    pub max_age_days: u64,
    /// Number of old files that are kept. 0 means no limit.
    pub max_backups: u64,
    /// File with the rules that determine which calls are recorded. Empty means the default rules.
    pub policy: String,
    /// What happens while the file cannot be written.
    pub mode: AuditMode,
}

/// What happens while the audit log cannot be written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AuditMode {
    /// Requests wait, so that none is executed without a record.
    #[default]
    Blocking,
    /// Requests are executed, and records are dropped and counted.
    BestEffort,
}

/// OpenTelemetry traces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tracing {
    /// Send traces.
    pub enabled: bool,
    /// gRPC address of the collector.
    pub address: String,
    /// Attribute `service.name`.
    pub service_name: String,
    /// Attribute `service.instance.id`.
    pub instance_id: String,
    /// Number of sampled spans per million.
    pub sampling_rate: i64,
}

impl Config {
    /// Returns `<data-dir>/member`.
    pub fn member_dir(&self) -> PathBuf {
        Path::new(&self.data_dir).join("member")
    }

    /// Returns the directory of the WAL segments.
    pub fn wal_path(&self) -> PathBuf {
        if self.wal_dir.is_empty() { self.member_dir().join("wal") } else { PathBuf::from(&self.wal_dir) }
    }

    /// Returns `<data-dir>/member/snap`.
    pub fn snap_path(&self) -> PathBuf {
        self.member_dir().join("snap")
    }

    /// Returns the path of the database.
    pub fn db_path(&self) -> PathBuf {
        self.snap_path().join("db")
    }

    /// Returns the local address of connections to peers, if `SetMemberLocalAddr` is enabled: the first IP address in
    /// the advertised peer URLs that is neither a loopback address nor unspecified.
    #[doc(hidden)]
    pub fn local_address(&self) -> Option<std::net::IpAddr> {
        if !self.features.set_member_local_addr {
            return None;
        }
        let urls = self.advertise_peer_urls.iter();
        let addresses = urls.filter_map(|url| url.host_name().parse::<std::net::IpAddr>().ok());
        addresses.map(|ip| ip.to_canonical()).find(|ip| !ip.is_loopback() && !ip.is_unspecified())
    }

    /// Returns the TLS versions and cipher suites for all listeners and for connections to members.
    pub fn tls_protocols(&self) -> tls::Protocols {
        tls::Protocols {
            min_version: self.tls_min_version.clone(),
            max_version: self.tls_max_version.clone(),
            cipher_suites: self.cipher_suites.clone(),
        }
    }

    /// Returns whether a leader keeps the entries that a follower lacks, instead of a fixed number.
    #[doc(hidden)]
    pub fn keeps_missing_entries(&self) -> bool {
        !self.has_snapshot_catchup_entries
            && self.snapshot_catchup_entries == Config::default().snapshot_catchup_entries
    }

    /// Returns the length of a Raft tick.
    pub fn tick(&self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    /// Returns the election timeout in ticks.
    pub fn election_ticks(&self) -> u32 {
        u32::try_from(self.election_ms / self.heartbeat_ms.max(1)).unwrap_or(u32::MAX)
    }

    /// Returns the timeout of a request, as in etcd: 5 s plus two election timeouts.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * Duration::from_millis(self.election_ms)
    }

    /// Returns the time after which buffered writes are committed to the database.
    pub fn commit_interval(&self) -> Duration {
        if self.backend_batch_interval.is_zero() {
            COMMIT_INTERVAL_DEFAULT
        } else {
            self.backend_batch_interval
        }
    }

    /// Returns the number of operations after which buffered writes are committed to the database.
    pub fn commit_ops_max(&self) -> usize {
        usize::try_from(self.backend_batch_limit).ok().filter(|&n| n > 0).unwrap_or(COMMIT_OPS_DEFAULT)
    }

    /// Returns the number of revisions that a step of a compaction removes.
    pub fn compaction_batch(&self) -> usize {
        usize::try_from(self.compaction_batch_limit)
            .ok()
            .filter(|&n| n > 0)
            .unwrap_or(COMPACTION_BATCH_DEFAULT)
    }

    /// Returns the pause between the steps of a compaction. If one of the two flags is set, the pace is that of etcd.
    #[doc(hidden)]
    pub fn compaction_pause(&self) -> Duration {
        match self.compaction_sleep_interval {
            Duration::ZERO if self.compaction_batch_limit > 0 => COMPACTION_PAUSE_DEFAULT,
            given => given,
        }
    }

    /// Returns the interval of progress notifications on idle watches, at least 100 ms.
    pub fn progress_interval(&self) -> Duration {
        match self.watch_progress_notify_interval {
            Duration::ZERO => PROGRESS_INTERVAL_DEFAULT,
            given => given.max(PROGRESS_INTERVAL_MIN),
        }
    }
}

/// Shows only which member is meant, because several fields hold passwords.
impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("name", &self.name)
            .field("data_dir", &self.data_dir)
            .finish_non_exhaustive()
    }
}

impl Default for Config {
    fn default() -> Self {
        let local = |port: u16| vec![Url::http("localhost", port)];
        let ms = Duration::from_millis;
        Config {
            name: "default".into(),
            data_dir: String::new(),
            wal_dir: String::new(),
            snapshot_count: 10_000,
            snapshot_catchup_entries: 5_000,
            has_snapshot_catchup_entries: false,
            max_snapshots: 5,
            max_wals: 5,
            heartbeat_ms: 100,
            election_ms: 1_000,
            initial_election_tick_advance: true,
            listen_peer_urls: local(2380),
            listen_client_urls: local(2379),
            listen_client_http_urls: Vec::new(),
            listen_metrics_urls: Vec::new(),
            memory_mlock: false,
            event_loops: 0,
            memory_limit_bytes: 0,
            quota_backend_bytes: 0,
            backend_freelist_type: String::new(),
            backend_batch_interval: Duration::ZERO,
            backend_batch_limit: 0,
            max_txn_ops: store::check::TXN_OPS_MAX as u64,
            max_request_bytes: 1_572_864,
            max_concurrent_streams: u32::MAX,
            grpc_keepalive_min_time: ms(5_000),
            grpc_keepalive_interval: ms(7_200_000),
            grpc_keepalive_timeout: ms(20_000),
            socket_reuse_port: false,
            socket_reuse_address: false,
            enable_grpc_gateway: true,
            raft_read_timeout: ms(5_000),
            raft_write_timeout: ms(5_000),
            features: FeatureGates::default(),
            emulated_version: EmulatedVersion::default(),
            advertise_peer_urls: local(2380),
            advertise_client_urls: local(2379),
            initial_cluster: String::new(),
            initial_cluster_state: ClusterState::New,
            initial_cluster_token: "etcd-cluster".into(),
            discovery: Discovery::default(),
            discovery_srv: String::new(),
            discovery_srv_name: String::new(),
            strict_reconfig_check: true,
            pre_vote: true,
            fast_failover: true,
            auto_repair: false,
            max_learners: 1,
            auto_compaction_mode: "periodic".into(),
            auto_compaction_retention: "0".into(),
            client_tls: tls::Files::default(),
            client_auto_tls: false,
            peer_tls: tls::Files::default(),
            peer_auto_tls: false,
            cipher_suites: Vec::new(),
            tls_min_version: "TLS1.2".into(),
            tls_max_version: String::new(),
            self_signed_cert_validity_years: 1,
            cors: Vec::new(),
            host_whitelist: vec!["*".into()],
            auth_token: "simple".into(),
            auth_token_ttl_s: 300,
            bcrypt_cost: 10,
            enable_pprof: false,
            metrics: Metrics::Basic,
            log: logging::Options::default(),
            audit: Audit { max_size_mb: 100, ..Audit::default() },
            backup: super::Backup::default(),
            warning_unary_request_duration: ms(300),
            warning_apply_duration: ms(100),
            tracing: Tracing::default(),
            corrupt_check_time: Duration::ZERO,
            compact_hash_check_time: ms(60_000),
            compaction_batch_limit: 0,
            compaction_sleep_interval: Duration::ZERO,
            watch_progress_notify_interval: Duration::ZERO,
            slow_disk_handover: ms(1_000),
            downgrade_check_time: ms(5_000),
            auto_defrag: true,
            bootstrap_defrag_threshold_megabytes: 0,
            auto_bootstrap: false,
            auto_compaction_minimum: String::new(),
            avoid_leadership: false,
            avoid_sick_members: true,
            check_config: false,
            drop_v2_keys: false,
            emulated_patch: 0,
            members_file: String::new(),
            password_cache: true,
            prefix_quota: Vec::new(),
            rescue_file: String::new(),
            root_password: String::new(),
            root_password_file: String::new(),
            update_peer_urls: false,
            force_new_cluster: false,
            unsafe_no_fsync: false,
            log_lines: Vec::new(),
            redacted_flags: BTreeMap::new(),
        }
    }
}

impl Default for Tracing {
    fn default() -> Self {
        Tracing {
            enabled: false,
            address: "localhost:4317".into(),
            service_name: "etcd".into(),
            instance_id: String::new(),
            sampling_rate: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_of_discovery_shows_no_secret() {
        let discovery = Discovery {
            token: "secret".into(),
            endpoints: vec!["registry.invalid:2379".into()],
            key: "pkcs11:object=key?pin-value=secret".into(),
            user: "root:secret".into(),
            password: "secret".into(),
            ..Discovery::default()
        };

        let text = format!("{discovery:?}");
        assert!(text.contains("registry.invalid:2379"), "{text}");
        assert!(!text.contains("secret"), "{text}");
    }
}
