//! Tests for the verification of client and server certificates, and for the errors.

use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use tls::{ClientFiles, Connector, Files, Protocols};

use crate::harness::*;

const UNKNOWN: &str = "tls: failed to verify certificate: x509: certificate signed by unknown authority";

#[tokio::test]
async fn client_certificate_is_optional_without_ca_and_client_cert_auth() {
    let pki = TestPki::new();
    let alice = pki.issue("alice", |_| {});
    for client in [pki.client(None), pki.client(Some(alice))] {
        let session = open(&acceptor(&pki.server()), &connector(&client), "localhost").await;
        assert_eq!(session.server, Ok(None));
        assert!(session.client.is_ok());
    }
}

#[tokio::test]
async fn client_certificate_is_required_with_a_trusted_ca() {
    let pki = TestPki::new();
    let acceptor = acceptor(&pki.mtls_server());
    let session = open(&acceptor, &connector(&pki.client(None)), "localhost").await;
    assert_eq!(session.rejection(), "tls: client didn't provide a certificate");
    assert_eq!(session.client_error(), "remote error: tls: certificate required");
    let alice = pki.issue("alice", |params| params.serial_number = serial(0x0a0b));
    let session = open(&acceptor, &connector(&pki.client(Some(alice))), "localhost").await;
    let certificate = session.server.unwrap().unwrap();
    assert_eq!((certificate.common_name.as_str(), certificate.serial.as_str()), ("alice", "0a0b"));
}

#[tokio::test]
async fn client_cert_auth_without_ca_trusts_the_cas_of_the_system() {
    let pki = TestPki::new();
    let files = Files { client_cert_auth: true, ..pki.server() };
    let alice = pki.issue("alice", |_| {});
    let session = open(&acceptor(&files), &connector(&pki.client(Some(alice))), "localhost").await;
    assert_eq!(session.rejection(), UNKNOWN);
}

#[tokio::test]
async fn empty_ca_file_trusts_no_certificate() {
    let pki = TestPki::new();
    let files = Files { trusted_ca_file: pki.write("empty.pem", ""), ..pki.server() };
    let alice = pki.issue("alice", |_| {});
    let session = open(&acceptor(&files), &connector(&pki.client(Some(alice))), "localhost").await;
    assert_eq!(session.rejection(), UNKNOWN);
    assert_eq!(session.client_error(), "remote error: tls: unknown certificate authority");
}

#[tokio::test]
async fn error_mentions_a_ca_with_the_same_name_and_another_key() {
    let (pki, other) = (TestPki::new(), TestPki::new());
    let mallory = other.issue("mallory", |_| {});
    let client = pki.client(Some(mallory));
    let session = open(&acceptor(&pki.mtls_server()), &connector(&client), "localhost").await;
    let hint = "(possibly because of \"x509: ECDSA verification failure\" while trying to verify candidate authority \
                certificate \"test CA\")";
    assert_eq!(session.rejection(), format!("{UNKNOWN} {hint}"));
}

#[tokio::test]
async fn expired_and_early_certificates_are_refused() {
    let pki = TestPki::new();
    let acceptor = acceptor(&pki.mtls_server());
    let old = pki.issue("old", |params| params.not_after = days_from_now(-1).into());
    let session = open(&acceptor, &connector(&pki.client(Some(old))), "localhost").await;
    let start = "tls: failed to verify certificate: x509: certificate has expired or is not yet valid: current time 2";
    assert!(session.rejection().starts_with(start), "{}", session.rejection());
    assert!(session.rejection().contains("Z is after 2"), "{}", session.rejection());
    assert_eq!(session.client_error(), "remote error: tls: expired certificate");
    let early = pki.issue("early", |params| params.not_before = days_from_now(1).into());
    let session = open(&acceptor, &connector(&pki.client(Some(early))), "localhost").await;
    assert!(session.rejection().contains("Z is before 2"), "{}", session.rejection());
}

#[tokio::test]
async fn certificate_for_servers_only_is_refused() {
    let pki = TestPki::new();
    let server =
        pki.issue("s", |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
    let session =
        open(&acceptor(&pki.mtls_server()), &connector(&pki.client(Some(server))), "localhost").await;
    let text = "tls: failed to verify certificate: x509: certificate specifies an incompatible key usage";
    assert_eq!(session.rejection(), text);
    assert_eq!(session.client_error(), "remote error: tls: bad certificate");
}

#[tokio::test]
async fn allow_lists_compare_common_name_and_host_names() {
    let pki = TestPki::new();
    let alice = pki.issue("alice", |_| {});
    let client = connector(&pki.client(Some(alice)));
    let by_name = |names: &[&str]| Files {
        allowed_cn: names.iter().map(ToString::to_string).collect(),
        ..pki.mtls_server()
    };
    let by_host = |name: &str| Files { allowed_hostname: vec![name.into()], ..pki.mtls_server() };
    for files in [by_name(&["bob", "alice"]), by_host("localhost"), by_host("127.0.0.1")] {
        assert!(open(&acceptor(&files), &client, "localhost").await.server.is_ok());
    }
    for files in [by_name(&["bob"]), by_host("example.com")] {
        let rejected = open(&acceptor(&files), &client, "localhost").await.server.unwrap_err();
        assert_eq!(rejected.error, "client certificate authentication failed");
        assert_eq!(rejected.server_name, "localhost");
        assert_eq!(rejected.dns_names, Some(vec!["localhost".to_owned()]));
        assert_eq!(rejected.ip_addresses, Some(vec!["127.0.0.1".to_owned()]));
    }
}

#[tokio::test]
async fn version_1_certificate_of_a_trusted_ca_is_accepted() {
    let pki = TestPki::new();
    let files = Files { trusted_ca_file: testdata("ca.pem"), ..pki.server() };
    let alice = Pair { cert: testdata("version1.pem"), key: testdata("version1.key") };
    let client = pki.client(Some(alice));
    for max_version in ["TLS1.2", "TLS1.3"] {
        let protocols = Protocols { max_version: max_version.into(), ..Protocols::default() };
        let client = Connector::new(&client, &protocols, &["h2"]).unwrap();
        let session = open(&acceptor(&files), &client, "localhost").await;
        assert_eq!(session.server.unwrap().unwrap().common_name, "alice");
    }
    let client = connector(&client);
    let session = open(&acceptor(&pki.mtls_server()), &client, "localhost").await;
    assert!(session.rejection().starts_with(UNKNOWN), "{}", session.rejection());
}

#[tokio::test]
async fn trusted_certificate_is_accepted_but_cannot_issue_others_unless_it_is_a_ca() {
    let pki = TestPki::new();
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, "own");
    let self_signed = params.self_signed(&key).unwrap();
    let pair = Pair {
        cert: pki.write("own.pem", self_signed.pem()),
        key: pki.write("own.key", key.serialize_pem()),
    };
    let files = Files { trusted_ca_file: pair.cert.clone(), ..pki.server() };
    let session = open(&acceptor(&files), &connector(&pki.client(Some(pair))), "localhost").await;
    assert_eq!(session.server.unwrap().unwrap().common_name, "own");

    let issuer = rcgen::Issuer::from_params(&params, &key);
    let forged_key = KeyPair::generate().unwrap();
    let forged =
        CertificateParams::new(vec!["localhost".to_owned()]).unwrap().signed_by(&forged_key, &issuer);
    let cert = pki.write("forged.pem", forged.unwrap().pem());
    let forged = Pair { cert, key: pki.write("forged.key", forged_key.serialize_pem()) };
    let session = open(&acceptor(&files), &connector(&pki.client(Some(forged))), "localhost").await;
    assert!(session.rejection().starts_with(UNKNOWN), "{}", session.rejection());
}

#[tokio::test]
async fn self_signed_ca_certificate_works_as_server_certificate() {
    let pki = TestPki::new();
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).unwrap();
    let cert_file = pki.write("own.pem", certificate.pem());
    let key_file = pki.write("own.key", key.serialize_pem());
    let files = Files { cert_file: cert_file.clone(), key_file, ..Files::default() };
    let client = ClientFiles { ca_file: cert_file, ..ClientFiles::default() };
    let session = open(&acceptor(&files), &connector(&client), "localhost").await;
    assert_eq!(session.client.map(drop), Ok(()));
}

#[tokio::test]
async fn server_certificate_must_be_valid_for_the_host() {
    let pki = TestPki::new();
    let acceptor = acceptor(&pki.server());
    let client = connector(&pki.client(None));
    for host in ["localhost", "LOCALHOST.", "127.0.0.1"] {
        assert_eq!(open(&acceptor, &client, host).await.client.map(drop), Ok(()), "{host}");
    }
    let failed = "tls: failed to verify certificate: x509: certificate is valid for";
    let session = open(&acceptor, &client, "10.9.9.9").await;
    assert_eq!(session.client_error(), format!("{failed} 127.0.0.1, not 10.9.9.9"));
    assert_eq!(session.rejection(), "remote error: tls: bad certificate");
    let session = open(&acceptor, &client, "example.com").await;
    assert_eq!(session.client_error(), format!("{failed} localhost, not example.com"));
    let named = ClientFiles { server_name: Some("localhost".into()), ..pki.client(None) };
    assert!(open(&acceptor, &connector(&named), "example.com").await.client.is_ok());
    let unverified = ClientFiles { skip_verify: true, ..ClientFiles::default() };
    assert!(open(&acceptor, &connector(&unverified), "example.com").await.client.is_ok());
}

#[tokio::test]
async fn server_of_another_ca_is_refused() {
    let (pki, other) = (TestPki::new(), TestPki::new());
    let session = open(&acceptor(&other.server()), &connector(&pki.client(None)), "localhost").await;
    assert!(session.client_error().starts_with(UNKNOWN), "{}", session.client_error());
    assert_eq!(session.rejection(), "remote error: tls: unknown certificate authority");
}

#[tokio::test]
async fn chain_through_an_intermediate_is_accepted() {
    let pki = TestPki::new();
    let ca_key = KeyPair::generate().unwrap();
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "intermediate");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let intermediate = ca.signed_by(&ca_key, pki.authority()).unwrap();
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "alice");
    let leaf = params.signed_by(&key, &rcgen::Issuer::new(ca, ca_key)).unwrap();
    let key = pki.write("alice.key", key.serialize_pem());
    let accept = async |chain: String| {
        let alice = Pair { cert: pki.write("alice.pem", chain), key: key.clone() };
        open(&acceptor(&pki.mtls_server()), &connector(&pki.client(Some(alice))), "localhost").await.server
    };
    let certificate = accept(format!("{}{}", leaf.pem(), intermediate.pem())).await.unwrap().unwrap();
    assert_eq!(certificate.common_name, "alice");
    assert_eq!(accept(leaf.pem()).await.unwrap_err().error, UNKNOWN);
}

#[tokio::test]
async fn ca_with_a_short_rsa_key_is_refused() {
    let pki = TestPki::new();
    let text = tls::Acceptor::new(
        &Files { trusted_ca_file: testdata("rsa1024.pem"), ..pki.server() },
        &Protocols::default(),
        tls::Role::Client,
    );
    let text = text.unwrap_err().to_string();
    assert!(text.contains("RSA key that is too short"), "{text}");
}

#[tokio::test]
async fn certificate_of_an_expired_ca_is_refused_until_the_ca_is_renewed() {
    let pki = TestPki::new();
    let key = KeyPair::generate().unwrap();
    let authority = |last_day: i64| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "old CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = days_from_now(last_day).into();
        rcgen::CertifiedIssuer::self_signed(params, &key).unwrap()
    };
    let (expired, renewed) = (authority(-1), authority(1));
    for is_ca in [IsCa::NoCa, IsCa::Ca(BasicConstraints::Unconstrained)] {
        let alice_key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = is_ca;
        let cert = pki.write("alice.pem", params.signed_by(&alice_key, &expired).unwrap().pem());
        let alice = Pair { cert, key: pki.write("alice.key", alice_key.serialize_pem()) };
        let client = connector(&pki.client(Some(alice)));
        let server = |cas: String| {
            let trusted_ca_file = pki.write("client-ca.pem", cas);
            acceptor(&Files { trusted_ca_file, ..pki.server() })
        };
        let session = open(&server(expired.pem()), &client, "localhost").await;
        let start = "tls: failed to verify certificate: x509: certificate has expired or is not yet valid: current time 2";
        assert!(session.rejection().starts_with(start), "{}", session.rejection());
        assert_eq!(session.client_error(), "remote error: tls: expired certificate");
        let both = server(format!("{}{}", expired.pem(), renewed.pem()));
        assert!(open(&both, &client, "localhost").await.server.is_ok());
    }
}
