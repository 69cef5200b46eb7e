//! Client certificates: the user of a certificate, and revoked certificates.

use std::path::Path;
use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use harness::pki::{Identity, TestCa, Usage};
use harness::{CommandOutput, Member, Ports, balsa, etcdctl, free_port, run};

fn url(port: u16) -> String {
    format!("https://127.0.0.1:{port}")
}

/// Returns the flags of a member with TLS for clients and peers.
fn flags(authority: &TestCa, ports: Ports) -> Vec<String> {
    let member = authority.issue("member", Usage::Both);
    let (client, peer) = (url(ports.client), url(ports.peer));
    let mut flags = vec![
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=default={peer}"),
    ];
    for side in ["", "peer-"] {
        flags.push(format!("--{side}cert-file={}", member.cert));
        flags.push(format!("--{side}key-file={}", member.key));
        flags.push(format!("--{side}trusted-ca-file={}", authority.file()));
    }
    flags
}

/// Runs etcdctl over TLS.
fn ctl(ports: Ports, authority: &TestCa, caller: &Identity, args: &[&str]) -> CommandOutput {
    let (endpoint, ca) = (url(ports.client), authority.file());
    let common = ["--endpoints", &endpoint, "--cacert", &ca, "--cert", &caller.cert, "--key", &caller.key];
    run(etcdctl(), &[&common[..], &["--command-timeout=10s"], args].concat(), "")
}

/// Waits until a member accepts requests with a certificate.
fn wait_until_ready(member: &Member, authority: &TestCa, caller: &Identity) {
    let start = Instant::now();
    while ctl(member.ports, authority, caller, &["endpoint", "status"]).code != Some(0) {
        assert!(start.elapsed() < cluster::WAIT_MAX, "{}", member.log_tail());
    }
}

#[test]
#[ignore = "external: openssl"]
fn common_name_of_a_certificate_is_the_user_if_client_cert_auth_is_set() {
    let dir = tempfile::tempdir().expect("a directory");
    let authority = TestCa::new(dir.path(), "authority");
    let [root, alice, stranger] =
        ["root", "alice", "stranger"].map(|name| authority.issue(name, Usage::Client));
    let (ports, data) = (Ports::free(), dir.path().join("data"));
    let mut flags = flags(&authority, ports);
    flags.push("--bcrypt-cost=4".into());
    let ctl_as = |caller: &Identity, args: &[&str]| ctl(ports, &authority, caller, args);
    let refused = |caller: &Identity, args: &[&str], reason: &str| {
        let printed = ctl_as(caller, args);
        assert!(printed.code != Some(0) && printed.err.contains(reason), "{args:?}: {printed:?}");
    };

    let with_auth = [&flags[..], &["--client-cert-auth".into()]].concat();
    let member = Member::spawn(&balsa(), &data, ports, &with_auth);
    wait_until_ready(&member, &authority, &root);
    for command in [
        &["user", "add", "root", "--no-password"][..],
        &["user", "add", "alice", "--no-password"],
        &["user", "add", "bob:bobs"],
        &["role", "add", "root"],
        &["role", "add", "reader"],
        &["role", "grant-permission", "reader", "read", "k"],
        &["user", "grant-role", "root", "root"],
        &["user", "grant-role", "alice", "reader"],
        &["auth", "enable"],
        &["put", "k", "v"],
    ] {
        let printed = ctl_as(&root, command);
        assert_eq!(printed.code, Some(0), "{command:?}: {}", printed.err);
    }
    assert_eq!(ctl_as(&alice, &["get", "k"]).out, b"k\nv\n");
    refused(&alice, &["put", "k", "v"], "permission denied");
    refused(&stranger, &["get", "k"], "permission denied");
    // A user name with password has priority over the certificate.
    refused(&alice, &["--user=bob:bobs", "get", "k"], "permission denied");
    member.stop();

    // The certificate is still required, but does not determine the user.
    let member = Member::spawn(&balsa(), &data, ports, &flags);
    let start = Instant::now();
    while !ctl_as(&alice, &["get", "k"]).err.contains("user name is empty") {
        assert!(
            start.elapsed() < cluster::WAIT_MAX,
            "{:?}\n{}",
            ctl_as(&alice, &["get", "k"]),
            member.log_tail()
        );
    }
}

/// Returns the response to an HTTP/1.1 request over TLS, or an empty text if the member closes the connection.
async fn get(port: u16, path: &str, authority: &TestCa, caller: &Identity) -> String {
    let files = tls::ClientFiles {
        ca_file: authority.file(),
        cert_file: caller.cert.clone(),
        key_file: caller.key.clone(),
        ..Default::default()
    };
    let connector =
        tls::Connector::new(&files, &tls::Protocols::default(), &["http/1.1"]).expect("valid files");
    let socket = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.expect("a listener");
    let mut response = Vec::new();
    if let Ok(mut stream) = connector.connect(socket, "127.0.0.1").await {
        let request = cluster::http::Request::new("GET", path).close().encode(b"");
        // Fails if the member has closed the connection.
        let _ = stream.write_all(&request).await;
        let _ = stream.read_to_end(&mut response).await;
    }
    String::from_utf8_lossy(&response).into_owned()
}

/// etcd ignored the revocation list for gRPC on a separate listener (CVE-2026-59818).
#[test]
#[ignore = "external: openssl"]
fn revoked_certificate_is_refused_by_every_listener() {
    let dir = tempfile::tempdir().expect("a directory");
    let authority = TestCa::new(dir.path(), "authority");
    let [good, revoked] = ["good", "revoked"].map(|name| authority.issue(name, Usage::Client));
    let crl = dir.path().join("revoked.crl");
    authority.revoke(&revoked, &crl);
    let (ports, http, metrics) = (Ports::free(), free_port(), free_port());
    let mut flags = flags(&authority, ports);
    flags.push(format!("--listen-client-http-urls={}", url(http)));
    flags.push(format!("--listen-metrics-urls={}", url(metrics)));
    flags.extend(["client", "peer"].map(|side| format!("--{side}-crl-file={}", Path::new(&crl).display())));
    let member = Member::spawn(&balsa(), &dir.path().join("data"), ports, &flags);

    wait_until_ready(&member, &authority, &good);
    assert_ne!(ctl(ports, &authority, &revoked, &["endpoint", "status"]).code, Some(0), "gRPC");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    for (port, path) in [(http, "/health"), (metrics, "/metrics"), (ports.peer, "/version")] {
        let response_for = |caller| runtime.block_on(get(port, path, &authority, caller));
        assert!(response_for(&good).starts_with("HTTP/1.1 200 "), "{path}: {}", response_for(&good));
        assert_eq!(response_for(&revoked), "", "{path}");
    }
}
