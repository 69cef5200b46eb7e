//! Decides when to acknowledge the ping with which gRPC for Go sizes its flow-control windows.
//!
//! The client sends this ping after any data, unless one is outstanding. The data until the acknowledgement is its
//! *sample*. It sets its windows to twice the sample, but only if no earlier sample has arrived at a higher rate.
//!
//! Prompt acknowledgements therefore cost two packets for each response. They also keep the windows small: a rate that
//! was measured while the client was idle is out of reach once the client is busy, and its watches then get one window
//! for each of its slow round trips. So the acknowledgement waits until it enlarges the windows, or until one is
//! exhausted. No data ever waits for it.

use std::time::Duration;

use http2::SendFlow;
use tokio::time::Instant;

/// Windows grow to twice this size without being exhausted.
const SAMPLE_BYTES_MAX: u64 = 2 << 20;
/// A late acknowledgement distorts the client's estimate of the round trip for the next few samples. If round trips
/// take longer than this, that would noticeably delay the growth of the windows for a long response.
const NEAR: Duration = Duration::from_millis(5);

/// The bandwidth pings of a connection.
#[derive(Default)]
pub struct BandwidthPings {
    /// The bytes that had been sent when the outstanding ping arrived.
    outstanding: Option<u64>,
    acknowledged_at: Option<Instant>,
    /// Whether a ping has ever followed an acknowledgement within [`NEAR`].
    is_near: bool,
    /// Whether the client may have measured the rate of its link. Until then, any burst beats its earlier samples.
    was_blocked: bool,
}

impl BandwidthPings {
    /// Records a ping. Returns whether an earlier one is still outstanding, which the caller must then acknowledge.
    pub fn receive(&mut self, flow: SendFlow, now: Instant) -> bool {
        self.is_near |= self.acknowledged_at.is_some_and(|at| now < at + NEAR);
        self.outstanding.replace(flow.sent_bytes).is_some()
    }

    /// Returns whether the caller must acknowledge the outstanding ping now.
    pub fn take_due(&mut self, flow: SendFlow, now: impl FnOnce() -> Instant) -> bool {
        self.was_blocked |= flow.is_blocked;
        let Some(sent_before) = self.outstanding else { return false };

        let is_sample_full = flow.sent_bytes - sent_before >= SAMPLE_BYTES_MAX.min(2 * flow.window_bytes);
        let needs_true_round_trips = self.was_blocked && !self.is_near;
        let is_due = flow.is_blocked || is_sample_full || needs_true_round_trips;
        if is_due {
            self.outstanding = None;
            self.acknowledged_at = Some(now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flow(sent_kib: u64, window_kib: u64) -> SendFlow {
        SendFlow { sent_bytes: sent_kib << 10, window_bytes: window_kib << 10, is_blocked: false }
    }

    #[test]
    fn acknowledgement_waits_for_a_sample_that_enlarges_the_window() {
        for (window_kib, sample_kib) in [(64, 128), (256, 512), (4096, 2048)] {
            let mut pings = BandwidthPings::default();
            assert!(!pings.receive(flow(1, window_kib), Instant::now()));
            let due = (0..5000).filter(|kib| pings.take_due(flow(1 + kib, window_kib), Instant::now));
            assert_eq!(Vec::from_iter(due), [sample_kib]);
        }
    }

    #[test]
    fn distant_client_gets_prompt_acknowledgements_once_its_window_was_exhausted() {
        for (round_trip_ms, is_prompt) in [(1, false), (40, true)] {
            let mut pings = BandwidthPings::default();
            let start = Instant::now();
            pings.receive(flow(1, 64), start);
            assert!(pings.take_due(SendFlow { is_blocked: true, ..flow(64, 64) }, || start));

            pings.receive(flow(70, 128), start + Duration::from_millis(round_trip_ms));
            assert_eq!(pings.take_due(flow(70, 128), Instant::now), is_prompt);
        }
    }

    #[test]
    fn only_one_ping_waits() {
        let mut pings = BandwidthPings::default();
        assert_eq!([(); 3].map(|()| pings.receive(flow(1, 64), Instant::now())), [false, true, true]);
    }
}
