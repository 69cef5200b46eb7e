//! The validator of settings, with the rules, the order and the error texts of etcd.
//!
//! The program `etcd` refuses every [`Problem`]. The library is more lenient, see [`embedded`].

use golang::{Url, quote};

use super::{Config, EVENT_LOOPS_MAX, Side, auth_token};

const ELECTION_MS_MAX: u64 = 50_000;
/// The election timeout must last at least this many heartbeat intervals.
const ELECTION_HEARTBEATS_MIN: u64 = 5;
/// The sampling rate of traces is given per million.
const SAMPLING_RATE_MAX: i64 = 1_000_000;

/// A rule that the settings break.
pub struct Problem {
    /// The error of the program, which names flags.
    pub text: String,
    /// Whether etcd finds the problem only when it starts.
    pub is_late: bool,
    /// The next step, if the text is etcd's and lacks one.
    pub hint: Option<&'static str>,
    /// The error of the library, which names fields, if the library enforces the rule.
    embedded: Option<String>,
}

impl Problem {
    fn with_hint(self, hint: &'static str) -> Problem {
        Problem { hint: Some(hint), ..self }
    }

    fn also_embedded(self, text: impl Into<String>) -> Problem {
        Problem { embedded: Some(text.into()), ..self }
    }
}

/// Returns a problem that only the program refuses, when it reads its flags.
fn flags(text: impl Into<String>) -> Problem {
    Problem { text: text.into(), is_late: false, hint: None, embedded: None }
}

/// Returns a problem that etcd finds only when it starts.
fn late(text: String) -> Problem {
    Problem { is_late: true, ..flags(text) }
}

/// Returns three lists: the problems of outputs and URLs, those of the bootstrap, and all others. etcd checks its command
/// line between them.
pub fn problems(c: &Config) -> [Vec<Problem>; 3] {
    let mut first = Vec::new();
    if c.audit.path.is_empty() && !c.audit.policy.is_empty() {
        first.push(flags("--audit-log-policy requires --audit-log"));
    }
    first.extend(c.backup.problem().map(flags));
    if let Err(error) = store::quota::prefix_rules(&c.prefix_quota, c.quota_backend_bytes) {
        first.push(flags(format!("--prefix-quota {error}")).also_embedded(format!("prefix_quota {error}")));
    }
    if c.update_peer_urls && !c.has_own_peer_urls() {
        let problem =
            flags("--update-peer-urls requires the address of this member in --initial-advertise-peer-urls");
        first.push(problem.also_embedded("update_peer_urls requires advertise_peer_urls"));
    }
    check_urls(c, &mut first);

    let mut bootstrap = Vec::new();
    check_bootstrap(c, &mut bootstrap);

    let mut others = Vec::new();
    for check in [check_timing, check_features, check_tls, check_start] {
        check(c, &mut others);
    }
    [first, bootstrap, others]
}

/// Refuses the settings with which an embedded member would start, but not work as they say.
pub fn embedded(c: &Config) -> Result<(), String> {
    problems(c).into_iter().flatten().find_map(|problem| problem.embedded).map_or(Ok(()), Err)
}

fn check_urls(c: &Config, problems: &mut Vec<Problem>) {
    let check_bindable = |urls: &[Url], problems: &mut Vec<Problem>| {
        let bad = urls.iter().find(|u| !can_bind(u));
        let hint = "a member listens only on an IP address; use an IP address of this machine or 0.0.0.0 there, and names in \
                    the flags that advertise it";
        problems.extend(bad.map(|u| flags(format!("expected IP in URL for binding ({u})")).with_hint(hint)));
    };
    check_bindable(&c.listen_peer_urls, problems);
    check_bindable(&c.listen_client_urls, problems);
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

fn check_bootstrap(c: &Config, problems: &mut Vec<Problem>) {
    let methods =
        [!c.initial_cluster.is_empty(), !c.discovery.endpoints.is_empty(), !c.discovery_srv.is_empty()];
    if methods.iter().filter(|is_set| **is_set).count() > 1 {
        problems.push(flags(
            r#"multiple discovery or bootstrap flags are set. Choose one of "initial-cluster", "discovery-endpoints" or "discovery-srv""#,
        ));
    } else if c.discovery.endpoints.is_empty() != c.discovery.token.is_empty() {
        problems.push(flags("both --discovery-token and --discovery-endpoints must be set"));
    } else if c.discovery.endpoints.iter().any(|endpoint| endpoint.trim().is_empty()) {
        problems.push(flags("--discovery-endpoints must not contain empty endpoints"));
    }

    if let Err(text) = check_members_file(c) {
        problems.push(flags(text).also_embedded(text));
    }
}

fn check_members_file(c: &Config) -> Result<(), &'static str> {
    if c.members_file.is_empty() {
        return if c.rescue_file.is_empty() { Ok(()) } else { Err("--rescue-file needs --members-file") };
    }
    if !c.discovery.endpoints.is_empty() || !c.discovery_srv.is_empty() {
        return Err("--members-file takes the place of discovery; remove one of the two");
    }
    if c.force_new_cluster {
        return Err(
            "with --members-file, --force-new-cluster would make the other members give up their data; run \
             'etcdutl recover' instead",
        );
    }
    Ok(())
}

fn check_timing(c: &Config, problems: &mut Vec<Problem>) {
    const RULE: &str = "heartbeat_ms must be positive, and election_ms at least five times as long";
    let heartbeat = c.heartbeat_ms;
    let election = c.election_ms;
    if heartbeat == 0 {
        problems.push(flags("--heartbeat-interval must be >0 (set to 0ms)").also_embedded(RULE));
    } else if election == 0 {
        problems.push(flags("--election-timeout must be >0 (set to 0ms)").also_embedded(RULE));
    } else if heartbeat.saturating_mul(ELECTION_HEARTBEATS_MIN) > election {
        problems.push(flags(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        )).also_embedded(RULE));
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

fn check_features(c: &Config, problems: &mut Vec<Problem>) {
    if c.event_loops > EVENT_LOOPS_MAX {
        let problem =
            flags(format!("--event-loops must be at most {EVENT_LOOPS_MAX}; 0 selects the default"));
        problems.push(problem.also_embedded(format!("event_loops must be at most {EVENT_LOOPS_MAX}")));
    }
    if c.tracing.enabled && !(0..=SAMPLING_RATE_MAX).contains(&c.tracing.sampling_rate) {
        let reason = if c.tracing.sampling_rate < 0 { "positive" } else { "less than 1000000" };
        problems.push(flags(format!(
            "distributed tracing configurition is not valid: (tracing sampling rate must be {reason})"
        )));
    }
    if c.features.lease_checkpoint_persist && !c.features.lease_checkpoint {
        problems.push(flags(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ));
    }
    if c.compact_hash_check_time.is_zero() {
        let problem = flags("--compact-hash-check-time must be >0 (set to 0s)");
        problems.push(problem.also_embedded("compact_hash_check_time must be positive"));
    }
}

fn check_tls(c: &Config, problems: &mut Vec<Problem>) {
    let open_ports = c.auto_tls_conflicts().chain(Side::BOTH.into_iter().filter_map(|side| c.lacks_ca(side)));
    problems.extend(open_ports.map(|text| flags(&text).also_embedded(text)));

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
        problems.push(late(format!("unexpected TLS cipher suite {}", quote(suite))));
    }
}

/// Checks for errors that etcd detects only when it starts.
fn check_start(c: &Config, problems: &mut Vec<Problem>) {
    if let Err(reason) = c.auto_compaction() {
        let problem = late(format!("error parsing CompactionRetention: {reason}")).with_hint(
            "the retention is invalid; give --auto-compaction-retention a time such as 30m or 24h, or a number of revisions",
        );
        problems.push(problem.also_embedded(format!("auto_compaction_retention: {reason}")));
    }
    if let Err(reason) = c.compaction_minimum() {
        problems.push(late(reason.clone()).also_embedded(reason));
    }

    let mut fail = |text| problems.push(late(text));
    if auth_token::parse(&c.auth_token).is_err() {
        fail(auth_token::INVALID_OPTIONS.into());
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
    let mut clients = c.listen_client_urls.iter().chain(&c.listen_client_http_urls);
    if no_client_tls && let Some(url) = clients.find(|url| url.scheme.is_secure()) {
        let scheme = if url.is_socket_file() { "unixs" } else { "HTTPS" };
        let text = format!(
            "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with {scheme} scheme"
        );
        problems.push(late(text).with_hint(
            "an https URL needs a certificate; add --cert-file and --key-file, which 'etcdutl init' can create",
        ));
    }
    if no_client_tls && c.listen_metrics_urls.iter().any(|u| u.scheme.is_secure()) {
        let text = "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url";
        problems.push(late(text.into()));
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
