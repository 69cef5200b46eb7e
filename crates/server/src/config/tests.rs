//! Tests of [`load`].
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::{Duration, UNIX_EPOCH};

use super::flags::{self, Status};
use super::flags_list;
use supervisor::config::{Audit, AutoCompaction};

use super::flags_page::flags_markdown;
use super::*;
use crate::log::{Format, Level};

pub(super) fn load_with(args: &[&str], env: &[(&str, &str)]) -> Result<Config, Exit> {
    super::load(
        args.iter().map(OsString::from),
        env.iter().map(|(n, v)| (OsString::from(n), OsString::from(v))),
    )
    .map(|(config, _)| config)
}

fn load_valid(args: &[&str]) -> Config {
    load_with(args, &[]).unwrap_or_else(|exit| panic!("{args:?}: {exit:?}"))
}

fn from_file(text: &str) -> Result<Config, Exit> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yaml");
    std::fs::write(&path, text).unwrap();
    load_with(&["--config-file", path.to_str().unwrap(), "--name=ignored"], &[("ETCD_MAX_WALS", "77")])
}

/// Returns the log line with the reason of an exit, as `message: error`.
pub(super) fn reason(exit: &Exit) -> String {
    let first = exit.lines.iter().find(|l| l.level >= Level::Warn && l.message.contains("fail"));
    let fatal = exit.lines.iter().find(|l| l.level == Level::Fatal);
    let Some(line) = first.or(fatal) else {
        return exit.stderr.lines().next().unwrap_or_default().to_string();
    };
    match line.fields.iter().find(|(key, _)| key == "error") {
        Some((_, crate::log::Value::Text(error))) => format!("{}: {error}", line.message),
        _ => line.message.to_string(),
    }
}

fn warnings(config: &Config) -> Vec<String> {
    config.log_lines.iter().filter(|l| l.level == Level::Warn).map(|l| l.message.to_string()).collect()
}

/// Runs `run` on the input of each row of a table, and compares exit status and error text with those of etcd.
fn golden(text: &str, run: impl Fn(&str) -> Result<Config, Exit>) {
    let mut wrong = Vec::new();
    for row in text.lines().filter(|l| !l.starts_with('#')) {
        let cells: Vec<_> = row.split('\t').collect();
        let [input, status, wanted] = cells[..] else { panic!("{row}") };
        let (got_status, got) = match run(input) {
            Ok(_) => ("runs".into(), String::new()),
            Err(exit) => (exit.status.to_string(), reason(&exit)),
        };
        if (got_status.as_str(), got.as_str()) != (status, wanted) {
            wrong.push(format!("{input}\n  etcd: {status} {wanted}\n  ours: {got_status} {got}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn invalid_arguments_fail_as_in_etcd() {
    golden(include_str!("../../testdata/config/bad-flags.tsv"), |words| {
        let words: Vec<_> = words.split(' ').collect();
        let split = words.iter().position(|w| !w.starts_with("ETCD_")).unwrap_or(words.len());
        let env: Vec<_> = words[..split].iter().filter_map(|w| w.split_once('=')).collect();
        load_with(&words[split..], &env)
    });
}

/// Returns whether the exit status and the error for a file correspond to those of etcd. The error must name a line. It
/// must contain the text of etcd, unless that describes Go's types.
fn is_like_etcd((status, error): (&str, &str), (etcd_status, etcd_error): (&str, &str)) -> bool {
    let (kind, text) = etcd_error.split_once(": ").unwrap_or_default();
    let is_type_error = text.contains("cannot unmarshal") || text == "invalid peer-transport-security";
    let has_text = if is_type_error { error.contains(" must ") } else { error.contains(text) };
    let has_kind = error.starts_with(kind) || kind.starts_with("unexpected error setting up");
    // Only a first start finds errors in the initial cluster. A warning names their line.
    let has_line = error.contains("etcd.yaml, line ") || text.contains("initial");
    status == etcd_status && (status == "runs" || has_kind && has_text && has_line)
}

#[test]
fn invalid_files_fail_as_in_etcd() {
    for row in include_str!("../../testdata/config/bad-files.tsv").lines().filter(|l| !l.starts_with('#')) {
        let [text, status, error] = row.split('\t').collect::<Vec<_>>()[..] else { panic!("{row}") };
        let exit = from_file(&text.replace("\\n", "\n")).expect_err(text);
        assert!(is_like_etcd((&exit.status.to_string(), &reason(&exit)), (status, error)), "{row}\n{exit:?}");
    }
}

#[test]
fn defaults_are_those_of_etcd() {
    let config = load_valid(&[]);
    assert_eq!(config.initial_cluster, "default=http://localhost:2380");
    assert_eq!(config.data_dir, "default.etcd");
    let expected = Config {
        data_dir: config.data_dir.clone(),
        initial_cluster: config.initial_cluster.clone(),
        log_lines: config.log_lines.clone(),
        redacted_flags: config.redacted_flags.clone(),
        ..Config::default()
    };
    assert_eq!(config, expected);
}

#[test]
fn flags_may_have_one_or_two_dashes_and_an_equals_sign() {
    let config = load_valid(&[
        "-name",
        "a",
        "--snapshot-count=7",
        "-pre-vote=false",
        "--enable-pprof",
        "-max-wals=0x10",
    ]);
    assert_eq!((config.name.as_str(), config.snapshot_count, config.max_wals), ("a", 7, 16));
    assert!(config.enable_pprof && !config.pre_vote);
}

#[test]
fn name_with_a_comma_is_refused_with_its_cause() {
    let mut config = load_valid(&[]);
    config.initial_cluster = "a,b=http://a:1".into();
    assert!(config.initial_members().unwrap_err().to_string().ends_with("a name that contains no comma"));
}

#[test]
fn default_initial_cluster_is_derived_from_name_and_peer_urls() {
    let config = load_valid(&["--name=a", "--initial-advertise-peer-urls=http://b:1,http://a:1"]);
    assert_eq!(config.initial_cluster, "a=http://a:1,a=http://b:1");
    let members = config.initial_members().unwrap();
    assert_eq!((members.len(), members["a"].len()), (1, 2));
    assert_eq!(load_valid(&["--discovery-srv=example.com"]).initial_cluster, "");
    assert_eq!(load_valid(&["--discovery-srv-name=a"]).initial_cluster, "");
    let both = ["--discovery-srv=example.com", "--initial-cluster=default=http://localhost:2380"];
    assert!(reason(&load_with(&both, &[]).unwrap_err()).contains("multiple discovery or bootstrap flags"));
}

#[test]
fn arguments_of_kubeadm_are_accepted() {
    let config = load_valid(&[
        "--advertise-client-urls=https://10.0.0.1:2379",
        "--cert-file=/pki/server.crt",
        "--client-cert-auth=true",
        "--data-dir=/var/lib/etcd",
        "--feature-gates=InitialCorruptCheck=true",
        "--watch-progress-notify-interval=5s",
        "--initial-advertise-peer-urls=https://10.0.0.1:2380",
        "--initial-cluster=node=https://10.0.0.1:2380",
        "--key-file=/pki/server.key",
        "--listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379",
        "--listen-metrics-urls=http://127.0.0.1:2381",
        "--listen-peer-urls=https://10.0.0.1:2380",
        "--name=node",
        "--peer-cert-file=/pki/peer.crt",
        "--peer-client-cert-auth=true",
        "--peer-key-file=/pki/peer.key",
        "--peer-trusted-ca-file=/pki/ca.crt",
        "--snapshot-count=10000",
        "--trusted-ca-file=/pki/ca.crt",
    ]);
    assert!(config.features.initial_corrupt_check && config.client_tls.client_cert_auth);
    assert_eq!(config.progress_interval(), Duration::from_secs(5));
    assert_eq!(config.listen_client_urls[0].to_string(), "https://10.0.0.1:2379", "sorted");
}

#[test]
fn environment_variables_set_flags_and_unknown_ones_are_reported() {
    let env =
        [("ETCD_NAME", "a"), ("ETCD_ENABLE_V2", ""), ("ETCD_FOO", "b"), ("ETCD_VERSION", "1"), ("X", "y")];
    let config = load_with(&[], &env).unwrap();
    assert_eq!(config.name, "a");
    let lines: Vec<_> = config.log_lines.iter().map(|l| l.render(Format::Json, UNIX_EPOCH)).collect();
    let find = |text: &str| lines.iter().any(|l| l.contains(text));
    assert!(find(r#""msg":"cannot set special environment variable","key":"ETCD_VERSION","value":"1"}"#));
    assert!(find(
        r#""recognized and used environment variable","variable-name":"ETCD_NAME","variable-value":"a"}"#
    ));
    assert!(find(r#""unrecognized environment variable","environment-variable":"ETCD_FOO"}"#));
    assert!(find(r#""environment-variable":"ETCD_ENABLE_V2"}"#));
    assert!(!lines.iter().any(|l| l.contains("X=y")));
}

#[test]
fn passwords_are_not_logged() {
    let args = ["--discovery-password", "s3cret", "--discovery-user=u:s3cret", "--discovery-token=t"];
    for (args, env) in [
        ([&args[..], &["--discovery-endpoints=http://r:1"]].concat(), vec![]),
        (
            vec!["--discovery-token=t", "--discovery-endpoints=http://r:1"],
            vec![("ETCD_DISCOVERY_PASSWORD", "s3cret")],
        ),
    ] {
        let config = load_with(&args, &env).unwrap();
        assert!(!format!("{:?}", config.log_lines).contains("s3cret"), "{:?}", config.log_lines);
    }
}

#[test]
fn shown_configuration_has_the_values_of_all_sources_without_secrets() {
    let endpoints = "http://u:s3cret@r:1";
    let by_flags = load_valid(&[
        "--name=a",
        "--heartbeat-interval=50",
        "--discovery-token=t",
        "--discovery-password=s3cret",
        &format!("--discovery-endpoints={endpoints}"),
    ]);
    let env = [
        ("ETCD_NAME", "a"),
        ("ETCD_HEARTBEAT_INTERVAL", "50"),
        ("ETCD_DISCOVERY_TOKEN", "t"),
        ("ETCD_DISCOVERY_PASSWORD", "s3cret"),
        ("ETCD_DISCOVERY_ENDPOINTS", endpoints),
    ];
    let by_variables = load_with(&[], &env).unwrap();
    let mut by_file = from_file(&format!(
        "name: a\nheartbeat-interval: 50\ndiscovery-config: {{token: t, client: {{endpoints: ['{endpoints}'], auth: \
         {{password: s3cret}}}}}}\n"
    ))
    .unwrap();
    assert!(by_file.redacted_flags["config-file"].starts_with('/'), "{:?}", by_file.redacted_flags);
    by_file.redacted_flags.insert("config-file", String::new());
    assert_eq!(by_variables.redacted_flags, by_flags.redacted_flags);
    assert_eq!(by_file.redacted_flags, by_flags.redacted_flags);
    for (name, value) in [
        ("name", "a"),
        ("data-dir", "a.etcd"),
        ("heartbeat-interval", "50"),
        ("election-timeout", "1000"),
        ("discovery-password", "<value removed>"),
        ("discovery-endpoints", "http://u:<value removed>@r:1"),
        ("discovery-user", ""),
    ] {
        assert_eq!(by_flags.redacted_flags[name], value, "{name}");
    }
}

#[test]
fn old_flag_names_work_with_a_warning() {
    let config = load_valid(&[
        "--experimental-watch-progress-notify-interval=5s",
        "--experimental-initial-corrupt-check=true",
        "--enable-v2",
        "--max-snapshots=3",
        "--vv",
    ]);
    assert_eq!(config.watch_progress_notify_interval, Duration::from_secs(5));
    assert!(config.features.initial_corrupt_check);
    let text = warnings(&config).join("\n");
    for part in [
        "Use '--watch-progress-notify-interval' instead",
        "Use '--feature-gates=InitialCorruptCheck=true' instead",
        "--enable-v2 has no effect",
        "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn settings_without_effect_say_so() {
    let without_effect = |args: &[&str]| -> Vec<String> {
        warnings(&load_valid(args)).into_iter().filter(|text| text.contains("has no effect")).collect()
    };
    for (arg, warning) in [
        (
            "--backend-bbolt-freelist-type=map",
            "--backend-bbolt-freelist-type has no effect: there is only one type of free list.",
        ),
        (
            "--feature-gates=FastLeaseKeepAlive=false",
            "--feature-gates=FastLeaseKeepAlive=false has no effect: a renewal waits only for entries that may concern its lease.",
        ),
        ("--metrics=extended", "--metrics=extended has no effect: the values are basic and extensive."),
        ("--force", "--force has no effect: it is ignored, as in etcd."),
    ] {
        assert_eq!(without_effect(&[arg]), [warning]);
    }
    assert_eq!(without_effect(&["--enable-pprof", "--memory-mlock", "--metrics=extensive"]), [""; 0]);
    assert_eq!(
        without_effect(&["--enable-grpc-gateway", "--experimental-enable-distributed-tracing"]),
        [""; 0]
    );
}

#[test]
fn zero_means_the_default_as_in_etcd() {
    let config = load_valid(&[
        "--snapshot-count=0",
        "--snapshot-catchup-entries=0",
        "--max-concurrent-streams=0",
        "--auth-token-ttl=0",
        "--warning-unary-request-duration=0",
    ]);
    assert_eq!((config.snapshot_count, config.snapshot_catchup_entries), (10_000, 5_000));
    assert_eq!((config.max_concurrent_streams, config.auth_token_ttl_s), (u32::MAX, 300));
    assert_eq!(config.warning_unary_request_duration, Duration::from_millis(300));
}

#[test]
fn log_level_ignores_case_and_has_the_alias_warning() {
    for (name, level) in [("warning", Level::Warn), ("WARNING", Level::Warn), ("Debug", Level::Debug)] {
        assert_eq!(load_valid(&["--log-level", name]).log.level, level);
    }
}

#[test]
fn empty_initial_cluster_is_kept_but_an_unset_one_is_derived() {
    let default = "default=http://localhost:2380";
    assert_eq!(load_valid(&["--initial-cluster", ""]).initial_cluster, "");
    assert_eq!(from_file("initial-cluster: ''").unwrap().initial_cluster, "");
    assert_eq!(from_file("initial-cluster:").unwrap().initial_cluster, default);
    assert_eq!(load_with(&[], &[("ETCD_INITIAL_CLUSTER", "")]).unwrap().initial_cluster, default);
}

#[test]
fn flags_of_removed_features_are_refused_if_they_change_the_start() {
    let exit = load_with(&["--discovery=https://discovery.etcd.io/x"], &[]).unwrap_err();
    assert!(exit.status == 1 && reason(&exit).contains("--discovery-token"), "{exit:?}");
    assert_eq!(load_with(&["--proxy=on"], &[]).unwrap_err().status, 1);
    load_valid(&["--proxy=off", "--discovery="]);
}

#[test]
fn configuration_file_replaces_flags_and_environment_variables() {
    let config = from_file(concat!(
        "name: 'node'\nSNAPSHOT-COUNT: 11\nenable-pprof: yes\nmax-wals: ~\nunknown: [1]\n",
        "listen-client-urls: http://127.0.0.1:1,http://127.0.0.1:2\ncors: http://a:1\n",
        "client-transport-security:\n  cert-file: f\n  auto-tls: true\n  allowed-hostname: [x, z]\n  allowed-cn: [c]\n",
        "socket-options: {reuse-port: true}\ngrpc-keepalive-timeout: 5000000000\n",
        "experimental-snapshot-catch-up-entries: 9\nlog-outputs: [stderr]\n",
        "discovery:\ndiscovery-fallback: 'proxy'\nproxy: 'off'\nself-signed-cert-validity: 0\n",
    ))
    .unwrap();
    assert_eq!((config.name.as_str(), config.snapshot_count, config.max_wals), ("node", 11, 5));
    assert_eq!(config.listen_client_urls.len(), 2);
    assert_eq!(config.advertise_client_urls[0].to_string(), "http://localhost:2379");
    assert!(config.enable_pprof && config.client_auto_tls && config.socket_reuse_port);
    assert_eq!(config.client_tls.allowed_hostname, ["x", "z"]);
    assert_eq!(config.client_tls.allowed_cn, ["c"]);
    assert_eq!(config.grpc_keepalive_timeout, Duration::from_secs(5));
    assert_eq!((config.snapshot_catchup_entries, config.self_signed_cert_validity_years), (9, 1));
    assert_eq!(config.initial_cluster, "node=http://localhost:2380");
    assert!(warnings(&config).iter().any(|w| w.contains("'--snapshot-catchup-entries'")));
}

#[test]
fn auto_tls_is_refused_with_settings_that_it_would_ignore() {
    for (auto_tls, dropped) in [
        ("--auto-tls", "--client-cert-auth"),
        ("--auto-tls", "--trusted-ca-file=ca.pem"),
        ("--auto-tls", "--client-crl-file=revoked.crl"),
        ("--auto-tls", "--client-cert-allowed-hostname=a"),
        ("--peer-auto-tls", "--peer-client-cert-auth"),
        ("--peer-auto-tls", "--peer-trusted-ca-file=ca.pem"),
        ("--peer-auto-tls", "--peer-crl-file=revoked.crl"),
        ("--peer-auto-tls", "--peer-cert-allowed-cn=a"),
        ("--peer-auto-tls", "--peer-cert-allowed-hostname=a"),
    ] {
        let error_text = reason(&load_with(&[auto_tls, dropped], &[]).unwrap_err());
        let name = dropped.split('=').next().unwrap();
        assert!(
            error_text.starts_with("failed to verify flags") && error_text.contains(name),
            "{error_text}"
        );
        let cert = format!("{}=cert.pem", auto_tls.replace("auto-tls", "cert-file"));
        load_valid(&[auto_tls, dropped, &cert]);
        let other_side = if auto_tls == "--auto-tls" { "--peer-auto-tls" } else { "--auto-tls" };
        load_valid(&[other_side, dropped]);
    }
}

#[test]
fn revocation_lists_can_be_configured_in_a_file() {
    let config = from_file(
        "ClientTLSInfo: {CRLFile: old}\nPeerTLSInfo: {CRLFile: peers}\nclient-transport-security: {crl-file: clients}\n",
    );
    let config = config.unwrap();
    assert_eq!(
        (config.client_tls.crl_file.as_str(), config.peer_tls.crl_file.as_str()),
        ("clients", "peers")
    );
}

#[test]
fn all_errors_are_reported_together() {
    let exit = load_with(&["--heartbeat-interval=0", "--auto-compaction-mode=x"], &[]).unwrap_err();
    assert_eq!(exit.lines.iter().filter(|l| l.message == "failed to verify flags").count(), 2);
}

#[test]
fn retention_is_parsed_as_hours_duration_or_revisions() {
    let parse = |mode: &str, text: &str| {
        let config = Config {
            auto_compaction_mode: mode.into(),
            auto_compaction_retention: text.into(),
            ..Config::default()
        };
        config.auto_compaction()
    };
    assert_eq!(parse("periodic", "0"), Ok(AutoCompaction::Off));
    assert_eq!(parse("periodic", "2"), Ok(AutoCompaction::Periodic(Duration::from_secs(7200))));
    assert_eq!(parse("periodic", "5m"), Ok(AutoCompaction::Periodic(Duration::from_secs(300))));
    assert_eq!(parse("revision", "1000"), Ok(AutoCompaction::Revision(1000)));
    // With a negative duration, etcd compacted continuously (GHSA-pm3m-32r3-7mfh).
    for (mode, bad) in [("periodic", "x"), ("periodic", "-1"), ("periodic", "-5m"), ("revision", "-1")] {
        assert!(parse(mode, bad).is_err(), "{mode} {bad}");
    }
}

#[test]
fn backup_needs_a_key_or_an_explicit_waiver() {
    let load = |flags: &[&str]| load_with(flags, &[("ETCD_BACKUP_URL", "file:///backup")]);
    assert_eq!(load(&["--backup-key-file=key"]).unwrap().backup.url, "file:///backup");
    assert!(load(&["--backup-unencrypted"]).is_ok());
    assert!(load(&[]).is_err());
    assert!(load(&["--backup-unencrypted", "--backup-key-file=key"]).is_err());
    assert!(load(&["--backup-unencrypted", "--backup-interval=0s"]).is_err());
}

#[test]
fn audit_log_is_configured_by_flags_or_environment_variables() {
    let by_flags = load_with(&["--audit-log=a.log", "--audit-log-mode=best-effort"], &[]).unwrap();
    let audit =
        Audit { path: "a.log".into(), mode: AuditMode::BestEffort, max_size_mb: 100, ..Audit::default() };
    assert_eq!(by_flags.audit, audit);
    let by_variables = [("ETCD_AUDIT_LOG", "a.log"), ("ETCD_AUDIT_LOG_MAXBACKUPS", "3")];
    let expected = Audit { max_backups: 3, mode: AuditMode::Blocking, ..audit };
    assert_eq!(load_with(&[], &by_variables).unwrap().audit, expected);
    assert!(load_with(&["--audit-log-policy=p.yaml"], &[]).is_err(), "a policy requires --audit-log");
}

#[test]
fn version_starts_with_the_lines_of_etcd() {
    let exit = load_with(&["--config-file=/nope", "--version"], &[]).unwrap_err();
    assert_eq!(exit.status, 0);
    let keys: Vec<_> = exit.stdout.lines().filter_map(|l| l.split(": ").next()).collect();
    assert_eq!(keys, ["etcd Version", "Git SHA", "Go Version", "Go OS/Arch", "Balsa Version"]);
    assert_eq!(exit.stdout.lines().next(), Some("etcd Version: 3.7.5"));
}

#[test]
fn help_lists_all_current_flags() {
    let exit = load_with(&["-h"], &[]).unwrap_err();
    assert!(exit.status == 0 && exit.stderr.starts_with("Usage:"));
    for flag in flags_list::sorted().iter().filter(|f| f.group != flags::Group::Old) {
        assert!(exit.stdout.contains(&format!("\n  --{}", flag.name)), "{}", flag.name);
    }
}

/// Returns the rows of the table of etcd's flags.
fn etcd_flags() -> Vec<Vec<&'static str>> {
    let table = include_str!("../../testdata/surface/flags.tsv");
    table.lines().map(|l| l.split('\t').collect()).filter(|r: &Vec<&str>| r[0].starts_with("--")).collect()
}

#[test]
fn flag_list_has_all_flags_of_etcd() {
    let rows = etcd_flags();
    let listed: BTreeSet<_> = rows.iter().map(|r| &r[0][2..]).collect();
    let ours: BTreeSet<_> = flags_list::sorted().iter().map(|f| f.name).collect();
    let only_in_balsa: Vec<_> = ours
        .difference(&listed)
        .copied()
        .filter(|name| super::flags_old::OLD_FLAGS.iter().all(|old| old.name != *name))
        .filter(|name| !name.starts_with("audit-log") && !name.starts_with("backup-"))
        .collect();
    assert_eq!(
        only_in_balsa,
        [
            "auto-bootstrap",
            "auto-compaction-minimum",
            "auto-defrag",
            "auto-repair",
            "avoid-leadership",
            "avoid-sick-members",
            "check-config",
            "emulated-version",
            "event-loops",
            "fast-failover",
            "members-file",
            "memory-limit-bytes",
            "password-cache",
            "prefix-quota",
            "rescue-file",
            "root-password",
            "root-password-file",
            "slow-disk-handover",
            "update-peer-urls"
        ]
    );
    assert_eq!(listed.difference(&ours).collect::<Vec<_>>(), [""; 0].iter().collect::<Vec<_>>());
    let mut wrong = Vec::new();
    for row in &rows {
        let flag = flags_list::find(&row[0][2..]).unwrap();
        let mut check = |what: &str, ours: String, table: &str| {
            if ours != table {
                wrong.push(format!("{} {what}: ours {ours:?}, table {table:?}", flag.name));
            }
        };
        check("variable", flag.env(), row[3].split(' ').next().unwrap());
        let key = match row[4].split(" (").next().unwrap() {
            k if k.starts_with("none in 3.5; ") => {
                k.trim_start_matches("none in 3.5; ").trim_end_matches(" in 3.6")
            }
            k if k.starts_with("none") || k == "n/a" || flag.name == "discovery-fallback" => "",
            k => k,
        };
        // The file keys of the revocation list flags exist only in Balsa.
        if !flag.name.ends_with("-crl-file") {
            check("file key", flag.key.into(), key);
        }
        if flag.name == "max-concurrent-streams"
            || !matches!(flag.status, Status::Supported | Status::Partial(_))
        {
            continue;
        }
        let table = match row[2].split(" (").next().unwrap() {
            "\"\"" | "empty" => "",
            // Go admits the pages of all origins.
            _ if flag.name == "cors" => "",
            "0" if row[1] == "duration" => "0s",
            text => text,
        };
        check("default", help::default(flag), table);
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn history_gives_way_by_default_only_with_a_retention() {
    for (flags, expected_s) in [
        (&[][..], None),
        (&["--auto-compaction-retention="], None),
        (&["--auto-compaction-retention=0"], None),
        (&["--auto-compaction-retention=0s"], None),
        (&["--auto-compaction-retention=1"], Some(300)),
        (&["--auto-compaction-retention=1000", "--auto-compaction-mode=revision"], Some(300)),
        (&["--auto-compaction-retention=1h", "--auto-compaction-minimum=off"], None),
        (&["--auto-compaction-minimum=90s"], Some(90)),
    ] {
        assert_eq!(
            load_valid(flags).compaction_minimum(),
            Ok(expected_s.map(Duration::from_secs)),
            "{flags:?}"
        );
    }
    for wrong in ["5", "-1m", "on"] {
        let settings = Config { auto_compaction_minimum: wrong.into(), ..Config::default() };
        assert!(settings.compaction_minimum().unwrap_err().contains("such as 5m, or off"));
    }

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "auto-compaction-retention: 1h\nauto-compaction-minimum: off\n").unwrap();
    assert_eq!(load_valid(&["--config-file", file.path().to_str().unwrap()]).compaction_minimum(), Ok(None));
}

#[test]
fn invalid_bcrypt_cost_is_replaced_by_the_default() {
    for (given, effective) in [("3", 10), ("4", 4), ("12", 12), ("31", 31), ("32", 10), ("99999999999", 10)] {
        assert_eq!(load_valid(&[&format!("--bcrypt-cost={given}")]).bcrypt_cost(), effective, "{given}");
    }
}

#[test]
fn member_with_data_starts_with_dead_settings_and_warns() {
    let dir = tempfile::tempdir().unwrap();
    let data = format!("--data-dir={}", dir.path().display());
    let dead = [
        "--discovery=http://127.0.0.1:1/a",
        "--discovery-fallback=proxy",
        "--proxy=on",
        "--logger=capnslog",
        "--v2-deprecation=not-yet",
        "--auto-compaction-mode=",
    ];
    assert!(dead.iter().all(|flag| load_with(&[&data, flag], &[]).is_err()));
    std::fs::create_dir_all(dir.path().join("member/wal")).unwrap();
    std::fs::write(dir.path().join("member/wal/0.wal"), "").unwrap();
    for flag in
        dead.into_iter().chain(["--debug", "--log-package-levels=raft=INFO", "--experimental-max-learners=2"])
    {
        let name = flag.split('=').next().unwrap();
        assert!(warnings(&load_valid(&[&data, flag])).iter().any(|text| text.starts_with(name)), "{flag}");
    }
}

#[test]
fn flags_md_is_fresh() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/flags.md");
    if std::env::var_os("BALSA_WRITE_DOCS").is_some() {
        std::fs::write(&path, flags_markdown()).unwrap();
    }
    let stored = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        stored == flags_markdown(),
        "docs/flags.md is stale: BALSA_WRITE_DOCS=1 cargo test -p balsa-server flags_md"
    );
}

/// Returns exit status and error text of a first start with these flags.
fn first_start(args: &[&str]) -> (String, String) {
    match load_with(args, &[]) {
        Ok(config) => {
            let tokens = supervisor::Tokens::new(&config).map(|_| ()).map_err(|error| error.to_string());
            let members = supervisor::new_cluster(&config).map(|_| ()).map_err(|error| error.to_string());
            match tokens.and(members) {
                Ok(()) => ("runs".into(), String::new()),
                Err(error) => ("1".into(), format!("discovery failed: {error}")),
            }
        }
        Err(exit) => (exit.status.to_string(), reason(&exit)),
    }
}

#[test]
fn flags_accept_the_same_values_as_in_etcd() {
    let url_flags = [
        ("listen-client-urls", "http://127.0.0.1:23791"),
        ("advertise-client-urls", "http://127.0.0.1:23791"),
        ("listen-peer-urls", "http://127.0.0.1:23801"),
        ("initial-advertise-peer-urls", "http://127.0.0.1:23801"),
        ("initial-cluster", "default=http://127.0.0.1:23801"),
    ];
    let mut wrong = Vec::new();
    for row in include_str!("../../testdata/config/values.tsv").lines().filter(|row| !row.starts_with("# ")) {
        let cells: Vec<_> = row.split('\t').collect();
        let [value, status, text, flags] = cells[..] else { panic!("{row}") };
        for flag in flags.split(' ') {
            let others = url_flags.iter().filter(|(name, _)| *name != flag);
            let mut args: Vec<String> = others.map(|(name, value)| format!("--{name}={value}")).collect();
            args.push(format!("--{flag}={value}"));
            let (got, error_text) = first_start(&args.iter().map(String::as_str).collect::<Vec<_>>());
            let wanted = text.replace("{flag}", flag);
            if (got.as_str(), error_text.trim_end()) != (status, &wanted) {
                wrong
                    .push(format!("--{flag}={value}\n  etcd: {status} {wanted}\n  ours: {got} {error_text}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{} differ\n{}", wrong.len(), wrong.join("\n"));
}

/// Returns the text of a file that sets one key, such as `socket-options.reuse-port`.
fn file_with(key: &str, value: &str) -> String {
    let url_keys = [
        ("listen-client-urls", "http://127.0.0.1:23792"),
        ("advertise-client-urls", "http://127.0.0.1:23792"),
        ("listen-peer-urls", "http://127.0.0.1:23802"),
        ("initial-advertise-peer-urls", "http://127.0.0.1:23802"),
        ("initial-cluster", "default=http://127.0.0.1:23802"),
    ];
    let others = url_keys.iter().filter(|(name, _)| *name != key);
    let mut text: String = others.map(|(name, url)| format!("{name}: \"{url}\"\n")).collect();
    for (depth, part) in key.split('.').enumerate() {
        text += &format!("{}{part}:\n", "  ".repeat(depth));
    }
    text.trim_end().to_owned() + " " + value + "\n"
}

#[test]
fn file_keys_accept_the_same_values_as_in_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yaml");
    let mut wrong = Vec::new();
    let table = include_str!("../../testdata/config/file-values.tsv");
    for row in table.lines().filter(|row| !row.starts_with("# ")) {
        let cells: Vec<_> = row.split('\t').collect();
        let [value, status, text, keys] = cells[..] else { panic!("{row}") };
        for key in keys.split(' ') {
            std::fs::write(&path, file_with(key, value)).unwrap();
            let (got, error_text) = first_start(&["--config-file", path.to_str().unwrap()]);
            let wanted = text.replace("{key}", key);
            if !is_like_etcd((&got, &error_text), (status, &wanted)) {
                wrong.push(format!("{key}: {value}\n  etcd: {status} {wanted}\n  ours: {got} {error_text}"));
            }
        }
    }
    for flag in
        flags_list::sorted().iter().filter(|flag| flag.group == flags::Group::Old && !flag.key.is_empty())
    {
        for value in ["", "x", "5s", "1.5", "[a]", "{a: b}"] {
            std::fs::write(&path, file_with(flag.key, value)).unwrap();
            let (got, error_text) = first_start(&["--config-file", path.to_str().unwrap()]);
            if got != "runs" {
                wrong.push(format!("{}: {value}\n  etcd: runs\n  ours: {got} {error_text}", flag.key));
            }
        }
    }
    assert!(wrong.is_empty(), "{} differ\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn emulated_version_that_a_file_overrides_gets_a_warning() {
    for (text, warns) in [("name: a", true), ("emulated-version: \"3.6\"", false)] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let config =
            load_with(&["--config-file", file.path().to_str().unwrap()], &[("ETCD_EMULATED_VERSION", "3.6")])
                .unwrap();
        assert_eq!(warnings(&config).concat().contains("ETCD_EMULATED_VERSION"), warns);
    }
}

#[test]
fn debug_output_has_no_password() {
    assert!(!format!("{:?}", load_valid(&["--root-password=s3cret"])).contains("s3cret"));
}

#[test]
fn root_password_that_yaml_swallows_is_refused() {
    for value in ["!s3cret", "&s3cret", "#s3cret"] {
        let error = reason(&from_file(&format!("name: a\nroot-password: {value}\n")).unwrap_err());
        assert!(error.contains("put the password in quotes") && !error.contains("s3cret"), "{error}");
    }
    for (value, has_password) in
        [("'!s3cret'", true), ("&anchor s3cret", true), ("# none yet", false), ("", false)]
    {
        let config = from_file(&format!("name: a\nroot-password: {value}\n")).unwrap();
        assert_eq!(config.has_root_password(), has_password, "{value}");
    }
}
