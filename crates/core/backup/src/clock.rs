//! Time in a timeline, given that the wall clock of any member may be wrong.
//!
//! Retention uses only the time that writers have counted on their steady clocks. A restore to a time needs the wall
//! clock, so writers note where it jumped, and readers then look at all marks.

use prost::Message;

use crate::{Mark, Span};

/// Smaller steps are the usual differences between the clocks of members.
pub const SKEW_MAX_MS: u64 = 1000;
/// Beyond this number, the oldest doubts are merged.
const DOUBTS_MAX: usize = 8;

/// The time of a timeline, as of one log object.
#[derive(Clone, PartialEq, Message)]
pub struct Clock {
    /// The difference between two objects is at most the real time between them.
    #[prost(uint64, tag = "1")]
    pub elapsed_ms: u64,
    #[prost(message, repeated, tag = "2")]
    doubts: Vec<Doubt>,
    /// The newest timeline of another history that has begun while the cluster of this one was running, or 0.
    #[prost(uint64, tag = "3")]
    pub outlived: u64,
}

/// The marks up to log object `number` may be wrong between two Unix times.
#[derive(Clone, Copy, PartialEq, Message)]
struct Doubt {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(uint64, tag = "2")]
    low_ms: u64,
    #[prost(uint64, tag = "3")]
    high_ms: u64,
}

/// The Unix times between which a wall clock has jumped, in either direction.
#[derive(Clone, Copy)]
pub struct Jump {
    low_ms: u64,
    high_ms: u64,
}

impl Jump {
    pub(crate) fn between(from_ms: u64, to_ms: u64) -> Option<Jump> {
        (from_ms.abs_diff(to_ms) > SKEW_MAX_MS)
            .then(|| Jump { low_ms: from_ms.min(to_ms), high_ms: from_ms.max(to_ms) })
    }

    pub(crate) fn merge(self, other: Jump) -> Jump {
        Jump { low_ms: self.low_ms.min(other.low_ms), high_ms: self.high_ms.max(other.high_ms) }
    }
}

impl Span {
    fn doubts(&self, time_ms: u64) -> impl Iterator<Item = &Doubt> {
        let doubts = self.clock.doubts.iter().filter(|doubt| doubt.number >= self.bases[0].after.number);
        doubts.filter(move |doubt| (doubt.low_ms..=doubt.high_ms).contains(&time_ms))
    }

    /// Returns whether the marks near a time may be out of order.
    pub fn may_have_jump_near(&self, time_ms: u64) -> bool {
        self.doubts(time_ms).next().is_some()
    }

    /// Returns whether a clock is known to have jumped near a time.
    pub fn has_jump_near(&self, time_ms: u64) -> bool {
        self.doubts(time_ms).any(|doubt| doubt.high_ms < u64::MAX)
    }
}

impl Clock {
    /// Returns the clock for a log object that has none.
    pub fn unknown(number: u64) -> Clock {
        Clock { doubts: vec![Doubt { number, low_ms: 0, high_ms: u64::MAX }], ..Clock::default() }
    }

    /// Notes the marks of log object `number`, and a jump that its writer has seen. Returns the size of all jumps.
    pub fn note(&mut self, number: u64, before: Mark, marks: &[Mark], jump: Option<Jump>) -> Option<u64> {
        let steps = [&before]
            .into_iter()
            .chain(marks)
            .zip(marks)
            .filter_map(|(before, after)| step_back(*before, *after));
        let Jump { low_ms, high_ms } = steps.chain(jump).reduce(Jump::merge)?;
        // One of the two times is wrong, and so are the marks next to it.
        let size_ms = high_ms - low_ms;
        self.doubts.push(Doubt {
            number,
            low_ms: low_ms.saturating_sub(size_ms),
            high_ms: high_ms.saturating_add(size_ms),
        });

        while self.doubts.len() > DOUBTS_MAX {
            let oldest = self.doubts.remove(0);
            let next = &mut self.doubts[0];
            next.low_ms = next.low_ms.min(oldest.low_ms);
            next.high_ms = next.high_ms.max(oldest.high_ms);
        }
        Some(size_ms)
    }
}

/// Returns the jump between two marks, if the time has gone back.
pub fn step_back(before: Mark, after: Mark) -> Option<Jump> {
    Jump::between(before.time_ms, after.time_ms.min(before.time_ms))
}
