//! Parses certificates, and checks their validity and host names.

use std::net::IpAddr;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;
use x509_parser::time::ASN1Time;

use crate::Error;

/// Parses a DER certificate.
pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        Ok(_) => Err(Error::new("x509: trailing data")),
        // A certificate is a sequence whose first element, the TBS certificate, is also a sequence.
        Err(_) => match x509_parser::asn1_rs::Sequence::from_der(der) {
            Ok((_, outer)) if outer.content.first() != Some(&0x30) => {
                Err(Error::new("x509: malformed tbs certificate"))
            }
            _ => Err(Error::new("x509: malformed certificate")),
        },
    }
}

/// Returns the length in bits of an RSA key that is too short. Such keys are not safe, and aws-lc does not support
/// them.
pub(crate) fn short_rsa_key(certificate: &X509Certificate<'_>) -> Option<usize> {
    match certificate.public_key().parsed() {
        Ok(PublicKey::RSA(key)) => Some(key.key_size()).filter(|bits| *bits < 2048),
        _ => None,
    }
}

/// Common name and subject alternative names of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Names {
    pub(crate) common_name: String,
    pub(crate) dns_names: Vec<String>,
    pub(crate) ip_addresses: Vec<IpAddr>,
}

impl Names {
    pub(crate) fn from_certificate(certificate: &X509Certificate<'_>) -> Names {
        let common_name = certificate.subject().iter_common_name().last();
        let common_name = common_name.and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned();
        let mut names = Names { common_name, ..Names::default() };
        let alternative = certificate.subject_alternative_name().ok().flatten();
        for name in alternative.iter().flat_map(|extension| &extension.value.general_names) {
            match name {
                GeneralName::DNSName(name) => names.dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(octets) => names.ip_addresses.extend(ip_address(octets)),
                _ => {}
            }
        }
        names
    }

    /// Checks that the certificate is valid for a host name or IP address. The error has the text of Go.
    pub(crate) fn check_host(&self, host: &str) -> Result<(), String> {
        let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
        let valid: Vec<String> = match host.parse::<IpAddr>() {
            Ok(address)
                if self.ip_addresses.iter().any(|san| san.to_canonical() == address.to_canonical()) =>
            {
                return Ok(());
            }
            Ok(_) if self.ip_addresses.is_empty() => {
                return Err(format!(
                    "x509: cannot validate certificate for {host} because it doesn't contain any IP SANs"
                ));
            }
            Ok(_) => self.ip_addresses.iter().map(ToString::to_string).collect(),
            Err(_) if self.dns_names.iter().any(|pattern| matches(pattern, host)) => return Ok(()),
            Err(_) => self.dns_names.clone(),
        };
        let has_alternative_names = !self.dns_names.is_empty() || !self.ip_addresses.is_empty();
        Err(if !has_alternative_names && matches(&self.common_name, host) {
            "x509: certificate relies on legacy Common Name field, use SANs instead".into()
        } else if valid.iter().all(String::is_empty) {
            format!("x509: certificate is not valid for any names, but wanted to match {host}")
        } else if valid.len() >= 100 {
            format!("x509: certificate is valid for {} names, but none matched {host}", valid.len())
        } else {
            format!("x509: certificate is valid for {}, not {host}", valid.join(", "))
        })
    }
}

fn ip_address(octets: &[u8]) -> Option<IpAddr> {
    match octets.len() {
        4 => <[u8; 4]>::try_from(octets).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(octets).ok().map(IpAddr::from),
        _ => None,
    }
}

/// Compares a name in a certificate with a host name. Ignores case and a trailing dot. A leading `*.` matches exactly
/// one label.
fn matches(pattern: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    if pattern.is_empty() || host.is_empty() {
        return false;
    }
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((label, rest))) => !label.is_empty() && domain.eq_ignore_ascii_case(rest),
        (Some(_), None) => false,
        (None, _) => pattern.strip_suffix('.').unwrap_or(pattern).eq_ignore_ascii_case(host),
    }
}

/// Checks the validity period of a certificate. The error has the text of Go.
pub(crate) fn check_validity(certificate: &X509Certificate<'_>, now: i64) -> Result<(), String> {
    let (from, until) = (certificate.validity().not_before, certificate.validity().not_after);
    match now {
        _ if now < from.timestamp() => Err(describe_validity(now, "before", from.timestamp())),
        _ if now > until.timestamp() => Err(describe_validity(now, "after", until.timestamp())),
        _ => Ok(()),
    }
}

/// Returns Go's error for a certificate whose validity begins or ends at `limit`.
pub(crate) fn describe_validity(now: i64, relation: &str, limit: i64) -> String {
    let (now, limit) = (rfc3339(now), rfc3339(limit));
    format!("x509: certificate has expired or is not yet valid: current time {now} is {relation} {limit}")
}

/// Formats bytes, such as those of a serial number, as two hexadecimal digits each.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn rfc3339(seconds: i64) -> String {
    let Ok(time) = ASN1Time::from_timestamp(seconds) else { return seconds.to_string() };
    let time = time.to_datetime();
    let (year, month, day) = (time.year(), u8::from(time.month()), time.day());
    format!("{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}Z", time.hour(), time.minute(), time.second())
}
