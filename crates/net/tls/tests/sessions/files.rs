//! Tests for invalid files at startup, and for files that change while a listener is running.

use std::time::Duration;

use tls::{Acceptor, Connector, Files, Protocols, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::harness::*;

/// Creates an acceptor. Returns "accepted", or the text of the error.
fn start(files: &Files) -> String {
    match Acceptor::new(files, &Protocols::default(), Role::Client) {
        Ok(_) => "accepted".into(),
        Err(error) => error.to_string(),
    }
}

/// Like [`start`], with only a certificate and a key.
fn pair(cert: &str, key: &str) -> String {
    start(&Files { cert_file: cert.into(), key_file: key.into(), ..Files::default() })
}

#[test]
fn errors_for_invalid_key_pairs_are_those_of_go() {
    let pki = TestPki::new();
    let (a, b) = (pki.issue("a", |_| {}), pki.issue("b", |_| {}));
    let (cert, key) = (a.cert.as_str(), a.key.as_str());
    let empty = pki.write("empty", "");
    let der = pki.write("der", [0x30, 0x82, 1, 0, 0x30]);
    let missing = pki.path("missing");
    let rsa = testdata("pkcs1.pem");
    let encrypted = |name| {
        let text = "is encrypted, so decrypt it with 'openssl pkey -in FILE -out NEW-FILE'";
        (
            pair(&rsa, &testdata(name)),
            format!("tls: failed to parse private key; the key in {} {text}", testdata(name)),
        )
    };
    let cases = [
        (pair(cert, ""), format!("KeyFile and CertFile must both be present[key: , cert: {cert}]")),
        (pair("", key), format!("KeyFile and CertFile must both be present[key: {key}, cert: ]")),
        (pair(&missing, key), format!("open {missing}: no such file or directory")),
        (pair(cert, &missing), format!("open {missing}: no such file or directory")),
        encrypted("old-password.key"),
        encrypted("new-password.key"),
        (pair(cert, &b.key), "tls: private key does not match public key".into()),
        (pair(cert, &testdata("pkcs1.key")), "tls: private key type does not match public key type".into()),
        (
            pair(key, cert),
            "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may \
             have been switched"
                .into(),
        ),
        (pair(cert, cert), "tls: found a certificate rather than a key in the PEM for the private key".into()),
        (pair(&empty, key), "tls: failed to find any PEM data in certificate input".into()),
        (pair(&der, key), "tls: failed to find any PEM data in certificate input".into()),
        (pair(cert, &empty), "tls: failed to find any PEM data in key input".into()),
    ];
    for (found, expected) in cases {
        assert_eq!(found, expected);
    }
}

#[test]
fn chain_must_begin_with_the_leaf() {
    let pki = TestPki::new();
    let issued = pki.issue("own", |_| {});
    let leaf = std::fs::read_to_string(&issued.cert).unwrap();
    let ca = pki.authority().pem();
    assert_eq!(pair(&pki.write("good", format!("{leaf}{ca}")), &issued.key), "accepted");
    let text = "tls: private key does not match public key";
    assert_eq!(pair(&pki.write("bad", format!("{ca}{leaf}")), &issued.key), text);
}

#[test]
fn all_formats_of_private_keys_are_accepted() {
    let pki = TestPki::new();
    assert_eq!(pair(&testdata("pkcs1.pem"), &testdata("pkcs1.key")), "accepted");
    // This file begins with a block "EC PARAMETERS".
    assert_eq!(pair(&testdata("version1.pem"), &testdata("version1.key")), "accepted");
    let issued = pki.issue("own", |_| {});
    let (cert, key) =
        (std::fs::read_to_string(&issued.cert).unwrap(), std::fs::read_to_string(&issued.key).unwrap());
    let both = pki.write("both", format!("{key}{cert}"));
    assert_eq!(pair(&both, &both), "accepted");
    let mislabelled = pki.write("mislabelled", key.replace("PRIVATE KEY", "RSA PRIVATE KEY"));
    assert_eq!(pair(&issued.cert, &mislabelled), "accepted");
}

#[test]
fn short_rsa_key_is_refused_with_advice() {
    let text = pair(&testdata("rsa1024.pem"), &testdata("rsa1024.key"));
    assert!(text.starts_with("tls: RSA key of 1024 bits in"), "{text}");
}

#[test]
fn private_key_as_ca_file_is_refused() {
    let pki = TestPki::new();
    let files = pki.server();
    let key = files.key_file.clone();
    assert_eq!(start(&Files { trusted_ca_file: key, ..files }), "x509: malformed tbs certificate");
}

#[tokio::test]
async fn damaged_block_of_the_ca_file_does_not_hide_the_others() {
    let pki = TestPki::new();
    let client = connector(&pki.client(Some(pki.issue("alice", |_| {}))));
    let valid = pki.authority().pem();
    let (damaged, truncated) = (valid.replacen("MII", "M!I", 1), &valid[..valid.len() / 2]);
    let texts = [format!("{damaged}{valid}"), format!("{truncated}\n{valid}"), format!("{valid}{truncated}")];
    for text in texts {
        let files = Files { trusted_ca_file: pki.write("client-ca.pem", text), ..pki.server() };
        assert!(open(&acceptor(&files), &client, "localhost").await.server.is_ok());
    }
    let files = Files { trusted_ca_file: pki.write("client-ca.pem", damaged), ..pki.server() };
    let expected =
        format!("x509: every PEM block in {} is damaged; replace the CA file", files.trusted_ca_file);
    assert_eq!(start(&files), expected);
}

#[tokio::test]
async fn pem_blocks_may_have_the_irregular_forms_that_go_reads() {
    let forms: [fn(&str) -> String; 8] = [
        |block| block.replace('\n', "\n\n"),
        |block| block.replace("\n-----END", "\n\n-----END"),
        |block| block.replace('\n', "\r\n\r\n"),
        |block| block.replace('\n', " \t\n"),
        |block| {
            block
                .lines()
                .map(|line| if line.starts_with('-') { format!("\n{line}\n") } else { format!(" {line}") })
                .collect()
        },
        |block| block.replacen('\n', "\nComment: a\n", 1),
        |block| block.replacen('\n', "\nComment:a\n\n", 1),
        |block| format!("Bag Attributes\n    friendlyName: jörg\n{}", block.trim_end()),
    ];
    let (pki, other) = (TestPki::new(), authority("other CA").pem());
    for (number, form) in forms.iter().enumerate() {
        let alice = pki.issue("alice", |_| {});
        for path in [&alice.cert, &alice.key] {
            std::fs::write(path, form(&std::fs::read_to_string(path).unwrap())).unwrap();
        }
        let trusted_ca_file = pki.write("bundle.pem", format!("{other}{}", form(&pki.authority().pem())));
        let acceptor = acceptor(&Files { trusted_ca_file, ..pki.server() });
        let session = open(&acceptor, &connector(&pki.client(Some(alice))), "localhost").await;
        assert_eq!(session.server.unwrap().unwrap().common_name, "alice", "form {number}");
    }
}

#[test]
fn mutually_exclusive_settings_are_refused() {
    let pki = TestPki::new();
    let files =
        Files { allowed_cn: vec!["alice".into()], allowed_hostname: vec!["x".into()], ..pki.server() };
    let text = "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"alice\"], hostnames=[\"x\"])";
    assert_eq!(start(&files), text);
    let files = Files { client_cert_file: "c".into(), ..pki.server() };
    let text = "ClientKeyFile and ClientCertFile must both be present or both absent: key: , cert: c]";
    assert_eq!(start(&files), text);
}

#[test]
fn connector_refuses_invalid_files() {
    let pki = TestPki::new();
    let refusal =
        |files| Connector::new(&files, &Protocols::default(), &[]).err().map(|error| error.to_string());
    let mut files = pki.client(None);
    files.cert_file = "c".into();
    assert_eq!(refusal(files).unwrap(), "KeyFile and CertFile must both be present[key: , cert: c]");
    let mut files = pki.client(None);
    files.ca_file = pki.path("missing");
    let text = format!("open {}: no such file or directory", files.ca_file);
    assert_eq!(refusal(files).unwrap(), text);
}

#[tokio::test]
async fn changed_certificate_is_used_for_the_next_handshake() {
    let pki = TestPki::new();
    let files = pki.server();
    let acceptor = acceptor(&files);
    let client = connector(&pki.client(None));
    assert!(open(&acceptor, &client, "localhost").await.client.is_ok());

    let renewed = pki.issue("server", |params| params.subject_alt_names.truncate(1));
    assert_eq!(renewed.cert, files.cert_file);
    let session = open(&acceptor, &client, "127.0.0.1").await;
    assert!(session.client_error().contains("doesn't contain any IP SANs"), "{}", session.client_error());

    let key = std::fs::read(&files.key_file).unwrap();
    std::fs::remove_file(&files.key_file).unwrap();
    let session = open(&acceptor, &client, "localhost").await;
    assert_eq!(session.rejection(), format!("open {}: no such file or directory", files.key_file));
    assert_eq!(session.client_error(), "remote error: tls: internal error");

    std::fs::write(&files.key_file, key).unwrap();
    assert!(open(&acceptor, &client, "localhost").await.client.is_ok());
}

#[tokio::test]
async fn changed_ca_file_is_used_by_server_and_client() {
    let (pki, other) = (TestPki::new(), TestPki::new());
    let files = pki.mtls_server();
    let acceptor = acceptor(&files);
    let alice = other.issue("alice", |_| {});
    let client = connector(&pki.client(Some(alice)));
    assert!(open(&acceptor, &client, "localhost").await.server.is_err());
    tokio::time::sleep(Duration::from_millis(60)).await;
    assert!(open(&acceptor, &client, "localhost").await.server.is_err());
    // Server and client use the same CA file.
    let both = format!("{}{}", pki.authority().pem(), other.authority().pem());
    std::fs::write(&files.trusted_ca_file, both).unwrap();
    assert!(open(&acceptor, &client, "localhost").await.server.is_ok());
    std::fs::write(&files.trusted_ca_file, other.authority().pem()).unwrap();
    let session = open(&acceptor, &client, "localhost").await;
    assert!(session.client_error().contains("unknown authority"), "{}", session.client_error());
}

#[tokio::test]
async fn badly_saved_ca_file_locks_nobody_out() {
    let (pki, other) = (TestPki::new(), TestPki::new());
    let (old, new) = (pki.authority().pem(), other.authority().pem());
    let acceptor = acceptor(&Files { trusted_ca_file: pki.write("cas.pem", &old), ..pki.server() });
    let [alice, bob] =
        [&pki, &other].map(|issuer| connector(&pki.client(Some(issuer.issue("user", |_| {})))));
    let admitted = async || {
        [
            open(&acceptor, &alice, "localhost").await.server.is_ok(),
            open(&acceptor, &bob, "localhost").await.server.is_ok(),
        ]
    };

    let utf16 = Vec::from_iter(format!("\u{feff}{old}{new}").encode_utf16().flat_map(u16::to_le_bytes));
    let texts = [format!("{new}{}", &old[..200]), format!("{new} {old}"), format!("{}{old}", new.trim_end())];
    for saved in texts.map(String::into_bytes).into_iter().chain([utf16, Vec::new()]) {
        pki.write("cas.pem", &saved);
        assert_eq!(admitted().await, [true, false], "{}", saved.escape_ascii());
    }
    std::fs::remove_file(pki.path("cas.pem")).unwrap();
    assert_eq!(admitted().await, [true, false]);

    pki.write("cas.pem", format!("\u{feff}{old}\u{feff}{new}"));
    assert_eq!(admitted().await, [true, true]);
    pki.write("cas.pem", old.replace("-----BEGIN", "#-----BEGIN").replace("-----END", "#-----END") + &new);
    assert_eq!(admitted().await, [false, true]);
}

#[tokio::test]
#[ignore = "slow: waits until the file has settled"]
async fn removed_ca_ends_its_connections_but_an_expiry_does_not() {
    let (pki, retired) = (TestPki::new(), TestPki::new());
    let both = pki.authority().pem() + &retired.authority().pem();
    let acceptor = acceptor(&Files { trusted_ca_file: pki.write("cas.pem", both), ..pki.server() });
    let connect = async |issuer: &TestPki| {
        let soon = std::time::SystemTime::now() + Duration::from_secs(3);
        let client =
            connector(&pki.client(Some(issuer.issue("user", |params| params.not_after = soon.into()))));
        let (server_io, client_io) = tokio::io::duplex(16 * 1024);
        let (server, client) =
            tokio::join!(acceptor.accept(server_io, None), client.connect(client_io, "localhost"));
        (server.unwrap().0, client.unwrap())
    };
    let (mut staying, mut ending) = (connect(&pki).await, connect(&retired).await);

    pki.write("cas.pem", pki.authority().pem());
    let read = tokio::time::timeout(Duration::from_secs(30), ending.0.read_u8()).await.unwrap();
    assert!(tls::error_text(&read.unwrap_err()).contains("unknown authority"));
    tokio::time::sleep(Duration::from_secs(1)).await;
    staying.0.write_all(b"x").await.unwrap();
}

#[test]
fn expiry_of_a_file_is_that_of_its_first_expiring_certificate() {
    let pki = TestPki::new();
    let soon = pki.issue("soon", |params| params.not_after = days_from_now(10).into());
    let files = Files { cert_file: soon.cert.clone(), key_file: soon.key, ..pki.mtls_server() };
    std::fs::write(
        &files.cert_file,
        [std::fs::read(&soon.cert).unwrap(), pki.authority().pem().into()].concat(),
    )
    .unwrap();
    let found = tls::certificate_expiries(&files);
    assert_eq!(found.len(), 2);
    assert_eq!(found[0].path, files.cert_file);
    let left = found[0].not_after.duration_since(std::time::SystemTime::now()).unwrap();
    assert_eq!(left.as_secs().div_ceil(24 * 60 * 60), 10);

    let (client_cert_file, trusted_ca_file) = (files.trusted_ca_file.clone(), files.cert_file.clone());
    let used_twice = Files { client_cert_file, trusted_ca_file, ..files };
    assert_eq!(tls::certificate_expiries(&used_twice).len(), 2, "each file is reported once");
}

#[test]
fn error_of_a_key_pair_knows_its_files() {
    let dir = tempfile::tempdir().unwrap();
    let generate =
        |name| tls::generate_self_signed(&dir.path().join(name), &["127.0.0.1".into()], 1).unwrap().files;
    let files = tls::Files { key_file: generate("other").key_file, ..generate("own") };
    let error = tls::Acceptor::new(&files, &tls::Protocols::default(), tls::Role::Client).unwrap_err();
    assert_eq!(
        error.files().unwrap(),
        format!("the key {} of the certificate {}", files.key_file, files.cert_file)
    );
}
