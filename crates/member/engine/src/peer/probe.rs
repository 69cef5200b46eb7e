//! Probes each peer periodically; records the round-trip time and logs failures and clocks that differ.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use http::{Request, StatusCode};

use super::client::PROBE_BYTES_MAX;
use super::{Peer, Peers, link_check};
use logging as log;

/// Pause between two probes.
const INTERVAL: Duration = Duration::from_secs(4);
/// Interval at which an unhealthy peer is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// A larger difference between the clocks of two members is logged.
const CLOCK_DRIFT_MAX: Duration = Duration::from_secs(1);

/// Returns to the stored URLs of a peer if `--initial-cluster` has outdated ones. The member at those URLs must know the
/// current URLs of this member, which the original of a copied cluster does not.
async fn try_stored_urls(peers: &Peers, peer: &Peer) {
    let deps = &peers.0.deps;
    let own = peers.identity();
    let members = deps.store.members();
    let Some(member) = members.list.get(&peer.id.0) else { return };
    if !deps.addresses.is_enabled
        || peer.problem().is_none()
        || member.peer_urls.iter().any(|url| peer.urls().contains(url))
    {
        return;
    }

    let is_own = |listed: &store::Member| {
        listed.id == own.id.0 && replica::bootstrap::same_urls(&listed.peer_urls, &own.urls)
    };
    if members.list.values().any(is_own)
        && let Ok(cluster) =
            super::rpc_client::cluster(peers.dialer(), &member.peer_urls, INTERVAL, false, |_| true).await
        && cluster.id == own.cluster_id
        && cluster.members.iter().any(is_own)
    {
        deps.addresses.claim(member.id, member.peer_urls.clone());
        peer.set_urls(&deps.addresses.of(member), own.id);
    }
}

/// Probes a peer. Never returns.
pub(super) async fn run(peers: Peers, peer: Arc<Peer>) {
    let histogram = peers.metrics().etcd_network_peer_round_trip_time_seconds.with(&[&peer.id.to_string()]);
    let mut last_warning: Option<Instant> = None;
    let mut is_warning_due = || {
        let is_due = last_warning.is_none_or(|time| time.elapsed() >= REPORT_INTERVAL);
        if is_due {
            last_warning = Some(Instant::now());
        }
        is_due
    };

    let mut round_trip = Duration::ZERO;
    loop {
        tokio::time::sleep(INTERVAL).await;
        try_stored_urls(&peers, &peer).await;
        if peer.needs_small_segments() {
            link_check::start(&peers, &peer);
        }

        for url in peer.urls().iter() {
            let start = Instant::now();
            let sent = SystemTime::now();
            let request = Request::get("/raft/probing").body(Bytes::new()).unwrap_or_default();
            let response = peers.dialer().request(url, request, PROBE_BYTES_MAX, INTERVAL).await;
            if *url == peer.url() {
                peer.link.lock().contact.last_probe = start.elapsed();
            }
            let reason = match response {
                Ok(response) if response.status() == StatusCode::OK => {
                    round_trip = start.elapsed();
                    histogram.observe_time(round_trip);
                    peer.link.lock().contact.probed(round_trip);
                    let drift = clock_drift(response.body(), sent, round_trip).unwrap_or_default();
                    if drift > CLOCK_DRIFT_MAX && is_warning_due() {
                        log::warning!(
                            "prober found high clock drift",
                            "round-tripper-name" = "ROUND_TRIPPER_RAFT_MESSAGE",
                            "remote-peer-id" = peer.id.to_string(),
                            "clock-drift" = drift,
                            "rtt" = round_trip
                        );
                    }
                    continue;
                }
                Ok(response) => format!("unexpected http status {}", response.status()),
                Err(error) => error.to_string(),
            };
            if is_warning_due() {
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

/// Returns by how much at least the time in the response to a probe differs from the local clock.
fn clock_drift(response: &[u8], sent: SystemTime, round_trip: Duration) -> Option<Duration> {
    let response: serde_json::Value = serde_json::from_slice(response).ok()?;
    let theirs = golang::parse_timestamp(response["Now"].as_str()?)?;
    sent.duration_since(theirs).or_else(|_| theirs.duration_since(sent + round_trip)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_drift_does_not_include_the_round_trip() {
        let sent = SystemTime::UNIX_EPOCH + Duration::from_secs(3600);
        let drift = |now: &str| {
            let response = format!(r#"{{"OK":true,"Now":"{now}"}}"#);
            clock_drift(response.as_bytes(), sent, Duration::from_secs(2)).map(|drift| drift.as_millis())
        };
        assert_eq!(drift("1970-01-01T00:59:58.5Z"), Some(1500));
        assert_eq!(drift("1970-01-01T03:00:05+02:00"), Some(3000));
        assert_eq!((drift("1970-01-01T01:00:01Z"), drift("soon")), (None, None));
    }
}
