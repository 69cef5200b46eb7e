//! Decides how the apply thread divides its time between entries and the steps of compactions.
//!
//! The thread alternates between a *round*, which executes the queued jobs, and a *turn* for compactions. A turn normally
//! has one step. A member under full load has few and long rounds, so overdue compactions get as much time as the
//! entries. While entries are [deferred](crate::DeferredJobs), they get all of it.
//!
//! While CPU time is short, a compaction [gives way](CompactionPace::give_way) to watches and their clients.

use std::time::Duration;

use store::Store;

use crate::Compaction;

/// Interval at which a turn checks whether the records for its next step have been read.
const READ_POLL: Duration = Duration::from_micros(100);
/// Limit on a turn. A round may also have been long because it has stalled.
const TURN_MAX: Duration = Duration::from_millis(200);
/// Limit on the pause after a step that gives way.
const GIVE_WAY_MAX: Duration = Duration::from_millis(100);
/// The longest interval between two compactions that is expected: that of Kubernetes.
const PERIOD_MAX: Duration = Duration::from_secs(300);
/// Time after which a step is tried again on a full disk.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);

/// The schedule of the calls of [`crate::Applier::compact`]. Times count from any fixed moment.
#[derive(Debug)]
pub struct CompactionPace {
    batch: usize,
    pause: Duration,
    next_step: Option<Duration>,
    /// Whether that step also waits for a commit or a read, whose report wakes the thread.
    is_step_delayed: bool,
    is_pausing: bool,
    turn_end: Duration,
    started_at: Option<Duration>,
    /// Steps of the running compaction, and of the one before it.
    steps: u32,
    expected_steps: u32,
    /// Time over which the running compaction may be spread.
    spread: Duration,
}

impl CompactionPace {
    /// Creates a schedule with a pause, which may be zero, after each `batch` of records.
    pub fn new(batch: usize, pause: Duration) -> CompactionPace {
        CompactionPace {
            batch,
            pause,
            next_step: None,
            is_step_delayed: false,
            is_pausing: false,
            turn_end: Duration::ZERO,
            started_at: None,
            steps: 0,
            expected_steps: 0,
            spread: Duration::ZERO,
        }
    }

    /// Schedules the first step. See [`crate::ApplyOutput::starts_compaction`].
    pub fn start(&mut self, now: Duration) {
        self.next_step = Some(now);
        let period = self.started_at.replace(now).map_or(Duration::ZERO, |before| now - before);
        self.spread = period.min(PERIOD_MAX) / 2;
        self.expected_steps = std::mem::take(&mut self.steps);
    }

    /// Pauses after the step that was just recorded, because watches need the CPU. The steps are spread evenly over half
    /// the time until the next compaction, which is expected to be like the last. A compaction that is behind this
    /// schedule does not pause, and neither does the first. See [`crate::Applier::can_compaction_wait`].
    pub fn give_way(&mut self, now: Duration) {
        let Some(start) = self.started_at.filter(|_| self.is_pausing) else { return };
        let scheduled = start + self.spread * self.steps / self.expected_steps.max(self.steps);
        self.next_step = self.next_step.max(Some(scheduled.min(now + GIVE_WAY_MAX)));
    }

    /// Ends a pause between two batches, because entries wait for the compaction.
    pub fn hurry(&mut self, now: Duration) {
        if self.is_pausing {
            self.next_step = Some(now);
        }
    }

    /// Returns the earliest time of the next step, or `None` if no compaction runs.
    pub fn next_step(&self) -> Option<Duration> {
        self.next_step
    }

    /// Returns the time at which the thread must wake up even without a job.
    pub fn wake_at(&self) -> Option<Duration> {
        self.next_step.filter(|_| !self.is_step_delayed)
    }

    /// Begins the turn after a round of this length.
    pub fn begin_turn(&mut self, round: Duration, now: Duration) {
        self.turn_end = now + round.min(TURN_MAX);
    }

    /// Returns the budget of the step that is due. Without one, the turn ends.
    pub fn due_budget(&self, now: Duration) -> Option<usize> {
        self.next_step.is_some_and(|at| at <= now).then_some(self.batch)
    }

    /// Records the result of the step that began at `start`. It earns the share of the pause that its `records` have in
    /// a batch.
    pub fn record_step(&mut self, progress: Compaction, records: usize, start: Duration, now: Duration) {
        self.is_step_delayed = matches!(progress, Compaction::Delayed | Compaction::Reading);
        self.is_pausing = progress == Compaction::Unfinished;
        self.steps = self.steps.saturating_add(self.is_pausing.into());
        self.next_step = match progress {
            Compaction::Delayed | Compaction::Reading => self.next_step,
            Compaction::Postponed => Some(start + FULL_DISK_PAUSE),
            Compaction::Unfinished => {
                Some(now + self.pause.mul_f64(records as f64 / self.batch.max(1) as f64))
            }
            Compaction::Finished | Compaction::Canceled => None,
        };
    }

    /// Returns the time to sleep before a further step of this turn, or `None` if the turn ends.
    pub fn wait_in_turn(&self, progress: Compaction, store: &Store, now: Duration) -> Option<Duration> {
        if !store.is_maintenance_overdue() || now + READ_POLL >= self.turn_end {
            return None;
        }
        match progress {
            Compaction::Unfinished => Some(Duration::ZERO),
            Compaction::Reading => Some(READ_POLL),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_add_up_to_one_for_each_batch_however_small_the_steps_are() {
        let mut pace = CompactionPace::new(1000, Duration::from_millis(200));
        let mut now = Duration::ZERO;
        for records in [0; 5].into_iter().chain([50; 60]) {
            pace.record_step(Compaction::Unfinished, records, now, now);
            now = pace.next_step().unwrap();
        }
        assert_eq!(now, Duration::from_millis(600));
    }

    #[test]
    fn compaction_that_gives_way_is_spread_over_half_of_its_period() {
        let mut pace = CompactionPace::new(1000, Duration::ZERO);
        let mut seconds_for = |start_s: u64, steps: u32, step_ms: u64| {
            let mut now = Duration::from_secs(start_s);
            pace.start(now);
            for _ in 0..steps {
                let end = now + Duration::from_millis(step_ms);
                pace.record_step(Compaction::Unfinished, 1000, now, end);
                pace.give_way(end);
                now = pace.next_step().unwrap();
            }
            now.as_secs() - start_s
        };
        assert_eq!(seconds_for(0, 1000, 1), 1, "the period is unknown");
        assert_eq!(seconds_for(60, 1000, 1), 30);
        assert_eq!(seconds_for(120, 1000, 40), 40, "it is behind its schedule");
        assert_eq!(seconds_for(180, 5000, 1), 34, "it is longer than the last");
        assert_eq!(seconds_for(240, 2500, 1), 15);
    }
}
