//! Verifies certificates: chain, key usage, host name and allow list.
//!
//! webpki verifies the chains. It rejects some kinds of certificates that etcd accepts, such as those of version 1. For
//! these, `Trust::check_direct` only accepts chains without intermediate certificates.

use std::time::Duration;

use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, DistinguishedName};
use webpki::Error::{
    CaUsedAsEndEntity, CertExpired, CertNotValidYet, NameConstraintViolation, PathLenConstraintViolated,
    RequiredEkuNotFoundContext, UnknownIssuer, UnsupportedCertVersion, UnsupportedCriticalExtension,
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::certificate::X509Certificate;
use x509_parser::public_key::PublicKey;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

use crate::allow::AllowList;
use crate::certificate::{Names, check_validity, describe_validity, parse, short_rsa_key};
use crate::verify::is_signed_by;
use crate::{Error, pem};

/// Trusted certificates and allow list for verifying the other side of a connection.
#[derive(Debug)]
pub(crate) struct Trust {
    /// All certificates of the CA file.
    trusted: Vec<CertificateDer<'static>>,
    /// The certificates in `trusted` that may issue others.
    anchors: Vec<TrustAnchor<'static>>,
    /// Validity periods of `anchors`, which webpki's type does not contain.
    validity: Vec<Validity>,
    /// Names of the CAs, which are sent to clients so that they can choose a certificate.
    pub(crate) subjects: Vec<DistinguishedName>,
    allowed: AllowList,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    /// Reads the CA file. If the path is empty, the CAs of the operating system are trusted.
    pub(crate) fn new(ca_file: &str, allowed: &AllowList, provider: &CryptoProvider) -> Result<Trust, Error> {
        let trusted = match ca_file {
            "" => rustls_native_certs::load_native_certs().certs,
            path => pem::authorities(path)?,
        };
        let has_short_key = |ca: &CertificateDer<'_>| parse(ca).is_ok_and(|ca| short_rsa_key(&ca).is_some());
        if !trusted.is_empty() && trusted.iter().all(has_short_key) {
            return Err(Error::new(format!(
                "x509: the CA in {ca_file} has an RSA key that is too short to be safe; create a CA with an ECDSA key or \
                 an RSA key of at least 2048 bits"
            )));
        }
        let (anchors, validity): (Vec<_>, Vec<_>) = trusted.iter().filter_map(anchor).unzip();
        // The operating system has too many CAs to send their names.
        let named = if ca_file.is_empty() { &[] } else { anchors.as_slice() };
        let subjects = named.iter().map(subject).collect();
        let algorithms = provider.signature_verification_algorithms;
        Ok(Trust { trusted, anchors, validity, subjects, allowed: allowed.clone(), algorithms })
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
        let certificate = parse(leaf).map_err(|error| Refusal::other(format!("tls: {error}")))?;
        let failed = |text: String| format!("tls: failed to verify certificate: {text}");
        check_validity(&certificate, seconds(now)).map_err(|text| Refusal {
            reason: CertificateError::Expired,
            text: failed(text),
            names: None,
        })?;
        if let Some(bits) = short_rsa_key(&certificate) {
            return Err(Refusal::other(failed(format!(
                "x509: RSA key of {bits} bits is too short to be safe"
            ))));
        }
        let names = Names::from_certificate(&certificate);
        if let Some(host) = host {
            names.check_host(host).map_err(|text| Refusal::other(failed(text)))?;
        }
        let chain = self.check_chain(leaf, &certificate, intermediates, usage, now);
        chain.map_err(|(reason, text)| Refusal { reason, text: failed(text), names: None })?;
        if !self.allowed.allows(&names) {
            let text = "client certificate authentication failed".into();
            return Err(Refusal {
                reason: CertificateError::BadEncoding,
                text,
                names: Some(Box::new(names)),
            });
        }
        Ok(names)
    }

    fn check_chain(
        &self,
        leaf: &CertificateDer<'_>,
        certificate: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), (CertificateError, String)> {
        let key_usage = match usage {
            Usage::Client => KeyUsage::client_auth(),
            Usage::Server => KeyUsage::server_auth(),
        };
        let is_current = |path: &VerifiedPath<'_>| self.check_dates(path.anchor(), now);
        let checked = EndEntityCert::try_from(leaf).and_then(|end_entity| {
            let (algorithms, anchors) = (self.algorithms.all, self.anchors.as_slice());
            end_entity
                .verify_for_usage(algorithms, anchors, intermediates, now, key_usage, None, Some(&is_current))
                .map(drop)
        });
        let Err(mut error) = checked else { return Ok(()) };
        let is_unsupported = matches!(
            error,
            CaUsedAsEndEntity | UnsupportedCertVersion | UnknownIssuer | RequiredEkuNotFoundContext(_)
        );
        if is_unsupported {
            match self.check_direct(leaf, certificate, usage, now) {
                Some(Ok(())) => return Ok(()),
                Some(Err(expired)) => error = expired,
                None => {}
            }
        }
        Err(self.describe(&error, certificate))
    }

    /// Accepts certificates that webpki does not support: those that are trusted themselves, and certificates of
    /// version 1 or of CAs if a trusted CA has issued them directly. The caller has checked the validity period of the
    /// certificate.
    ///
    /// Returns `None` if no trusted CA has issued the certificate, and an error if the CA has expired or is not yet
    /// valid.
    fn check_direct(
        &self,
        leaf: &CertificateDer<'_>,
        certificate: &X509Certificate<'_>,
        usage: Usage,
        now: UnixTime,
    ) -> Option<Result<(), webpki::Error>> {
        if !usage.is_allowed(certificate) || has_unknown_critical_extension(certificate) {
            return None;
        }
        if self.trusted.iter().any(|trusted| trusted == leaf) {
            return Some(Ok(()));
        }
        let issuer = self
            .issuers(certificate)
            .find(|anchor| anchor.name_constraints.is_none() && self.has_signed(anchor, certificate))?;
        Some(self.check_dates(issuer, now))
    }

    /// Checks the validity period of a CA. A renewed CA often has the same name and key as the old one, so several
    /// certificates may match. At least one of them must be valid.
    fn check_dates(&self, anchor: &TrustAnchor<'_>, now: UnixTime) -> Result<(), webpki::Error> {
        let matching = self.anchors.iter().zip(&self.validity).filter(|(other, _)| *other == anchor);
        let mut checked = matching.map(|(_, validity)| validity.check(now));
        let first = checked.next().unwrap_or(Err(UnknownIssuer));
        if first.is_ok() || checked.any(|other| other.is_ok()) { Ok(()) } else { first }
    }

    fn issuers<'a>(
        &'a self,
        certificate: &'a X509Certificate<'_>,
    ) -> impl Iterator<Item = &'a TrustAnchor<'static>> {
        self.anchors.iter().filter(|anchor| subject(anchor).as_ref() == certificate.issuer().as_raw())
    }

    fn has_signed(&self, issuer: &TrustAnchor<'_>, certificate: &X509Certificate<'_>) -> bool {
        let (message, signature) = (certificate.tbs_certificate.as_ref(), &certificate.signature_value.data);
        is_signed_by(&webpki::spki_for_anchor(issuer), self.algorithms.all, message, signature)
    }

    fn describe(
        &self,
        error: &webpki::Error,
        certificate: &X509Certificate<'_>,
    ) -> (CertificateError, String) {
        let (reason, text) = match error {
            RequiredEkuNotFoundContext(_) => {
                (CertificateError::BadEncoding, "certificate specifies an incompatible key usage".into())
            }
            // The validity period of the leaf has been checked, so the CA has expired.
            CertExpired { time, not_after } => {
                return (
                    CertificateError::Expired,
                    describe_validity(seconds(*time), "after", seconds(*not_after)),
                );
            }
            CertNotValidYet { time, not_before } => {
                return (
                    CertificateError::Expired,
                    describe_validity(seconds(*time), "before", seconds(*not_before)),
                );
            }
            UnsupportedCriticalExtension => {
                (CertificateError::BadEncoding, "unhandled critical extension".into())
            }
            PathLenConstraintViolated => {
                (CertificateError::BadEncoding, "too many intermediates for path length constraint".into())
            }
            NameConstraintViolation => (
                CertificateError::BadEncoding,
                "a root or intermediate certificate is not authorized to sign for this name".into(),
            ),
            _ => {
                let hint = self.describe_ca_with_same_name(certificate).unwrap_or_default();
                (CertificateError::UnknownIssuer, format!("certificate signed by unknown authority{hint}"))
            }
        };
        (reason, format!("x509: {text}"))
    }

    /// Returns a hint for the error if a trusted CA has the name of the issuer, but another key.
    fn describe_ca_with_same_name(&self, certificate: &X509Certificate<'_>) -> Option<String> {
        let is_issuer = |ca: &X509Certificate<'_>| ca.subject().as_raw() == certificate.issuer().as_raw();
        let candidate = self.trusted.iter().filter_map(|ca| parse(ca).ok()).find(is_issuer)?;
        let failure = match candidate.public_key().parsed().ok()? {
            PublicKey::RSA(_) => "crypto/rsa: verification error",
            PublicKey::EC(_) => "x509: ECDSA verification failure",
            _ => "x509: Ed25519 verification failure",
        };
        let organization = candidate.subject().iter_organization().next().and_then(|name| name.as_str().ok());
        let name = match (Names::from_certificate(&candidate).common_name, organization) {
            (name, _) if !name.is_empty() => name,
            (_, Some(organization)) => organization.to_owned(),
            _ => format!("serial:{}", candidate.tbs_certificate.serial),
        };
        Some(format!(
            " (possibly because of {failure:?} while trying to verify candidate authority certificate {name:?})"
        ))
    }
}

/// Validity period of a CA certificate; both limits are inclusive.
#[derive(Clone, Copy, Debug)]
struct Validity {
    not_before: UnixTime,
    not_after: UnixTime,
}

impl Validity {
    fn of(certificate: &X509Certificate<'_>) -> Validity {
        let time = |time: ASN1Time| {
            let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
            UnixTime::since_unix_epoch(Duration::from_secs(seconds))
        };
        let validity = certificate.validity();
        Validity { not_before: time(validity.not_before), not_after: time(validity.not_after) }
    }

    fn check(self, time: UnixTime) -> Result<(), webpki::Error> {
        let Validity { not_before, not_after } = self;
        match time.as_secs() {
            now if now < not_before.as_secs() => Err(CertNotValidYet { time, not_before }),
            now if now > not_after.as_secs() => Err(CertExpired { time, not_after }),
            _ => Ok(()),
        }
    }
}

fn seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Returns the trust anchor and the validity period of a CA certificate, or `None` if it must not issue certificates.
fn anchor(certificate: &CertificateDer<'static>) -> Option<(TrustAnchor<'static>, Validity)> {
    let parsed = parse(certificate).ok()?;
    let predates_v3 = parsed.version() != X509Version::V3;
    let may_sign = parsed.key_usage().ok()?.is_none_or(|usage| usage.value.key_cert_sign());
    let may_issue = (predates_v3 || parsed.is_ca()) && may_sign;
    let anchor = may_issue.then(|| webpki::anchor_from_trusted_cert(certificate).ok())??;
    Some((anchor.to_owned(), Validity::of(&parsed)))
}

fn subject(anchor: &TrustAnchor<'_>) -> DistinguishedName {
    DistinguishedName::in_sequence(&anchor.subject)
}

/// Role in which the other side uses its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    Client,
    Server,
}

impl Usage {
    fn is_allowed(self, certificate: &X509Certificate<'_>) -> bool {
        let Ok(usage) = certificate.extended_key_usage() else { return false };
        usage.is_none_or(|usage| match self {
            _ if usage.value.any => true,
            Usage::Client => usage.value.client_auth,
            Usage::Server => usage.value.server_auth,
        })
    }
}

fn has_unknown_critical_extension(certificate: &X509Certificate<'_>) -> bool {
    use x509_parser::extensions::ParsedExtension::*;
    certificate.extensions().iter().any(|extension| {
        let known = matches!(
            extension.parsed_extension(),
            BasicConstraints(_) | KeyUsage(_) | ExtendedKeyUsage(_) | SubjectAlternativeName(_)
        );
        extension.critical && !known
    })
}

/// Why a certificate was refused.
pub(crate) struct Refusal {
    /// Determines the alert that rustls sends.
    pub(crate) reason: CertificateError,
    /// The reason for the log.
    pub(crate) text: String,
    /// Present if the chain was valid.
    pub(crate) names: Option<Box<Names>>,
}

impl Refusal {
    /// Returns a refusal with the alert "bad certificate".
    fn other(text: String) -> Refusal {
        Refusal { reason: CertificateError::BadEncoding, text, names: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trusted_certificate_of_version_1_is_refused_after_it_has_expired() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/version1.pem");
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let trust = Trust::new(path, &AllowList::default(), &provider).unwrap();
        let leaf = &pem::certificates(path).unwrap()[0];
        let check = |time| {
            let checked = trust.check(leaf, &[], None, Usage::Client, time);
            checked.map(|names| names.common_name).map_err(|refusal| refusal.text)
        };
        assert_eq!(check(UnixTime::now()), Ok("alice".into()));
        let next_century = UnixTime::since_unix_epoch(Duration::from_secs(200 * 365 * 24 * 60 * 60));
        assert!(check(next_century).unwrap_err().contains("certificate has expired"));
    }
}
