//! Addresses in text.

use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};

/// Port of an address without one.
const HTTP_PORT: u16 = 80;

/// Splits `host:port`, and removes the brackets of an IPv6 address.
pub(super) fn split(address: &str) -> io::Result<(String, u16)> {
    let invalid = |_| io::Error::new(io::ErrorKind::InvalidInput, "invalid port");
    let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
        None => (address, HTTP_PORT),
        Some((host, "")) => (host, HTTP_PORT),
        Some((host, port)) => (host, port.parse().map_err(invalid)?),
    };
    // In a URL, the zone of an IPv6 address follows `%25`.
    Ok((host.trim_start_matches('[').trim_end_matches(']').replacen("%25", "%", 1), port))
}

/// Parses an IP address, which may have a zone, as in `fe80::1%eth0`.
pub(super) fn parse(host: &str, port: u16) -> Option<SocketAddr> {
    let Some((ip, zone)) = host.split_once('%') else {
        return Some(canonical(SocketAddr::new(host.parse().ok()?, port)));
    };
    let index = zone.parse().ok().or_else(|| interface_index(zone))?;
    Some(SocketAddrV6::new(ip.parse().ok()?, port, 0, index).into())
}

#[cfg(target_os = "linux")]
fn interface_index(name: &str) -> Option<u32> {
    rustix::net::netdevice::name_to_index(std::os::unix::net::UnixDatagram::unbound().ok()?, name).ok()
}

/// Other systems leave named zones to their C library.
#[cfg(not(target_os = "linux"))]
fn interface_index(_: &str) -> Option<u32> {
    None
}

/// Converts an IPv4-mapped address to IPv4.
#[must_use]
pub fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// Returns the wildcard of the family of `address`, with port 0.
pub(super) fn wildcard_for(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(if address.is_ipv4() { IpAddr::from([0u8; 4]) } else { IpAddr::from([0u8; 16]) }, 0)
}
