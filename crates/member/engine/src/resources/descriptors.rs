//! Limits on connections, derived from the limit on file descriptors of the process.

use rustix::process::{Resource, getrlimit};

use logging as log;

/// Descriptors reserved for files, listeners and outgoing connections, as in etcd. The metrics ports may take a few.
const RESERVED: u64 = 150;
/// Upper limit on connections to peer listeners. Each other member needs about ten.
const PEER_CONNECTIONS_MAX: u64 = 1024;

/// Limits on open connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// On all listeners for clients and metrics.
    pub clients: usize,
    /// On all listeners for other members.
    pub peers: usize,
}

impl ConnectionLimits {
    /// Returns how many connections a follower may open to its leader. It takes the descriptors of its peer listeners,
    /// which only a leader needs. Two followers together stay below the limit of a leader with the same settings.
    pub fn to_leader(self) -> usize {
        (self.peers - self.peers / 8).div_ceil(2)
    }
}

/// Divides the limit on file descriptors between clients and peers.
///
/// # Errors
/// The limit is too low for any connection.
pub fn connection_limits() -> Result<ConnectionLimits, &'static str> {
    let current = getrlimit(Resource::Nofile).current;
    divide(current.unwrap_or(u64::MAX)).ok_or_else(|| {
        let text = "file descriptor limit of etcd process is too low; please set higher";
        log::error!(text, "limit" = current.unwrap_or(0), "recommended-limit" = RESERVED);
        text
    })
}

/// Divides a limit on file descriptors. Clients and peers have separate limits, so that neither can exclude the other.
fn divide(limit: u64) -> Option<ConnectionLimits> {
    let available = limit.checked_sub(RESERVED).filter(|available| *available > 1)?;
    let peers = (available / 4).clamp(1, PEER_CONNECTIONS_MAX);
    let to_usize = |n: u64| usize::try_from(n).unwrap_or(usize::MAX);
    Some(ConnectionLimits { clients: to_usize(available - peers), peers: to_usize(peers) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_peers_and_clients_have_separate_descriptors() {
        let divided = |limit| divide(limit).map(|limits| (limits.clients, limits.peers));
        assert_eq!((divided(100), divided(151)), (None, None));
        assert_eq!(divided(152), Some((1, 1)));
        assert_eq!(divided(1024), Some((656, 218)));
        assert_eq!(divided(1_000_150), Some((998_976, 1024)));
    }
}
