//! The header `Host`, which reveals DNS rebinding.
//!
//! A web page can point its own name at the address of a member. Its GET requests then have no `Origin`, and any header
//! that the page likes. But the browser still sends the page's name as `Host`, with the port to which it has connected.

use std::net::{IpAddr, SocketAddr};

use golang::Url;
use http::{HeaderMap, header};

use crate::member::Member;

/// The port of a request without TLS whose `Host` has none.
const DEFAULT_PORT: u16 = 80;

/// The name and the port by which a client has addressed the member.
pub struct Host<'a> {
    /// Empty if the request has no such header. An IPv6 address has its brackets.
    pub name: &'a str,
    port: Option<u16>,
}

impl Host<'_> {
    pub fn of(headers: &HeaderMap) -> Host<'_> {
        let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or("");
        match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => {
                Host { name, port: port.parse().ok() }
            }
            _ => Host { name: host, port: None },
        }
    }

    /// Returns whether this is `name`, with or without brackets.
    pub fn is(&self, name: &str) -> bool {
        without_brackets(name) == without_brackets(self.name)
    }

    /// Returns whether the request has reached a loopback address, and names its port. A proxy on the same machine
    /// sends the port on which it listens itself, or none.
    pub fn names_loopback_listener(&self, local: &str) -> bool {
        let Ok(local) = local.parse::<SocketAddr>() else { return false };
        local.ip().to_canonical().is_loopback() && local.port() == self.port.unwrap_or(DEFAULT_PORT)
    }

    /// Returns whether no foreign site controls this name: it is an address, or occurs in the settings or in a peer URL.
    pub fn is_known(&self, member: &Member) -> bool {
        // An IPv6 address may have a zone, so its bracket identifies it.
        let is_address = self.name.starts_with('[') || self.name.parse::<IpAddr>().is_ok();
        if self.name.is_empty() || is_address || is_loopback(self.name) {
            return true;
        }

        let config = member.config();
        let is_named_by = |url: &Url| url.host_name().eq_ignore_ascii_case(self.name);
        let is_named_by_text = |url: &String| Url::parse(url).is_ok_and(|url| is_named_by(&url));
        config.advertise_peer_urls.iter().chain(&config.advertise_client_urls).any(is_named_by)
            || config.host_whitelist.iter().any(|name| name != "*" && self.is(name))
            || config.cors.iter().any(is_named_by_text)
            || member.store().members().list.values().flat_map(|peer| &peer.peer_urls).any(is_named_by_text)
    }
}

pub fn is_loopback(host: &str) -> bool {
    let address = without_brackets(host).parse::<IpAddr>();
    host == "localhost"
        || host.ends_with(".localhost")
        || address.is_ok_and(|ip| ip.to_canonical().is_loopback())
}

fn without_brackets(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}
