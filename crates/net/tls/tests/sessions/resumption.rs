//! Tests for resumed sessions.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject};
use rustls::{ClientConfig, HandshakeKind, RootCertStore};
use tls::{Acceptor, Files};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::harness::*;

/// Returns the configuration of a client that keeps session tickets.
fn config(
    pki: &TestPki,
    pair: &Pair,
    version: &'static rustls::SupportedProtocolVersion,
) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(pki.authority().der().clone()).unwrap();
    let chain = vec![CertificateDer::from_pem_file(&pair.cert).unwrap()];
    let key = PrivateKeyDer::from_pem_file(&pair.key).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[version]).unwrap();
    Arc::new(builder.with_root_certificates(roots).with_client_auth_cert(chain, key).unwrap())
}

/// Returns the kind of the handshake, or the error of the server.
async fn open(acceptor: &Acceptor, config: &Arc<ClientConfig>) -> Result<HandshakeKind, String> {
    let (server_io, client_io) = tokio::io::duplex(16 * 1024);
    let server = async {
        let (mut stream, certificate) =
            acceptor.accept(server_io, None).await.map_err(|rejected| rejected.error)?;
        assert_eq!(certificate.unwrap().common_name, "alice");
        stream.write_all(b"x").await.unwrap();
        stream.flush().await.unwrap();
        Ok(stream.get_ref().1.handshake_kind().unwrap())
    };
    let client = async {
        let name = ServerName::try_from("localhost").unwrap();
        let mut stream =
            tokio_rustls::TlsConnector::from(config.clone()).connect(name, client_io).await.unwrap();
        let _ = stream.read_u8().await;
    };
    tokio::join!(server, client).0
}

#[tokio::test]
async fn resumed_session_has_the_same_user_and_is_checked_for_revocation() {
    let pki = TestPki::new();
    let alice = pki.issue("alice", |params| params.serial_number = serial(9));
    let crl_file = pki.write("crl", crate::revocation::list(&[7]).der());
    let acceptor = acceptor(&Files { crl_file, ..pki.mtls_server() });
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        let config = config(&pki, &alice, version);
        // Files that have just been written are read again for the next handshake, which invalidates session tickets.
        tokio::time::sleep(std::time::Duration::from_millis(60)).await;
        assert_eq!(open(&acceptor, &config).await, Ok(HandshakeKind::Full));
        assert_eq!(open(&acceptor, &config).await, Ok(HandshakeKind::Resumed), "{:?}", version.version);
        pki.write("crl", crate::revocation::list(&[9]).der());
        assert_eq!(open(&acceptor, &config).await, Err("transport: certificate serial 09 revoked".into()));
        pki.write("crl", crate::revocation::list(&[7]).der());
    }
}

#[tokio::test]
async fn session_is_not_resumed_after_the_ca_has_expired() {
    let pki = TestPki::new();
    // On a busy machine, the CA may expire before the first handshake. The test then uses a longer lifetime.
    for lifetime in [2, 10, 60] {
        let end = SystemTime::now() + Duration::from_secs(lifetime);
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = end.into();
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "alice");
        let cert = pki.write("alice.pem", params.signed_by(&key, &authority).unwrap().pem());
        let alice = Pair { cert, key: pki.write("alice.key", key.serialize_pem()) };
        let trusted_ca_file = pki.write("client-ca.pem", authority.pem());
        let acceptor = acceptor(&Files { trusted_ca_file, ..pki.server() });
        let config = config(&pki, &alice, &rustls::version::TLS13);
        tokio::time::sleep(Duration::from_millis(60)).await;
        let (Ok(_), Ok(second)) = (open(&acceptor, &config).await, open(&acceptor, &config).await) else {
            continue;
        };
        assert_eq!(second, HandshakeKind::Resumed);
        // Certificates are valid until the end of their last second.
        let left = end.duration_since(SystemTime::now()).unwrap_or_default();
        tokio::time::sleep(left + Duration::from_secs(1)).await;
        let refused = open(&acceptor, &config).await.unwrap_err();
        assert!(refused.contains("certificate has expired"), "{refused}");
        return;
    }
    panic!("no handshake within a minute");
}
