//! Tells when a peer may have given up the stream on which it gets messages.
//!
//! A peer closes a stream that is silent for its read timeout. After a cut of the link or a pause of this process, it
//! can be heard again before that end has arrived here. Raft repeats what is lost in such a stream, except proposals.

use std::time::{Duration, Instant};

/// With the interval of keep-alives or of TCP's retransmissions, this silence can reach the shortest read timeout. It is
/// also enough time for the peer to open a new stream.
const LONG: Duration = Duration::from_secs(3);

pub(super) struct Silence {
    heard_at: Instant,
    doubted_until: Instant,
    /// When the idle connections to the peer were last replaced.
    pub(super) reconnected_at: Option<Instant>,
}

impl Silence {
    /// Starts without doubt, as for a stream that the peer has just opened.
    pub(super) fn new(now: Instant) -> Silence {
        Silence { heard_at: now, doubted_until: now, reconnected_at: None }
    }

    /// Records that bytes have arrived from the peer.
    pub(super) fn hear(&mut self, now: Instant) {
        if now > std::mem::replace(&mut self.heard_at, now) + LONG {
            self.doubted_until = now + LONG;
        }
    }

    /// Returns the time since bytes last arrived from the peer.
    pub(super) fn length(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.heard_at)
    }

    /// Returns whether the idle connections are too new to have gone through a long silence.
    pub(super) fn has_reconnected(&self, now: Instant) -> bool {
        self.reconnected_at.is_some_and(|at| now < at + LONG)
    }

    /// Returns whether a long silence lasts, or has just ended.
    pub(super) fn casts_doubt(&self, now: Instant) -> bool {
        now > self.heard_at + LONG || now < self.doubted_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubt_begins_in_a_long_silence_and_outlasts_it() {
        let start = Instant::now();
        let mut silence = Silence::new(start);
        for (second, expected) in [(2, false), (4, false), (8, true), (10, true), (12, false)] {
            let now = start + Duration::from_secs(second);
            assert_eq!(silence.casts_doubt(now), expected, "before {second}");
            silence.hear(now);
            assert_eq!(silence.casts_doubt(now), expected, "after {second}");
        }
    }
}
