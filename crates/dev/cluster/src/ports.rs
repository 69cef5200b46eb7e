//! Loopback ports that no other test uses, also if it runs in another process.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// These ports are below those that the kernel assigns to outgoing connections.
const PORTS: Range<u16> = 10_000..32_000;
/// A process reserves a block of ports by listening on the first one until it ends.
const BLOCK_PORTS: u16 = 50;

/// The ports on which a member listens. Members that run on the same ports one after the other have the same ids.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    /// The port for clients.
    pub client: u16,
    /// The port for other members.
    pub peer: u16,
}

impl Ports {
    /// Returns two results of [`free_port`].
    #[must_use]
    pub fn free() -> Ports {
        Ports { client: free_port(), peer: free_port() }
    }

    /// Returns the client endpoint on loopback, `127.0.0.1:port`.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.client)
    }
}

/// Returns a port on which nothing listens, and which no running process has got from this function.
///
/// # Panics
/// All ports are taken.
#[must_use]
pub fn free_port() -> u16 {
    static RESERVED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        // The check connects instead of listening. A process that another thread starts at the same moment would
        // inherit the listening socket, and keep the port in use for a moment.
        if let Some(port) = reserved.find(|port| TcpStream::connect((Ipv4Addr::LOCALHOST, *port)).is_err()) {
            return port;
        }
        let (guard, ports) = reserve_block().expect("a free block of ports; end other tests");
        std::mem::forget(guard);
        *reserved = ports;
    }
}

/// Returns ports that are reserved for as long as the listener is open.
fn reserve_block() -> Option<(TcpListener, Range<u16>)> {
    let blocks = PORTS.step_by(BLOCK_PORTS.into());
    // Processes begin at different blocks, so that a block rests after its use.
    let first = std::process::id() as usize % blocks.len();
    blocks.clone().skip(first).chain(blocks.take(first)).find_map(|port| {
        let guard = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
        Some((guard, port + 1..port + BLOCK_PORTS))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_block_is_not_given_out_again() {
        let (_guard, first) = reserve_block().unwrap();
        let (_other_guard, second) = reserve_block().unwrap();
        assert!(!first.contains(&second.start));
        assert!((0..2 * BLOCK_PORTS).map(|_| free_port()).all(|port| !first.contains(&port)));
    }
}
