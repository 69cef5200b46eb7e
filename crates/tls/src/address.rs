//! Compares the names in a peer's certificate with the address from which the peer connects.

use std::net::IpAddr;

use hickory_resolver::TokioResolver;
use hickory_resolver::config::LookupIpStrategy;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::{Name, RData, RecordType};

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
        let checked = names.check_host(&remote.to_string());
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

/// Returns whether one of the names belongs to the address. The error is that of the last lookup.
async fn resolves_to(dns_names: &[String], remote: IpAddr) -> Result<bool, String> {
    // Created for each check, so that changes of the system's configuration take effect.
    let mut builder = TokioResolver::builder_tokio().map_err(|error| error.to_string())?;
    builder.options_mut().ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    let resolver = builder.build().map_err(|error| error.to_string())?;
    let (hosts, mut failure) = reverse_lookup(&resolver, remote).await;
    if hosts.iter().any(|host| dns_names.iter().any(|pattern| is_host(pattern, host))) {
        return Ok(true);
    }
    for name in dns_names.iter().filter(|name| !name.starts_with("*.")) {
        match resolver.lookup_ip(name).await {
            Ok(found) if found.iter().any(|address| address.to_canonical() == remote) => return Ok(true),
            Ok(_) => {}
            Err(error) => failure = Some(describe(name, &error)),
        }
    }
    failure.map_or(Ok(false), Err)
}

/// Returns the host names of an address, and the error if the lookup failed.
async fn reverse_lookup(resolver: &TokioResolver, remote: IpAddr) -> (Vec<String>, Option<String>) {
    let local = hosts_file_names(&std::fs::read_to_string("/etc/hosts").unwrap_or_default(), remote);
    if !local.is_empty() {
        return (local, None);
    }
    let name = Name::from(remote);
    match resolver.lookup(name.clone(), RecordType::PTR).await {
        Ok(found) => {
            let host = |data: &RData| match data {
                RData::PTR(host) => Some(host.to_ascii().trim_end_matches('.').to_owned()),
                _ => None,
            };
            (found.answers().iter().filter_map(|record| host(&record.data)).collect(), None)
        }
        Err(error) => (Vec::new(), Some(describe(&name.to_ascii(), &error))),
    }
}

fn hosts_file_names(file: &str, address: IpAddr) -> Vec<String> {
    let mut names = Vec::new();
    for line in file.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        if words.next().and_then(|word| word.parse::<IpAddr>().ok()) == Some(address) {
            names.extend(words.map(str::to_owned));
        }
    }
    names
}

/// Compares a name in a certificate with a host name. As in etcd, a wildcard matches any number of labels, and the
/// comparison is case-sensitive.
fn is_host(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix('*').filter(|domain| domain.starts_with('.')) {
        Some(domain) => host.ends_with(domain),
        None => pattern == host,
    }
}

fn describe(name: &str, error: &NetError) -> String {
    let resolv_conf = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let server = resolv_conf.lines().find_map(|line| line.trim().strip_prefix("nameserver"));
    let server = server.map(|server| format!(" on {}:53", server.trim())).unwrap_or_default();
    match error.is_no_records_found() {
        true => format!("lookup {name}{server}: no such host"),
        false => format!("lookup {name}{server}: {error}"),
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

    #[test]
    fn names_of_an_address_are_found_in_the_hosts_file() {
        let file = "127.0.0.1 localhost # 10.0.0.1 no\n10.0.0.1\tm1.example.com m1\n::1 localhost\n";
        assert_eq!(hosts_file_names(file, "10.0.0.1".parse().unwrap()), ["m1.example.com", "m1"]);
    }
}
