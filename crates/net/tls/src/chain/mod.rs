//! Finds a valid path from a certificate to a trusted one, with the verdicts and error texts of Go's `crypto/x509`.
//!
//! The search goes depth-first from the leaf. Each step checks one issuer: signature, validity period, critical
//! extensions and path length. A path that reaches a trusted certificate is then checked as a whole: policies, extended
//! key usage and name constraints. The limits of the trusted certificate apply too. Decision 30 explains why no library
//! does this.

mod constraints;
mod der;
mod extensions;
mod names;
mod policies;
mod signature;

use std::collections::HashSet;

use x509_parser::x509::{AttributeTypeAndValue, X509Version};

use self::extensions::Extensions;
pub(crate) use self::names::{Name, alternative_names};
use self::signature::{PublicKey, Signature};
use crate::certificate::{Names, attribute_text, parse, rfc3339};
use crate::{Defect, Error};

/// Issuers that one verification may try, as in Go. Each costs a signature check.
const ISSUERS_MAX: usize = 100;

/// Role in which the other side uses its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    Client,
    Server,
}

/// Returns whether the extended key usage of the first certificate in a file excludes clients.
pub fn is_not_for_clients(cert_file: &str) -> bool {
    let leaf =
        crate::pem::certificates(cert_file).ok().and_then(|chain| Certificate::decode(chain.first()?).ok());
    leaf.is_some_and(|leaf| leaf.extensions.forbidden_usages.contains(&Usage::Client))
}

/// Why a certificate is not valid, and Go's text for that.
#[derive(Debug)]
pub(crate) struct Invalid(pub(crate) Defect, pub(crate) String);

impl Invalid {
    pub(crate) fn other(text: String) -> Invalid {
        Invalid(Defect::Other, text)
    }
}

/// The parts of a certificate that verification needs.
#[derive(Debug)]
pub(crate) struct Certificate {
    pub(crate) der: Vec<u8>,
    /// Distinguished name, in DER.
    pub(crate) subject: Vec<u8>,
    issuer: Vec<u8>,
    /// Identifies a CA in errors.
    label: String,
    pub(crate) names: Names,
    is_version_3: bool,
    /// Unix times; both are inclusive.
    not_before: i64,
    not_after: i64,
    pub(crate) key: PublicKey,
    signature: Signature,
    extensions: Extensions,
}

impl Certificate {
    /// Parses a DER certificate, and refuses the malformed fields that Go refuses.
    pub(crate) fn decode(der: &[u8]) -> Result<Certificate, Error> {
        let parsed = parse(der)?;
        if parsed.version().0 > X509Version::V3.0 {
            return Err(Error::new("x509: invalid version"));
        }
        match parsed.raw_serial() {
            [] | [0, 0..0x80, ..] => return Err(Error::new("x509: malformed serial number")),
            [0x80..=0xff, ..] => return Err(Error::new("x509: negative serial number")),
            _ => {}
        }

        let is_text = |attribute: &AttributeTypeAndValue<'_>| attribute_text(attribute).is_some();
        if !parsed.subject().iter_attributes().chain(parsed.issuer().iter_attributes()).all(is_text) {
            return Err(Error::new("x509: invalid RDNSequence: invalid attribute value"));
        }

        let names = Names::from_certificate(&parsed);
        let label = Some(names.common_name.clone())
            .filter(|name| !name.is_empty())
            .or_else(|| parsed.subject().iter_organization().next().and_then(attribute_text))
            .unwrap_or_else(|| format!("serial:{}", parsed.serial));
        Ok(Certificate {
            der: der.to_vec(),
            subject: parsed.subject().as_raw().to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
            label,
            names,
            is_version_3: parsed.version() == X509Version::V3,
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
            signature: Signature::decode(&parsed)?,
            key: PublicKey::decode(parsed.public_key())?,
            extensions: Extensions::decode(&parsed)?,
        })
    }

    /// Returns whether the key of `issuer` has signed this certificate.
    pub(crate) fn is_signed_by(&self, issuer: &Certificate) -> bool {
        self.signature.verify(&issuer.key).is_ok()
    }

    /// Returns whether this certificate has the name and the key of `ca`, or was issued by it.
    pub(crate) fn is_same_or_issued_by(&self, ca: &Certificate) -> bool {
        (self.subject == ca.subject && self.key == ca.key)
            || (self.issuer == ca.subject && self.is_signed_by(ca))
    }

    /// Checks what applies to a certificate at any position of a path.
    fn check_alone(&self, now: i64) -> Result<(), Invalid> {
        if self.extensions.has_unknown_critical {
            return Err(Invalid::other("x509: unhandled critical extension".into()));
        }
        let (relation, limit) = match now {
            _ if now < self.not_before => ("before", self.not_before),
            _ if now > self.not_after => ("after", self.not_after),
            _ => return Ok(()),
        };
        let now = rfc3339(now);
        let limit = rfc3339(limit);
        Err(Invalid(
            Defect::Expired,
            format!(
                "x509: certificate has expired or is not yet valid: current time {now} is {relation} {limit}"
            ),
        ))
    }

    /// Checks that this certificate may sign others, and has signed `child`.
    fn check_has_signed(&self, child: &Certificate) -> Result<(), String> {
        // Certificates before version 3 cannot state whether they are CAs.
        let is_ca = self.extensions.is_ca || !self.is_version_3;
        if !is_ca || self.extensions.forbids_signing_certificates {
            return Err(
                "x509: invalid signature: parent certificate cannot sign this kind of certificate".into()
            );
        }
        child.signature.verify(&self.key)
    }

    /// Returns whether both certificates describe the same holder, like a CA and its cross-signed certificate.
    fn has_same_holder(&self, other: &Certificate) -> bool {
        self.subject == other.subject
            && self.key == other.key
            && self.extensions.alternative_names == other.extensions.alternative_names
    }
}

/// Certificates that may be issuers, without duplicates.
#[derive(Debug)]
pub(crate) struct Pool(Vec<Certificate>);

impl Pool {
    pub(crate) fn new(mut certificates: Vec<Certificate>) -> Pool {
        let mut seen = HashSet::new();
        certificates.retain(|certificate| seen.insert(certificate.der.clone()));
        Pool(certificates)
    }

    pub(crate) fn certificates(&self) -> &[Certificate] {
        &self.0
    }

    /// Returns the certificates with the name of the issuer of `child`. Key identifiers only determine the order.
    fn issuers_of(&self, child: &Certificate) -> Vec<&Certificate> {
        let mut issuers: Vec<_> = self.0.iter().filter(|issuer| issuer.subject == child.issuer).collect();
        let wanted = &child.extensions.authority_key_id;
        issuers.sort_by_key(|issuer| {
            let found = &issuer.extensions.subject_key_id;
            (found != wanted, !found.is_empty() && !wanted.is_empty())
        });
        issuers
    }
}

/// Verifies `leaf` at the Unix time `now`. If `host` is set, the leaf must be valid for it.
pub(crate) fn verify(
    leaf: &Certificate,
    intermediates: &Pool,
    trusted: &Pool,
    host: Option<&str>,
    usage: Usage,
    now: i64,
) -> Result<(), Invalid> {
    leaf.check_alone(now)?;
    if let Some(host) = host {
        leaf.names.check_host(host)?;
    }

    let mut search = Search {
        intermediates,
        trusted,
        usage,
        now,
        issuers_left: ISSUERS_MAX,
        comparisons_left: constraints::COMPARISONS_MAX,
        refused: RefusedPaths::default(),
    };

    let found = match trusted.0.iter().any(|certificate| certificate.der == leaf.der) {
        true => search.check_path(&[leaf]),
        false => search.extend(&[], leaf),
    };
    // A path that reached a trusted certificate explains more than a dead end.
    found.map_err(|dead_end| search.refused.describe().map_or(dead_end, Invalid::other))
}

/// State of the search for a path.
struct Search<'a> {
    intermediates: &'a Pool,
    trusted: &'a Pool,
    usage: Usage,
    now: i64,
    issuers_left: usize,
    comparisons_left: usize,
    refused: RefusedPaths,
}

impl<'a> Search<'a> {
    /// Tries each issuer of `child` until one leads to a valid path. `below` leads from the leaf to `child`.
    fn extend(&mut self, below: &[&'a Certificate], child: &'a Certificate) -> Result<(), Invalid> {
        let path = [below, &[child]].concat();
        let trusted = self.trusted.issuers_of(child).into_iter().map(|issuer| (issuer, true));
        let intermediates = self.intermediates.issuers_of(child).into_iter().map(|issuer| (issuer, false));
        let mut failure = None;
        let mut hint = None;
        for (issuer, is_trusted) in trusted.chain(intermediates) {
            self.issuers_left = self.issuers_left.checked_sub(1).ok_or_else(|| {
                Invalid::other(
                    "x509: signature check attempts limit reached while verifying certificate chain".into(),
                )
            })?;

            if issuer.key == PublicKey::Unsupported || path.iter().any(|used| used.has_same_holder(issuer)) {
                continue;
            }
            if let Err(reason) = issuer.check_has_signed(child) {
                hint.get_or_insert_with(|| {
                    format!(
                        " (possibly because of {reason:?} while trying to verify candidate authority certificate {:?})",
                        issuer.label
                    )
                });
                continue;
            }
            match self.continue_with(&path, issuer, is_trusted) {
                Ok(()) => return Ok(()),
                Err(invalid) => failure = Some(invalid),
            }
        }
        Err(failure.unwrap_or_else(|| {
            let hint = hint.unwrap_or_default();
            Invalid(Defect::UnknownAuthority, format!("x509: certificate signed by unknown authority{hint}"))
        }))
    }

    /// Continues `path` with `issuer`, which has signed its last certificate.
    fn continue_with(
        &mut self,
        path: &[&'a Certificate],
        issuer: &'a Certificate,
        is_trusted: bool,
    ) -> Result<(), Invalid> {
        issuer.check_alone(self.now)?;
        if !is_trusted && !issuer.extensions.is_ca {
            return Err(Invalid::other(
                "x509: certificate is not authorized to sign other certificates".into(),
            ));
        }

        let intermediates = path.len() - 1;
        if issuer.extensions.intermediates_max.is_some_and(|max| intermediates > max as usize) {
            return Err(Invalid::other("x509: too many intermediates for path length constraint".into()));
        }
        if is_trusted { self.check_path(&[path, &[issuer]].concat()) } else { self.extend(path, issuer) }
    }

    /// Checks a path from the leaf to a trusted certificate, and records why it is refused.
    fn check_path(&mut self, path: &[&Certificate]) -> Result<(), Invalid> {
        if !policies::are_valid(path) {
            self.refused.policies += 1;
        } else if path.iter().any(|certificate| certificate.extensions.forbidden_usages.contains(&self.usage))
        {
            self.refused.usage += 1;
        } else if let Err(violation) = constraints::check(path, &mut self.comparisons_left) {
            self.refused.name.get_or_insert(violation);
        } else {
            return Ok(());
        }
        Err(Invalid::other(NO_VALID_CHAINS.into()))
    }
}

const NO_VALID_CHAINS: &str = "x509: no valid chains built";

/// Why the paths that reached a trusted certificate were refused.
#[derive(Default)]
struct RefusedPaths {
    /// Number of paths without a required policy.
    policies: usize,
    /// Number of paths that forbid the usage.
    usage: usize,
    /// The first violation of a name constraint.
    name: Option<String>,
}

impl RefusedPaths {
    /// Returns the text of the error, or `None` if no path was refused.
    fn describe(&self) -> Option<String> {
        Some(match (&self.name, self.usage, self.policies) {
            (Some(violation), ..) => {
                format!(
                    "x509: a root or intermediate certificate is not authorized to sign for this name: {violation}"
                )
            }
            (None, 0, 0) => return None,
            (None, _, 0) => "x509: certificate specifies an incompatible key usage".into(),
            (None, 0, policies) => {
                format!("{NO_VALID_CHAINS}: {policies} candidate chains with invalid policies")
            }
            (None, usage, policies) => format!(
                "{NO_VALID_CHAINS}: {usage} candidate chains with incompatible key usage, {policies} candidate chains \
                 with invalid policies"
            ),
        })
    }
}
