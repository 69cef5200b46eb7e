//! Sampling of equal log lines, so that they do not fill the disk. In each second, the first 100 lines with the same
//! level and message are written, then every 100th.
use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use super::Level;

const FIRST: u64 = 100;
const THEN_EVERY: u64 = 100;
const SLOTS: usize = 1024;
/// Number of values of [`Level`].
const LEVELS: usize = Level::Fatal as usize + 1;

/// Counters by level and the hash of the message. As in zap, different messages of a level can have the same counter.
pub(super) struct Sampler {
    levels: [[Slot; SLOTS]; LEVELS],
}

struct Slot {
    second: AtomicU64,
    count: AtomicU64,
}

impl Sampler {
    pub(super) const fn new() -> Sampler {
        Sampler {
            levels: [const { [const { Slot { second: AtomicU64::new(0), count: AtomicU64::new(0) } }; SLOTS] };
                LEVELS],
        }
    }

    /// Counts a line, and returns whether it must be written.
    pub(super) fn admits(&self, level: Level, message: &str, now: SystemTime) -> bool {
        let mut hash = std::hash::DefaultHasher::new();
        message.hash(&mut hash);
        let slot = &self.levels[level as usize][usize::try_from(hash.finish() % SLOTS as u64).unwrap_or(0)];

        let second = now.duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs());
        if slot.second.swap(second, Ordering::Relaxed) != second {
            slot.count.store(0, Ordering::Relaxed);
        }
        let count = slot.count.fetch_add(1, Ordering::Relaxed) + 1;
        count <= FIRST || (count - FIRST).is_multiple_of(THEN_EVERY)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn first_hundred_equal_lines_and_then_every_hundredth_are_written_each_second() {
        let sampler = Sampler::new();
        let admitted = |message: &str, now, n: usize| {
            (0..n).filter(|_| sampler.admits(Level::Warn, message, now)).count()
        };
        let now = UNIX_EPOCH + Duration::from_secs(5);
        assert_eq!(admitted("again", now, 1000), 109);
        assert_eq!(admitted("other", now, 1), 1);
        assert_eq!(admitted("again", now + Duration::from_secs(1), 100), 100);
    }
}
