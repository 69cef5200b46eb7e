//! Decides whether the other side of a connection is trusted: by its chain, its host name and the allow list.

use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, DistinguishedName};

use crate::allow::AllowList;
use crate::certificate::Names;
pub(crate) use crate::chain::Usage;
use crate::chain::{self, Certificate, Invalid, Pool};
use crate::{Defect, Error, ErrorKind, files, pem};

/// Trusted certificates and allow list for verifying the other side of a connection.
#[derive(Debug)]
pub(crate) struct Trust {
    trusted: Pool,
    /// Names of the CAs, which are sent to clients so that they can choose a certificate.
    pub(crate) subjects: Vec<DistinguishedName>,
    allowed: AllowList,
    /// Algorithms for the signatures of handshakes.
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    /// `cas` are the certificates in `ca_file`, or those of the operating system if that is empty.
    pub(crate) fn new(
        cas: Vec<Certificate>,
        ca_file: &str,
        allowed: &AllowList,
        provider: &CryptoProvider,
    ) -> Result<Trust, Error> {
        let trusted = Pool::new(cas);
        let authorities = trusted.certificates();
        if !authorities.is_empty() && authorities.iter().all(|ca| ca.key.is_too_short()) {
            return Err(Error::new(format!(
                "x509: the CA in {ca_file} has an RSA key that is too short to be safe; create a CA with an ECDSA key or \
                 an RSA key of at least 2048 bits"
            )));
        }

        // The operating system has too many CAs to send their names.
        let named = if ca_file.is_empty() { &[] } else { authorities };
        let subjects = named.iter().map(|ca| ca.subject.clone().into()).collect();
        let algorithms = provider.signature_verification_algorithms;
        Ok(Trust { trusted, subjects, allowed: allowed.clone(), algorithms })
    }

    /// Returns the trusted certificates.
    pub(crate) fn certificates(&self) -> Vec<CertificateDer<'_>> {
        self.trusted.certificates().iter().map(|ca| ca.der[..].into()).collect()
    }

    /// Verifies a chain for `usage`. If `host` is set, the leaf must be valid for it.
    pub(crate) fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: Option<&str>,
        usage: Usage,
        now: UnixTime,
    ) -> Result<Names, Refusal> {
        let decode = |der: &CertificateDer<'_>| {
            Certificate::decode(der).map_err(|error| {
                Refusal::bad_certificate(match usage {
                    Usage::Client => format!("tls: failed to parse client certificate: {error}"),
                    Usage::Server => format!("tls: failed to parse certificate from server: {error}"),
                })
            })
        };
        let leaf = decode(leaf)?;
        let intermediates = Pool::new(intermediates.iter().map(decode).collect::<Result<_, _>>()?);

        leaf.key.check_supported().map_err(Invalid::other)?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        chain::verify(&leaf, &intermediates, &self.trusted, host, usage, now)?;

        if !self.allowed.allows(&leaf.names) {
            let refusal = Refusal::bad_certificate("client certificate authentication failed".into());
            return Err(Refusal { names: Some(Box::new(leaf.names)), ..refusal });
        }
        Ok(leaf.names)
    }

    /// Verifies the chain of a connection that other CAs have accepted at the time `opened`. The error for an expired
    /// certificate is ignored: an expiry ends no connection, and a renewed CA may not have been valid at that time.
    pub(crate) fn check_again(
        &self,
        chain: &[CertificateDer<'_>],
        usage: Usage,
        opened: UnixTime,
    ) -> Result<(), Error> {
        let [leaf, intermediates @ ..] = chain else { return Ok(()) };
        match self.check(leaf, intermediates, None, usage, opened) {
            Err(refusal) if refusal.alert() != CertificateError::Expired => Err(refusal.error),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

/// Returns the certificates in a CA file, or those of the operating system if the path is empty.
pub(crate) fn authorities(ca_file: &str) -> Result<Vec<Certificate>, Error> {
    if !ca_file.is_empty() {
        return pem::authorities(&files::read(ca_file)?, ca_file);
    }
    let system = rustls_native_certs::load_native_certs().certs;
    Ok(system.iter().filter_map(|der| Certificate::decode(der).ok()).collect())
}

/// Why a certificate was refused.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) error: Error,
    /// Present if the chain was valid, and the allow list has refused it.
    pub(crate) names: Option<Box<Names>>,
}

impl Refusal {
    /// Returns a refusal with the alert "bad certificate".
    fn bad_certificate(text: String) -> Refusal {
        Refusal { error: Error::of(ErrorKind::Disallowed, text), names: None }
    }

    /// Returns the error from which rustls chooses its alert.
    pub(crate) fn alert(&self) -> CertificateError {
        match self.error.kind() {
            ErrorKind::Unverified { defect: Defect::UnknownAuthority, .. } => CertificateError::UnknownIssuer,
            ErrorKind::Unverified { defect: Defect::Expired, .. } => CertificateError::Expired,
            _ => CertificateError::BadEncoding,
        }
    }
}

impl From<Invalid> for Refusal {
    fn from(Invalid(defect, reason): Invalid) -> Refusal {
        let text = format!("tls: failed to verify certificate: {reason}");
        Refusal { error: Error::of(ErrorKind::Unverified { defect, reason }, text), names: None }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn trusted_certificate_of_version_1_is_refused_after_it_has_expired() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/version1.pem");
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let trust = Trust::new(authorities(path).unwrap(), path, &AllowList::default(), &provider).unwrap();
        let leaf = &pem::certificates(path).unwrap()[0];
        let check = |time| {
            let checked = trust.check(leaf, &[], None, Usage::Client, time);
            checked.map(|names| names.common_name).map_err(|refusal| refusal.error.to_string())
        };
        assert_eq!(check(UnixTime::now()), Ok("alice".into()));
        let next_century = UnixTime::since_unix_epoch(Duration::from_secs(200 * 365 * 24 * 60 * 60));
        assert!(check(next_century).unwrap_err().contains("certificate has expired"));
    }
}
