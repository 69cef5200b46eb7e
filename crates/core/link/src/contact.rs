//! What a member hears of a peer, and what it suspects because of that.
//!
//! | suspicion | begins | ends |
//! |---|---|---|
//! | inactive | a request or a stream fails | one succeeds, or bytes arrive while both streams are open |
//! | silent | nothing arrives for [`LONG_SILENCE`] | bytes have arrived for as long, or the peer opens a stream |
//! | down | its host refuses connections | a stream from it is open |
//! | lost | nothing arrives, and its host completes no handshake | bytes arrive |
//! | narrow | a large request fails, and a small one does not | a check finds otherwise, however slow the link is |

use std::collections::VecDeque;
use std::time::Duration;

use crate::Kind;

/// A peer closes a stream that is silent for its read timeout, and can be heard again before that end has arrived here.
/// With the interval of keep-alives or of TCP's retransmissions, this silence can reach the shortest read timeout. It is
/// also enough time for the peer to open a new stream.
pub const LONG_SILENCE: Duration = Duration::from_secs(3);
/// Number of probes that tell the round trip of an idle link. A route can change.
const ROUND_TRIPS_MAX: usize = 8;

/// Why there is no stream from a peer.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[allow(missing_docs)]
pub enum Problem {
    #[default]
    Unreachable,
    Refused,
    Certificate,
    Rejected,
}

impl Problem {
    /// Returns the word on the health page.
    pub fn name(self) -> &'static str {
        match self {
            Problem::Unreachable => "unreachable",
            Problem::Refused => "refused",
            Problem::Certificate => "certificate",
            Problem::Rejected => "rejected",
        }
    }
}

/// What a new stream has shown to be false, because it comes from the process that was suspected.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[allow(missing_docs)]
pub struct Refuted {
    pub down: bool,
    pub lost: bool,
}

/// The incoming half of a [`crate::Link`].
#[derive(Default)]
pub struct Contact {
    /// Number of open streams from the peer.
    streams: usize,
    last_problem: Problem,
    active_since: Option<Duration>,
    heard_at: Duration,
    doubted_until: Duration,
    /// Changes at each start of the peer. Empty for Go etcd.
    incarnation: String,
    is_reported_down: bool,
    is_reported_lost: bool,
    is_narrow: bool,
    round_trips: VecDeque<Duration>,
    /// Time until the last probe succeeded or failed.
    pub last_probe: Duration,
    /// Number of reads from the streams that were part of a long message.
    pub received_parts: u64,
}

impl Contact {
    /// Records a new stream from the peer.
    pub fn stream_opened(&mut self, incarnation: &str, now: Duration) -> Refuted {
        let is_same = self.is_balsa() && self.incarnation == incarnation;
        let down = std::mem::take(&mut self.is_reported_down) && is_same;
        let lost = std::mem::take(&mut self.is_reported_lost) && is_same;
        self.incarnation = incarnation.into();
        self.streams += 1;
        self.succeeded(now);
        Refuted { down, lost }
    }

    /// Records the end of a stream from the peer. Returns whether it was the last one.
    pub fn stream_closed(&mut self) -> bool {
        self.streams -= 1;
        self.streams == 0
    }

    /// Records why a stream has ended, or could not be opened.
    pub fn stream_failed(&mut self, problem: Problem) {
        self.last_problem = problem;
        self.failed();
    }

    /// Records that bytes have arrived on a stream. Returns whether the peer was reported as lost.
    pub fn hear(&mut self, now: Duration) -> bool {
        if now > self.heard_at + LONG_SILENCE {
            self.doubted_until = now + LONG_SILENCE;
        }
        self.heard_at = now;
        // A request from before the streams were opened can fail late.
        if self.streams == Kind::ALL.len() {
            self.succeeded(now);
        }
        std::mem::take(&mut self.is_reported_lost)
    }

    /// Returns for how long a peer has been silent whose host may be lost. Without a stream, silence means nothing.
    pub fn suspect_silence(&self, now: Duration) -> Option<Duration> {
        (self.streams > 0 && !self.is_reported_lost).then(|| self.silence(now))
    }

    /// Returns how long to wait for a TCP handshake before the host counts as lost.
    pub fn handshake_timeout(&self, election_timeout: Duration) -> Duration {
        let longest = self.round_trips.iter().max().copied().unwrap_or_default();
        (election_timeout / 10).max(longest * 4)
    }

    /// Records that the host has completed no handshake since `dialed_at`. Returns false if bytes have arrived meanwhile.
    pub fn report_lost(&mut self, dialed_at: Duration) -> bool {
        self.is_reported_lost = self.heard_at < dialed_at;
        self.is_reported_lost
    }

    /// Records that the peer was reached.
    pub fn succeeded(&mut self, now: Duration) {
        self.active_since.get_or_insert(now);
    }

    /// Records that the peer was not reached.
    pub fn failed(&mut self) {
        self.active_since = None;
    }

    /// Records that the host of the peer refuses connections. Returns false if a new stream refutes that.
    pub(crate) fn report_down(&mut self) -> bool {
        self.is_reported_down = self.streams == 0;
        self.is_reported_down
    }

    /// Records the round trip of a successful probe.
    pub fn probed(&mut self, round_trip: Duration) {
        self.round_trips.truncate(ROUND_TRIPS_MAX - 1);
        self.round_trips.push_front(round_trip);
    }

    /// Returns the median of the last round trips. A single probe may have met a peer that was starting.
    pub fn round_trip(&self) -> Option<Duration> {
        let mut sorted = Vec::from_iter(self.round_trips.iter().copied());
        sorted.sort_unstable();
        (sorted.len() >= 3).then(|| sorted[(sorted.len() - 1) / 2])
    }

    /// Returns the time within which an idle link answers a small request.
    pub fn idle_time(&self, election_timeout: Duration) -> Duration {
        election_timeout / 10 + self.round_trips.iter().min().copied().unwrap_or_default() * 3
    }

    /// Returns whether to try a large request after a small one `took` this long. A link that loses large packets is idle,
    /// and a slow one may be full. But only a large request can clear the link.
    pub fn tries_large(&self, took: Duration, election_timeout: Duration) -> bool {
        self.is_narrow || took <= self.idle_time(election_timeout)
    }

    /// Records whether only small requests reach the peer.
    pub fn checked(&mut self, loses_large: bool) {
        self.is_narrow = loses_large;
    }

    /// Returns since when the peer has been reachable.
    pub fn active_since(&self) -> Option<Duration> {
        self.active_since
    }

    /// Returns the reason if there is no stream from the peer.
    pub fn problem(&self) -> Option<Problem> {
        (self.streams == 0).then_some(self.last_problem)
    }

    /// Returns the time since bytes last arrived.
    pub fn silence(&self, now: Duration) -> Duration {
        now.saturating_sub(self.heard_at)
    }

    /// Returns whether a stream is open, and comes from Go etcd.
    pub fn is_go(&self) -> bool {
        self.streams > 0 && !self.is_balsa()
    }

    pub(crate) fn is_balsa(&self) -> bool {
        !self.incarnation.is_empty()
    }

    /// Returns whether a long silence lasts, or has just ended. Without a stream from the peer, silence means nothing.
    pub(crate) fn was_silent(&self, now: Duration) -> bool {
        self.streams > 0 && (self.silence(now) > LONG_SILENCE || now < self.doubted_until)
    }

    pub(crate) fn end_silence(&mut self, now: Duration) {
        (self.heard_at, self.doubted_until) = (now, now);
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.active_since.is_none() || self.is_reported_down || self.is_narrow
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(self.streams <= Kind::ALL.len());
        assert!(self.streams == 0 || !self.is_reported_down, "a peer that is heard is not down");
        assert!(self.doubted_until <= self.heard_at + LONG_SILENCE, "doubt outlasts a silence only briefly");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubt_begins_in_a_long_silence_and_outlasts_it() {
        let mut contact = Contact::default();
        contact.stream_opened("", Duration::ZERO);
        for (second, expected) in [(2, false), (4, false), (8, true), (10, true), (12, false)] {
            let now = Duration::from_secs(second);
            assert_eq!(contact.was_silent(now), expected, "before {second}");
            contact.hear(now);
            assert_eq!(contact.was_silent(now), expected, "after {second}");
        }
    }

    #[test]
    fn only_the_same_process_of_balsa_refutes_that_it_was_down() {
        for (before, after, expected) in [("1", "1", true), ("1", "2", false), ("", "", false)] {
            let mut contact = Contact::default();
            contact.stream_opened(before, Duration::ZERO);
            assert!(contact.stream_closed() && contact.report_down());
            assert_eq!(contact.stream_opened(after, Duration::ZERO), Refuted { down: expected, lost: false });
        }
    }

    #[test]
    fn host_is_lost_once_and_only_if_nothing_arrives_during_the_handshake() {
        let ms = Duration::from_millis;
        let mut contact = Contact::default();
        assert_eq!(contact.suspect_silence(ms(300)), None, "without a stream");
        contact.stream_opened("1", ms(0));
        contact.hear(ms(310));
        assert!(!contact.report_lost(ms(300)));

        assert_eq!(contact.suspect_silence(ms(600)), Some(ms(290)));
        assert!(contact.report_lost(ms(600)));
        assert_eq!(contact.suspect_silence(ms(900)), None);
        assert_eq!([contact.hear(ms(900)), contact.hear(ms(901))], [true, false]);

        assert!(contact.report_lost(ms(1200)) && contact.stream_closed());
        assert_eq!(contact.stream_opened("2", ms(9000)), Refuted::default(), "the machine has restarted");
    }

    #[test]
    fn handshake_gets_a_tenth_of_the_election_timeout_or_four_round_trips() {
        let ms = Duration::from_millis;
        let mut contact = Contact::default();
        contact.probed(ms(1));
        assert_eq!(contact.handshake_timeout(ms(2000)), ms(200));
        [150, 140].into_iter().for_each(|round_trip| contact.probed(ms(round_trip)));
        assert_eq!(contact.handshake_timeout(ms(2000)), ms(600));
    }
}
