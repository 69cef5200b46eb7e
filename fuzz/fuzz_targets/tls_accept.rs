//! A client's hello with bytes changed at places the fuzzer chooses, and any records after it: a listener that demands
//! certificates refuses the connection, but never panics or hangs.
//!
//! The first byte is the number of changes. Each has three bytes: two of its place, and the new value.
#![no_main]

use std::sync::OnceLock;

use libfuzzer_sys::fuzz_target;
use tls::{Acceptor, ClientFiles, Connector, Files, Protocols, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::{Builder, Runtime};

fn testdata(name: &str) -> String {
    format!("{}/../crates/net/tls/testdata/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn listener() -> &'static (Runtime, Acceptor, Vec<u8>) {
    static LISTENER: OnceLock<(Runtime, Acceptor, Vec<u8>)> = OnceLock::new();
    LISTENER.get_or_init(|| {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let files = Files {
            cert_file: testdata("pkcs1.pem"),
            key_file: testdata("pkcs1.key"),
            trusted_ca_file: testdata("ca.pem"),
            ..Files::default()
        };
        let acceptor = Acceptor::new(&files, &Protocols::default(), Role::Client).expect("good files");
        let hello = runtime.block_on(hello());
        (runtime, acceptor, hello)
    })
}

/// What a client sends first.
async fn hello() -> Vec<u8> {
    let files = ClientFiles { skip_verify: true, ..ClientFiles::default() };
    let connector = Connector::new(&files, &Protocols::default(), &["h2"]).expect("no files are needed");
    let (client_io, mut server_io) = tokio::io::duplex(64 * 1024);
    let mut hello = Vec::new();
    tokio::select! {
        _ = connector.connect(client_io, "localhost") => {}
        _ = server_io.read_buf(&mut hello) => {}
    }
    hello
}

fuzz_target!(|input: &[u8]| {
    let Some((changes, rest)) = input.split_first() else { return };
    let (changes, records) = rest.split_at(rest.len().min(usize::from(*changes) * 3));
    let (runtime, acceptor, hello) = listener();
    let mut sent = hello.clone();
    for change in changes.as_chunks::<3>().0 {
        let place = usize::from(u16::from_le_bytes([change[0], change[1]])) % sent.len();
        sent[place] = change[2];
    }
    sent.extend_from_slice(records);
    runtime.block_on(async {
        let (server_io, mut client_io) = tokio::io::duplex(64 * 1024);
        let client = async {
            let _ = client_io.write_all(&sent).await;
            let _ = client_io.shutdown().await;
            let _ = client_io.read_to_end(&mut Vec::new()).await;
        };
        let (accepted, ()) = tokio::join!(acceptor.accept(server_io, None), client);
        assert!(accepted.is_err(), "the client has no certificate");
    });
});
