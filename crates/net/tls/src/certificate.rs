//! Parses certificates, reads their names, and checks host names.

use std::net::IpAddr;

use x509_parser::asn1_rs::{Class, Tag};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::{AttributeTypeAndValue, SubjectPublicKeyInfo};

use crate::Defect;
use crate::Error;
use crate::chain::{Invalid, Name, alternative_names};

/// Number of names from which an error gives their count instead of a list.
const LISTED_NAMES_MAX: usize = 100;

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

/// Returns the common name in the subject of the first certificate of a file. It may be empty.
///
/// # Errors
/// The file cannot be read, or contains no valid certificate.
pub fn common_name(cert_file: &str) -> Result<String, Error> {
    let chain = crate::pem::certificates(cert_file)?;
    let leaf = chain.first().ok_or_else(|| Error::new(format!("no certificate in {cert_file}")))?;
    common_name_of(leaf)
}

pub(crate) fn common_name_of(certificate: &rustls::pki_types::CertificateDer<'_>) -> Result<String, Error> {
    Ok(Names::from_certificate(&parse(certificate)?).common_name)
}

/// Returns the length in bits of an RSA key, or `None` for other and malformed keys.
pub(crate) fn rsa_key_bits(key: &SubjectPublicKeyInfo<'_>) -> Option<usize> {
    let Ok(PublicKey::RSA(key)) = key.parsed() else { return None };
    let start = key.modulus.iter().position(|byte| *byte != 0)?;
    Some(8 * (key.modulus.len() - start) - key.modulus[start].leading_zeros() as usize)
}

/// Returns the value of an attribute of a distinguished name, or `None` if it is not a string that Go can read.
pub(crate) fn attribute_text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    let latin1 = || value.data.iter().copied().map(char::from).collect();
    let restricted = |is_allowed: fn(&u8) -> bool| value.data.iter().all(is_allowed).then(latin1);
    match value.tag() {
        _ if value.class() != Class::Universal || value.header.is_constructed() => None,
        Tag::Utf8String => String::from_utf8(value.data.to_vec()).ok(),
        // `*` and `&` are not printable in the sense of ASN.1, but CAs use them.
        Tag::PrintableString => {
            restricted(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte))
        }
        Tag::NumericString => restricted(|byte| byte.is_ascii_digit() || *byte == b' '),
        Tag::Ia5String => restricted(u8::is_ascii),
        // CAs write Latin-1 into a TeletexString, not T.61.
        Tag::TeletexString => Some(latin1()),
        Tag::BmpString => {
            let units = value.data.strip_suffix(&[0, 0]).unwrap_or(value.data).chunks(2);
            let letter = |unit: &[u8]| match u16::from_be_bytes(unit.try_into().ok()?) {
                0xfdd0..=0xfdef | 0xfffe.. => None,
                code => char::from_u32(code.into()),
            };
            units.map(letter).collect()
        }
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
        let common_name = common_name.and_then(attribute_text).unwrap_or_default();
        let mut names = Names { common_name, ..Names::default() };
        for name in alternative_names(certificate) {
            match name {
                Name::Dns(name) => names.dns_names.push(name),
                Name::Ip(address) => names.ip_addresses.push(address.to_canonical()),
                Name::Uri(_) | Name::Email(_) => {}
            }
        }
        names
    }

    /// Checks that the certificate is valid for a host name or IP address. The error has the text of Go.
    pub(crate) fn check_host(&self, host: &str) -> Result<(), Invalid> {
        let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        let (host, kind, valid): (_, _, Vec<String>) = match bare.parse::<IpAddr>() {
            Ok(address) if self.ip_addresses.contains(&address.to_canonical()) => return Ok(()),
            Ok(_) if self.ip_addresses.is_empty() => {
                let text = format!(
                    "x509: cannot validate certificate for {bare} because it doesn't contain any IP SANs"
                );
                return Err(Invalid(Defect::NoAddresses, text));
            }
            Ok(_) => (bare, "IP SANs", self.ip_addresses.iter().map(ToString::to_string).collect()),
            Err(_) if self.dns_names.iter().any(|pattern| matches(pattern, host)) => return Ok(()),
            Err(_) => (host, "names", self.dns_names.clone()),
        };

        let has_alternative_names = !self.dns_names.is_empty() || !self.ip_addresses.is_empty();
        Err(if !has_alternative_names && matches(&self.common_name, host) {
            let text = "x509: certificate relies on legacy Common Name field, use SANs instead";
            Invalid(Defect::CommonNameOnly, text.into())
        } else if valid.iter().all(String::is_empty) {
            let text = format!("x509: certificate is not valid for any names, but wanted to match {host}");
            Invalid(Defect::NoNames, text)
        } else if valid.len() >= LISTED_NAMES_MAX {
            let text =
                format!("x509: certificate is valid for {} {kind}, but none matched {host}", valid.len());
            Invalid(Defect::OtherHost, text)
        } else {
            Invalid(
                Defect::OtherHost,
                format!("x509: certificate is valid for {}, not {host}", valid.join(", ")),
            )
        })
    }
}

/// Compares a name in a certificate with a host name, and ignores case. If the host name is well-formed, its trailing
/// dot is ignored, and a leading `*.` matches exactly one label. Other names, such as paths of sockets, must be equal.
fn matches(pattern: &str, host: &str) -> bool {
    if pattern.eq_ignore_ascii_case(host) {
        return !matches!(host, "" | ".");
    }

    let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let is_label = |label: &str| !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_letter);
    let host = host.strip_suffix('.').unwrap_or(host);
    let (pattern, rest) = match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => (domain, rest),
        _ => (pattern, host),
    };
    host.split('.').all(is_label) && pattern.eq_ignore_ascii_case(rest)
}

/// Formats a Unix time like Go does in errors.
pub(crate) fn rfc3339(seconds: i64) -> String {
    let time = chrono::DateTime::from_timestamp(seconds, 0);
    time.map_or_else(|| seconds.to_string(), |time| time.format("%FT%TZ").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_match_as_in_go() {
        let cases = [
            ("etcd_1.example.org", "ETCD_1.Example.org.", true),
            ("*.example.org", "etcd_1.example.org", true),
            ("*.example.org", "a.example.org.", true),
            ("*.org", "example.org", true),
            ("*.example.org", "*.example.org", true),
            ("a.example.org.", "a.example.org.", true),
            ("a:2379", "A:2379", true),
            ("[a]", "[a]", true),
            ("a", "[a]", false),
            ("a.example.org.", "a.example.org", false),
            ("*.example.org.", "a.example.org.", false),
            ("*.example.org", "example.org", false),
            ("*.example.org", ".example.org", false),
            ("*.example.org", "a.b.example.org", false),
            ("*.example.org", "-a.example.org", false),
            ("*.example.org", "a/b.example.org", false),
            ("a*.example.org", "ab.example.org", false),
            ("a.*.org", "a.example.org", false),
            ("*", "localhost", false),
            ("127.0.0.1", "127.0.0.1", false),
            (".", ".", false),
            ("", "", false),
        ];
        for (pattern, host, is_valid) in cases {
            let names = Names { dns_names: vec![pattern.into()], ..Names::default() };
            assert_eq!(names.check_host(host).is_ok(), is_valid, "{pattern} for {host}");
        }
    }
}
