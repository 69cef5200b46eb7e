//! Finds out whether a link loses large packets, and whether small TCP segments avoid that.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use link::LargePackets;
use logging as log;
use raft::MemberId;

use super::client::{Dialer, Error, PROBE_BYTES_MAX};
use super::{Peer, Peers};

/// The padding of a request that only tests whether the link is up.
const SMALL_PADDING_BYTES: usize = 1;
/// Paddings that exceed a usual packet, and a jumbo frame.
const PADDING_BYTES: [usize; 2] = [1500, 10_000];
/// On a link that is only slow, the large request takes at most this multiple of the time of the small one.
const PADDED_FACTOR_MAX: u32 = 20;

/// Checks a link, and reports the result with [`node::Input::LinkChecked`].
pub(super) fn start_for_node(peers: &Peers, id: MemberId) {
    if let Some(peer) = peers.get(id) {
        peer.is_check_awaited.store(true, Relaxed);
        start(peers, &peer);
    }
}

/// Checks a link, unless a check is running.
pub(super) fn start(peers: &Peers, peer: &Arc<Peer>) {
    peers.spawn(run(peers.clone(), peer.clone()));
}

async fn run(peers: Peers, peer: Arc<Peer>) {
    let Ok(_running) = peer.link_check.try_lock() else { return };
    let check = Check { peers: &peers, peer: &peer, url: peer.url(), timeout: peers.0.deps.election_timeout };
    let mut packets = check.run().await;

    // A brief outage or a restart of the peer also shows no loss, so only a large request proves that the link is repaired.
    if packets == Some(LargePackets::Pass)
        && peer.needs_small_segments()
        && !check.passes_in_full_segments().await
    {
        packets = None;
    }

    let is_awaited = peer.is_check_awaited.swap(false, Relaxed);
    let Some(packets) = packets else { return };

    let is_new = peer.link.lock().checked(packets);
    if is_new {
        log::warning!(
            "large packets to a peer are lost, so its connections use small TCP segments; correct the MTU of the network",
            "remote-peer-id" = peer.id.to_string()
        );
        // The other links often share the fault, and the next leader may need them at once.
        let members = peers.0.deps.store.members();
        let others = members.list.keys().filter_map(|id| peers.get(MemberId(*id)));
        for other in others.filter(|other| !other.needs_small_segments()) {
            start(&peers, &other);
        }
    }

    if is_awaited {
        let is_leader = peers.0.deps.leadership.soft_state().leader == peers.identity().id;
        let loses_large = peer.link.lock().is_impaired(packets, is_leader);
        peers.input(node::Input::LinkChecked { peer: peer.id, loses_large });
    }
}

struct Check<'a> {
    peers: &'a Peers,
    peer: &'a Peer,
    url: String,
    /// The election timeout.
    timeout: Duration,
}

impl Check<'_> {
    /// Returns `None` if the link is too slow to tell.
    async fn run(&self) -> Option<LargePackets> {
        let mut start = Instant::now();
        if self.times_out(SMALL_PADDING_BYTES, self.timeout).await {
            return self.judge_without_connection().await;
        }
        if !self.tries_large(start) {
            return None;
        }

        for bytes in PADDING_BYTES {
            let timeout = self.timeout + start.elapsed() * PADDED_FACTOR_MAX;
            start = Instant::now();
            if self.times_out(bytes, timeout).await
                && let Some(packets) = self.explain_timeout(bytes).await
            {
                return Some(packets);
            }
            if !self.tries_large(start) {
                break;
            }
        }
        Some(LargePackets::Pass)
    }

    /// Judges a link on which even a small request has timed out.
    async fn judge_without_connection(&self) -> Option<LargePackets> {
        if !self.may_fail_in_handshake(self.quick()).await {
            return Some(LargePackets::Pass);
        }
        // The peer may only have been paused, so full segments must fail once more.
        let is_avoidable = self.passes_in_small_segments(PADDING_BYTES[0]).await
            && self.times_out(SMALL_PADDING_BYTES, self.timeout).await;
        is_avoidable.then_some(LargePackets::Avoidable)
    }

    /// Returns `None` if a large request has failed by chance, or because the link went down meanwhile.
    async fn explain_timeout(&self, bytes: usize) -> Option<LargePackets> {
        if self.passes_in_small_segments(bytes).await {
            // The request may just have stalled once.
            return self.times_out(bytes, self.quick()).await.then_some(LargePackets::Avoidable);
        }
        if !self.times_out(SMALL_PADDING_BYTES, self.quick()).await {
            return Some(LargePackets::Lost);
        }

        let idle_time = self.peer.link.lock().contact.idle_time(self.timeout);
        let accepts = self.may_fail_in_handshake(idle_time).await;
        (accepts && self.peer.observation().silence < self.quick()).then_some(LargePackets::Lost)
    }

    /// Returns whether the peer uses TLS and accepts a TCP connection in time. The handshake has large packets, so even a
    /// small request needs them on a new connection.
    async fn may_fail_in_handshake(&self, timeout: Duration) -> bool {
        let Some(host) = self.url.strip_prefix("https://") else { return false };
        let plain = format!("http://{host}");
        matches!(tokio::time::timeout(timeout, self.peers.dialer().connect(&plain, None)).await, Ok(Ok(_)))
    }

    fn tries_large(&self, last_start: Instant) -> bool {
        self.peer.link.lock().contact.tries_large(last_start.elapsed(), self.timeout)
    }

    /// Returns the time for a request that only confirms that the link is up.
    fn quick(&self) -> Duration {
        self.timeout / 2
    }

    async fn passes_in_small_segments(&self, bytes: usize) -> bool {
        self.request(&self.peers.0.small_dialer, bytes, self.quick()).await.is_ok()
    }

    async fn passes_in_full_segments(&self) -> bool {
        self.request(self.peers.dialer(), PADDING_BYTES[1], self.timeout * 2).await.is_ok()
    }

    /// Sends a request with full segments.
    async fn times_out(&self, bytes: usize, timeout: Duration) -> bool {
        self.request(self.peers.dialer(), bytes, timeout).await.is_err_and(|error| error.is_timeout())
    }

    async fn request(&self, dialer: &Dialer, bytes: usize, timeout: Duration) -> Result<(), Error> {
        // Unlike a body, a header must arrive before any response.
        let request = Request::get("/raft/probing").header("x-padding", "x".repeat(bytes)).body(Bytes::new());
        dialer.request(&self.url, request.unwrap_or_default(), PROBE_BYTES_MAX, timeout).await.map(drop)
    }
}
