//! Tests for TLS versions, cipher suites, ALPN, and clients that do not use TLS.

use rustls::CipherSuite;
use tls::{Acceptor, Connector, Protocols, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_rustls::TlsConnector;

use crate::harness::*;

fn versions(min: &str, max: &str) -> Protocols {
    Protocols { min_version: min.into(), max_version: max.into(), cipher_suites: Vec::new() }
}

fn suites(names: &[&str]) -> Protocols {
    Protocols { cipher_suites: names.iter().map(ToString::to_string).collect(), ..versions("", "TLS1.2") }
}

async fn negotiate(server: &Protocols, client: &Protocols) -> Result<CipherSuite, String> {
    let pki = TestPki::new();
    let acceptor = Acceptor::new(&pki.server(), server, Role::GrpcOnly).unwrap();
    let connector = Connector::new(&pki.client(None), client, &["h2"]).unwrap();
    let session = open(&acceptor, &connector, "localhost").await;
    let client = session.client.map_err(|_| session.server.unwrap_err().error)?;
    Ok(client.get_ref().1.negotiated_cipher_suite().unwrap().suite())
}

#[tokio::test]
async fn aes_128_is_preferred_regardless_of_the_order_of_the_list() {
    let found = negotiate(&versions("", ""), &versions("", "")).await;
    assert_eq!(found, Ok(CipherSuite::TLS13_AES_128_GCM_SHA256));
    let list =
        suites(&["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]);
    let found = negotiate(&list, &versions("", "TLS1.2")).await;
    assert_eq!(found, Ok(CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256));
}

#[tokio::test]
async fn aes_128_is_preferred_regardless_of_the_order_of_the_client() {
    let pki = TestPki::new();
    // This provider begins with AES-256.
    let client = rustls_client(&pki, rustls::crypto::aws_lc_rs::default_provider());
    let (server, _) = connect(&acceptor(&pki.server()), &client).await;
    let suite = server.get_ref().1.negotiated_cipher_suite().unwrap().suite();
    assert_eq!(suite, CipherSuite::TLS13_AES_128_GCM_SHA256);
}

#[tokio::test]
async fn suite_list_only_applies_to_tls_1_2() {
    let list = suites(&["TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"]);
    let found = negotiate(&list, &versions("", "TLS1.2")).await;
    assert_eq!(found, Ok(CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256));
    let found = negotiate(&Protocols { max_version: String::new(), ..list.clone() }, &versions("", "")).await;
    assert_eq!(found, Ok(CipherSuite::TLS13_AES_128_GCM_SHA256));
    let found = negotiate(&list, &suites(&["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"])).await;
    let text = "tls: no cipher suite supported by both client and server; client offered: [c02b ff]";
    assert_eq!(found, Err(text.into()));
}

#[tokio::test]
async fn client_below_the_minimum_version_is_refused() {
    let found = negotiate(&versions("TLS1.3", ""), &versions("", "TLS1.2")).await;
    assert_eq!(found, Err("tls: client offered only unsupported versions: [303]".into()));
}

#[test]
fn http2_needs_an_aes_128_gcm_suite() {
    let pki = TestPki::new();
    let files = pki.server();
    let protocols = suites(&["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"]);
    let text = Acceptor::new(&files, &protocols, Role::Client).err().unwrap().to_string();
    assert!(
        text.starts_with("http2: TLSConfig.CipherSuites is missing an HTTP/2-required AES_128_GCM_SHA256")
    );
    assert!(Acceptor::new(&files, &protocols, Role::GrpcOnly).is_ok());
    assert!(Acceptor::new(&files, &protocols, Role::Peer).is_ok());
}

#[test]
fn list_without_supported_suites_is_refused() {
    let pki = TestPki::new();
    let protocols = suites(&["TLS_RSA_WITH_AES_128_CBC_SHA"]);
    let text = Acceptor::new(&pki.server(), &protocols, Role::GrpcOnly).err().unwrap().to_string();
    assert!(text.contains("TLS_RSA_WITH_AES_128_CBC_SHA"), "{text}");
}

#[tokio::test]
async fn application_protocols_depend_on_the_role() {
    let pki = TestPki::new();
    type Case = (Role, &'static [&'static str], Result<Option<&'static str>, &'static str>);
    let cases: [Case; 9] = [
        (Role::Client, &["h2"], Ok(Some("h2"))),
        (Role::Client, &["http/1.1", "h2"], Ok(Some("h2"))),
        (Role::Metrics, &["http/1.1"], Ok(Some("http/1.1"))),
        (Role::Client, &[], Ok(None)),
        (Role::Client, &["foo"], Err("tls: client requested unsupported application protocols ([\"foo\"])")),
        (Role::GrpcOnly, &["http/1.1", "h2"], Ok(Some("h2"))),
        (Role::Peer, &["h2", "http/1.1"], Ok(Some("http/1.1"))),
        (Role::Peer, &[], Ok(None)),
        (Role::Peer, &["h2"], Err("tls: client requested unsupported application protocols ([\"h2\"])")),
    ];
    for (role, offered, expected) in cases {
        let connector = Connector::new(&pki.client(None), &Protocols::default(), offered).unwrap();
        let session = open(&acceptor_for(&pki.server(), role), &connector, "localhost").await;
        let found = match &session.client {
            Ok(stream) => {
                Ok(stream.get_ref().1.alpn_protocol().map(|name| std::str::from_utf8(name).unwrap()))
            }
            Err(_) => Err(session.rejection()),
        };
        assert_eq!(found, expected, "{role:?} {offered:?}");
    }
}

#[tokio::test]
async fn connection_without_tls_is_closed_without_a_response() {
    let pki = TestPki::new();
    let acceptor = acceptor(&pki.server());
    let (server_io, mut client_io) = tokio::io::duplex(1024);
    client_io.write_all(b"GET /health HTTP/1.1\r\n\r\n").await.unwrap();
    let rejected = acceptor.accept(server_io, None).await.unwrap_err();
    assert_eq!(rejected.error, "tls: first record does not look like a TLS handshake");
    assert!(!rejected.is_silent);
    assert_eq!(client_io.read(&mut [0; 8]).await.unwrap(), 0);
}

#[tokio::test]
async fn connection_without_data_is_rejected_silently() {
    let pki = TestPki::new();
    let acceptor = acceptor(&pki.server());
    let (server_io, client_io) = tokio::io::duplex(1024);
    drop(client_io);
    let rejected = acceptor.accept(server_io, None).await.unwrap_err();
    assert_eq!((rejected.error.as_str(), rejected.is_silent), ("EOF", true));
}

#[tokio::test(start_paused = true)]
async fn handshake_times_out_if_the_client_sends_nothing() {
    let pki = TestPki::new();
    let (server_io, _client_io) = tokio::io::duplex(1024);
    let started = tokio::time::Instant::now();
    let remote = "127.0.0.1:4000".parse().unwrap();
    let rejected = acceptor(&pki.server()).accept(server_io, Some(remote)).await.unwrap_err();
    assert_eq!(rejected.error, "read tcp 127.0.0.1:4000: i/o timeout");
    assert_eq!(started.elapsed().as_secs(), 10);
}

/// A second round trip is only needed if the client sent no key share for the group that the server chooses.
#[tokio::test]
async fn client_without_post_quantum_groups_needs_one_round_trip() {
    use rustls::crypto::aws_lc_rs::{default_provider, kx_group::*};
    let pki = TestPki::new();
    let acceptor = acceptor(&pki.server());
    for groups in [
        vec![X25519, SECP256R1, SECP384R1],
        vec![SECP256R1, SECP384R1],
        vec![SECP384R1],
        vec![SECP256R1MLKEM768],
        vec![SECP384R1MLKEM1024],
    ] {
        let provider = rustls::crypto::CryptoProvider { kx_groups: groups.clone(), ..default_provider() };
        let (server, _) = connect(&acceptor, &rustls_client(&pki, provider)).await;
        assert_eq!(server.get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full), "{groups:?}");
    }
}

fn rustls_client(pki: &TestPki, provider: rustls::crypto::CryptoProvider) -> TlsConnector {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(pki.authority().der().clone()).unwrap();
    let config =
        rustls::ClientConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions();
    let config = config.unwrap().with_root_certificates(roots).with_no_client_auth();
    TlsConnector::from(std::sync::Arc::new(config))
}

/// Returns both sides of a connection.
async fn connect(
    acceptor: &Acceptor,
    client: &TlsConnector,
) -> (tls::ServerStream<DuplexStream>, tokio_rustls::client::TlsStream<DuplexStream>) {
    let (server_io, client_io) = tokio::io::duplex(16 * 1024);
    let connecting = client.connect("localhost".try_into().unwrap(), client_io);
    let (server, client) = tokio::join!(acceptor.accept(server_io, None), connecting);
    (server.unwrap().0, client.unwrap())
}
