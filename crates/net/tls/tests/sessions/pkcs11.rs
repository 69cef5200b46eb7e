//! Tests with keys in a SoftHSM token. They need Debian's package `softhsm2`.

use cluster::process::{command, output};
use cryptoki::context::Pkcs11;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_RSA_SHA256};
use tls::{Acceptor, ClientFiles, Connector, Files, Protocols, Role};

use crate::harness::*;

const MODULE: &str = "/usr/lib/softhsm/libsofthsm2.so";
const PIN: &str = "12345678";

/// Runs itself in another process, because SoftHSM is configured by an environment variable.
#[tokio::test]
#[ignore = "external: softhsm2"]
async fn keys_in_a_token_sign_for_both_sides() {
    if std::env::var_os("HAS_TOKEN_DIR").is_some() {
        return in_a_process_with_a_token().await;
    }
    let pki = TestPki::new();
    std::fs::create_dir(pki.path("tokens")).unwrap();
    let settings = format!("directories.tokendir = {}\nobjectstore.backend = file\n", pki.path("tokens"));
    let mut test = command(std::env::current_exe().unwrap());
    test.args(["--exact", "pkcs11::keys_in_a_token_sign_for_both_sides", "--ignored", "--nocapture"]);
    test.env("SOFTHSM2_CONF", pki.write("softhsm2.conf", settings)).env("HAS_TOKEN_DIR", "1");
    let result = output(&mut test, "").unwrap();
    let printed = String::from_utf8_lossy(&[result.stdout, result.stderr].concat()).into_owned();
    assert!(result.status.success() && printed.contains("1 passed"), "{printed}");
}

fn softhsm(args: &[&str]) {
    let result = output(command("softhsm2-util").args(args), "").expect("apt-get install softhsm2");
    assert!(result.status.success(), "{result:?}");
}

async fn in_a_process_with_a_token() {
    let pki = TestPki::new();
    softhsm(&["--init-token", "--free", "--label", "balsa", "--so-pin", PIN, "--pin", PIN]);
    let mut pairs = Vec::new();
    for (id, algorithm) in
        [("01", &PKCS_ECDSA_P256_SHA256), ("02", &PKCS_ECDSA_P384_SHA384), ("03", &PKCS_RSA_SHA256)]
    {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let file = pki.write("key.pem", key.serialize_pem());
        softhsm(&["--import", &file, "--token", "balsa", "--label", "tls", "--id", id, "--pin", PIN]);
        let params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        let certificate = params.signed_by(&key, pki.authority()).unwrap();
        let cert = pki.write(&format!("{id}.pem"), certificate.pem());
        pairs.push(Pair { cert, key: format!("pkcs11:token=balsa;id=%{id}") });
    }
    std::fs::remove_file(pki.path("key.pem")).unwrap();
    let source = format!("pin-source={}", pki.write("pin", format!("{PIN}\n")));

    // The wrong PIN must come first, because a successful login applies to all sessions of the process.
    let cert = &pairs[0].cert;
    for (uri, expected) in [
        (format!("pkcs11:token=balsa?module-path={MODULE}&pin-value=wrong"), "refuses the PIN"),
        (format!("pkcs11:token=balsa;id=%01?module-path={MODULE}"), "add pin-source="),
        (format!("pkcs11:token=other?module-path={MODULE}&{source}"), "tokens there are: balsa"),
        (format!("pkcs11:token=balsa;id=%09?module-path={MODULE}&{source}"), "no such private key"),
        (format!("pkcs11:token=balsa;object=tls?module-path={MODULE}&{source}"), "add id= or object="),
        (format!("pkcs11:token=balsa;id=%02?module-path={MODULE}&{source}"), "does not match public key"),
        (format!("pkcs11:token=balsa?module-path=/missing.so&{source}"), "correct module-path="),
    ] {
        let files = Files { cert_file: cert.clone(), key_file: uri.clone(), ..Files::default() };
        let error = Acceptor::new(&files, &Protocols::default(), Role::Client).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("wrong"), "{uri}: {error}");
    }

    for Pair { cert, key } in pairs {
        let key = format!("{key}?module-path={MODULE}&{source}");
        let files = Files {
            cert_file: cert.clone(),
            key_file: key.clone(),
            trusted_ca_file: pki.ca(),
            ..Files::default()
        };
        let server = acceptor(&files);
        for max_version in ["TLS1.2", "TLS1.3"] {
            let protocols = Protocols { max_version: max_version.into(), ..Protocols::default() };
            let pair = Pair { cert: cert.clone(), key: key.clone() };
            let files: ClientFiles = pki.client(Some(pair));
            let client = Connector::new(&files, &protocols, &["h2"]).unwrap();
            for _ in 0..2 {
                let session = open(&server, &client, "localhost").await;
                assert!(session.server.is_ok(), "{:?}", session.server);
                assert!(session.client.is_ok());
                // Closes all sessions, like a restart of the module.
                Pkcs11::new(MODULE).unwrap().finalize().unwrap();
            }
        }
    }
}
