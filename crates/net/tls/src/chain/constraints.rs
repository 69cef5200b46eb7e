//! Name constraints (RFC 5280, section 4.2.1.10).
//!
//! As in Go, they restrict the alternative names of all certificates below the CA, but not their subjects. A domain
//! includes its subdomains also in constraints on URIs and mail addresses.

use std::fmt;
use std::net::IpAddr;

use super::Certificate;
use super::der::{self, CONSTRUCTED_0, CONSTRUCTED_1, SEQUENCE};
use super::names::{DNS, EMAIL, IP, Name, URI, ascii, ip_address, is_domain, mailbox, uri_host};

/// Comparisons of a name with a constraint that one verification may make.
pub(super) const COMPARISONS_MAX: usize = 1 << 20;

/// The names that a CA may and may not certify.
#[derive(Debug)]
pub(super) struct NameConstraints {
    permitted: Vec<Subtree>,
    excluded: Vec<Subtree>,
}

/// A set of names of one type.
#[derive(Debug)]
struct Subtree {
    /// Identifier octet of the type.
    tag: u8,
    base: Base,
}

#[derive(Debug)]
enum Base {
    Network {
        address: IpAddr,
        prefix_bits: u32,
    },
    /// With a leading dot, only the subdomains. If empty, all domains.
    Domain(String),
    Mailbox {
        local: String,
        domain: String,
    },
    /// A type that is not checked, such as directory names.
    Unchecked,
}

/// An alternative name, split into the parts that constraints refer to.
enum Parts<'a> {
    Ip(IpAddr),
    Dns(&'a str),
    Uri { uri: &'a str, host: &'a str },
    Email { local: String, domain: String },
}

/// Checks the names on a path from the leaf to a trusted certificate. The error describes the first violation.
pub(super) fn check(path: &[&Certificate], comparisons_left: &mut usize) -> Result<(), String> {
    for (at, certificate) in path.iter().enumerate() {
        let names = &certificate.extensions.alternative_names;
        for constraints in path[at + 1..].iter().filter_map(|ca| ca.extensions.name_constraints.as_ref()) {
            let comparisons = names.len().saturating_mul(constraints.subtrees().count());
            *comparisons_left = comparisons_left
                .checked_sub(comparisons)
                .ok_or("too many names and name constraints; issue certificates with fewer names")?;
            let mut names = names.iter().map(Parts::of).collect::<Result<Vec<_>, _>>()?;
            // The order determines which of several violations is reported.
            names.sort_by_key(|name| [IP, DNS, URI, EMAIL].iter().position(|tag| *tag == name.tag()));
            names.iter().try_for_each(|name| constraints.check(name))?;
        }
    }
    Ok(())
}

impl NameConstraints {
    /// Decodes the value of the extension. x509-parser would drop a list with a malformed entry without an error.
    pub(super) fn decode(value: &[u8]) -> Option<NameConstraints> {
        let [(SEQUENCE, lists)] = der::elements(value)?[..] else { return None };
        let (permitted, excluded): (&[u8], &[u8]) = match der::elements(lists)?[..] {
            [(CONSTRUCTED_0, permitted), (CONSTRUCTED_1, excluded)] => (permitted, excluded),
            [(CONSTRUCTED_0, permitted)] => (permitted, &[]),
            [(CONSTRUCTED_1, excluded)] => (&[], excluded),
            _ => return None,
        };

        let decode =
            |list| der::sequences(list)?.into_iter().map(Subtree::decode).collect::<Option<Vec<_>>>();
        let constraints = NameConstraints { permitted: decode(permitted)?, excluded: decode(excluded)? };
        (!permitted.is_empty() || !excluded.is_empty()).then_some(constraints)
    }

    pub(super) fn has_unchecked_type(&self) -> bool {
        self.subtrees().any(|subtree| matches!(subtree.base, Base::Unchecked))
    }

    fn subtrees(&self) -> impl Iterator<Item = &Subtree> {
        self.permitted.iter().chain(&self.excluded)
    }

    fn check(&self, name: &Parts<'_>) -> Result<(), String> {
        if let Parts::Dns(domain) = name
            && !is_domain(domain)
        {
            return Err(format!("x509: cannot parse dnsName {domain:?}"));
        }

        let has_type = |subtree: &&Subtree| subtree.tag == name.tag();
        let mut permitted = self.permitted.iter().filter(has_type).peekable();
        if permitted.peek().is_some() && !permitted.any(|subtree| subtree.base.contains(name)) {
            return Err(format!("{name} is not permitted by any constraint"));
        }

        let mut excluded = self.excluded.iter().filter(has_type).map(|subtree| &subtree.base);
        match excluded.find(|base| base.contains(name) || base.overlaps_wildcard(name)) {
            Some(base) => Err(format!("{name} is excluded by constraint {:?}", base.to_string())),
            None => Ok(()),
        }
    }
}

impl Subtree {
    fn decode(contents: &[u8]) -> Option<Subtree> {
        let (tag, base) = *der::elements(contents)?.first()?;
        let base = match tag {
            IP => {
                let (address, mask) = base.split_at(base.len() / 2);
                let address = ip_address(address)?;
                let mask = left_aligned(ip_address(mask)?);
                let prefix_bits = mask.leading_ones();
                (prefix_bits == mask.count_ones()).then_some(Base::Network { address, prefix_bits })?
            }
            EMAIL if base.contains(&b'@') => {
                let (local, domain) = mailbox(&ascii(base)?)?;
                Base::Mailbox { local, domain }
            }
            DNS | EMAIL | URI => {
                let domain = ascii(base)?;
                let labels = domain.strip_prefix('.').filter(|rest| !rest.is_empty()).unwrap_or(&domain);
                let is_valid = is_domain(labels) && (tag != URI || domain.parse::<IpAddr>().is_err());
                is_valid.then_some(Base::Domain(domain))?
            }
            _ => Base::Unchecked,
        };
        Some(Subtree { tag, base })
    }
}

impl Base {
    fn contains(&self, name: &Parts<'_>) -> bool {
        match (self, name) {
            (Base::Network { address, prefix_bits }, Parts::Ip(ip)) => {
                // IPv4 addresses in the form of IPv6 are a family of their own.
                let family = |ip: &IpAddr| (ip.is_ipv4(), ip.to_canonical().is_ipv4());
                let common_bits = (left_aligned(*address) ^ left_aligned(*ip)).leading_zeros();
                family(address) == family(ip) && common_bits >= *prefix_bits
            }
            (Base::Mailbox { local, domain }, Parts::Email { local: other, domain: other_domain }) => {
                local == other && domain == other_domain
            }
            (Base::Domain(base), _) => {
                let Some(start) = name.domain().len().checked_sub(base.len()) else { return false };
                let (prefix, suffix) = name.domain().as_bytes().split_at(start);
                let is_at_label = prefix.is_empty() || prefix.ends_with(b".") || base.starts_with('.');
                base.is_empty() || (is_at_label && suffix.eq_ignore_ascii_case(base.as_bytes()))
            }
            _ => false,
        }
    }

    /// Returns whether the name is a wildcard that matches this domain, like `*.example.org` and `db.example.org`.
    fn overlaps_wildcard(&self, name: &Parts<'_>) -> bool {
        let Base::Domain(base) = self else { return false };
        let parents =
            base.split_once('.').zip(name.domain().strip_prefix('*').and_then(|rest| rest.split_once('.')));
        parents.is_some_and(|((_, parent), (_, other))| parent.eq_ignore_ascii_case(other))
    }
}

/// Returns the bits of an address, beginning at the most significant one.
fn left_aligned(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}

impl fmt::Display for Base {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Base::Network { address, prefix_bits } => write!(f, "{address}/{prefix_bits}"),
            Base::Domain(domain) => f.write_str(domain),
            Base::Mailbox { local, domain } => write!(f, "{local}@{domain}"),
            Base::Unchecked => Ok(()),
        }
    }
}

impl Parts<'_> {
    /// Fails for names that cannot be compared with constraints, even if there is no constraint of their type.
    fn of(name: &Name) -> Result<Parts<'_>, String> {
        match name {
            Name::Ip(address) => Ok(Parts::Ip(*address)),
            Name::Dns(domain) => Ok(Parts::Dns(domain)),
            Name::Uri(uri) => match uri_host(uri).unwrap_or_default() {
                "" => Err(format!("URI with empty host ({uri:?}) cannot be matched against constraints")),
                host if host.starts_with('[') || host.parse::<IpAddr>().is_ok() => {
                    Err(format!("URI with IP ({uri:?}) cannot be matched against constraints"))
                }
                host if !is_domain(host) => Err(format!("cannot parse URI host {host:?}")),
                host => Ok(Parts::Uri { uri, host }),
            },
            Name::Email(address) => match mailbox(address) {
                Some((local, domain)) => Ok(Parts::Email { local, domain }),
                None => Err(format!("cannot parse rfc822Name {address:?}")),
            },
        }
    }

    fn tag(&self) -> u8 {
        match self {
            Parts::Ip(_) => IP,
            Parts::Dns(_) => DNS,
            Parts::Uri { .. } => URI,
            Parts::Email { .. } => EMAIL,
        }
    }

    fn domain(&self) -> &str {
        match self {
            Parts::Ip(_) => "",
            Parts::Dns(domain) | Parts::Uri { host: domain, .. } => domain,
            Parts::Email { domain, .. } => domain,
        }
    }
}

impl fmt::Display for Parts<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Parts::Ip(address) => write!(f, "IP address \"{}\"", address.to_canonical()),
            Parts::Dns(domain) => write!(f, "DNS name {domain:?}"),
            Parts::Uri { uri, .. } => write!(f, "URI {uri:?}"),
            Parts::Email { local, domain } => write!(f, "email address {:?}", format!("{local}@{domain}")),
        }
    }
}
