//! Limits the time for which writes wait for the backup.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

/// The total wait within any [`PERIOD`]. The rest of a second is for the threads to resume the writes.
const WAIT_MAX: Duration = Duration::from_millis(950);
const PERIOD: Duration = Duration::from_secs(60);

/// The waits of the last minute. All times are those of one monotonic clock.
#[derive(Default)]
pub(crate) struct BackupWait {
    now: Duration,
    /// The start of the current wait.
    since: Option<Duration>,
    ended: VecDeque<Range<Duration>>,
}

impl BackupWait {
    /// Advances the clock.
    pub fn set_time(&mut self, now: Duration) {
        self.now = now;
        self.ended.retain(|wait| now < wait.end + PERIOD);
    }

    pub fn is_waiting(&self) -> bool {
        self.since.is_some()
    }

    /// Returns for how much longer writes may wait.
    pub fn time_left(&self) -> Duration {
        let earlier: Duration = self.ended.iter().map(|wait| wait.end - wait.start).sum();
        let current = self.now - self.since.unwrap_or(self.now);
        WAIT_MAX.saturating_sub(earlier + current)
    }

    /// Begins a wait, or continues the current one.
    pub fn begin(&mut self) {
        self.since.get_or_insert(self.now);
    }

    /// Ends the current wait, if there is one.
    pub fn end(&mut self) {
        if let Some(since) = self.since.take() {
            self.ended.push_back(since..self.now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_minute_has_more_than_a_second_of_waits() {
        const STEP: Duration = Duration::from_millis(10);
        // The backup is behind for `behind` steps out of `cycle`.
        for (behind, cycle) in [(1, 1), (1, 2), (30, 700), (80, 5900)] {
            let mut wait = BackupWait::default();
            let waited = Vec::from_iter((0..30_000).map(|step| {
                wait.set_time(STEP * step);
                if step % cycle < behind && !wait.time_left().is_zero() {
                    wait.begin();
                } else {
                    wait.end();
                }
                u32::from(wait.is_waiting())
            }));

            let minutes = waited.windows(6000).step_by(10).map(|minute| STEP * minute.iter().sum::<u32>());
            assert_eq!(minutes.max(), Some(WAIT_MAX), "{behind} of {cycle}");
            assert!(waited[24_000..].contains(&1), "the time is not renewed");
        }
    }
}
