//! Validates the configuration with the rules, the order and the error texts of etcd.
use std::time::Duration;

use golang::{Url, duration, quote};
use member::config::EVENT_LOOPS_MAX;

use super::flags::Draft;
use super::source::Parsed;
use super::{AuditMode, ClusterState, Config, Metrics, Settings};
use crate::log::{self, Format, Level};

/// An error in the configuration, by how etcd reports it.
#[derive(Debug, PartialEq)]
pub(super) enum Problem {
    /// Log line `failed to verify flags`, exit status 1.
    Flags(String),
    /// Etcd detects the error later, when it starts. Fatal log line `discovery failed`, exit status 1.
    Start(String),
    /// Etcd panics. Exit status 2.
    Panic(String),
}

const DEFAULT_CLUSTER: &str = "default=http://localhost:2380";
const RAFT_TIMEOUT_MIN: Duration = Duration::from_secs(5);
const ELECTION_MS_MAX: u64 = 50_000;

/// Validates the parsed values and returns the configuration. Adds warnings to `parsed.log_lines`.
pub(super) fn validate(parsed: &mut Parsed, from_file: bool) -> Result<Settings, Vec<Problem>> {
    let mut problems = Vec::new();
    derive_settings(parsed, from_file);
    if parsed.draft.discovery_fallback == "proxy" {
        problems.push(flags(
            r#"v2 proxy is deprecated, and --discovery-fallback can't be configured as "proxy""#,
        ));
    }
    check_removed_features(&parsed.draft, &mut problems);
    check_logging(&mut parsed.draft, &mut problems);
    check_audit(&mut parsed.draft, &mut problems);
    problems.extend(parsed.draft.config.backup.problem().map(flags));
    check_urls(parsed, &mut problems);
    check_bootstrap(parsed, from_file, &mut problems);
    check_timing(&mut parsed.draft, &mut problems);
    check_event_loops(&parsed.draft.config, &mut problems);
    check_features(parsed, &mut problems);
    check_tls(&parsed.draft.config, &mut problems);
    check_start(parsed, &mut problems);
    if problems.is_empty() { Ok(std::mem::take(&mut parsed.draft.config)) } else { Err(problems) }
}

fn flags(text: impl Into<String>) -> Problem {
    Problem::Flags(text.into())
}

fn derive_settings(parsed: &mut Parsed, from_file: bool) {
    let advertise_missing = !from_file
        && parsed.given.contains("listen-client-urls")
        && !parsed.given.contains("advertise-client-urls");
    let d = &mut parsed.draft;
    let c = &mut d.config.exported;
    let uses_srv = !c.discovery_srv.is_empty() || (!from_file && !c.discovery_srv_name.is_empty());
    let uses_discovery = uses_srv || !c.discovery.endpoints.is_empty();
    let is_default_cluster = c.initial_cluster.is_empty() || c.initial_cluster == DEFAULT_CLUSTER;
    if !from_file {
        c.discovery.endpoints.sort();
        c.discovery.endpoints.dedup();
    }
    if advertise_missing {
        c.advertise_client_urls.clear();
    }
    parsed.log_lines.extend(super::default_host::advertise(c, uses_discovery));
    let is_given = parsed.given.contains("initial-cluster");
    // The initial cluster is derived from name and URLs, and empty with discovery. A value that is given explicitly is
    // kept, so that it can be refused later.
    match (is_default_cluster, uses_discovery) {
        (true, true) if is_given && !from_file => {}
        (true, false) if is_given && c.initial_cluster.is_empty() => {}
        (true, true) => c.initial_cluster.clear(),
        (true, false) if c.name == "default" => c.initial_cluster = DEFAULT_CLUSTER.into(),
        (true, false) => {
            let name = if c.name.is_empty() { "default" } else { &c.name };
            let all: Vec<_> = c.advertise_peer_urls.iter().map(|u| format!("{name}={u}")).collect();
            c.initial_cluster = all.join(",");
        }
        (false, _) => {}
    }
    for (name, value) in
        [("raft-read-timeout", &mut c.raft_read_timeout), ("raft-write-timeout", &mut c.raft_write_timeout)]
    {
        if *value < RAFT_TIMEOUT_MIN {
            *value = RAFT_TIMEOUT_MIN;
            parsed
                .log_lines
                .push(log::line!(Info, logger: "", format!("{name} increased to minimum value: 5s")));
        }
    }
    if d.cluster_state.is_empty() {
        d.cluster_state = "new".into();
    }
    if from_file {
        c.self_signed_cert_validity_years = c.self_signed_cert_validity_years.max(1);
    }
    c.replace_zeros();
    c.metrics = if d.metrics == "extensive" { Metrics::Extensive } else { Metrics::Basic };
    c.emulated_version = d.emulated_version.unwrap_or_default();
}

/// Refuses flags of removed features, if ignoring them would change how the member starts.
fn check_removed_features(draft: &Draft, problems: &mut Vec<Problem>) {
    if !draft.removed.discovery.is_empty() {
        problems.push(flags(
            "--discovery is v2 discovery, which was removed in 3.7; use --discovery-token and --discovery-endpoints",
        ));
    }
    if !matches!(draft.removed.proxy.as_str(), "" | "off") {
        problems.push(flags("--proxy is the v2 proxy, which was removed in 3.6; only \"off\" is accepted"));
    }
}

fn check_event_loops(config: &Config, problems: &mut Vec<Problem>) {
    if config.event_loops > EVENT_LOOPS_MAX {
        problems
            .push(flags(format!("--event-loops must be at most {EVENT_LOOPS_MAX}; 0 selects the default")));
    }
}

fn check_logging(draft: &mut Draft, problems: &mut Vec<Problem>) {
    match draft.logger.as_str() {
        "zap" => {}
        "capnslog" => problems.push(flags("--logger=capnslog is removed in v3.5")),
        other => problems.push(flags(format!("unknown logger option {}", quote(other)))),
    }
    let log = &mut draft.config.log;
    log.outputs.sort();
    log.outputs.dedup();
    if log.outputs.is_empty() {
        log.outputs.push("default".into());
    }
    if log.outputs.len() > 1 && log.outputs.iter().any(|o| o == "default") {
        problems.push(flags(r#"multi logoutput for "default" is not supported yet"#));
    }
    if log.rotate {
        let files =
            log.outputs.iter().filter(|o| !matches!(o.as_str(), "stderr" | "stdout" | "default")).count();
        if files != 1 {
            problems.push(flags(
                "--log-outputs requires a single file path when --log-rotate-config-json is defined",
            ));
        } else if let Err(error) = log::rotation(&log.rotation_json) {
            problems.push(flags(error));
        }
    }
    if log.outputs.len() > 1 && log.outputs.iter().any(|o| o == "systemd/journal") {
        let all: Vec<_> = log.outputs.iter().map(quote).collect();
        problems.push(flags(format!(
            "running with systemd/journal but other '--log-outputs' values ([{}]) are configured with 'default'; override 'default' value with something else",
            all.join(" ")
        )));
    }
    match Level::parse(&draft.log_level) {
        Some(level) => log.level = level,
        None => problems.push(Problem::Panic(format!("unrecognized level: {}", quote(&draft.log_level)))),
    }
    match draft.log_format.as_str() {
        "json" | "" => log.format = Format::Json,
        "console" => log.format = Format::Console,
        other => {
            problems.push(flags(format!("unknown log format: {other}, supported values json, console")));
        }
    }
}

fn check_audit(draft: &mut Draft, problems: &mut Vec<Problem>) {
    let audit = &mut draft.config.audit;
    match draft.audit_mode.as_str() {
        "blocking" => audit.mode = AuditMode::Blocking,
        "best-effort" => audit.mode = AuditMode::BestEffort,
        other => problems.push(flags(format!(
            "unknown audit-log-mode {}, supported values blocking, best-effort",
            quote(other)
        ))),
    }
    if audit.path.is_empty() && !audit.policy.is_empty() {
        problems.push(flags("--audit-log-policy requires --audit-log"));
    }
}

fn check_urls(parsed: &mut Parsed, problems: &mut Vec<Problem>) {
    let c = &parsed.draft.config;
    let check_bindable = |urls: &[Url], problems: &mut Vec<Problem>| {
        let bad = urls.iter().find(|u| !can_bind(u));
        problems.extend(bad.map(|u| flags(format!("expected IP in URL for binding ({u})"))));
    };
    check_bindable(&c.listen_peer_urls, problems);
    check_bindable(&c.listen_client_urls, problems);
    if c.listen_client_http_urls.is_empty() {
        parsed.log_lines.push(log::line!(Warn, logger: "",
            "Running http and grpc server on single port. This is not recommended for production."));
    }
    check_bindable(&c.listen_client_http_urls, problems);
    check_bindable(&c.listen_metrics_urls, problems);
    let without_host = |urls: &[Url]| {
        let bad = urls.iter().find(|u| !u.is_socket_file() && u.host_name().is_empty())?;
        let all: Vec<_> = urls.iter().map(ToString::to_string).collect();
        Some((quote(all.join(",")), format!("unexpected empty host ({bad})")))
    };
    if let Some((all, reason)) = without_host(&c.advertise_peer_urls) {
        problems.push(flags(format!("--initial-advertise-peer-urls {all} must be \"host:port\" ({reason})")));
    }
    if let Some((all, reason)) = without_host(&c.advertise_client_urls) {
        problems.push(flags(format!(
            "--advertise-client-urls {all} must be in the format \"host:port\", \"unix:/path/to/socket\" or \
             \"unixs:/path/to/socket\" ({reason})"
        )));
    }
}

/// Whether a URL can be used for listening: it must have an IP address or `localhost`, not another host name.
fn can_bind(url: &Url) -> bool {
    url.is_socket_file()
        || url.host_name() == "localhost"
        || url.host_name().parse::<std::net::IpAddr>().is_ok()
}

fn check_bootstrap(parsed: &Parsed, from_file: bool, problems: &mut Vec<Problem>) {
    let c = &parsed.draft.config;
    let methods =
        [!c.initial_cluster.is_empty(), !c.discovery.endpoints.is_empty(), !c.discovery_srv.is_empty()];
    match parsed.draft.cluster_state.as_str() {
        "new" | "existing" => {}
        other => problems.push(flags(format!("unexpected clusterState {}", quote(other)))),
    }
    if methods.iter().filter(|is_set| **is_set).count() > 1 {
        problems.push(flags(
            r#"multiple discovery or bootstrap flags are set. Choose one of "initial-cluster", "discovery-endpoints" or "discovery-srv""#,
        ));
    } else if c.discovery.endpoints.is_empty() != c.discovery.token.is_empty() {
        problems.push(flags("both --discovery-token and --discovery-endpoints must be set"));
    } else if c.discovery.endpoints.iter().any(|endpoint| endpoint.trim().is_empty()) {
        problems.push(flags("--discovery-endpoints must not contain empty endpoints"));
    }
    if !from_file && c.advertise_client_urls.is_empty() {
        problems
            .push(flags("--advertise-client-urls is required when --listen-client-urls is set explicitly"));
    }
}

fn check_timing(draft: &mut Draft, problems: &mut Vec<Problem>) {
    let c = &mut draft.config;
    c.initial_cluster_state =
        if draft.cluster_state == "existing" { ClusterState::Existing } else { ClusterState::New };
    let (heartbeat, election) = (c.heartbeat_ms, c.election_ms);
    if heartbeat == 0 {
        problems.push(flags("--heartbeat-interval must be >0 (set to 0ms)"));
    } else if election == 0 {
        problems.push(flags("--election-timeout must be >0 (set to 0ms)"));
    } else if heartbeat.saturating_mul(5) > election {
        problems.push(flags(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        )));
    } else if election > ELECTION_MS_MAX {
        problems.push(flags(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
        )));
    }
    match c.auto_compaction_mode.as_str() {
        "periodic" | "revision" => {}
        "" => problems.push(flags("undefined auto-compaction-mode")),
        other => problems.push(flags(format!("unknown auto-compaction-mode {}", quote(other)))),
    }
}

fn check_features(parsed: &mut Parsed, problems: &mut Vec<Problem>) {
    let c = &parsed.draft.config;
    if c.tracing.enabled && !(0..=1_000_000).contains(&c.tracing.sampling_rate) {
        let reason = if c.tracing.sampling_rate < 0 { "positive" } else { "less than 1000000" };
        problems.push(flags(format!(
            "distributed tracing configurition is not valid: (tracing sampling rate must be {reason})"
        )));
    }
    if c.features.lease_checkpoint_persist && !c.features.lease_checkpoint {
        problems.push(flags(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ));
    } else if c.features.lease_checkpoint && !c.features.lease_checkpoint_persist {
        parsed.log_lines.push(log::line!(Warn, logger: "",
            "Detected that checkpointing is enabled without persistence. Consider enabling feature gate LeaseCheckpointPersist"));
    }
    if c.compact_hash_check_time.is_zero() {
        let formatted = duration(c.compact_hash_check_time);
        problems.push(flags(format!("--compact-hash-check-time must be >0 (set to {formatted})")));
    }
    if c.name == "default" {
        parsed.log_lines.push(log::line!(Warn, logger: "",
            "it isn't recommended to use default name, please set a value for --name. Note that etcd might run into issue when multiple members have the same default name",
            "name" = &c.name));
    }
}

fn check_tls(c: &Config, problems: &mut Vec<Problem>) {
    problems.extend(c.auto_tls_conflicts().map(flags));
    let known = |v: &str| matches!(v, "" | "TLS1.2" | "TLS1.3");
    let bad = [&c.tls_min_version, &c.tls_max_version].into_iter().find(|v| !known(v));
    if let Some(version) = bad {
        let version = quote(version);
        problems.push(flags(format!("unexpected TLS version {version} (must be one of: TLS1.2, TLS1.3)")));
    } else if c.tls_min_version == "TLS1.3" && c.tls_max_version == "TLS1.2" {
        problems.push(flags(format!(
            "min version ({}) is greater than max version ({})",
            c.tls_min_version, c.tls_max_version
        )));
    } else if c.tls_min_version == "TLS1.3" && !c.cipher_suites.is_empty() {
        problems.push(flags("cipher suites cannot be configured when only TLS1.3 is enabled"));
    }
    for suite in c.cipher_suites.iter().filter(|s| !CIPHER_SUITES.contains(&s.as_str())) {
        problems.push(Problem::Start(format!("unexpected TLS cipher suite {}", quote(suite))));
    }
}

/// Checks for errors that etcd detects only when it starts.
fn check_start(parsed: &mut Parsed, problems: &mut Vec<Problem>) {
    let c = &parsed.draft.config;
    let mut fail = |text: String| problems.push(Problem::Start(text));
    if let Err(reason) = c.auto_compaction() {
        fail(format!("error parsing CompactionRetention: {reason}"));
    }
    if let Err(reason) = super::auth_token::parse(&c.auth_token) {
        parsed.log_lines.push(reason);
        fail(super::auth_token::INVALID_OPTIONS.into());
    }
    if c.max_learners < 0 {
        fail("membership: too many learner members in cluster".into());
    }
    if let Some(url) = c.listen_client_http_urls.iter().find(|url| c.listen_client_urls.contains(url)) {
        fail(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
        ));
    }
    let no_client_tls = c.client_tls.is_empty() && !c.client_auto_tls;
    let clients = c.listen_client_urls.iter().chain(&c.listen_client_http_urls);
    if let Some(url) = clients.clone().find(|u| u.scheme.is_secure()).filter(|_| no_client_tls) {
        let scheme = if url.is_socket_file() { "unixs" } else { "HTTPS" };
        fail(format!(
            "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with {scheme} scheme"
        ));
    }
    if no_client_tls && c.listen_metrics_urls.iter().any(|u| u.scheme.is_secure()) {
        fail("client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url".into());
    }
}

/// Go's names of the cipher suites that etcd accepts.
const CIPHER_SUITES: [&str; 27] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    // Older names, which hardening guides still use.
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
];
