//! Reads the address of the default route from Linux, through rtnetlink(7).
//!
//! The choice is that of etcd, because the id of a member depends on it: IPv4 before IPv6, the last default route of
//! the main table, and its source address or else the first address of its interface.

use std::io;
use std::net::IpAddr;

use rustix::io::retry_on_intr;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with};

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLM_F_REQUEST_DUMP: u16 = 0x301;
const RTM_GETADDR: u16 = 22;
const RTM_GETROUTE: u16 = 26;
const RT_TABLE_MAIN: u8 = 254;
const RTA_OIF: u16 = 4;
const RTA_PREFSRC: u16 = 7;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const NLMSGHDR_BYTES: usize = 16;
const RTMSG_BYTES: usize = 12;
const IFADDRMSG_BYTES: usize = 8;
const RTATTR_BYTES: usize = 4;
/// Messages and attributes begin at multiples of this size.
const ALIGN_BYTES: usize = 4;
/// The length of a dump request: its header and the padded family.
const REQUEST_BYTES: u32 = 20;
/// The kernel sends at most this much at once.
const DATAGRAM_BYTES_MAX: usize = 32 << 10;

pub(super) fn address() -> io::Result<IpAddr> {
    for family in [AF_INET, AF_INET6] {
        // The second field is the length of the destination's prefix.
        let is_default = |route: &[u8]| matches!(route, [_, 0, _, _, RT_TABLE_MAIN, ..]);
        let Some(route) = dump(RTM_GETROUTE, family, is_default)?.pop() else { continue };
        let Some(interface) = attribute(&route, RTMSG_BYTES, RTA_OIF) else { break };

        // The second word of an address message is the index of its interface.
        let addresses = dump(RTM_GETADDR, family, |address| address.get(4..8) == Some(interface))?;
        let of_interface = |kind| attribute(addresses.first()?, IFADDRMSG_BYTES, kind);
        let bytes = attribute(&route, RTMSG_BYTES, RTA_PREFSRC)
            .or(of_interface(IFA_LOCAL))
            .or(of_interface(IFA_ADDRESS))
            .unwrap_or_default();
        let ip =
            <[u8; 4]>::try_from(bytes).map(IpAddr::from).or(<[u8; 16]>::try_from(bytes).map(IpAddr::from));
        return ip.map_err(|_| io::Error::other("the interface of the default route has no address"));
    }
    Err(io::Error::other("could not find default route"))
}

/// Returns the wanted routes or addresses of a family, without their netlink headers.
fn dump(kind: u16, family: u8, is_wanted: impl Fn(&[u8]) -> bool) -> io::Result<Vec<Vec<u8>>> {
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    // Length, type, flags, sequence number and port, and then the padded family.
    let request: [&[u8]; 5] = [
        &REQUEST_BYTES.to_ne_bytes(),
        &kind.to_ne_bytes(),
        &NLM_F_REQUEST_DUMP.to_ne_bytes(),
        &[0; 8],
        &[family, 0, 0, 0],
    ];
    send(&socket, &request.concat(), SendFlags::empty())?;

    let mut wanted = Vec::new();
    let mut buffer = vec![0u8; DATAGRAM_BYTES_MAX];
    loop {
        let (received, _) = retry_on_intr(|| recv(&socket, &mut buffer[..], RecvFlags::empty()))?;
        let mut rest = &buffer[..received];
        while let Some(header) = rest.first_chunk::<NLMSGHDR_BYTES>() {
            let length = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
            match (u16::from_ne_bytes([header[4], header[5]]), rest.get(NLMSGHDR_BYTES..length)) {
                (NLMSG_DONE, _) => return Ok(wanted),
                (NLMSG_ERROR, _) | (_, None) => {
                    return Err(io::Error::other("the kernel does not list its routes"));
                }
                (_, Some(body)) if body.first() == Some(&family) && is_wanted(body) => {
                    wanted.push(body.to_vec())
                }
                _ => {}
            }
            rest = rest.get(length.next_multiple_of(ALIGN_BYTES)..).unwrap_or_default();
        }
    }
}

/// Returns the value of an attribute in a message whose attributes begin at `offset`.
fn attribute(message: &[u8], mut offset: usize, kind: u16) -> Option<&[u8]> {
    loop {
        let header = message.get(offset..offset + RTATTR_BYTES)?;
        let length = usize::from(u16::from_ne_bytes([header[0], header[1]]));
        let value = message.get(offset + RTATTR_BYTES..offset + length)?;
        if header[2..] == kind.to_ne_bytes() {
            return Some(value);
        }
        offset += length.next_multiple_of(ALIGN_BYTES);
    }
}
