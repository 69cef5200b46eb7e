//! Entry points of the fuzz targets, for code that parses untrusted data.

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::allow::AllowList;
use crate::ca_file::CaFile;
use crate::client_hello::message_offsets;
use crate::revocation::RevokedSerials;
use crate::server_name;
use crate::trust::Usage;

/// Verifies a chain of DER certificates, leaf first, both as a client's and as that of the server `host`.
pub fn check_chain(ca_file: &str, chain: &[&[u8]], host: &str) {
    let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(*der)).collect();
    let trust = CaFile::new(ca_file, AllowList::default(), default_provider().into()).read();
    if let (Ok(trust), [leaf, rest @ ..]) = (trust, chain.as_slice()) {
        let _ = trust.check(leaf, rest, None, Usage::Client, UnixTime::now());
        let _ = trust.check(leaf, rest, Some(host), Usage::Server, UnixTime::now());
    }
}

/// Returns whether the bytes are a valid revocation list in DER or PEM.
pub fn is_revocation_list(file: &[u8]) -> bool {
    RevokedSerials::parse(file).is_ok()
}

/// Masks the server name in the records of a client hello, and restores it.
///
/// # Panics
/// Masking changes more than an extension type, or the transcript is not what the client has sent.
pub fn check_masking(records: &[u8]) {
    let Some((masked, _)) = server_name::mask(records) else { return };
    let messages = |records: &[u8]| Vec::from_iter(message_offsets(records).map(|offset| records[offset]));
    assert_eq!(records.iter().zip(&masked).filter(|(sent, masked)| sent != masked).count(), 2);
    assert_eq!(server_name::restore(&messages(&masked)), messages(records));
}
