//! Subject alternative names, and the syntax of the domains, mailboxes and URIs in them.

use std::net::{IpAddr, Ipv6Addr};

use x509_parser::certificate::X509Certificate;

use super::der::{self, SEQUENCE};
use super::extensions;

// Identifier octets of the types of `GeneralName` that verification checks.
pub(super) const EMAIL: u8 = 0x81;
pub(super) const DNS: u8 = 0x82;
pub(super) const URI: u8 = 0x86;
pub(super) const IP: u8 = 0x87;

/// A subject alternative name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Ip(IpAddr),
    Dns(String),
    Uri(String),
    Email(String),
}

/// Returns the alternative names of a certificate, or none if they are malformed. Host names and name constraints must
/// be checked against the same names, so there is no second decoder.
pub(crate) fn alternative_names(certificate: &X509Certificate<'_>) -> Vec<Name> {
    let mut all = extensions::of(certificate).iter();
    let extension = all.find(|extension| extension.oid.as_bytes() == extensions::ALTERNATIVE_NAMES);
    extension.and_then(|extension| decode(extension.value)).unwrap_or_default()
}

/// Decodes the value of the extension. Skips names of other types.
pub(super) fn decode(value: &[u8]) -> Option<Vec<Name>> {
    let mut names = Vec::new();
    for (tag, contents) in der::elements(der::first(value, SEQUENCE)?)? {
        names.push(match tag {
            IP => Name::Ip(ip_address(contents)?),
            DNS => Name::Dns(ascii(contents)?),
            URI => Name::Uri(ascii(contents).filter(|uri| uri_host(uri).is_some())?),
            EMAIL => Name::Email(ascii(contents)?),
            _ => continue,
        });
    }
    Some(names)
}

pub(super) fn ascii(bytes: &[u8]) -> Option<String> {
    bytes.is_ascii().then(|| String::from_utf8_lossy(bytes).into_owned())
}

pub(super) fn ip_address(octets: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()
}

/// Returns whether the text is empty or consists of labels of visible characters.
pub(super) fn is_domain(text: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    text.is_empty() || text.split('.').all(is_label)
}

/// Splits a mail address (RFC 5321, section 4.1.2) into its unquoted local part and its domain in lower case.
pub(super) fn mailbox(address: &str) -> Option<(String, String)> {
    let quoted = address.strip_prefix('"');
    let is_quoted = quoted.is_some();
    let mut rest = quoted.unwrap_or(address).chars();
    let mut local = String::new();
    loop {
        match rest.next()? {
            '\\' => local.push(rest.next()?),
            '"' if is_quoted => {
                if rest.next()? != '@' {
                    return None;
                }
                break;
            }
            '@' if !is_quoted => break,
            '\0' | '\t' | '\n' | '\r' => return None,
            letter if is_quoted || is_alphanumeric_or(letter, "!#$%&'*+-/=?^_`{|}~.") => local.push(letter),
            _ => return None,
        }
    }

    let has_empty_atom = !is_quoted && local.split('.').any(str::is_empty);
    (!has_empty_atom && is_domain(rest.as_str())).then(|| (local, rest.as_str().to_ascii_lowercase()))
}

/// Returns the host of a URI without the port, or `None` if the URI is malformed. A URI such as `urn:x` has an empty
/// host.
pub(super) fn uri_host(uri: &str) -> Option<&str> {
    let (uri, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    if uri.contains(|letter: char| letter.is_ascii_control()) || !has_valid_escapes(fragment) {
        return None;
    }

    let uri = uri.split_once('?').map_or(uri, |(before, _)| before);
    let rest = match uri.split_once(':') {
        Some((scheme, rest)) if !scheme.contains('/') => {
            let is_scheme = scheme.starts_with(|letter: char| letter.is_ascii_alphabetic())
                && scheme.chars().all(|letter| is_alphanumeric_or(letter, "+-."));
            if !is_scheme || !rest.starts_with('/') {
                return is_scheme.then_some("");
            }
            rest
        }
        _ => uri,
    };

    let authority = rest.strip_prefix("//").and_then(|rest| rest.split('/').next()).unwrap_or_default();
    let (user, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (host, port) = address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, ""));
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(literal) => literal.parse::<Ipv6Addr>().is_ok(),
        None => host.chars().all(|letter| is_alphanumeric_or(letter, "-._~!$&'()*+,;=<>\"")),
    };
    let is_valid = is_host
        && is_domain(address)
        && port.bytes().all(|byte| byte.is_ascii_digit())
        && user.chars().all(|letter| is_alphanumeric_or(letter, "-._~!$&'()*+,;=:%@"))
        && has_valid_escapes(rest);
    is_valid.then_some(host)
}

fn has_valid_escapes(text: &str) -> bool {
    let is_escape = |after: &str| after.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    text.split('%').skip(1).all(is_escape)
}

fn is_alphanumeric_or(letter: char, others: &str) -> bool {
    letter.is_ascii_alphanumeric() || others.contains(letter)
}
