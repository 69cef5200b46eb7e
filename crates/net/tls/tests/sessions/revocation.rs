//! Tests for revocation lists.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa,
    KeyIdMethod, KeyPair, RevokedCertParams,
};
use tls::{ClientFiles, Files};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::harness::*;

type Authority = CertifiedIssuer<'static, KeyPair>;

/// Returns a list with these serial numbers. It is signed by another CA, since the signature is not checked.
pub fn list(serials: &[u64]) -> rcgen::CertificateRevocationList {
    list_of(&authority("another CA"), serials)
}

fn list_of(issuer: &Authority, serials: &[u64]) -> rcgen::CertificateRevocationList {
    let revoked = |number: &u64| RevokedCertParams {
        serial_number: serial(*number).unwrap(),
        revocation_time: days_from_now(-20).into(),
        reason_code: None,
        invalidity_date: None,
    };
    let params = CertificateRevocationListParams {
        this_update: days_from_now(-20).into(),
        next_update: days_from_now(-10).into(),
        crl_number: serial(1).unwrap(),
        issuing_distribution_point: None,
        revoked_certs: serials.iter().map(revoked).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    params.signed_by(issuer).unwrap()
}

#[tokio::test]
async fn revoked_serial_is_refused_after_the_handshake() {
    let pki = TestPki::new();
    let files = Files { crl_file: pki.write("crl", list(&[7, 0x0001_0203_0405]).der()), ..pki.mtls_server() };
    let acceptor = acceptor(&files);
    let client = |name: &str, number| {
        connector(&pki.client(Some(pki.issue(name, |params| params.serial_number = serial(number)))))
    };
    let session = open(&acceptor, &client("alice", 0x0001_0203_0405), "localhost").await;
    assert_eq!(session.rejection(), "transport: certificate serial 0102030405 revoked");
    assert_eq!(session.client_error(), "EOF");
    assert!(session.server.unwrap_err().dns_names.is_some());
    assert!(open(&acceptor, &client("bob", 8), "localhost").await.server.is_ok());
}

#[tokio::test]
async fn pem_list_is_accepted_and_read_again_when_it_changes() {
    let pki = TestPki::new();
    let alice = pki.issue("alice", |params| params.serial_number = serial(9));
    let client = connector(&pki.client(Some(alice)));
    let files = Files { crl_file: pki.write("crl", list(&[7]).pem().unwrap()), ..pki.mtls_server() };
    let acceptor = acceptor(&files);
    assert!(open(&acceptor, &client, "localhost").await.server.is_ok());
    pki.write("crl", list(&[9]).pem().unwrap());
    let session = open(&acceptor, &client, "localhost").await;
    assert_eq!(session.rejection(), "transport: certificate serial 09 revoked");
    pki.write("crl", "garbage");
    assert_eq!(open(&acceptor, &client, "localhost").await.rejection(), "x509: malformed crl");
    std::fs::remove_file(&files.crl_file).unwrap();
    let text = format!("open {}: no such file or directory", files.crl_file);
    assert_eq!(open(&acceptor, &client, "localhost").await.rejection(), text);
}

#[tokio::test]
async fn list_is_ignored_if_client_certificates_are_not_requested() {
    let pki = TestPki::new();
    let files = Files { crl_file: pki.path("missing"), ..pki.server() };
    let alice = pki.issue("alice", |_| {});
    let session = open(&acceptor(&files), &connector(&pki.client(Some(alice))), "localhost").await;
    assert!(session.server.is_ok());
}

#[tokio::test]
async fn revoked_server_is_refused() {
    let pki = TestPki::new();
    let Pair { cert, key } = pki.issue("m1", |params| params.serial_number = serial(9));
    let acceptor = acceptor(&Files { cert_file: cert, key_file: key, ..Files::default() });
    let client = connector(&pki.client(None)).with_crl_file(&pki.path("crl")).unwrap();
    for (content, expected) in [
        (list(&[7]).der().to_vec(), Ok(())),
        (list(&[9]).der().to_vec(), Err("transport: certificate serial 09 revoked")),
        (list(&[9]).der()[..40].to_vec(), Err("x509: malformed crl")),
    ] {
        pki.write("crl", content);
        let (server_io, client_io) = tokio::io::duplex(16 * 1024);
        let (_server, found) =
            tokio::join!(acceptor.accept(server_io, None), client.connect(client_io, "localhost"));
        assert_eq!(found.map(drop).map_err(|error| error.to_string()), expected.map_err(String::from));
    }
}

#[tokio::test]
async fn revocation_ends_waiting_reads_and_writes_on_both_sides() {
    let pki = TestPki::new();
    let crl_file = pki.write("crl", list(&[7]).der());
    let Pair { cert, key } = pki.issue("m1", |params| params.serial_number = serial(9));
    let files =
        Files { cert_file: cert, key_file: key, trusted_ca_file: pki.ca(), crl_file, ..Files::default() };
    let acceptor = acceptor(&files);
    let client = connector(&ClientFiles::from(&files)).with_crl_file(&files.crl_file).unwrap();
    let pair = async || {
        let (server_io, client_io) = tokio::io::duplex(16 * 1024);
        let (server, client) =
            tokio::join!(acceptor.accept(server_io, None), client.connect(client_io, "localhost"));
        (server.unwrap().0, client.unwrap())
    };
    let (mut idle, mut full) = (pair().await, pair().await);
    let data = vec![0; 1 << 20];
    let revoke = async { pki.write("crl", list(&[9]).der()) };
    let waiting = async {
        tokio::join!(
            idle.0.read_u8(),
            idle.1.read_u8(),
            full.0.write_all(&data),
            full.1.write_all(&data),
            revoke
        )
    };
    let (a, b, c, d, _) = tokio::time::timeout(Duration::from_secs(30), waiting).await.unwrap();
    for result in [a.map(drop), b.map(drop), c, d, idle.0.write_all(b"x").await] {
        assert_eq!(tls::error_text(&result.unwrap_err()), "transport: certificate serial 09 revoked");
    }
}

fn intermediate(name: &str, number: u64, issuer: &Authority) -> Authority {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.serial_number = serial(number);
    CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), issuer).unwrap()
}

#[tokio::test]
async fn revoked_intermediate_is_refused_even_if_it_is_trusted_and_not_sent() {
    let pki = TestPki::new();
    let revoked = intermediate("team", 9, pki.authority());
    let below = intermediate("below", 10, &revoked);
    let replacement = intermediate("team", 11, pki.authority());
    let unrelated = intermediate("unrelated", 9, &authority("another CA"));
    let crl_file = pki.write("crl", list_of(pki.authority(), &[9]).der());
    let bundle = [pki.authority(), &below, &revoked, &replacement, &unrelated].map(|ca| ca.pem()).concat();
    for (issuer, is_sent, is_revoked) in [
        (&revoked, true, true),
        (&revoked, false, true),
        (&below, false, true),
        (&replacement, false, false),
        (&unrelated, false, false),
    ] {
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        // The key identifier of the issuer is wrong, and must not matter.
        let key_id = rcgen::CustomExtension::from_oid_content(&[2, 5, 29, 35], vec![0x30, 3, 0x80, 1, 7]);
        params.custom_extensions.push(key_id);
        let leaf = params.signed_by(&key, issuer).unwrap().pem();
        let (chain, trusted_ca_file) = match is_sent {
            true => (leaf + &issuer.pem(), pki.ca()),
            false => (leaf, pki.write("bundle.pem", &bundle)),
        };
        let pair =
            Pair { cert: pki.write("leaf.pem", chain), key: pki.write("leaf.key", key.serialize_pem()) };
        let acceptor = acceptor(&Files { trusted_ca_file, crl_file: crl_file.clone(), ..pki.server() });
        // The CAs that stay trusted stay revoked too.
        pki.write("bundle.pem", "saved badly");
        let session = open(&acceptor, &connector(&pki.client(Some(pair))), "localhost").await;
        let expected = is_revoked.then(|| "transport: certificate serial 09 revoked".to_owned());
        assert_eq!(session.server.err().map(|rejected| rejected.error), expected);
    }
}
