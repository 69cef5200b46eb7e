//! Derives the other addresses of a member from one of them. That only works for a member with the usual ports.
use std::net::IpAddr;

const CLIENT_PORT: &str = ":2379";
const PEER_PORT: &str = ":2380";
/// The chart and kubeadm serve metrics and probes there, without TLS.
const METRICS_PORT: &str = ":2381";

pub(super) fn peer_url(endpoint: &str) -> Option<String> {
    Some(format!("{}{PEER_PORT}", without_port(endpoint, CLIENT_PORT)?))
}

pub(super) fn client_url(peer_url: &str) -> Option<String> {
    Some(format!("{}{CLIENT_PORT}", without_port(peer_url, PEER_PORT)?))
}

pub(super) fn metrics_url(endpoint: &str) -> Option<String> {
    without_port(endpoint, CLIENT_PORT).map(|_| format!("http://{}{METRICS_PORT}", host(endpoint)))
}

pub(super) fn host(url: &str) -> &str {
    let address = address(url);
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Returns whether two URLs have the same host and port. Endpoints need no scheme.
pub(super) fn is_same(left: &str, right: &str) -> bool {
    address(left) == address(right)
}

pub(super) fn is_loopback(url: &str) -> bool {
    let host = host(url).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn address(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address).trim_end_matches('/')
}

fn without_port<'a>(url: &'a str, port: &str) -> Option<&'a str> {
    let is_socket_file = url.starts_with("unix:") || url.starts_with("unixs:");
    url.trim_end_matches('/').strip_suffix(port).filter(|_| !is_socket_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_addresses_are_only_derived_from_the_usual_ports() {
        assert_eq!(peer_url("https://a:2379/").as_deref(), Some("https://a:2380"));
        assert_eq!(peer_url("a:2379").as_deref(), Some("a:2380"));
        assert_eq!(client_url("http://a:2380").as_deref(), Some("http://a:2379"));
        assert_eq!(metrics_url("https://[::1]:2379").as_deref(), Some("http://[::1]:2381"));
        for endpoint in ["a:12379", "a:23790", "unix://a:2379", ""] {
            assert_eq!((peer_url(endpoint), metrics_url(endpoint)), (None, None), "{endpoint}");
        }
    }

    #[test]
    fn loopback_addresses_are_recognized() {
        assert!(["http://localhost:2380", "127.0.0.2:1", "https://[::1]:1"].into_iter().all(is_loopback));
        assert!(!is_loopback("http://10.0.0.1:2380"));
    }
}
