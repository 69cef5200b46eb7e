//! Entry points of the fuzz targets, for code that parses untrusted data.

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::allow::AllowList;
use crate::revocation::RevokedSerials;
use crate::trust::{Trust, Usage};

/// Verifies a chain of DER certificates, leaf first, both as a client's and as that of the server `host`.
pub fn check_chain(ca_file: &str, chain: &[&[u8]], host: &str) {
    let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(*der)).collect();
    let trust = AllowList::new(&[], &[]).and_then(|all| Trust::new(ca_file, &all, &default_provider()));
    if let (Ok(trust), [leaf, rest @ ..]) = (trust, chain.as_slice()) {
        let _ = trust.check(leaf, rest, None, Usage::Client, UnixTime::now());
        let _ = trust.check(leaf, rest, Some(host), Usage::Server, UnixTime::now());
    }
}

/// Returns whether the bytes are a valid revocation list in DER or PEM.
pub fn is_revocation_list(file: &[u8]) -> bool {
    RevokedSerials::parse(file).is_ok()
}
