//! Client hellos whose server name is not a DNS name: masking is undone exactly, and a listener never panics or hangs.
//!
//! The input is the size of the records, further extensions of a valid hello, and what the client sends afterwards.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use tls::{Acceptor, Files, Protocols, Role};
use tokio::runtime::{Builder, Runtime};

/// Server name `a:1`, group X25519, signatures with RSA-PSS.
const EXTENSIONS: &[u8] = b"\0\0\0\x08\0\x06\0\0\x03a:1\0\x0a\0\x04\0\x02\0\x1d\0\x0d\0\x04\0\x02\x08\x04";
/// Version 1.3, and a key share for X25519.
const TLS_1_3: &[u8] =
    b"\0\x2b\0\x03\x02\x03\x04\0\x33\0\x26\0\x24\0\x1d\0\x200123456789abcdef0123456789abcdef";

static LISTENER: LazyLock<(Runtime, Acceptor)> = LazyLock::new(|| {
    let [cert_file, key_file, trusted_ca_file] = ["pkcs1.pem", "pkcs1.key", "ca.pem"]
        .map(|name| format!("{}/../crates/net/tls/testdata/{name}", env!("CARGO_MANIFEST_DIR")));
    let files = Files { cert_file, key_file, trusted_ca_file, ..Files::default() };
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    (runtime, Acceptor::new(&files, &Protocols::default(), Role::Client).expect("good files"))
});

/// Returns `head`, the length of `body` in two bytes, and `body`.
fn framed(head: &[u8], body: &[u8]) -> Vec<u8> {
    [head, &(body.len() as u16).to_be_bytes(), body].concat()
}

fuzz_target!(|input: (u8, bool, &[u8], &[u8])| {
    let (record_bytes, is_tls_1_3, extensions, rest) = input;
    tls::fuzz::check_masking(rest);

    // Version, random, no session, a cipher suite of each version, no compression.
    let start = [&[3, 3][..], &[7; 32], &[0, 0, 4, 0x13, 1, 0xc0, 0x2f, 1, 0]].concat();
    let extensions = [extensions, EXTENSIONS, if is_tls_1_3 { TLS_1_3 } else { &[] }].concat();
    let hello = framed(&[1, 0], &framed(&start, &extensions));
    let records = hello.chunks(usize::from(record_bytes) + 1).flat_map(|part| framed(&[22, 3, 1], part));
    let sent: Vec<u8> = records.chain(rest.iter().copied()).collect();
    tls::fuzz::check_masking(&sent);

    let (runtime, acceptor) = &*LISTENER;
    let socket = tokio::io::join(std::io::Cursor::new(sent), tokio::io::sink());
    assert!(runtime.block_on(acceptor.accept(socket, None)).is_err(), "the client has no certificate");
});
