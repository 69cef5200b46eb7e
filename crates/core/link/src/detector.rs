//! Decides whether the leader is gone, so that its followers need not wait for the election timeout (docs/consensus.md).
//!
//! # The model
//! A leader can fail in three ways, and a follower can tell them apart by what the leader's kernel does:
//!
//! | the leader | its streams | a TCP handshake | the follower |
//! |---|---|---|---|
//! | has ended | are closed | is refused | elects at once: [`Evidence::RefusedPort`] |
//! | has lost its machine or network | are silent | gets no answer | elects early: [`Evidence::SilentHost`] |
//! | is paused or overloaded | are silent | completes | waits for the election timeout |
//!
//! A proxy that restarts looks like the first row, and a frozen virtual machine like the second. False evidence is safe,
//! because it only decides when an ordinary pre-vote starts. It costs nothing unless a quorum has it, since no other
//! voter then grants that pre-vote. So a blip at one follower is no reason to distrust anything.
//!
//! An election was *needless* if the same process of the old leader returns within the election timeout and stays, since
//! nobody would have campaigned without the evidence. That kind of evidence then counts for nothing during a pause.
//!
//! The caller supplies the clock and makes the handshakes. Times count from any fixed moment.

use std::time::Duration;

/// The leader's host is dialed after this part of the election timeout without a byte. That leaves time for the
/// handshakes and the election, and still gives an answer three times as fast as the timeout.
const SILENCE_PER_TIMEOUT: u32 = 4;
/// The silence also lasts this many heartbeat intervals, so that one lost heartbeat and a late one cause no dial.
const SILENT_HEARTBEATS: f64 = 2.5;
/// A handshake gets this part of the election timeout. A kernel answers in far less, whatever its processes do.
const HANDSHAKE_PER_TIMEOUT: u32 = 10;
/// On a long link, it gets this many usual round trips instead.
const HANDSHAKE_ROUND_TRIPS: u32 = 4;
/// Number of handshakes that must all fail, so that one lost packet proves nothing.
const HANDSHAKES: u32 = 3;
/// The handshakes begin this part of their time apart. The last one still has three round trips.
const SPACING_PER_HANDSHAKE_TIME: u32 = 8;
/// A member that wakes this part of the election timeout late was paused itself, and may have missed packets. That is
/// half the time of a handshake.
const LATENESS_PER_TIMEOUT: u32 = 20;

/// The pause after one needless election. A single brief outage should not slow the next failover for long.
pub const FIRST_PAUSE: Duration = Duration::from_mins(10);
/// Each further needless election doubles the pause, up to this.
const PAUSE_MAX: Duration = Duration::from_hours(24);
/// Each such time without a pause halves the next one.
const PAUSE_HALF_LIFE: Duration = Duration::from_hours(1);

/// Why the leader seems to be gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Evidence {
    /// It has closed its streams, and its host refuses connections.
    RefusedPort,
    /// It has fallen silent, and its host completes no TCP handshake.
    SilentHost,
}

/// What the [`Link`](crate::Link) to the leader shows now.
#[derive(Clone, Default, Debug)]
pub struct Observation {
    /// The time since bytes last arrived.
    pub silence: Duration,
    /// Whether a stream from the leader is open. Without one, silence means nothing.
    pub has_stream: bool,
    /// Whether it still reads both streams of this member. A proxy before its listener does not carry those.
    pub reads_streams: bool,
    /// A text that changes at each start of the leader. Empty for Go etcd.
    pub incarnation: String,
    /// The median of the recent round trips. The longest may have met a blip, and would delay elections for a minute.
    pub round_trip: Duration,
}

/// What a follower does about a leader that may be silent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Watch {
    /// Calls [`Detector::watch`] again after this time.
    Wait(Duration),
    /// Dials the leader's host. If nothing answers, it calls [`Detector::judge_silence`].
    Knock(Knock),
}

/// Handshakes with the leader's host. One that is completed or refused counts as an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Knock {
    /// The time for all handshakes.
    pub timeout: Duration,
}

impl Knock {
    /// Returns the times after which the handshakes begin.
    pub fn delays(self) -> impl Iterator<Item = Duration> {
        (0..HANDSHAKES).map(move |nth| self.timeout / SPACING_PER_HANDSHAKE_TIME * nth)
    }

    /// Returns whether a handshake that begins only after `elapsed` proves nothing, because it has less than a round
    /// trip and a half. That counts as an answer.
    pub fn is_too_late(self, elapsed: Duration) -> bool {
        elapsed + self.timeout / HANDSHAKE_ROUND_TRIPS * 3 / 2 > self.timeout
    }
}

/// Evidence that has started an election, until [`Detector::review`] has seen its result.
#[derive(Clone, Debug)]
pub struct Suspicion {
    /// Its kind.
    pub evidence: Evidence,
    raised_at: Duration,
    /// The time at which the earliest ordinary election would begin.
    timeout_at: Duration,
    incarnation: String,
    has_returned: bool,
}

/// The state of a [`Suspicion`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Review {
    /// No election has begun, so the voters go on taking turns.
    Campaign,
    /// Only the result is open.
    Wait,
    /// The leader is gone, or nobody was elected.
    Over,
    /// The election was needless. This kind of evidence is ignored for this time.
    Needless(Duration),
}

#[derive(Clone, Copy, Default, Debug)]
struct Pause {
    end: Duration,
    length: Duration,
}

/// The failure detector of one member. False evidence comes from the network, so a pause concerns all leaders.
#[derive(Clone, Debug)]
pub struct Detector {
    election_timeout: Duration,
    /// Silence of the leader after which its host is dialed.
    patience: Duration,
    first_pause: Duration,
    /// By the kind of [`Evidence`].
    pauses: [Pause; 2],
}

impl Detector {
    /// `first_pause` is [`FIRST_PAUSE`], except in a simulation.
    pub fn new(heartbeat_interval: Duration, election_timeout: Duration, first_pause: Duration) -> Detector {
        let patience =
            (election_timeout / SILENCE_PER_TIMEOUT).max(heartbeat_interval.mul_f64(SILENT_HEARTBEATS));
        Detector { election_timeout, patience, first_pause, pauses: Default::default() }
    }

    /// Returns the interval at which a member without a silent leader calls [`Detector::watch`].
    pub fn patience(&self) -> Duration {
        self.patience
    }

    /// Returns for how long this kind of evidence is still ignored.
    pub fn pause_left(&self, now: Duration, evidence: Evidence) -> Duration {
        self.pauses[evidence as usize].end.saturating_sub(now)
    }

    /// Decides whether to dial the leader's host. This call is `lateness` after its time.
    pub fn watch(&self, now: Duration, lateness: Duration, leader: &Observation) -> Watch {
        // The writes that a Go leader loses cannot be repeated, so a needless election would fail them.
        let is_watched = leader.has_stream && !leader.incarnation.is_empty();
        if !is_watched || self.was_paused(lateness) || !self.trusts(now, Evidence::SilentHost) {
            return Watch::Wait(self.patience);
        }
        if leader.silence < self.patience {
            return Watch::Wait(self.patience - leader.silence);
        }

        let on_long_link = leader.round_trip * HANDSHAKE_ROUND_TRIPS;
        Watch::Knock(Knock { timeout: (self.election_timeout / HANDSHAKE_PER_TIMEOUT).max(on_long_link) })
    }

    /// Judges a `knock` that has got no answer, and has ended after `elapsed`.
    pub fn judge_silence(
        &self,
        now: Duration,
        knock: Knock,
        elapsed: Duration,
        leader: &Observation,
    ) -> Option<Suspicion> {
        let was_heard = leader.silence < elapsed + self.patience;
        if was_heard || self.was_paused(elapsed.saturating_sub(knock.timeout)) {
            return None;
        }
        self.suspect(now, Evidence::SilentHost, leader)
    }

    /// Judges a leader whose host has refused connections at all its URLs.
    pub fn judge_refusal(&self, now: Duration, leader: &Observation) -> Option<Suspicion> {
        if leader.has_stream || leader.reads_streams {
            return None;
        }
        self.suspect(now, Evidence::RefusedPort, leader)
    }

    /// Follows a suspicion. The caller repeats this for each turn of the election.
    pub fn review(
        &mut self,
        now: Duration,
        suspicion: &mut Suspicion,
        has_term_changed: bool,
        leader: &Observation,
    ) -> Review {
        let is_same_process = !leader.incarnation.is_empty() && leader.incarnation == suspicion.incarnation;
        let is_connected = is_same_process && leader.has_stream;
        let is_heard = suspicion.raised_at + leader.silence < now;

        suspicion.has_returned |= is_connected && is_heard && now <= suspicion.timeout_at;

        // The evidence has elected nobody. A later election has another cause.
        if suspicion.has_returned && !has_term_changed {
            return Review::Over;
        }
        if now < suspicion.raised_at + self.election_timeout {
            return if has_term_changed { Review::Wait } else { Review::Campaign };
        }
        // The kernel of a killed leader may still deliver its queued bytes, but then closes the stream.
        if suspicion.has_returned && is_connected {
            return self.pause(now, suspicion.evidence);
        }
        Review::Over
    }

    fn suspect(&self, now: Duration, evidence: Evidence, leader: &Observation) -> Option<Suspicion> {
        self.trusts(now, evidence).then(|| Suspicion {
            evidence,
            raised_at: now,
            timeout_at: (now + self.election_timeout).saturating_sub(leader.silence),
            incarnation: leader.incarnation.clone(),
            has_returned: false,
        })
    }

    fn pause(&mut self, now: Duration, evidence: Evidence) -> Review {
        let last = &mut self.pauses[evidence as usize];
        // Another suspicion has already counted this election.
        let Some(quiet) = now.checked_sub(last.end) else { return Review::Over };

        let halvings = u32::try_from(quiet.as_secs() / PAUSE_HALF_LIFE.as_secs()).unwrap_or(u32::MAX);
        let remembered = last.length / 2_u32.saturating_pow(halvings);
        let length = (2 * remembered).clamp(self.first_pause, PAUSE_MAX);
        *last = Pause { end: now + length, length };
        Review::Needless(length)
    }

    fn trusts(&self, now: Duration, evidence: Evidence) -> bool {
        self.pause_left(now, evidence).is_zero()
    }

    fn was_paused(&self, lateness: Duration) -> bool {
        lateness > self.election_timeout / LATENESS_PER_TIMEOUT
    }
}

#[cfg(test)]
mod tests;
