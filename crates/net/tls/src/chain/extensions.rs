//! Decodes the extensions of a certificate (RFC 5280, section 4.2).

use std::collections::HashSet;

use x509_parser::asn1_rs::oid;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ExtendedKeyUsage, ParsedExtension, X509Extension};
use x509_parser::x509::X509Version;

use super::Usage;
use super::constraints::NameConstraints;
use super::der::{self, CONSTRUCTED_0, OCTET_STRING, OID, PRIMITIVE_0, SEQUENCE};
use super::names::{self, Name};
use super::policies::Policies;
use crate::Error;

const SUBJECT_KEY_ID: &[u8] = &oid!(raw 2.5.29.14);
const KEY_USAGE: &[u8] = &oid!(raw 2.5.29.15);
pub(super) const ALTERNATIVE_NAMES: &[u8] = &oid!(raw 2.5.29.17);
const BASIC_CONSTRAINTS: &[u8] = &oid!(raw 2.5.29.19);
const NAME_CONSTRAINTS: &[u8] = &oid!(raw 2.5.29.30);
const DISTRIBUTION_POINTS: &[u8] = &oid!(raw 2.5.29.31);
const POLICIES: &[u8] = &oid!(raw 2.5.29.32);
const POLICY_MAPPINGS: &[u8] = &oid!(raw 2.5.29.33);
const AUTHORITY_KEY_ID: &[u8] = &oid!(raw 2.5.29.35);
const POLICY_CONSTRAINTS: &[u8] = &oid!(raw 2.5.29.36);
const EXTENDED_KEY_USAGE: &[u8] = &oid!(raw 2.5.29.37);
const INHIBIT_ANY_POLICY: &[u8] = &oid!(raw 2.5.29.54);
const AUTHORITY_INFO_ACCESS: &[u8] = &oid!(raw 1.3.6.1.5.5.7.1.1);

/// The extensions that verification understands, with their names in errors.
const KNOWN: [(&[u8], &str); 13] = [
    (SUBJECT_KEY_ID, "subject key identifier"),
    (KEY_USAGE, "key usage"),
    (ALTERNATIVE_NAMES, "subject alternative names"),
    (BASIC_CONSTRAINTS, "basic constraints"),
    (NAME_CONSTRAINTS, "NameConstraints extension"),
    (DISTRIBUTION_POINTS, "CRL distribution points"),
    (POLICIES, "certificate policies"),
    (POLICY_MAPPINGS, "policy mappings extension"),
    (AUTHORITY_KEY_ID, "authority key identifier"),
    (POLICY_CONSTRAINTS, "policy constraints extension"),
    (EXTENDED_KEY_USAGE, "extended key usages"),
    (INHIBIT_ANY_POLICY, "inhibit any policy extension"),
    (AUTHORITY_INFO_ACCESS, "authority info access"),
];
const NEVER_CRITICAL: [&[u8]; 3] = [SUBJECT_KEY_ID, AUTHORITY_KEY_ID, AUTHORITY_INFO_ACCESS];

/// What the extensions of a certificate state. The default describes a certificate without extensions.
#[derive(Debug, Default)]
pub(super) struct Extensions {
    pub(super) is_ca: bool,
    /// Path length constraint: the number of CAs that may follow below this one.
    pub(super) intermediates_max: Option<u32>,
    pub(super) forbids_signing_certificates: bool,
    /// Usages that the extended key usage does not list.
    pub(super) forbidden_usages: Vec<Usage>,
    pub(super) alternative_names: Vec<Name>,
    pub(super) name_constraints: Option<NameConstraints>,
    pub(super) policies: Policies,
    pub(super) subject_key_id: Vec<u8>,
    pub(super) authority_key_id: Vec<u8>,
    /// A critical extension is unknown, or has names of a type that verification does not check.
    pub(super) has_unknown_critical: bool,
}

impl Extensions {
    pub(super) fn decode(certificate: &X509Certificate<'_>) -> Result<Extensions, Error> {
        let mut extensions = Extensions::default();
        let mut seen = HashSet::new();
        for extension in of(certificate) {
            let id = extension.oid.as_bytes();
            if !seen.insert(id) {
                let id = extension.oid.to_id_string();
                return Err(Error::new(format!(
                    "x509: certificate contains duplicate extension with OID {id:?}"
                )));
            }

            let Some((_, name)) = KNOWN.iter().find(|(known, _)| *known == id) else {
                extensions.has_unknown_critical |= extension.critical;
                continue;
            };
            if extension.critical && NEVER_CRITICAL.contains(&id) {
                return Err(Error::new(format!("x509: {name} incorrectly marked critical")));
            }
            extensions.add(extension).ok_or_else(|| Error::new(format!("x509: invalid {name}")))?;
        }
        Ok(extensions)
    }

    /// Adds a known extension. Returns `None` if it is malformed.
    fn add(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        let contents = || der::first(extension.value, SEQUENCE);
        match (extension.oid.as_bytes(), extension.parsed_extension()) {
            (_, ParsedExtension::BasicConstraints(constraints)) => {
                self.is_ca = constraints.ca;
                self.intermediates_max = constraints.path_len_constraint;
            }
            // Go treats a key usage without any bit like a missing one.
            (_, ParsedExtension::KeyUsage(usage)) => {
                self.forbids_signing_certificates = usage.flags != 0 && !usage.key_cert_sign();
            }
            (_, ParsedExtension::ExtendedKeyUsage(usage)) => {
                let listed = der::elements(contents()?)?;
                if listed.iter().any(|(tag, _)| *tag != OID) {
                    return None;
                }
                // An empty list forbids nothing either.
                if !listed.is_empty() {
                    self.forbidden_usages = forbidden_usages(usage);
                }
            }
            (_, ParsedExtension::PolicyConstraints(constraints)) => {
                self.policies.require_explicit = constraints.require_explicit_policy;
                self.policies.inhibit_mapping = constraints.inhibit_policy_mapping;
            }
            (_, ParsedExtension::InhibitAnyPolicy(inhibit)) => {
                self.policies.inhibit_any = Some(inhibit.skip_certs)
            }
            (POLICIES, _) => {
                for policy in der::sequences(contents()?)? {
                    let is_new = self.policies.asserted.insert(der::first(policy, OID)?.to_vec());
                    if !is_new {
                        return None;
                    }
                }
            }
            (POLICY_MAPPINGS, _) => {
                for mapping in der::sequences(contents()?)? {
                    let [(OID, from), (OID, to), ..] = der::elements(mapping)?[..] else { return None };
                    self.policies.mappings.push((from.to_vec(), to.to_vec()));
                }
            }
            (ALTERNATIVE_NAMES, _) => {
                self.alternative_names = names::decode(extension.value)?;
                self.has_unknown_critical |= extension.critical && self.alternative_names.is_empty();
            }
            (NAME_CONSTRAINTS, _) => {
                let constraints = NameConstraints::decode(extension.value)?;
                self.has_unknown_critical |= extension.critical && constraints.has_unchecked_type();
                self.name_constraints = Some(constraints);
            }
            (SUBJECT_KEY_ID, _) => self.subject_key_id = der::first(extension.value, OCTET_STRING)?.to_vec(),
            (AUTHORITY_KEY_ID, _) => {
                self.authority_key_id = der::first(contents()?, PRIMITIVE_0).unwrap_or_default().to_vec();
            }
            // Nothing is fetched from the addresses in the last two extensions, so only their form is checked.
            (DISTRIBUTION_POINTS, _) => {
                for point in der::sequences(contents()?)? {
                    if let Some(name) = der::first(point, CONSTRUCTED_0) {
                        der::first(name, CONSTRUCTED_0)?;
                    }
                }
            }
            (AUTHORITY_INFO_ACCESS, _) => {
                for access in der::sequences(contents()?)? {
                    der::first(access, OID)?;
                }
            }
            _ => return None,
        }
        Some(())
    }
}

/// Returns the extensions of a certificate. They only count in version 3.
pub(super) fn of<'a>(certificate: &'a X509Certificate<'_>) -> &'a [X509Extension<'a>] {
    if certificate.version() == X509Version::V3 { certificate.extensions() } else { &[] }
}

fn forbidden_usages(listed: &ExtendedKeyUsage<'_>) -> Vec<Usage> {
    let usages = [(Usage::Client, listed.client_auth), (Usage::Server, listed.server_auth)];
    usages.into_iter().filter(|(_, is_listed)| !is_listed && !listed.any).map(|(usage, _)| usage).collect()
}
