//! Turns parsed flags into settings, and checks those that only the program has. The other rules are in [`check`].
use std::time::Duration;

use golang::quote;
use supervisor::config::check;

use super::flags::Draft;
use super::source::Parsed;
use super::{AuditMode, ClusterState, Config, Metrics};
use crate::log::{self, Format, Level};

/// An error in the configuration.
#[derive(Debug)]
pub(super) struct Problem {
    pub stage: Stage,
    pub text: String,
    /// The next step, unless there are `causes`.
    pub hint: Option<&'static str>,
    /// The mistakes in the settings that lead to the problem.
    pub causes: Vec<String>,
}

/// How etcd reports a problem.
#[derive(Debug, PartialEq)]
pub(super) enum Stage {
    /// Log line `failed to verify flags`, exit status 1.
    Flags,
    /// Etcd detects the error later, when it starts. Fatal log line `discovery failed`, exit status 1.
    Start,
    /// Etcd panics. Exit status 2.
    Panic,
    /// Etcd cannot parse the flag. Exit status 2.
    Usage,
}

/// The default of `--v2-deprecation` in etcd 3.5.
pub(super) const V2_NOT_YET: &str = "not-yet";

const DEFAULT_CLUSTER: &str = "default=http://localhost:2380";
const RAFT_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// Validates the parsed values and returns the configuration. Adds warnings to `parsed.log_lines`.
pub(super) fn validate(parsed: &mut Parsed, from_file: bool) -> Result<Config, Vec<Problem>> {
    let mut problems = Vec::new();

    derive_settings(parsed, from_file);
    if has_log(&parsed.draft.config) {
        drop_dead_values(parsed);
    } else if !from_file && parsed.draft.removed.v2_deprecation.contains(V2_NOT_YET) {
        let text =
            format!("invalid value {V2_NOT_YET:?} for flag -v2-deprecation: invalid value {V2_NOT_YET:?}");
        problems.push(Problem { stage: Stage::Usage, ..flags(text) });
    }

    if parsed.draft.discovery_fallback == "proxy" {
        problems.push(flags(
            r#"v2 proxy is deprecated, and --discovery-fallback can't be configured as "proxy""#,
        ));
    }
    check_removed_features(&parsed.draft, &mut problems);
    check_logging(&mut parsed.draft, &mut problems);
    check_audit(&mut parsed.draft, &mut problems);

    let config = &mut parsed.draft.config;
    let convert = |found: check::Problem| Problem {
        stage: if found.is_late { Stage::Start } else { Stage::Flags },
        hint: found.hint,
        ..flags(found.text)
    };
    let [first, bootstrap, others] = check::problems(config).map(|found| found.into_iter().map(convert));
    problems.extend(first);
    match parsed.draft.cluster_state.as_str() {
        "new" => config.initial_cluster_state = ClusterState::New,
        "existing" => config.initial_cluster_state = ClusterState::Existing,
        other => problems.push(flags(format!("unexpected clusterState {}", quote(other)))),
    }
    problems.extend(bootstrap);

    if !from_file && config.advertise_client_urls.is_empty() {
        problems.push(Problem {
            hint: Some(
                "the member must know how clients reach it; add --advertise-client-urls, such as http://10.0.0.1:2379",
            ),
            ..flags("--advertise-client-urls is required when --listen-client-urls is set explicitly")
        });
    }
    problems.extend(others);

    warn(parsed);
    if problems.is_empty() { Ok(std::mem::take(&mut parsed.draft.config)) } else { Err(problems) }
}

/// Returns whether the member has started before.
pub(super) fn has_log(config: &Config) -> bool {
    let files = config.wal_path().read_dir();
    files.is_ok_and(|files| files.flatten().any(|file| file.path().extension() == Some("wal".as_ref())))
}

fn flags(text: impl Into<String>) -> Problem {
    Problem { stage: Stage::Flags, text: text.into(), hint: None, causes: Vec::new() }
}

fn derive_settings(parsed: &mut Parsed, from_file: bool) {
    let advertise_missing = !from_file
        && parsed.given.contains("listen-client-urls")
        && !parsed.given.contains("advertise-client-urls");
    let draft = &mut parsed.draft;
    let config = &mut draft.config;
    let uses_srv = !config.discovery_srv.is_empty() || (!from_file && !config.discovery_srv_name.is_empty());
    let uses_discovery = uses_srv || !config.discovery.endpoints.is_empty();
    let is_default_cluster = config.initial_cluster.is_empty() || config.initial_cluster == DEFAULT_CLUSTER;

    if !from_file {
        config.discovery.endpoints.sort();
        config.discovery.endpoints.dedup();
    }
    if advertise_missing {
        config.advertise_client_urls.clear();
    }
    parsed.log_lines.extend(super::default_host::advertise(config, uses_discovery));

    let is_given = parsed.given.contains("initial-cluster");
    // The initial cluster is derived from name and URLs, and empty with discovery. A value that is given explicitly is
    // kept, so that it can be refused later.
    match (is_default_cluster, uses_discovery) {
        (true, true) if is_given && !from_file => {}
        (true, false) if is_given && config.initial_cluster.is_empty() => {}
        (true, true) => config.initial_cluster.clear(),
        (true, false) if config.name == "default" => config.initial_cluster = DEFAULT_CLUSTER.into(),
        (true, false) => {
            let name = if config.name.is_empty() { "default" } else { &config.name };
            let all: Vec<_> = config.advertise_peer_urls.iter().map(|url| format!("{name}={url}")).collect();
            config.initial_cluster = all.join(",");
        }
        (false, _) => {}
    }

    for (name, value) in [
        ("raft-read-timeout", &mut config.raft_read_timeout),
        ("raft-write-timeout", &mut config.raft_write_timeout),
    ] {
        if *value < RAFT_TIMEOUT_MIN {
            *value = RAFT_TIMEOUT_MIN;
            parsed
                .log_lines
                .push(log::line!(Info, logger: "", format!("{name} increased to minimum value: 5s")));
        }
    }

    if draft.cluster_state.is_empty() {
        draft.cluster_state = "new".into();
    }
    if from_file {
        config.self_signed_cert_validity_years = config.self_signed_cert_validity_years.max(1);
    }
    config.replace_zeros();
    config.metrics = if draft.metrics == "extensive" { Metrics::Extensive } else { Metrics::Basic };
    config.emulated_version = draft.emulated_version.unwrap_or_default();
    let skips_check = |stage| matches!(stage, "write-only-skip-check" | "write-only-drop-data" | "gone");
    draft.config.drop_v2_keys = draft.removed.v2_deprecation.split(',').any(skips_check);
}

/// Lets a member with data start with values that etcd 3.4 to 3.6 accepted.
fn drop_dead_values(parsed: &mut Parsed) {
    let draft = &mut parsed.draft;
    // Like all removed flags, these have a warning already.
    draft.removed.discovery.clear();
    draft.removed.proxy.clear();
    for (name, value, dead, default) in [
        ("discovery-fallback", &mut draft.discovery_fallback, "proxy", "exit"),
        ("logger", &mut draft.logger, "capnslog", "zap"),
        ("auto-compaction-mode", &mut draft.config.auto_compaction_mode, "", "periodic"),
    ] {
        if value == dead {
            *value = default.into();
            let text = format!(
                "--{name}={dead} has no effect: this value was removed, and {default} is used. Remove the setting."
            );
            parsed.log_lines.push(log::line!(Warn, logger: "", text));
        }
    }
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
    if log.outputs.len() > 1 && log.outputs.iter().any(|output| output == "default") {
        problems.push(flags(r#"multi logoutput for "default" is not supported yet"#));
    }

    if log.rotate {
        let files = log
            .outputs
            .iter()
            .filter(|output| !matches!(output.as_str(), "stderr" | "stdout" | "default"))
            .count();
        if files != 1 {
            problems.push(flags(
                "--log-outputs requires a single file path when --log-rotate-config-json is defined",
            ));
        } else if let Err(error) = logging::rotation(&log.rotation_json) {
            problems.push(flags(error));
        }
    }

    if log.outputs.len() > 1 && log.outputs.iter().any(|output| output == "systemd/journal") {
        let all: Vec<_> = log.outputs.iter().map(quote).collect();
        problems.push(flags(format!(
            "running with systemd/journal but other '--log-outputs' values ([{}]) are configured with 'default'; override 'default' value with something else",
            all.join(" ")
        )));
    }

    match Level::parse(&draft.log_level) {
        Some(level) => log.level = level,
        None => problems.push(Problem {
            stage: Stage::Panic,
            hint: Some("set --log-level to debug, info, warn, error, panic or fatal"),
            ..flags(format!("unrecognized level: {}", quote(&draft.log_level)))
        }),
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
}

fn warn(parsed: &mut Parsed) {
    let config = &parsed.draft.config;
    if config.features.lease_checkpoint && !config.features.lease_checkpoint_persist {
        parsed.log_lines.push(log::line!(Warn, logger: "",
            "Detected that checkpointing is enabled without persistence. Consider enabling feature gate LeaseCheckpointPersist"));
    }
    if config.name == "default" {
        parsed.log_lines.push(log::line!(Warn, logger: "",
            "it isn't recommended to use default name, please set a value for --name. Note that etcd might run into issue when multiple members have the same default name",
            "name" = &config.name));
    }
    parsed.log_lines.extend(super::auth_token::parse(&config.auth_token).err());
}
