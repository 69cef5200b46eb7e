//! Probes each peer periodically; records the round-trip time and logs failures.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, StatusCode};

use super::{Peer, Peers};
use crate::log;
use crate::metrics::METRICS;

/// Pause between two probes.
const INTERVAL: Duration = Duration::from_secs(4);
/// Interval at which an unhealthy peer is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// Limit on the length of a response.
const RESPONSE_BYTES_MAX: usize = 4096;

/// Probes a peer. Never returns.
pub(super) async fn run(peers: Peers, peer: Arc<Peer>) {
    let histogram = METRICS.etcd_network_peer_round_trip_time_seconds.with(&[&peer.id.to_string()]);
    let mut last_warning: Option<Instant> = None;
    let mut round_trip = Duration::ZERO;
    loop {
        tokio::time::sleep(INTERVAL).await;
        for url in peer.urls().iter() {
            let start = Instant::now();
            let request = Request::get("/raft/probing").body(Bytes::new()).unwrap_or_default();
            let response = peers.dialer().request(url, request, RESPONSE_BYTES_MAX, INTERVAL).await;
            let reason = match response {
                Ok(response) if response.status() == StatusCode::OK => {
                    round_trip = start.elapsed();
                    histogram.observe_time(round_trip);
                    continue;
                }
                Ok(response) => format!("unexpected http status {}", response.status()),
                Err(error) => error.to_string(),
            };
            if last_warning.is_none_or(|time| time.elapsed() >= REPORT_INTERVAL) {
                last_warning = Some(Instant::now());
                log::warning!(
                    "prober detected unhealthy status",
                    "round-tripper-name" = "ROUND_TRIPPER_RAFT_MESSAGE",
                    "remote-peer-id" = peer.id.to_string(),
                    "rtt" = round_trip,
                    "error" = reason
                );
            }
        }
    }
}
