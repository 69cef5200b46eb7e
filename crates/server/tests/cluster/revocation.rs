//! Certificates that are revoked while their connections are open.

use std::path::{Path, PathBuf};

use cluster::http::Request;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cluster::tls::peer_flags;
use harness::cluster::Cluster;
use harness::pki::{Identity, TestCa, Usage};
use harness::server::eventually;
use harness::{Member, Ports, balsa, free_port};

const CLOSED: &str = "closed connection because its certificate is revoked";

/// Replaces the list in `dir` by one with the certificate of `revoked`, and returns its path.
fn revoke(authority: &TestCa, revoked: &Identity, dir: &Path) -> PathBuf {
    let (new, list) = (dir.join("revoked.new"), dir.join("revoked.crl"));
    authority.revoke(revoked, &new);
    std::fs::rename(new, &list).expect("a name");
    list
}

#[test]
#[ignore = "external: openssl"]
fn revoked_member_neither_receives_nor_writes() {
    let binary = balsa();
    let mut cluster = Cluster::unstarted(&[binary.as_path(); 3], &[]);
    let dir = cluster.dir.path().to_owned();
    let authority = TestCa::new(&dir, "authority");
    let members = ["m0", "m1", "m2", "former"].map(|name| authority.issue(name, Usage::Both));
    let list = revoke(&authority, &members[3], &dir);
    for (at, node) in cluster.members.iter_mut().enumerate() {
        node.peer_scheme = "https";
        node.tls_flags = peer_flags(&authority, &members[at]);
        // The member that is going to be revoked does not cooperate.
        node.tls_flags.extend((at != 2).then(|| format!("--peer-crl-file={}", list.display())));
    }
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    cluster.ctl(2, &["put", "before", "v"]);

    revoke(&authority, &members[2], &dir);
    for at in 0..2 {
        cluster.wait_log(at, CLOSED);
        // The dialled connections are refused as well.
        eventually("a failed probe", || {
            let log = cluster.log(at);
            log.lines().any(|line| line.contains("prober detected") && line.contains("revoked"))
        });
    }
    eventually("a leader", || {
        cluster.ctl_of(&[0], &["--command-timeout=2s", "put", "secret", "v"]).code == Some(0)
    });
    assert_ne!(cluster.ctl_of(&[2], &["--command-timeout=2s", "put", "forged", "v"]).code, Some(0));
    let keys = |at, consistency| cluster.ctl(at, &["get", "", "--prefix", "--keys-only", consistency]);
    assert_eq!(keys(2, "--consistency=s"), "before\n\n");
    assert_eq!(keys(0, "--consistency=l"), "before\n\nsecret\n\n");

    // With a new certificate, the member catches up without a restart.
    let renewed = authority.issue("renewed", Usage::Both);
    std::fs::rename(renewed.cert, &members[2].cert).expect("a name");
    std::fs::rename(renewed.key, &members[2].key).expect("a name");
    cluster.wait_converged();
}

type Stream = tls::ClientStream<TcpStream>;

async fn connect(port: u16, authority: &TestCa, caller: &Identity) -> Stream {
    let (cert_file, key_file) = (caller.cert.clone(), caller.key.clone());
    let files = tls::ClientFiles { ca_file: authority.file(), cert_file, key_file, ..Default::default() };
    let connector = tls::Connector::new(&files, &tls::Protocols::default(), &[]).expect("valid files");
    let socket = TcpStream::connect(("127.0.0.1", port)).await.expect("a listener");
    connector.connect(socket, "127.0.0.1").await.expect("a handshake")
}

/// Sends bytes, and waits for the start of the response.
async fn exchange(stream: &mut Stream, request: &[u8]) {
    stream.write_all(request).await.expect("an open connection");
    assert_ne!(stream.read(&mut [0; 4096]).await.expect("a response"), 0);
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn open_connections_of_a_revoked_certificate_are_closed_on_every_port() {
    let dir = tempfile::tempdir().expect("a directory");
    let authority = TestCa::new(dir.path(), "authority");
    let [own, good, bad, former] =
        ["own", "good", "bad", "former"].map(|name| authority.issue(name, Usage::Both));
    let list = revoke(&authority, &former, dir.path());
    let (ports, grpc, http, metrics) = (Ports::free(), free_port(), free_port(), free_port());
    let url = |port| format!("https://127.0.0.1:{port}");
    let mut flags = vec![
        format!("--listen-client-urls={}", url(grpc)),
        format!("--listen-client-http-urls={},http://{}", url(http), ports.endpoint()),
        format!("--listen-metrics-urls={}", url(metrics)),
        format!("--listen-peer-urls={}", url(ports.peer)),
        // Keeps idle connections to the peer port open.
        "--raft-read-timeout=60s".into(),
    ];
    let own_flags = peer_flags(&authority, &own);
    flags.extend(own_flags.iter().flat_map(|flag| [flag.clone(), flag.replace("--peer-", "--")]));
    flags.extend(["client", "peer"].map(|side| format!("--{side}-crl-file={}", list.display())));
    let member = Member::start(&balsa(), &dir.path().join("data"), ports, &flags);
    let log = || std::fs::read_to_string(&member.log).unwrap_or_default();

    let get = &Request::new("GET", "/version").encode(b"")[..];
    let watch = &Request::new("POST", "/v3/watch").encode(br#"{"create_request":{"key":"aw=="}}"#)[..];
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let mut revoked = Vec::new();
    for (port, request) in
        [(grpc, &preface[..]), (http, watch), (http, get), (metrics, get), (ports.peer, get)]
    {
        let mut stream = connect(port, &authority, &bad).await;
        exchange(&mut stream, request).await;
        revoked.push(stream);
    }
    let mut healthy = connect(http, &authority, &good).await;
    exchange(&mut healthy, get).await;

    std::fs::write(&list, "-----BEGIN X509 CRL-----\nMIIB").expect("a file");
    eventually("a warning", || log().contains("failed to read revocation list"));
    exchange(&mut healthy, get).await;
    revoke(&authority, &bad, dir.path());
    eventually("a log line for each connection", || log().matches(CLOSED).count() == revoked.len());
    for (at, mut stream) in revoked.into_iter().enumerate() {
        // The limit is below `--raft-read-timeout`, which would also end the stream.
        let ended = tokio::time::timeout(cluster::WAIT_MAX, stream.read_to_end(&mut Vec::new())).await;
        assert!(ended.is_ok(), "connection {at} is still open");
    }
    exchange(&mut healthy, get).await;
}
