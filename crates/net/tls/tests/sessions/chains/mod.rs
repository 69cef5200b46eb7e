//! Compares the verdicts on generated certificate chains with the recorded verdicts of etcd 3.7.1.
//!
//! If `ETCD_GO` names an etcd 3.7, the recording is checked against it too. After a change of `generate.rs`, that test
//! fails and names a file with the new recording.

mod build;
mod generate;
mod go;

use std::sync::Arc;

use cluster::reference::Reference;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tls::{ClientFiles, Files};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use self::build::Chain;
use crate::harness::*;

const RECORDING: &str = include_str!("../../../testdata/chains.tsv");
const HEADER: &str = "# chain (see tests/sessions/chains/build.rs)\tas a server's\tas a client's";
const ACCEPTED: &str = "accepted";
const REFUSED: &str = "refused";

#[tokio::test]
#[ignore = "external: openssl"]
async fn chains_get_the_verdicts_of_etcd() {
    let pki = TestPki::new();
    let server = pki.server();
    let mut rows = Vec::new();
    for (number, description) in generate::descriptions().iter().enumerate() {
        let chain = Chain::build(description, number, &pki);
        let ca_file = pki.write("trusted.pem", &chain.trusted);

        let (server_io, client_io) = tokio::io::duplex(64 * 1024);
        let connector = connector(&ClientFiles { ca_file: ca_file.clone(), ..ClientFiles::default() });
        let (_, connected) =
            tokio::join!(serve(&chain, server_io), connector.connect(client_io, "127.0.0.1"));
        let as_server = if connected.is_ok() { ACCEPTED } else { REFUSED };

        let (server_io, client_io) = tokio::io::duplex(64 * 1024);
        let acceptor = acceptor(&Files { trusted_ca_file: ca_file, ..server.clone() });
        let (accepted, _stream) =
            tokio::join!(acceptor.accept(server_io, None), connect(&chain, &pki, client_io));
        let as_client = match accepted {
            Ok((_, certificate)) => {
                assert_eq!(certificate.unwrap().common_name, chain.common_name, "{description}");
                ACCEPTED
            }
            Err(ref rejected) => reason(&rejected.error),
        };
        rows.push(format!("{description}\t{as_server}\t{as_client}"));
    }
    assert_recorded(&rows, "chains-of-balsa.tsv");
}

#[tokio::test]
#[ignore = "nightly: Go etcd 3.7"]
async fn nightly_recording_has_the_verdicts_of_etcd() {
    let reference = Reference::etcd_3_7();
    let pki = TestPki::new();
    let mut rows = Vec::new();
    // A server sends the names of all its CAs in one message, whose length is limited.
    for descriptions in generate::descriptions().chunks(500) {
        let chains = descriptions.iter().enumerate().map(|(number, text)| Chain::build(text, number, &pki));
        let chains: Vec<_> = chains.collect();
        let mut etcd = go::Etcd::start(reference, &pki, &chains).await;
        for (description, chain) in descriptions.iter().zip(&chains) {
            let as_server = go::verdict_of_etcdctl(reference, &pki, chain).await;
            rows.push(format!("{description}\t{as_server}\t{}", etcd.verdict(&pki, chain).await));
        }
    }
    assert_recorded(&rows, "chains-of-etcd.tsv");
}

#[tokio::test]
async fn comparisons_with_name_constraints_are_limited() {
    let pki = TestPki::new();
    for (count, is_accepted) in [(1000, true), (1100, false)] {
        let list =
            |key: &str| (0..count).map(|number| format!(" {key}=dns:{number}.org")).collect::<String>();
        let chain = Chain::build(&format!("{} < {}", list("san"), list("permit")), 0, &pki);
        let acceptor =
            acceptor(&Files { trusted_ca_file: pki.write("trusted.pem", &chain.trusted), ..pki.server() });
        let (server_io, client_io) = tokio::io::duplex(64 * 1024);
        let (accepted, _stream) =
            tokio::join!(acceptor.accept(server_io, None), connect(&chain, &pki, client_io));
        let error = accepted.err().map(|rejected| rejected.error);
        assert_eq!(error.is_none(), is_accepted, "{error:?}");
        assert!(error.is_none_or(|error| error.contains("too many names and name constraints")));
    }
}

fn assert_recorded(rows: &[String], name: &str) {
    let recorded: Vec<_> = RECORDING.lines().skip(1).collect();
    if rows == recorded {
        return;
    }
    let path = format!("{}/{name}", env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(&path, format!("{HEADER}\n{}\n", rows.join("\n"))).unwrap();
    let first = rows.iter().zip(recorded).find(|(found, recorded)| found != recorded);
    panic!(
        "the verdicts in {path} differ from testdata/chains.tsv; the first found and recorded rows: {first:#?}"
    );
}

/// Returns an error without its prefix, the time, the name of the CA and the details of a malformed field.
fn reason(error: &str) -> &str {
    if error.starts_with("tls: failed to parse client certificate: ") {
        return "malformed";
    }
    let error = error.strip_prefix("tls: failed to verify certificate: x509: ").unwrap_or(error);
    let error = error
        .trim_start_matches("a root or intermediate certificate is not authorized to sign for this name: ");
    let end = [": current time", " while trying to verify"].iter().find_map(|detail| error.find(detail));
    &error[..end.unwrap_or(error.len())]
}

/// Presents a chain as a client, even if a `Connector` would refuse to load it.
async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
    chain: &Chain,
    pki: &TestPki,
    socket: S,
) -> tokio_rustls::client::TlsStream<S> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(pki.authority().pem().as_bytes()).unwrap()).unwrap();
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(chain.sent.clone())));
    // With TLS 1.3, the client completes its handshake before the server verifies the chain.
    let name = ServerName::try_from("localhost").unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, socket).await.unwrap()
}

/// Presents a chain as a server. Returns whether the client completed the handshake.
async fn serve(chain: &Chain, socket: impl AsyncRead + AsyncWrite + Unpin) -> bool {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(chain.sent.clone())));
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.send_tls13_tickets = 0;
    TlsAcceptor::from(Arc::new(config)).accept(socket).await.is_ok()
}

/// Returns a provider without post-quantum key exchange, which is slow in debug builds.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups: vec![aws_lc_rs::kx_group::X25519], ..aws_lc_rs::default_provider() })
}
