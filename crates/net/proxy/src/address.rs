//! Addresses of listeners and endpoints.

use std::net::SocketAddr;

use golang::{Scheme, Url};

/// Returns `host:port` of an endpoint that may be a URL.
pub fn without_scheme(endpoint: &str) -> &str {
    let Some((_, rest)) = endpoint.split_once("://") else { return endpoint };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or(rest);
    authority.rsplit('@').next().unwrap_or(authority)
}

/// Returns whether `address` has the form `host:port`.
pub fn has_port(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// Parses `--listen-addr`. An empty host stands for all interfaces.
pub fn listen_url(address: &str) -> Result<Url, String> {
    if !has_port(address) || address.contains('/') {
        return Err(format!("failed to validate listen address: {address}"));
    }
    let host = if address.starts_with(':') { format!("0.0.0.0{address}") } else { address.to_owned() };
    Ok(Url { scheme: Scheme::Http, host })
}

/// Fails if `endpoint` leads to the proxy's own listener, where each connection or call would cause another one.
/// Endpoints that cannot be resolved at the moment pass.
pub async fn check_no_loop(endpoint: &str, listen_address: &str) -> Result<(), String> {
    let Ok(listener) = listen_address.parse() else { return Ok(()) };
    let mut addresses = nonblocking::net::lookup(without_scheme(endpoint)).await.into_iter().flatten();
    match addresses.find(|address| reaches(*address, listener)) {
        Some(address) => Err(format!(
            "SRV or endpoint ({endpoint}->{address}) should not resolve to the listen addr ({listener})"
        )),
        None => Ok(()),
    }
}

fn reaches(address: SocketAddr, listener: SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    let own = listener.ip();
    // Only addresses of this machine can be bound.
    let is_local = || std::net::UdpSocket::bind((ip, 0)).is_ok();
    let is_own_ip =
        || ip == own || (ip.is_unspecified() && own.is_loopback()) || (own.is_unspecified() && is_local());
    address.port() == listener.port() && is_own_ip()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheme_user_and_path_are_removed() {
        for text in ["m1:2379", "https://m1:2379", "http://user:password@m1:2379/path"] {
            assert_eq!(without_scheme(text), "m1:2379");
        }
    }

    #[test]
    fn listen_address_needs_a_port() {
        assert_eq!(listen_url(":1").unwrap().host, "0.0.0.0:1");
        assert_eq!(listen_url("[::1]:1").unwrap().host, "[::1]:1");
        for text in ["25230", "localhost", "[::1]", "a:65536", "http://a:1"] {
            assert!(listen_url(text).is_err(), "{text}");
        }
    }

    #[test]
    fn listener_on_all_interfaces_is_reached_by_local_addresses() {
        let reaches = |address: &str, own: &str| reaches(address.parse().unwrap(), own.parse().unwrap());
        assert!(reaches("127.0.0.1:1", "127.0.0.1:1") && reaches("127.0.0.1:1", "0.0.0.0:1"));
        assert!(!reaches("127.0.0.1:2", "0.0.0.0:1") && !reaches("127.0.0.2:1", "127.0.0.1:1"));
    }
}
