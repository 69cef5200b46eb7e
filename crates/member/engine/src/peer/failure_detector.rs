//! Makes the TCP handshakes that the [`Detector`] asks for, and tells the node when the leader is found to be down.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use golang::Url;
use link::{Detector, Evidence, Knock, Review, Suspicion, Watch};
use logging as log;
use node::{Input, SoftState, TURNS_PER_TICK};
use parking_lot::Mutex;
use settings::Config;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::client::{Dialer, Error};
use super::{Peer, Peers};
use crate::published_state::Leadership;

/// A process that exits closes its sockets one by one within this time, and its listener may be the last.
const EXIT_TIME: Duration = Duration::from_millis(250);
/// A port is dialed once more for each of these times: when it has passed, or earlier if an attempt ends.
const REDIAL_DELAYS: [Duration; 4] =
    [Duration::from_millis(4), Duration::from_millis(16), Duration::from_millis(64), EXIT_TIME];
/// Interval at which this member checks whether the other sockets of an exiting process have closed.
const EXIT_INTERVAL: Duration = Duration::from_millis(1);

/// Reports to the node that the leader is down. Cheap to clone.
#[derive(Clone)]
pub struct FailureDetector {
    detector: Arc<Mutex<Detector>>,
    /// The moment from which the detector counts time.
    start: Instant,
    leadership: Arc<Leadership>,
    heartbeat_interval: Duration,
}

impl FailureDetector {
    /// Returns `None` if early elections are turned off.
    pub fn new(config: &Config, leadership: &Arc<Leadership>) -> Option<FailureDetector> {
        let detector =
            Detector::new(config.tick(), Duration::from_millis(config.election_ms), link::FIRST_PAUSE);
        let is_enabled = config.fast_failover && config.avoid_sick_members && config.pre_vote;
        is_enabled.then(|| FailureDetector {
            detector: Arc::new(Mutex::new(detector)),
            start: Instant::now(),
            leadership: leadership.clone(),
            heartbeat_interval: config.tick(),
        })
    }

    /// Returns for how long some kind of evidence is still ignored.
    pub(super) fn pause_left(&self) -> Duration {
        let detector = self.detector.lock();
        let left = |evidence| detector.pause_left(self.start.elapsed(), evidence);
        left(Evidence::RefusedPort).max(left(Evidence::SilentHost))
    }

    /// Checks a peer that has closed its last stream to this member.
    pub(super) async fn check_port(self, peers: Peers, peer: Arc<Peer>) {
        let before = self.leadership.soft_state();
        // Other members may have been faster. A leader that has transferred its leadership stops several ticks later.
        let may_have_led =
            before.leader.is_none() || self.leadership.leader_since().elapsed() < self.heartbeat_interval;
        if before.leader != peer.id && !may_have_led {
            return;
        }

        for url in peer.urls().iter() {
            if !refuses(peers.dialer(), url).await {
                return;
            }
        }

        let deadline = Instant::now() + EXIT_TIME;
        while Instant::now() < deadline {
            let suspicion = self.detector.lock().judge_refusal(self.start.elapsed(), &peer.observation());
            if let Some(suspicion) = suspicion {
                return self.elect(peers, peer, suspicion, before).await;
            }
            sleep(EXIT_INTERVAL).await;
        }
    }

    /// Checks the host of a peer whenever that peer leads and is silent. Never returns.
    pub(super) async fn watch_host(self, peers: Peers, peer: Arc<Peer>) {
        let patience = self.detector.lock().patience();
        let mut pause = patience;
        loop {
            let due = Instant::now() + pause;
            pause = patience;
            sleep_until(due).await;
            let before = self.leadership.soft_state();
            if before.leader != peer.id {
                continue;
            }

            let watch = self.detector.lock().watch(self.start.elapsed(), due.elapsed(), &peer.observation());
            match watch {
                Watch::Wait(time) => pause = time,
                Watch::Knock(knock) => {
                    if let Some(suspicion) = self.knock(peers.dialer(), &peer, knock).await {
                        peers.spawn(self.clone().elect(peers.clone(), peer.clone(), suspicion, before));
                    }
                }
            }
        }
    }

    async fn knock(&self, dialer: &Dialer, peer: &Peer, knock: Knock) -> Option<Suspicion> {
        let addresses = timeout(knock.timeout, addresses(dialer, peer)).await.ok()??;
        let start = Instant::now();
        if answers(dialer, &addresses, knock).await {
            return None;
        }

        let elapsed = start.elapsed();
        self.detector.lock().judge_silence(self.start.elapsed(), knock, elapsed, &peer.observation())
    }

    /// Reports to the node that the peer is down. If the peer was the leader `before`, repeats the report for each turn
    /// of the early election.
    async fn elect(self, peers: Peers, peer: Arc<Peer>, mut suspicion: Suspicion, before: SoftState) {
        peers.input(Input::PeerDown { peer: peer.id, turn: 0 });
        if before.leader != peer.id {
            return;
        }
        log_early_election(&peers, &peer, suspicion.evidence);

        for turn in 1.. {
            sleep(self.heartbeat_interval / TURNS_PER_TICK).await;
            let has_term_changed = self.leadership.soft_state().term != before.term;
            let leader = peer.observation();
            let review =
                self.detector.lock().review(self.start.elapsed(), &mut suspicion, has_term_changed, &leader);
            match review {
                Review::Campaign => peers.input(Input::PeerDown { peer: peer.id, turn }),
                Review::Wait => {}
                Review::Over => return,
                Review::Needless(pause) => return log_pause(&peer, suspicion.evidence, pause),
            }
        }
    }
}

fn log_early_election(peers: &Peers, leader: &Peer, evidence: Evidence) {
    let reason = match evidence {
        Evidence::RefusedPort => "the leader refuses connections",
        Evidence::SilentHost => "the leader's host does not answer",
    };
    log::warning!(
        format!("{reason}; starting an election without waiting for the election timeout"),
        "local-member-id" = peers.identity().id.to_string(),
        "leader-member-id" = leader.id.to_string()
    );
}

fn log_pause(leader: &Peer, evidence: Evidence, pause: Duration) {
    let text = match evidence {
        Evidence::RefusedPort => {
            "a peer that refused connections was running; elections wait for the election timeout for now"
        }
        Evidence::SilentHost => {
            "a peer whose host did not answer was running; a silent leader gets the whole election timeout for now"
        }
    };
    log::warning!(text, "remote-peer-id" = leader.id.to_string(), "pause" = pause);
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

/// Returns whether any handshake is completed or refused in time. An error or a pause of this machine counts as an
/// answer.
async fn answers(dialer: &Dialer, addresses: &[SocketAddr], knock: Knock) -> bool {
    let start = Instant::now();
    let attempt = |address: SocketAddr, delay: Duration| async move {
        sleep_until(start + delay).await;
        if knock.is_too_late(start.elapsed()) {
            return;
        }
        let result = dialer.knock(address).await.map_err(|error| error.kind());
        if matches!(result, Err(ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable)) {
            std::future::pending().await
        }
    };

    let mut attempts = FuturesUnordered::new();
    for address in addresses {
        attempts.extend(knock.delays().map(|delay| attempt(*address, delay)));
    }
    timeout(knock.timeout, attempts.next()).await.is_ok()
}

/// Returns whether nothing listens at `url`.
///
/// A kernel that closes a listener can drop a handshake in silence, which leaves the connection pending or half open. So
/// no single attempt shows that the process lives, and they overlap.
async fn refuses(dialer: &Dialer, url: &str) -> bool {
    let mut attempts = FuturesUnordered::from_iter([is_refused(dialer, url)]);
    for delay in REDIAL_DELAYS {
        if timeout(delay, attempts.next()).await == Ok(Some(true)) {
            return true;
        }
        attempts.push(is_refused(dialer, url));
    }

    // The last of these attempts may have met the closing listener itself.
    attempts.any(std::future::ready).await || is_refused(dialer, url).await
}

/// Dials once. If the connection is accepted, waits for its end, because the listener may end with it.
async fn is_refused(dialer: &Dialer, url: &str) -> bool {
    match dialer.connect(url, None).await {
        Err(Error::Dial(_, _, error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
        Ok((mut connection, _)) => {
            let _ = timeout(EXIT_TIME, connection.read_u8()).await;
            false
        }
    }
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

    #[tokio::test]
    async fn connection_that_outlives_its_listener_does_not_hide_the_refusal() {
        let dialer = Dialer::new(&Config::default()).unwrap();
        // This socket keeps the port from other tests.
        let reservation = TcpSocket::new_v4().unwrap();
        reservation.set_reuseport(true).unwrap();
        reservation.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = reservation.local_addr().unwrap();

        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseport(true).unwrap();
        socket.bind(address).unwrap();
        let listener = socket.listen(8).unwrap();
        let accept_one = async move { listener.accept().await.unwrap() };

        let url = format!("http://{address}");
        let (has_refused, _still_open) = tokio::join!(refuses(&dialer, &url), accept_one);
        assert!(has_refused);
    }
}
