//! Any bytes as a chain of certificates, of a client and of a server: checked or refused, never a panic. The first byte is the
//! length of the leaf in units of 16 bytes; 0 takes a good one, so that the rest are intermediates of a chain that exists.
#![no_main]

use std::sync::OnceLock;

use libfuzzer_sys::fuzz_target;

fn testdata(name: &str) -> String {
    format!("{}/../crates/net/tls/testdata/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// A certificate of the CA in `ca.pem`.
fn good() -> &'static [u8] {
    static GOOD: OnceLock<Vec<u8>> = OnceLock::new();
    GOOD.get_or_init(|| {
        let text = std::fs::read(testdata("version1.pem")).expect("a file");
        pem::parse(text).expect("a block").into_contents()
    })
}

fuzz_target!(|input: &[u8]| {
    let Some((len, rest)) = input.split_first() else { return };
    let (leaf, intermediate) = rest.split_at(rest.len().min(usize::from(*len) * 16));
    let leaf = if leaf.is_empty() { good() } else { leaf };
    tls::fuzz::check_chain(&testdata("ca.pem"), &[leaf, intermediate], "localhost");
});
