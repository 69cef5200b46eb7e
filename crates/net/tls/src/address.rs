//! Compares the names in a peer's certificate with the address from which the peer connects.

use std::net::IpAddr;

use nonblocking::net::{Hosts, Resolver};

use crate::certificate::Names;

/// Checks that a certificate is valid for the address of the peer. The error has etcd's text.
///
/// The certificate must contain the IP address, or a DNS name that belongs to the address according to a reverse or
/// forward lookup. Certificates without addresses and names are accepted.
pub(crate) async fn check(names: &Names, remote: IpAddr) -> Result<(), String> {
    let remote = remote.to_canonical();
    if names.dns_names.is_empty() && names.ip_addresses.is_empty() {
        return Ok(());
    }
    if !names.ip_addresses.is_empty() {
        let checked = names.check_host(&remote.to_string()).map_err(|crate::chain::Invalid(_, text)| text);
        if checked.is_ok() || names.dns_names.is_empty() {
            return checked;
        }
    }

    let failure = match resolves_to(&names.dns_names, remote).await {
        Ok(true) => return Ok(()),
        Ok(false) => String::new(),
        Err(reason) => format!(" ({reason})"),
    };
    let quoted = names.dns_names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(" ");
    Err(format!("tls: \"{remote}\" does not match any of DNSNames [{quoted}]{failure}"))
}

/// Returns whether one of the names belongs to the address. The error is that of the last name that could not be
/// resolved, or else that of the reverse lookup.
///
/// The reverse lookup in DNS comes last, because it takes long to fail on hosts without a name server.
async fn resolves_to(dns_names: &[String], remote: IpAddr) -> Result<bool, String> {
    let is_named =
        |hosts: &[String]| hosts.iter().any(|host| dns_names.iter().any(|pattern| is_host(pattern, host)));
    let listed = Hosts::read().names(remote);
    if is_named(&listed) {
        return Ok(true);
    }

    let resolver = Resolver::of_system();
    let mut failure = None;
    for name in dns_names.iter().filter(|name| !name.is_empty() && !name.starts_with("*.")) {
        match resolver.addresses(name, 0).await {
            Ok(found) if found.iter().any(|address| address.ip().to_canonical() == remote) => {
                return Ok(true);
            }
            Ok(_) => {}
            Err(reason) => failure = Some(resolver.describe(name, &reason)),
        }
    }

    if listed.is_empty() {
        match resolver.names(remote).await {
            Ok(hosts) if is_named(&hosts) => return Ok(true),
            other => failure = failure.or(other.err()),
        }
    }
    failure.map_or(Ok(false), Err)
}

/// Compares a name in a certificate with a host name. As in etcd, a wildcard matches any number of labels, and the
/// comparison is case-sensitive.
fn is_host(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix('*').filter(|domain| domain.starts_with('.')) {
        Some(domain) => host.ends_with(domain),
        None => pattern == host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dns_names: &[&str], ip_addresses: &[&str]) -> Names {
        Names {
            common_name: String::new(),
            dns_names: dns_names.iter().map(ToString::to_string).collect(),
            ip_addresses: ip_addresses.iter().map(|address| address.parse().unwrap()).collect(),
        }
    }

    const LOCAL: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[tokio::test]
    async fn certificate_without_names_is_accepted_from_anywhere() {
        assert_eq!(check(&names(&[], &[]), LOCAL).await, Ok(()));
    }

    #[tokio::test]
    async fn ip_address_must_match_that_of_the_peer() {
        assert_eq!(check(&names(&[], &["10.9.9.9", "127.0.0.1"]), LOCAL).await, Ok(()));
        let other = check(&names(&[], &["10.9.9.9"]), LOCAL).await;
        assert_eq!(other, Err("x509: certificate is valid for 10.9.9.9, not 127.0.0.1".into()));
    }

    #[tokio::test]
    async fn host_name_must_resolve_to_the_peer() {
        assert_eq!(check(&names(&["localhost"], &["10.9.9.9"]), LOCAL).await, Ok(()));
        let other = check(&names(&["client.invalid"], &[]), LOCAL).await.unwrap_err();
        let text =
            "tls: \"127.0.0.1\" does not match any of DNSNames [\"client.invalid\"] (lookup client.invalid";
        assert!(other.starts_with(text), "{other}");
    }

    #[test]
    fn wildcard_matches_any_number_of_labels() {
        assert!(is_host("*.example.com", "a.b.example.com"));
        assert!(!is_host("*.example.com", "example.com"));
        assert!(!is_host("a.example.com", "A.example.com"));
    }
}
