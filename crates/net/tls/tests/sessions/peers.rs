//! Tests for the connections between members.

use rcgen::{CertificateParams, SanType};
use tls::{ClientFiles, Files, Role};

use crate::harness::*;

fn only_ip(address: &str) -> impl FnOnce(&mut CertificateParams) {
    let address = SanType::IpAddress(address.parse().unwrap());
    move |params| params.subject_alt_names = vec![address]
}

#[tokio::test]
async fn certificate_must_be_valid_for_the_address_of_a_peer_but_not_of_a_client() {
    let pki = TestPki::new();
    let files = pki.mtls_server();
    let client = connector(&ClientFiles { ..pki.client(Some(pki.issue("m1", only_ip("10.9.9.9")))) });
    let peer = tls::Connector::new(
        &pki.client(Some(pki.issue("m1", only_ip("10.9.9.9")))),
        &tls::Protocols::default(),
        &[],
    );
    let peer = peer.unwrap();
    let session = open(&acceptor_for(&files, Role::Peer), &peer, "localhost").await;
    assert_eq!(session.rejection(), "x509: certificate is valid for 10.9.9.9, not 127.0.0.1");
    assert_eq!(session.client_error(), "EOF");
    let from = "10.9.9.9:4000".parse().unwrap();
    assert!(open_from(&acceptor_for(&files, Role::Peer), &peer, "localhost", from).await.server.is_ok());
    let lenient = Files { skip_client_san_verification: true, ..files.clone() };
    assert!(open(&acceptor_for(&lenient, Role::Peer), &peer, "localhost").await.server.is_ok());
    assert!(open(&acceptor_for(&files, Role::Client), &client, "localhost").await.server.is_ok());
}

#[tokio::test]
async fn allowed_common_names_also_apply_to_the_dialled_member() {
    let pki = TestPki::new();
    let files = Files { allowed_cn: vec!["m1".into()], ..pki.mtls_server() };
    let dialling = ClientFiles::from(&files);
    let session = open(&acceptor(&pki.server()), &connector(&dialling), "localhost").await;
    assert_eq!(session.client_error(), "client certificate authentication failed");
    assert_eq!(session.rejection(), "remote error: tls: bad certificate");
}

#[test]
fn members_dial_with_their_client_certificate_if_they_have_one() {
    let files = Files { cert_file: "a".into(), key_file: "b".into(), ..Files::default() };
    let dialling = ClientFiles::from(&files);
    assert_eq!((dialling.cert_file.as_str(), dialling.key_file.as_str()), ("a", "b"));
    let files = Files { client_cert_file: "c".into(), client_key_file: "d".into(), ..files };
    let dialling = ClientFiles::from(&files);
    assert_eq!((dialling.cert_file.as_str(), dialling.key_file.as_str()), ("c", "d"));
}
