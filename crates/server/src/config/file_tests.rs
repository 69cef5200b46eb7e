//! Tests of the warnings and errors about a configuration file.
use super::tests::{load_with, reason};
use super::{Config, Exit, flags_list};
use crate::log::{Line, Value};

/// Loads a file. Returns its path as well.
fn load(text: &str) -> (String, Result<Config, Exit>) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let path = file.path().to_str().unwrap();
    (path.into(), load_with(&["--config-file", path], &[]))
}

/// Returns the warnings that name a line, as `line key: hint`.
fn warnings(text: &str) -> Vec<String> {
    let field = |line: &Line, name: &str| match line.fields.iter().find(|(key, _)| key == name) {
        Some((_, Value::Text(text) | Value::Bare(text))) => text.clone(),
        _ => String::new(),
    };
    let lines = load(text).1.map_or_else(|exit| exit.lines, |config| config.log_lines);
    lines
        .into_iter()
        .filter(|line| !field(line, "line").is_empty())
        .map(|line| format!("{} {}: {}", field(&line, "line"), field(&line, "key"), field(&line, "hint")))
        .collect()
}

#[test]
fn misspelt_key_is_reported_with_the_key_that_was_meant() {
    for (written, meant) in [
        ("data_dir", "data-dir"),
        ("dataDir", "data-dir"),
        ("ETCD_DATA_DIR", "data-dir"),
        ("--data-dir", "data-dir"),
        ("nmae", "name"),
        ("listen-client-url", "listen-client-urls"),
        ("quota-backend", "quota-backend-bytes"),
        ("advertise-peer-urls", "initial-advertise-peer-urls"),
        ("initial-advertise-client-urls", "advertise-client-urls"),
        ("experimental-snapshot-count", "snapshot-count"),
        ("peer-transport-securty", "peer-transport-security"),
    ] {
        assert_eq!(
            warnings(&format!("# a\n\n{written}: x")),
            [format!("3 {written}: did you mean {meant}?")]
        );
    }
    assert_eq!(warnings("colour: blue"), ["1 colour: docs/flags.md lists all keys"]);
}

#[test]
fn misplaced_key_is_reported_with_its_section() {
    let inside = |name: &str, side: &str| {
        format!("did you mean {name} inside {side}-transport-security ({side}-transport-security.{name})?")
    };
    for (text, place, hint) in [
        ("client-cert-auth: true", "1 client-cert-auth", inside("client-cert-auth", "client")),
        (
            "peer-transport-security.key-file: k",
            "1 peer-transport-security.key-file",
            inside("key-file", "peer"),
        ),
        (
            "peer-transport-security:\n  peer-client-cert-auth: true",
            "2 peer-transport-security.peer-client-cert-auth",
            inside("client-cert-auth", "peer"),
        ),
        (
            "peer-transport-security:\n  cert_file: c",
            "2 peer-transport-security.cert_file",
            inside("cert-file", "peer"),
        ),
        (
            "socket-options:\n  data-dir: d",
            "2 socket-options.data-dir",
            "did you mean data-dir at the top level, without indentation?".into(),
        ),
    ] {
        assert_eq!(warnings(text), [format!("{place}: {hint}")]);
    }
    assert_eq!(
        warnings("etcd:\n  name: a")[1],
        "2 etcd.name: did you mean name at the top level, without indentation?"
    );
}

#[test]
fn every_flag_whose_key_has_another_name_is_suggested() {
    for flag in flags_list::sorted().into_iter().filter(|flag| !flag.key.is_empty() && flag.key != flag.name)
    {
        let warnings = warnings(&format!("{}: x", flag.name));
        assert!(warnings.len() == 1 && warnings[0].contains(flag.key), "{}: {warnings:?}", flag.name);
    }
}

#[test]
fn other_ignored_text_is_reported() {
    for (text, warning) in [
        (
            "raft-read-timeout: 9",
            "1 raft-read-timeout: --raft-read-timeout is a flag that cannot be set in the",
        ),
        ("name: a\nname: b", "1 name: line 2 has the same key"),
        ("name: a\nNAME: b", "2 NAME: line 1 has the same key"),
        (
            "socket-options: {reuse-port: true}\nsocket-options: {}",
            "1 socket-options: line 2 has the same key",
        ),
        ("", "1 : all settings have their defaults"),
        ("{}", "1 : all settings have their defaults"),
        ("name:", "1 : all settings have their defaults"),
        ("# name: a", "1 : all settings have their defaults"),
        ("# \u{a0}\nname: \u{a0}a", "2 : YAML does not treat U+00A0 as a space"),
        ("enable-v2: true", "1 enable-v2: the v2 API was removed"),
        (
            "discovery-config: {client: {auth: {token: t}}}",
            "1 discovery-config.client.auth.token: not implemented",
        ),
        ("name: a\n---\ndata-dir: d", "3 : only the first YAML document is read"),
        ("  name: a\ndata-dir: d", "2 : only the first YAML document is read"),
        (
            "name: a\ninitial-cluster: b=http://b:1",
            r#"2 initial-cluster: initial-cluster: no member has the name "a""#,
        ),
    ] {
        let warnings = warnings(text);
        assert!(warnings.len() == 1 && warnings[0].starts_with(warning), "{text}: {warnings:?}");
    }
    let leaked = warnings("discovery-config: {client: {auth: {password:s3cret}}}");
    assert!(leaked.len() == 1 && !leaked[0].contains("s3cret"), "{leaked:?}");
}

#[test]
fn valid_file_causes_no_warning() {
    let text = "\u{feff}---\r\nname: a\r\ndiscovery:\r\ndiscovery-fallback: proxy\r\nproxy: 'off'\r\nproxy-read-timeout: 0\r\n\
                enable-v2: false\r\nclient-transport-security: &tls\r\n  auto-tls: false\r\n\
                peer-transport-security:\r\n  <<: *tls\r\n  auto-tls: true\r\n---\r\n";
    assert_eq!(warnings(text), [""; 0]);
}

#[test]
fn error_names_the_line_and_the_expected_form() {
    for (text, error) in [
        ("quota-backend-bytes: '8'", "quota-backend-bytes must be a number without quotes"),
        (
            "quota-backend-bytes: 8GB",
            "quota-backend-bytes must be a number without quotes and without a unit",
        ),
        ("max-concurrent-streams: -1", "max-concurrent-streams must be a whole number from 0 to 4294967295"),
        ("pre-vote: 'true'", "pre-vote must be true or false, without quotes"),
        (
            "auto-compaction-retention: 1",
            "auto-compaction-retention must be a string; put the value in quotes",
        ),
        ("log-outputs: stderr", r#"log-outputs must be a list of strings, such as ["a", "b"]"#),
        ("host-whitelist: [a]", "host-whitelist must be one string, with names separated by commas"),
        (
            "socket-options: true",
            "socket-options must be followed by indented lines of the form `key: value`",
        ),
        (
            "corrupt-check-time: 1 minute",
            "corrupt-check-time must be a duration such as 5s or 7d, or a number of nanoseconds without quotes",
        ),
        (
            "ETCD_NAME=a\nETCD_DATA_DIR=d",
            "the file must have lines of the form `key: value`, such as `data-dir: /var/lib/etcd`",
        ),
        (
            "initial-cluster-state: old\nname: a",
            r#"initial-cluster-state: unexpected clusterState "old"; expected new or existing"#,
        ),
        (
            "listen-peer-urls: http://a",
            "listen-peer-urls: URL address does not have the form \"host:port\": http://a; expected URLs such as \
             http://10.0.0.1:2379, separated by commas",
        ),
        (
            "election-timeout: 400\nname: a\nheartbeat-interval: 90",
            "election-timeout, with heartbeat-interval in line 4: --election-timeout[400ms] should be at least as 5 \
             times as --heartbeat-interval[90ms]",
        ),
    ] {
        let (path, loaded) = load(&format!("# a\n{text}"));
        assert_eq!(reason(&loaded.unwrap_err()), format!("failed to verify flags: {path}, line 2: {error}"));
    }
    let (path, loaded) = load("name: a\nsocket-options:\n\treuse-port: true");
    let error = reason(&loaded.unwrap_err());
    assert!(error.contains(&format!("{path}, line 3: invalid YAML: ")), "{error}");
}

#[test]
fn durations_may_have_units() {
    let text = "backup-retention: 30d\ncorrupt-check-time: 720h\ngrpc-keepalive-timeout: 5000000000\n\
                election-timeout: 2s\nauto-compaction-retention: 1w";
    let config = load(text).1.unwrap();
    let durations = [config.backup.retention, config.corrupt_check_time, config.grpc_keepalive_timeout];
    assert_eq!(durations.map(|duration| duration.as_secs()), [2_592_000, 2_592_000, 5]);
    assert_eq!(config.election_ticks(), 20);
}

const CLIENT_TLS: &str =
    "listen-client-urls: https://127.0.0.1:1\nclient-transport-security:\n  cert-file: c\n  key-file: k\n";
const PEER_TLS: &str =
    "listen-peer-urls: https://127.0.0.1:2\npeer-transport-security:\n  cert-file: c\n  key-file: k\n";

fn refusal(loaded: Result<Config, Exit>) -> String {
    loaded.err().map(|exit| reason(&exit)).unwrap_or_default()
}

#[test]
fn ignored_key_fails_the_start_if_its_protection_is_missing() {
    let no_certificate = "client port would admit callers without a certificate";
    for (start, rest, effect) in [
        (CLIENT_TLS, "client-cert-auth: true", no_certificate),
        (CLIENT_TLS, "trusted-ca-file: ca", "as trusted-ca-file indented below client-transport-security"),
        (CLIENT_TLS, "  client_cert_auth: 'true'", no_certificate),
        (CLIENT_TLS, "  ca-file: ca", no_certificate),
        (CLIENT_TLS, "  trusted-ca-file: ca\n  trusted-ca-file:", no_certificate),
        (CLIENT_TLS, "client-transport-securty:\n  trusted-ca-file: ca", no_certificate),
        (CLIENT_TLS, "---\nname: a\n---\nclient-transport-security:\n  trusted-ca-file: ca", "in line 9 of"),
        (CLIENT_TLS, "  trusted-ca-file: ca\nclient-crl-file: crl", "admit revoked certificates"),
        (CLIENT_TLS, "client-cert-auth: 'yes'", no_certificate),
        (CLIENT_TLS, "  trusted-ca-file: ca\nallowed-cn: [a]", "client port would admit callers of any name"),
        ("", "root-password-path: /etc/etcd/root", "begin without authentication"),
        (PEER_TLS, "trusted-ca-file: ca", "peer port would admit callers without a certificate"),
        (PEER_TLS, "  trusted-ca-file: ca\npeer-cert-allowed-cn: a,b", "admit callers of any name"),
        (PEER_TLS, "  host-whitelist: etcd.test", "admit requests for any host"),
        (PEER_TLS, "  data-dir: /var/lib/etcd", "begin without data in default.etcd"),
        ("data-dir: missing\n", "wal_dir: /mnt/wal", "begin without data in missing/member/wal"),
    ] {
        let refusal = refusal(load(&format!("{start}{rest}")).1);
        assert!(refusal.contains(effect), "{rest}: {refusal}");
    }
}

#[test]
fn ignored_key_is_only_a_warning_if_it_would_change_no_protection() {
    for (start, rest) in [
        (PEER_TLS, "  trusted-ca-file: ca\n  peer-client-cert-auth: true\n  auto-tls: true"),
        (CLIENT_TLS, "client-cert-auth: false\ntrusted-ca-file:"),
        (CLIENT_TLS, "peer-trusted-ca-file: ca"),
        ("", "client-cert-auth: true"),
        ("data-dir: a\n", "data_dir: b"),
        ("", "data_dir: ./default.etcd"),
    ] {
        assert_eq!(refusal(load(&format!("{start}{rest}")).1), "", "{rest}");
    }
}

#[test]
fn overridden_flag_or_variable_fails_the_start_if_its_protection_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yml").display().to_string();
    let name = dir.path().join("a").display().to_string();
    std::fs::write(&path, format!("{CLIENT_TLS}name: {name}")).unwrap();
    let load = |flag, env| load_with(&["--config-file", &path, flag], &[env]);
    let other = ("HOME", "/");

    assert!(refusal(load("--client-cert-auth", other)).contains("--client-cert-auth is ignored"));
    assert!(refusal(load("--pre-vote", ("ETCD_TRUSTED_CA_FILE", "ca"))).contains("without a certificate"));
    assert_eq!(load("--pre-vote", ("ETCD_ROOT_PASSWORD", "s3cret")).unwrap().root_password, "s3cret");
    assert!(load("--check-config", other).unwrap().check_config);

    assert!(refusal(load("--data-dir=/var/lib/etcd", other)).contains("begin without data"));
    let wal = dir.path().join("a.etcd/member/wal");
    std::fs::create_dir_all(&wal).unwrap();
    std::fs::write(wal.join("0.wal"), "").unwrap();
    assert_eq!(refusal(load("--data-dir=/var/lib/etcd", other)), "");
}

#[test]
fn check_of_certificates_needs_a_ca_on_a_port_with_tls() {
    for (start, rest, expected) in [
        (CLIENT_TLS, "  client-cert-auth: true", "/etc/ssl/certs/ca-certificates.crt"),
        (PEER_TLS, "  client-cert-auth: true", "--peer-trusted-ca-file"),
        (PEER_TLS, "  allowed-cn: [a]", "would keep nobody out"),
        (CLIENT_TLS, "  crl-file: crl", "would keep nobody out"),
    ] {
        let text = format!("{start}{rest}");
        assert!(refusal(load(&text).1).contains(expected), "{rest}");
        assert_eq!(refusal(load(&text.replace("https", "http")).1), "", "{rest}");
    }
}
