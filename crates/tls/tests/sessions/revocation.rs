//! Tests for revocation lists.

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams};
use tls::Files;

use crate::harness::*;

/// Returns a list with these serial numbers. It is signed by another CA, since the signature is not checked.
pub fn list(serials: &[u64]) -> rcgen::CertificateRevocationList {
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
    params.signed_by(&authority("another CA")).unwrap()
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
