//! Reports when the configured certificates expire.

use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;

use crate::certificate::parse;
use crate::{ClientStream, Files, pem};

/// Expiry of a certificate file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// Path of the file.
    pub path: String,
    /// Time at which the first of its certificates expires.
    pub not_after: SystemTime,
}

/// Returns the expiry of each configured certificate file. Skips files that cannot be read.
pub fn certificate_expiries(files: &Files) -> Vec<Expiry> {
    let paths = [&files.cert_file, &files.client_cert_file, &files.trusted_ca_file];
    let is_new = |(at, path): &(usize, &String)| !path.is_empty() && !paths[..*at].contains(path);
    paths
        .into_iter()
        .enumerate()
        .filter(is_new)
        .filter_map(|(_, path)| Some(Expiry { path: path.clone(), not_after: first_expiry(path)? }))
        .collect()
}

/// Returns the time at which the first certificate of a file expires, or `None` if there is no certificate.
pub(crate) fn first_expiry(path: &str) -> Option<SystemTime> {
    earliest_end(&pem::certificates(path).ok()?)
}

/// Closes a session, and returns the time at which the first certificate that the server has presented expires.
pub fn server_expiry<S>(session: ClientStream<S>) -> Option<SystemTime> {
    earliest_end(session.into_unchecked().get_ref().1.peer_certificates()?)
}

fn earliest_end(certificates: &[CertificateDer<'_>]) -> Option<SystemTime> {
    let ends = certificates.iter().filter_map(|der| Some(parse(der).ok()?.validity().not_after.timestamp()));
    let seconds = u64::try_from(ends.min()?).unwrap_or(0);
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
}
