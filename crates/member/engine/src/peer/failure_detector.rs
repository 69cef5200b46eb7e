//! Finds out that the leader is gone (docs/consensus.md). There are two kinds of evidence:
//!
//! - Its process is gone: the streams in both directions were closed, and its host refuses connections.
//! - Its host is gone: nothing arrives, and no TCP handshake completes. The kernel of a leader that is only paused or
//!   slow still completes them, so that leader keeps its election timeout.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use golang::Url;
use logging as log;
use node::{Evidence, Input, TURNS_PER_TICK};
use settings::Config;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::client::{Dialer, Error};
use super::{Peer, Peers};
use crate::applied::Leadership;

/// Limit on the connections to one URL.
const ATTEMPTS_MAX: usize = 4;
/// A process that exits closes its sockets one by one, and its listener may be the last. A connection that stays open
/// for this time shows that the process lives.
const EXIT_TIME: Duration = Duration::from_millis(250);
/// Number of handshakes that must all fail, so that one lost packet proves nothing.
const HANDSHAKES: u32 = 3;

/// Reports to the node that the leader is down.
#[derive(Clone)]
pub struct FailureDetector {
    leadership: Arc<Leadership>,
    /// Length and number of the turns of an early election.
    turn: Duration,
    turns: u32,
    election_timeout: Duration,
    /// Silence of the leader after which its host is dialed.
    patience: Duration,
}

impl FailureDetector {
    /// Returns `None` if early elections are turned off.
    pub fn new(config: &Config, leadership: &Arc<Leadership>) -> Option<FailureDetector> {
        let election_timeout = Duration::from_millis(config.election_ms);
        (config.fast_failover && config.avoid_sick_members && config.pre_vote).then(|| FailureDetector {
            leadership: leadership.clone(),
            turn: config.tick() / TURNS_PER_TICK,
            turns: config.election_ticks().saturating_mul(TURNS_PER_TICK),
            election_timeout,
            patience: (election_timeout / 4).max(config.tick() * 5 / 2),
        })
    }

    /// Checks a peer that has closed its last stream to this member.
    pub(super) async fn check(self, peers: Peers, peer: Arc<Peer>) {
        let before = self.leadership.soft_state();
        // Other members may have been faster. A leader that has transferred its leadership stops several ticks later.
        let may_have_led =
            before.leader.is_none() || self.leadership.leader_since().elapsed() < self.turn * TURNS_PER_TICK;
        if before.leader != peer.id && !may_have_led {
            return;
        }
        for url in peer.urls().iter() {
            if !refuses(peers.dialer(), url).await {
                return;
            }
        }
        let is_down = async {
            while !peer.link.lock().report_down() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        if tokio::time::timeout(EXIT_TIME, is_down).await.is_err() {
            return;
        }
        self.report(&peers, &peer, Evidence::RefusedPort, before).await;
    }

    /// Checks the host of a peer whenever that peer leads and is silent. Never returns.
    pub(super) async fn watch_host(self, peers: Peers, peer: Arc<Peer>) {
        let mut pause = self.patience;
        loop {
            let due = Instant::now() + pause;
            sleep(std::mem::replace(&mut pause, self.patience)).await;
            let before = self.leadership.soft_state();
            if before.leader != peer.id || self.was_paused(due) {
                continue;
            }
            let Some(silence) = peer.link.lock().contact.suspect_silence(peer.now()) else { continue };
            if silence < self.patience {
                pause = self.patience - silence;
            } else if self.is_host_lost(peers.dialer(), &peer).await {
                self.report(&peers, &peer, Evidence::SilentHost, before).await;
            }
        }
    }

    /// Returns whether this member has missed the time `due` by so much that it may have missed packets too.
    fn was_paused(&self, due: Instant) -> bool {
        due.elapsed() > self.election_timeout / 20
    }

    async fn is_host_lost(&self, dialer: &Dialer, peer: &Peer) -> bool {
        let dialed_at = peer.now();
        let wait = peer.link.lock().contact.handshake_timeout(self.election_timeout);
        let Ok(Some(addresses)) = timeout(wait, addresses(dialer, peer)).await else { return false };
        let due = Instant::now() + wait;
        !answers(dialer, &addresses, wait).await
            && !self.was_paused(due)
            && peer.link.lock().contact.report_lost(dialed_at)
    }

    /// Gives the node the evidence, and then its turns if the peer was the leader `before`.
    async fn report(&self, peers: &Peers, peer: &Peer, evidence: Evidence, before: node::SoftState) {
        peers.input(Input::PeerDown { peer: peer.id, evidence, turn: 0 });
        if before.leader != peer.id {
            return;
        }
        for turn in 1..self.turns {
            sleep(self.turn).await;
            if self.leadership.soft_state().term != before.term {
                return;
            }
            peers.input(Input::PeerDown { peer: peer.id, evidence, turn });
        }
    }
}

/// Tells the node that `evidence` about a peer was false.
#[cold]
pub(super) fn report_survivor(peers: &Peers, peer: &Peer, evidence: Evidence) {
    let text = match evidence {
        Evidence::RefusedPort => {
            "a peer that refused connections was running; elections wait for the election timeout for now"
        }
        Evidence::SilentHost => {
            "a peer whose host did not answer was running; a silent leader gets the whole election timeout for now"
        }
    };
    log::warning!(text, "remote-peer-id" = peer.id.to_string());
    peers.input(Input::PeerSurvived(evidence));
}

/// Returns the addresses of all URLs of a peer, or `None` if one cannot be dialed. The address in use is not resolved
/// again, because the name server may have been lost with the host.
async fn addresses(dialer: &Dialer, peer: &Peer) -> Option<Vec<SocketAddr>> {
    let mut all = Vec::new();
    for text in peer.urls().iter() {
        let url = Url::parse(text).ok().filter(|url| !url.is_socket_file() && dialer.permits(text))?;
        match peer.address_of(text) {
            Some(ip) => all.push(SocketAddr::new(ip, url.port().parse().ok()?)),
            None => all.extend(nonblocking::net::lookup(&url.host).await.ok()?),
        }
    }
    Some(all).filter(|all| !all.is_empty())
}

/// Returns whether any handshake is completed or refused within `wait`. An error or a pause of this machine counts as an
/// answer.
async fn answers(dialer: &Dialer, addresses: &[SocketAddr], wait: Duration) -> bool {
    let start = Instant::now();
    let attempt = |address: SocketAddr, number: u32| async move {
        sleep_until(start + wait / 8 * number).await;
        if start.elapsed() > wait * 5 / 8 {
            return;
        }
        let result = dialer.knock(address).await.map_err(|error| error.kind());
        if matches!(result, Err(ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable)) {
            std::future::pending().await
        }
    };
    let mut attempts = FuturesUnordered::new();
    for address in addresses {
        attempts.extend((0..HANDSHAKES).map(|number| attempt(*address, number)));
    }
    timeout(wait, attempts.next()).await.is_ok()
}

/// Returns whether nothing listens at `url`.
async fn refuses(dialer: &Dialer, url: &str) -> bool {
    for _ in 0..ATTEMPTS_MAX {
        match dialer.connect(url, None).await {
            Err(Error::Dial(_, _, error)) if error.kind() == ErrorKind::ConnectionRefused => return true,
            Err(Error::Timeout) => return false,
            // The listener may have been closed during the handshake.
            Err(_) => {}
            Ok((mut connection, _)) => {
                if tokio::time::timeout(EXIT_TIME, connection.read_u8()).await.is_err() {
                    return false;
                }
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn only_a_port_without_a_listener_is_evidence() {
        let (dialer, socket) = (Dialer::new(&Config::default()).unwrap(), TcpSocket::new_v4().unwrap());
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = format!("http://{}", socket.local_addr().unwrap());
        assert!(refuses(&dialer, &url).await);
        let listener = socket.listen(8).unwrap();
        assert!(!refuses(&dialer, &url).await, "a paused process");
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        assert!(!refuses(&dialer, &url).await, "a proxy that cannot reach the process");
    }
}
