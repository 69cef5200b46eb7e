//! What a member hears of a peer, and what it suspects because of that.
//!
//! | suspicion | begins | ends |
//! |---|---|---|
//! | inactive | a request or a stream fails | one succeeds, or bytes arrive while both streams are open |
//! | silent | nothing arrives for [`LONG_SILENCE`] | bytes have arrived for as long, or the peer opens a stream |
//! | narrow | a large request fails, and a small one does not | a check finds otherwise, however slow the link is |

use std::collections::VecDeque;
use std::time::Duration;

use crate::{Kind, Observation};

/// A peer closes a stream that is silent for its read timeout, and can be heard again before that end has arrived here.
/// With the interval of keep-alives or of TCP's retransmissions, this silence can reach the shortest read timeout. It is
/// also enough time for the peer to open a new stream.
pub const LONG_SILENCE: Duration = Duration::from_secs(3);
/// Number of probes that tell the round trip of an idle link. A route can change.
const ROUND_TRIPS_MAX: usize = 8;
/// Number of probes after which their median is reported.
const ROUND_TRIPS_MIN: usize = 3;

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
    is_narrow: bool,
    round_trips: VecDeque<Duration>,
    /// Time until the last probe succeeded or failed.
    pub last_probe: Duration,
    /// Number of reads from the streams that were part of a long message.
    pub received_parts: u64,
}

impl Contact {
    /// Records a new stream from the peer.
    pub fn stream_opened(&mut self, incarnation: &str, now: Duration) {
        self.incarnation = incarnation.into();
        self.streams += 1;
        self.succeeded(now);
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

    /// Records that bytes have arrived on a stream.
    pub fn hear(&mut self, now: Duration) {
        if now > self.heard_at + LONG_SILENCE {
            self.doubted_until = now + LONG_SILENCE;
        }
        self.heard_at = now;
        // A request from before the streams were opened can fail late.
        if self.streams == Kind::ALL.len() {
            self.succeeded(now);
        }
    }

    pub(crate) fn observe(&self, now: Duration, reads_streams: bool) -> Observation {
        Observation {
            silence: self.silence(now),
            has_stream: self.streams > 0,
            reads_streams,
            incarnation: self.incarnation.clone(),
            round_trip: self.median_round_trip().unwrap_or_default(),
        }
    }

    /// Records that the peer was reached.
    pub fn succeeded(&mut self, now: Duration) {
        self.active_since.get_or_insert(now);
    }

    /// Records that the peer was not reached.
    pub fn failed(&mut self) {
        self.active_since = None;
    }

    /// Records the round trip of a successful probe.
    pub fn probed(&mut self, round_trip: Duration) {
        self.round_trips.truncate(ROUND_TRIPS_MAX - 1);
        self.round_trips.push_front(round_trip);
    }

    /// Returns the median of the last round trips. A single probe may have met a peer that was starting.
    pub fn round_trip(&self) -> Option<Duration> {
        self.median_round_trip().filter(|_| self.round_trips.len() >= ROUND_TRIPS_MIN)
    }

    fn median_round_trip(&self) -> Option<Duration> {
        let mut sorted = Vec::from_iter(self.round_trips.iter().copied());
        sorted.sort_unstable();
        sorted.get(sorted.len().checked_sub(1)? / 2).copied()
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
    pub(crate) fn checked(&mut self, loses_large: bool) {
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
        self.heard_at = now;
        self.doubted_until = now;
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.active_since.is_none() || self.is_narrow
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(self.streams <= Kind::ALL.len());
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
}
