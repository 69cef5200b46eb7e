//! Tests with random and damaged handshakes and files, which must not cause a panic.

use std::time::Duration;

use proptest::prelude::*;
use tls::{Acceptor, Connector, Files, Protocols, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::harness::*;

/// Returns bytes to overwrite: their positions, as fractions of the length, and new values.
fn damage() -> impl Strategy<Value = Vec<(f64, u8)>> {
    prop::collection::vec((0.0..1.0, any::<u8>()), 1..6)
}

fn apply_damage(mut bytes: Vec<u8>, damage: &[(f64, u8)]) -> Vec<u8> {
    let length = bytes.len();
    for (position, value) in damage {
        bytes[(position * length as f64) as usize] = *value;
    }
    bytes
}

fn run<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// Sends bytes to a listener and closes the connection.
async fn send(acceptor: &Acceptor, bytes: &[u8]) {
    let (server_io, mut client_io) = tokio::io::duplex(64 * 1024);
    let server = acceptor.accept(server_io, None);
    let client = async {
        let _ = client_io.write_all(bytes).await;
        let _ = client_io.shutdown().await;
        let _ = client_io.read_to_end(&mut Vec::new()).await;
    };
    let (result, ()) = tokio::join!(server, client);
    assert!(result.is_err());
}

/// Returns the client hello that a connector sends.
async fn client_hello(pki: &TestPki) -> Vec<u8> {
    let (client_io, mut server_io) = tokio::io::duplex(64 * 1024);
    let connector = connector(&pki.client(None));
    let mut hello = Vec::new();
    tokio::select! {
        _ = connector.connect(client_io, "localhost") => {}
        _ = server_io.read_buf(&mut hello) => {}
    }
    hello
}

#[test]
fn listener_does_not_panic_on_any_first_bytes() {
    let pki = TestPki::new();
    let acceptor = acceptor(&pki.mtls_server());
    let hello = run(client_hello(&pki));
    assert_eq!(hello[0], 22);
    let random = (any::<bool>(), prop::collection::vec(any::<u8>(), 0..600));
    proptest!(|((tls, random) in random, damage in damage(), end in 0.0..1.0)| {
        let mut random = random;
        if tls {
            random.splice(0..0, [22, 3, 1]);
        }
        run(send(&acceptor, &random));
        let mut hello = apply_damage(hello.clone(), &damage);
        run(send(&acceptor, &hello));
        hello.truncate((end * hello.len() as f64) as usize);
        run(send(&acceptor, &hello));
    });
}

#[test]
#[ignore = "slow: waits for timers"]
fn damaged_files_do_not_cause_a_panic() {
    let pki = TestPki::new();
    let files = Files { ..pki.mtls_server() };
    let read = |path: &str| pem::parse(std::fs::read(path).unwrap()).unwrap();
    let (cert, key) = (read(&files.cert_file), read(&files.key_file));
    let alice = connector(&pki.client(Some(pki.issue("alice", |_| {}))));
    proptest!(ProptestConfig::with_cases(200), |(damage in damage(), kind in 0..4)| {
        let write = |name: &str, block: &pem::Pem| {
            let contents = apply_damage(block.contents().to_vec(), &damage);
            pki.write(name, pem::encode(&pem::Pem::new(block.tag(), contents)))
        };
        let mut files = files.clone();
        match kind {
            0 => files.cert_file = write("damaged.pem", &cert),
            1 => files.key_file = write("damaged.pem", &key),
            2 => files.trusted_ca_file = write("damaged.pem", &cert),
            _ => files.crl_file = pki.write("damaged.pem", apply_damage(std::fs::read(&files.cert_file).unwrap(), &damage)),
        }
        let _ = tls::certificate_expiries(&files);
        let _ = Connector::new(&(&files).into(), &Protocols::default(), &[]);
        if let Ok(acceptor) = Acceptor::new(&files, &Protocols::default(), Role::Client) {
            // Some damage leaves both sides waiting for the other.
            let _ = run(async { tokio::time::timeout(Duration::from_secs(1), open(&acceptor, &alice, "localhost")).await });
        }
    });
}
