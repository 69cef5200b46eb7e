//! TLS connections, and the errors if certificates or protocols do not match. The servers run in the process of the
//! test.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{Client, Error, Options, range};
use proto::etcdserverpb::{PutRequest, WatchCreateRequest};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
};
use tempfile::TempDir;
use tls::{Acceptor, ClientFiles, Files, Protocols, Role};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, UnixListener};
use tokio::time::timeout;

/// Maximum time until a fault is reported. It is much shorter than the timeout of a call.
const FAULT_TIMEOUT: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A CA, with a directory for its files.
struct TestCa {
    dir: TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl TestCa {
    fn new() -> TestCa {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "test CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        TestCa { dir: TempDir::new().unwrap(), issuer }
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.dir.path().join(name).display().to_string();
        std::fs::write(&path, text).unwrap();
        path
    }

    fn ca(&self) -> String {
        self.write("ca.pem", &self.issuer.pem())
    }

    /// Issues a certificate for 127.0.0.1 and `localhost`, with parameters modified by `change`. Returns the paths of
    /// certificate and key.
    fn issue(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(names).unwrap();
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        change(&mut params);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        (self.write(&format!("{name}.pem"), &certificate.pem()), self.write(name, &key.serialize_pem()))
    }

    fn server(&self) -> Files {
        self.server_with(|_| {})
    }

    fn server_with(&self, change: impl FnOnce(&mut CertificateParams)) -> Files {
        let (cert_file, key_file) = self.issue("server", change);
        Files { cert_file, key_file, ..Files::default() }
    }

    /// Files of a server that requires client certificates.
    fn mtls_server(&self) -> Files {
        Files { trusted_ca_file: self.ca(), ..self.server() }
    }

    /// Files of a client that trusts this CA and has no certificate.
    fn client(&self) -> ClientFiles {
        ClientFiles { ca_file: self.ca(), ..ClientFiles::default() }
    }
}

/// Responds to each request of a connection with an empty message.
async fn respond(socket: impl AsyncRead + AsyncWrite + Unpin) {
    respond_to(socket, usize::MAX).await;
}

/// Responds to `requests_max` requests, and then closes the connection.
async fn respond_to(socket: impl AsyncRead + AsyncWrite + Unpin, requests_max: usize) {
    let Ok(mut connection) = h2::server::handshake(socket).await else { return };
    let mut requests = 0;
    while let Some(Ok((_, mut respond))) = connection.accept().await {
        requests += 1;
        if requests == requests_max {
            connection.graceful_shutdown();
        }
        let head = http::Response::builder().header("content-type", "application/grpc").body(()).unwrap();
        let mut stream = respond.send_response(head, false).unwrap();
        stream.send_data(Bytes::from_static(&[0; 5]), false).unwrap();
        stream
            .send_trailers(
                [(http::HeaderName::from_static("grpc-status"), "0".parse().unwrap())].into_iter().collect(),
            )
            .unwrap();
    }
}

/// Starts a server, without TLS if there are no files, and returns `host:port`.
async fn serve(files: Option<Files>) -> String {
    serve_with(files, Protocols::default()).await
}

async fn serve_with(files: Option<Files>, protocols: Protocols) -> String {
    let acceptor = files.map(|files| Arc::new(Acceptor::new(&files, &protocols, Role::Client).unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((socket, remote)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                match acceptor {
                    None => respond(socket).await,
                    Some(acceptor) => {
                        if let Ok((session, _)) = acceptor.accept(socket, Some(remote)).await {
                            respond(session).await;
                        }
                    }
                }
            });
        }
    });
    address
}

async fn client(endpoints: &[&str], tls: Option<ClientFiles>) -> Client {
    let options = Options { tls, ..Options::new(endpoints.iter().copied()) };
    Client::connect(options).await.unwrap().with_timeout(Some(CALL_TIMEOUT))
}

async fn put(client: &Client) -> Result<(), Error> {
    let request = PutRequest { key: "k".into(), ..PutRequest::default() };
    client.put(request).await.map(drop)
}

/// Checks that a write and a stream report the same fault without waiting for their timeout, and returns it.
async fn fault(endpoints: &[&str], tls: Option<ClientFiles>) -> String {
    let start = Instant::now();
    let failed = put(&client(endpoints, tls.clone()).await).await.unwrap_err();
    assert!(matches!(failed, Error::Tls(_)), "{failed:?}");
    let text = failed.to_string();
    let mut watcher = client(endpoints, tls).await.watch(WatchCreateRequest::default());
    let failed = watcher.next().await.unwrap_err();
    assert!(matches!(failed, Error::Tls(_)), "{failed:?}");
    let stream_text = failed.to_string();
    assert_eq!(text.split(": current time").next(), stream_text.split(": current time").next());
    assert!(start.elapsed() < FAULT_TIMEOUT, "{:?}", start.elapsed());
    text
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn requests_succeed_over_tls_with_and_without_client_certificate() {
    let authority = TestCa::new();
    let (cert_file, key_file) = authority.issue("alice", |_| {});
    let with_certificate = ClientFiles { cert_file, key_file, ..authority.client() };
    for (server, files) in
        [(authority.server(), authority.client()), (authority.mtls_server(), with_certificate)]
    {
        let address = serve(Some(server)).await;
        for endpoint in [address.clone(), format!("https://{address}")] {
            put(&client(&[&endpoint], Some(files.clone())).await).await.unwrap();
        }
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn scheme_http_disables_tls_in_spite_of_tls_settings() {
    let authority = TestCa::new();
    let address = format!("http://{}", serve(None).await);
    put(&client(&[&address], Some(authority.client())).await).await.unwrap();
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn unix_socket_uses_tls_and_its_file_name_is_verified() {
    let authority = TestCa::new();
    let path = authority.dir.path().join("x.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let name = "x.sock".to_owned().try_into().unwrap();
    let files =
        authority.server_with(|params| params.subject_alt_names = vec![rcgen::SanType::DnsName(name)]);
    let acceptor = Acceptor::new(&files, &Protocols::default(), Role::Client).unwrap();
    tokio::spawn(async move {
        let (socket, _) = listener.accept().await.unwrap();
        respond(acceptor.accept(socket, None).await.unwrap().0).await;
    });
    let endpoint = format!("unixs://{}", path.display());
    put(&client(&[&endpoint], Some(authority.client())).await).await.unwrap();
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn untrusted_server_is_reported_at_once() {
    let (authority, other) = (TestCa::new(), TestCa::new());
    let address = serve(Some(authority.server())).await;
    let text = fault(&[&address], Some(other.client())).await;
    let start = format!(
        "cannot connect to https://{address}: the server's certificate is not trusted: x509: certificate signed by \
         unknown authority"
    );
    assert!(text.starts_with(&start) && text.contains("ca.pem of --cacert"), "{text}");
    let text = fault(&[&format!("https://{address}")], None).await;
    assert!(text.starts_with(&start) && text.ends_with("with --cacert"), "{text}");
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn expired_certificate_and_other_host_are_reported_at_once() {
    let authority = TestCa::new();
    let expired = authority.server_with(|params| params.not_after = rcgen::date_time_ymd(2020, 1, 1));
    let address = serve(Some(expired)).await;
    let text = fault(&[&address], Some(authority.client())).await;
    assert!(text.contains("x509: certificate has expired or is not yet valid: current time"), "{text}");
    let other_host = authority.server_with(|params| {
        params.subject_alt_names = vec![rcgen::SanType::IpAddress("10.9.9.9".parse().unwrap())];
    });
    let address = serve(Some(other_host)).await;
    let text = fault(&[&address], Some(authority.client())).await;
    assert!(text.contains("x509: certificate is valid for 10.9.9.9, not 127.0.0.1"), "{text}");
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn missing_client_certificate_is_reported_at_once() {
    let authority = TestCa::new();
    for max_version in ["TLS1.2", "TLS1.3"] {
        let protocols = Protocols { max_version: max_version.into(), ..Protocols::default() };
        let address = serve_with(Some(authority.mtls_server()), protocols).await;
        let text = fault(&[&address], Some(authority.client())).await;
        assert!(text.contains("requires a client certificate; give one with --cert and --key"), "{text}");
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn refused_client_certificate_is_reported_at_once() {
    let (authority, other) = (TestCa::new(), TestCa::new());
    let address = serve(Some(authority.mtls_server())).await;
    let (cert_file, key_file) = other.issue("mallory", |_| {});
    let files = ClientFiles { cert_file, key_file, ..authority.client() };
    let text = fault(&[&address], Some(files)).await;
    assert!(text.contains("does not trust the CA that issued the client certificate"), "{text}");
    assert!(
        text.ends_with("mallory.pem of --cert; give one from the CA in the server's --trusted-ca-file"),
        "{text}"
    );
}

#[tokio::test]
async fn certificate_of_a_server_is_named_as_unfit_for_a_client() {
    let authority = TestCa::new();
    let address = serve(Some(authority.mtls_server())).await;
    let (cert_file, key_file) = authority
        .issue("other", |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
    let text = fault(&[&address], Some(ClientFiles { cert_file, key_file, ..authority.client() })).await;
    assert!(text.contains("other.pem of --cert is not for clients"), "{text}");
}

#[tokio::test]
async fn server_certificate_without_alternative_names_must_be_issued_again() {
    let authority = TestCa::new();
    let address = serve(Some(authority.server_with(|params| params.subject_alt_names.clear()))).await;
    for endpoint in [address.clone(), address.replace("127.0.0.1", "localhost")] {
        let text = fault(&[&endpoint], Some(authority.client())).await;
        assert!(text.contains("subject alternative names") && !text.contains("for another host"), "{text}");
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn wrong_scheme_is_reported_at_once() {
    let authority = TestCa::new();
    let plain = serve(None).await;
    let text = fault(&[&format!("https://{plain}")], Some(authority.client())).await;
    assert!(text.ends_with(&format!("does not use TLS; name it as http://{plain}")), "{text}");
    let secure = serve(Some(authority.server())).await;
    let text = fault(&[&secure], None).await;
    let advice = format!("requires TLS; name it as https://{secure} and its CA in --cacert");
    assert!(text.ends_with(&advice), "{text}");
}

#[tokio::test]
async fn port_without_http_2_is_reported_at_once() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            tokio::spawn(async move {
                socket.read_u8().await.unwrap();
                socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
                // Closing a socket with unread bytes would reset the connection.
                let _ = socket.read_to_end(&mut Vec::new()).await;
            });
        }
    });
    let text = fault(&[&address], None).await;
    assert!(text.ends_with("does not speak HTTP/2 there, so it is no client port"), "{text}");
}

#[tokio::test]
async fn password_is_not_sent_to_a_tls_port_unencrypted() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await.unwrap();
        let mut received = Vec::new();
        let _ = timeout(Duration::from_millis(300), socket.read_to_end(&mut received)).await;
        received
    });
    let user = Some(("root".to_owned(), "secret".to_owned()));
    let options = Options { user, dial_timeout: Duration::from_secs(1), ..Options::new([address]) };
    assert!(Client::connect(options).await.is_err());
    let received = server.await.unwrap();
    assert!(received.starts_with(b"PRI * HTTP/2.0"));
    assert!(!received.windows(6).any(|part| part == b"secret"));
}

#[tokio::test]
async fn request_is_not_sent_to_a_tls_port_unencrypted() {
    for responses in [0, 1] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let received = Arc::new(std::sync::Mutex::new(Vec::new()));
        let all = received.clone();
        let server = tokio::spawn(async move {
            for _ in 0..responses {
                respond_to(listener.accept().await.unwrap().0, 1).await;
            }
            // Then behaves like a server with TLS, which waits for the rest of the handshake.
            while let Ok((mut socket, _)) = listener.accept().await {
                let mut piece = Vec::new();
                let _ = timeout(Duration::from_millis(100), socket.read_to_end(&mut piece)).await;
                all.lock().unwrap().extend(piece);
            }
        });
        let client = client(&[&address], None).await.with_timeout(Some(Duration::from_secs(1)));
        for _ in 0..responses {
            put(&client).await.unwrap();
            // Gives the client time to notice that the connection was closed.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let request = PutRequest { value: "secret".into(), ..PutRequest::default() };
        client.put(request).await.unwrap_err();
        server.abort();
        let received = received.lock().unwrap();
        assert!(received.starts_with(b"PRI * HTTP/2.0"));
        assert!(!received.windows(6).any(|part| part == b"secret"), "after {responses} responses");
    }
}

/// Starts a server that closes its first `count` sessions after the handshake, and returns `host:port`.
async fn serve_after_closing(authority: &TestCa, count: usize) -> String {
    let acceptor = Acceptor::new(&authority.server(), &Protocols::default(), Role::Client).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        for number in 0..usize::MAX {
            let (socket, remote) = listener.accept().await.unwrap();
            let (mut session, _) = acceptor.accept(socket, Some(remote)).await.unwrap();
            if number < count {
                session.read_u8().await.unwrap();
            } else {
                tokio::spawn(respond(session));
            }
        }
    });
    address
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn write_is_sent_on_a_new_connection_if_the_first_is_closed_before_the_server_responds() {
    let authority = TestCa::new();
    let closes_once = serve_after_closing(&authority, 1).await;
    put(&client(&[&closes_once], Some(authority.client())).await).await.unwrap();
    let closes_always = serve_after_closing(&authority, usize::MAX).await;
    put(&client(&[&closes_always, &closes_once], Some(authority.client())).await).await.unwrap();
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn other_endpoints_are_tried_before_a_fault_is_reported() {
    let (authority, other) = (TestCa::new(), TestCa::new());
    let good = serve(Some(authority.server())).await;
    for files in [other.server(), authority.mtls_server()] {
        let bad = serve(Some(files)).await;
        let client = client(&[&bad, &good], Some(authority.client())).await;
        put(&client).await.unwrap();
    }
    let bad = serve(Some(authority.server())).await;
    let client = client(&[&bad, &serve(None).await], None).await;
    put(&client).await.unwrap();
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn fault_is_reported_after_the_timeout_if_another_endpoint_may_come_back() {
    let (authority, other) = (TestCa::new(), TestCa::new());
    let bad = serve(Some(other.server())).await;
    let down = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
    let limit = Duration::from_millis(500);
    let client = client(&[&bad, &down], Some(authority.client())).await.with_timeout(Some(limit));
    let start = Instant::now();
    let failed = put(&client).await.unwrap_err();
    assert!(matches!(failed, Error::Tls(_)), "{failed}");
    assert!(start.elapsed() >= limit);
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn client_that_was_connected_retries_until_the_certificate_is_valid_again() {
    let (authority, other) = (TestCa::new(), TestCa::new());
    let (good, bad) = (authority.server(), other.server());
    let [good, bad] =
        [good, bad].map(|files| Acceptor::new(&files, &Protocols::default(), Role::Client).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        for acceptor in [&good, &bad, &good] {
            let (socket, _) = listener.accept().await.unwrap();
            if let Ok((session, _)) = acceptor.accept(socket, None).await {
                respond_to(session, 1).await;
            }
        }
    });
    let client = client(&[&address], Some(authority.client())).await;
    put(&client).await.unwrap();
    client.range(range::key("k")).await.unwrap();
}

#[tokio::test]
async fn missing_certificate_file_is_reported_by_connect() {
    let files = ClientFiles { ca_file: "/missing/ca.pem".into(), ..ClientFiles::default() };
    for skip_verify in [false, true] {
        let tls = Some(ClientFiles { skip_verify, ..files.clone() });
        let options = Options { tls, ..Options::new(["http://127.0.0.1:1"]) };
        let failed = Client::connect(options).await.err().unwrap();
        assert!(matches!(failed, Error::Files(_)));
        assert_eq!(failed.to_string(), "open /missing/ca.pem: no such file or directory");
    }
}
