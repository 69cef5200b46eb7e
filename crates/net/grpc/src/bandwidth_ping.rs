//! Decides when to acknowledge the ping with which gRPC for Go sizes its flow-control windows.
//!
//! The client sends this ping after any data, unless one is outstanding. The data until the acknowledgement is its
//! *sample*. It sets its windows to twice the sample, but only if no earlier sample has arrived at a higher rate.
//!
//! Prompt acknowledgements therefore cost two packets for each response. They also keep the windows small: a rate that
//! was measured while the client was idle is out of reach once the client is busy, and its watches then get one window
//! for each of its slow round trips. So the acknowledgement waits until it enlarges the windows, or until one is
//! exhausted.

use std::time::Duration;

use http2::SendFlow;
use tokio::time::Instant;

/// Windows grow to twice this size without being exhausted.
const SAMPLE_BYTES_MAX: u64 = 2 << 20;
/// The longest round trip of a client whose acknowledgements are delayed. A late acknowledgement distorts the client's
/// next ten samples or so, during which the windows may not grow for a long response. Clients with a longer round trip
/// would notice that, and get prompt acknowledgements.
const NEAR: Duration = Duration::from_millis(10);
/// Like [`NEAR`], for a client that has had long responses.
const NEAR_AFTER_BLOCKING: Duration = Duration::from_millis(2);

/// The bandwidth pings of a connection.
#[derive(Default)]
pub struct BandwidthPings {
    is_outstanding: bool,
    /// The bytes that had been sent at the last acknowledgement, where the client's sample begins.
    sample_start: u64,
    /// When the first data of the sample was sent, which causes the ping.
    first_data_at: Option<Instant>,
    /// A busy client answers late, so only its shortest round trip shows its distance.
    shortest_round_trip: Option<Duration>,
    was_blocked: bool,
}

impl BandwidthPings {
    /// Records a ping. Returns whether an earlier one is still outstanding, which the caller must then acknowledge.
    pub fn receive(&mut self, now: Instant) -> bool {
        let round_trip = self.first_data_at.map(|at| now - at);
        self.shortest_round_trip = round_trip.into_iter().chain(self.shortest_round_trip).min();
        std::mem::replace(&mut self.is_outstanding, true)
    }

    /// Returns whether the caller must acknowledge the outstanding ping now. Must be called before each write.
    pub fn take_due(&mut self, flow: SendFlow, now: impl FnOnce() -> Instant) -> bool {
        let sample_bytes = flow.sent_bytes - self.sample_start;
        if sample_bytes > 0 {
            self.first_data_at.get_or_insert_with(now);
        }
        self.was_blocked |= flow.is_blocked;
        if !self.is_outstanding {
            return false;
        }

        let is_sample_full = sample_bytes >= SAMPLE_BYTES_MAX.min(2 * flow.window_bytes);
        let near = if self.was_blocked { NEAR_AFTER_BLOCKING } else { NEAR };
        let is_distant = self.shortest_round_trip.is_some_and(|time| time > near);
        let is_due = flow.is_blocked || is_sample_full || is_distant;
        if is_due {
            self.is_outstanding = false;
            self.sample_start = flow.sent_bytes;
            self.first_data_at = None;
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
            assert!(!pings.receive(Instant::now()));
            let due = (0..5000).filter(|kib| pings.take_due(flow(*kib, window_kib), Instant::now));
            assert_eq!(Vec::from_iter(due), [sample_kib]);
        }
    }

    #[test]
    fn distant_client_gets_prompt_acknowledgements() {
        for (round_trip_ms, is_blocked, is_prompt) in
            [(1, true, false), (4, false, false), (4, true, true), (40, false, true)]
        {
            let mut pings = BandwidthPings::default();
            let start = Instant::now();
            assert!(!pings.take_due(SendFlow { is_blocked, ..flow(64, 64) }, || start));

            pings.receive(start + Duration::from_millis(round_trip_ms));
            assert_eq!(pings.take_due(flow(70, 64), Instant::now), is_prompt);
        }
    }

    #[test]
    fn only_one_ping_waits() {
        let mut pings = BandwidthPings::default();
        assert_eq!([(); 3].map(|()| pings.receive(Instant::now())), [false, true, true]);
    }
}
