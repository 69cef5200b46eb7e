//! Finds out that the leader's process is gone: the streams in both directions were closed, and its host refuses
//! connections. A timeout is no evidence, so a leader that is paused, slow or cut off keeps its election timeout
//! (docs/consensus.md).

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use node::{Input, TURNS_PER_TICK};
use settings::Config;
use tokio::io::AsyncReadExt;

use super::client::{Dialer, Error};
use super::{Peer, Peers};
use crate::applied::Leadership;

/// Limit on the connections to one URL.
const ATTEMPTS_MAX: usize = 4;
/// A process that exits closes its sockets one by one, and its listener may be the last. A connection that stays open
/// for this time shows that the process lives.
const EXIT_TIME: Duration = Duration::from_millis(250);

/// Reports to the node that the leader is down.
#[derive(Clone)]
pub struct FailureDetector {
    leadership: Arc<Leadership>,
    /// Length and number of the turns of an early election.
    turn: Duration,
    turns: u32,
}

impl FailureDetector {
    /// Returns `None` if early elections are turned off.
    pub fn new(config: &Config, leadership: &Arc<Leadership>) -> Option<FailureDetector> {
        (config.fast_failover && config.avoid_sick_members && config.pre_vote).then(|| FailureDetector {
            leadership: leadership.clone(),
            turn: config.tick() / TURNS_PER_TICK,
            turns: config.election_ticks().saturating_mul(TURNS_PER_TICK),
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
        peers.input(Input::PeerDown { peer: peer.id, turn: 0 });
        if before.leader != peer.id {
            return;
        }
        for turn in 1..self.turns {
            tokio::time::sleep(self.turn).await;
            if self.leadership.soft_state().term != before.term {
                return;
            }
            peers.input(Input::PeerDown { peer: peer.id, turn });
        }
    }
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
