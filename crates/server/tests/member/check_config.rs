//! `etcd --check-config`

use std::fs;

use harness::server::Server;
use harness::{balsa, run};

#[test]
fn check_passes_beside_the_running_member_and_writes_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let unused = dir.path().join("unused");
    fs::create_dir(&unused).expect("a directory");
    let (url, at) = (format!("https://{}", server.ports.endpoint()), unused.display());
    let flags = format!(
        "--check-config --auto-tls --listen-client-urls={url} --advertise-client-urls={url} --data-dir={at}/data \
         --log-outputs={at}/log --audit-log={at}/audit"
    );
    let checked = run(&balsa(), &Vec::from_iter(flags.split(' ')), "");
    assert_eq!(
        (checked.code, &checked.out[..]),
        (Some(0), &b"the configuration is valid\n"[..]),
        "{}",
        checked.err
    );
    assert_eq!(fs::read_dir(&unused).expect("a directory").count(), 0);
}

#[test]
fn check_finds_what_would_fail_a_start() {
    let https = "--listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://127.0.0.1:1";
    for (flags, error) in [
        ("--heartbeat-interval=900", "5 times"),
        (&format!("{https} --cert-file=/missing/cert --key-file=/missing/key"), "open /missing/cert"),
        ("--peer-trusted-ca-file=/missing/ca", "open /missing/ca"),
        ("--auth-token=jwt,sign-method=RS256,priv-key=/missing/jwt", "/missing/jwt"),
        ("--root-password-file=/missing/password", "/missing/password"),
        ("--members-file=/missing/members", "/missing/members"),
        ("--audit-log=audit --audit-log-policy=/missing/policy", "/missing/policy"),
        ("--backup-url=file:///missing/backup --backup-key-file=/missing/key", "/missing/key"),
        ("--log-outputs=/missing/log", "open /missing/log"),
        ("--listen-metrics-urls=http://127.0.0.1:2379", "need the same port"),
        ("--name=a --initial-cluster=b=http://localhost:2380", "local name"),
    ] {
        let flags = format!("--check-config --data-dir=/missing/data {flags}");
        let checked = run(&balsa(), &Vec::from_iter(flags.split(' ')), "");
        assert!(checked.code == Some(1) && checked.err.contains(error), "{flags}: {}", checked.err);
    }
}
