//! Automatic compaction: decides when the leader compacts, and up to which revision.

use std::collections::VecDeque;

/// Interval of compactions that retain a number of revisions.
const REVISIONS_INTERVAL_MS: u64 = 5 * 60 * 1000;
/// Longest interval of compactions that retain the revisions of a period.
const PERIOD_INTERVAL_MAX_MS: u64 = 3600 * 1000;
/// Number of times that the current revision is recorded between two compactions that retain a period.
const SAMPLES_PER_INTERVAL: u64 = 10;

/// The revisions to retain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RetainedRevisions {
    /// All revisions of this period in milliseconds.
    Period(u64),
    /// This number of revisions.
    Count(i64),
}

/// Decides when the leader compacts. Runs on every member, so that a new leader knows the revisions of the period.
pub struct AutoCompaction {
    retain: RetainedRevisions,
    /// Revisions recorded by the latest calls of [`AutoCompaction::due_revision`], oldest first.
    samples: VecDeque<i64>,
    /// Revision of the last compaction.
    compacted: i64,
    /// Earliest time of the next compaction.
    next_ms: u64,
}

impl AutoCompaction {
    /// Starts at the current revision.
    pub fn new(retain: RetainedRevisions, now_ms: u64, revision: i64) -> AutoCompaction {
        let next_ms = match retain {
            RetainedRevisions::Period(period_ms) => now_ms.saturating_add(period_ms),
            RetainedRevisions::Count(_) => now_ms,
        };
        AutoCompaction { retain, samples: VecDeque::from([revision]), compacted: 0, next_ms }
    }

    /// Returns the interval at which [`AutoCompaction::due_revision`] must be called.
    pub fn interval_ms(&self) -> u64 {
        match self.retain {
            RetainedRevisions::Period(_) => (self.pause_ms() / SAMPLES_PER_INTERVAL).max(1),
            RetainedRevisions::Count(_) => REVISIONS_INTERVAL_MS,
        }
    }

    /// Returns the time between two compactions.
    fn pause_ms(&self) -> u64 {
        match self.retain {
            RetainedRevisions::Period(period_ms) => period_ms.min(PERIOD_INTERVAL_MAX_MS),
            RetainedRevisions::Count(_) => 0,
        }
    }

    /// Records the current revision. Returns the revision up to which this member must compact now, if it leads.
    pub fn due_revision(&mut self, now_ms: u64, revision: i64, is_leader: bool) -> Option<i64> {
        let to = match self.retain {
            RetainedRevisions::Period(period_ms) => {
                let oldest = self.samples.front().copied();
                self.samples.push_back(revision);
                if self.samples.len() as u64 > period_ms / self.interval_ms() + 1 {
                    self.samples.pop_front();
                }
                oldest?
            }
            RetainedRevisions::Count(count) => revision.saturating_sub(count),
        };
        (is_leader && now_ms >= self.next_ms && to > 0 && to != self.compacted).then_some(to)
    }

    /// Records a successful compaction. A failed one is repeated at the next call of [`AutoCompaction::due_revision`].
    pub fn record_compaction(&mut self, now_ms: u64, revision: i64) {
        self.compacted = revision;
        self.next_ms = now_ms.saturating_add(self.pause_ms());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_revisions_is_retained() {
        let mut compactor = AutoCompaction::new(RetainedRevisions::Count(3), 0, 1);
        assert_eq!(compactor.interval_ms(), 300_000);
        assert_eq!(compactor.due_revision(1, 3, true), None, "no revision is that old");
        assert_eq!(compactor.due_revision(2, 10, false), None, "not the leader");
        assert_eq!(compactor.due_revision(3, 10, true), Some(7));
        assert_eq!(compactor.due_revision(4, 10, true), Some(7), "the first attempt has failed");
        compactor.record_compaction(5, 7);
        assert_eq!(compactor.due_revision(6, 10, true), None, "nothing was written since");
        assert_eq!(compactor.due_revision(7, 11, true), Some(8));
    }

    #[test]
    fn revisions_of_the_period_are_retained() {
        const HOUR_MS: u64 = 3_600_000;
        for (period_ms, interval_ms) in [(1000, 100), (5 * HOUR_MS, HOUR_MS / 10)] {
            let mut compactor = AutoCompaction::new(RetainedRevisions::Period(period_ms), 0, 0);
            assert_eq!(compactor.interval_ms(), interval_ms);
            let mut last_ms = None;
            for now_ms in (interval_ms..4 * period_ms).step_by(interval_ms as usize) {
                // The revision is the time.
                let Some(to) = compactor.due_revision(now_ms, now_ms as i64, true) else { continue };
                let age_ms = now_ms - to as u64;
                assert!(
                    (period_ms..=period_ms + 2 * interval_ms).contains(&age_ms),
                    "{age_ms} of {period_ms}"
                );
                assert!(last_ms.is_none_or(|last_ms| now_ms - last_ms >= period_ms.min(HOUR_MS)));
                last_ms = Some(now_ms);
                compactor.record_compaction(now_ms, to);
            }
            assert!(last_ms > Some(2 * period_ms));
        }
    }
}
