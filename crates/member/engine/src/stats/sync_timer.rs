//! Measures the syncs of a file: the running one, and those of the last minute. The histograms in `/metrics` show
//! neither, because they count the syncs that have ended since the start of the process.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A sync is recent for this time after its end.
const RECENT: Duration = Duration::from_secs(60);
/// Syncs that end within this time share an entry, which limits the number of entries.
const RESOLUTION: Duration = Duration::from_secs(1);

/// Shares the durations of syncs between threads. Only one sync runs at a time, and no lock is held during it.
#[derive(Default)]
pub struct SyncTimer(Mutex<State>);

#[derive(Default)]
struct State {
    running_since: Option<Instant>,
    /// Number of syncs that have ended.
    ended: u64,
    total: Duration,
    last: Option<Duration>,
    /// Recent syncs with the end of the first one in each entry, oldest first.
    recent: VecDeque<(Instant, Durations)>,
}

/// Number and durations of several syncs.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Durations {
    pub count: u32,
    pub total: Duration,
    pub max: Duration,
    /// How many have exceeded the limit that etcd recommends for the WAL, and that for the database.
    pub above_10_ms: u32,
    pub above_25_ms: u32,
}

impl Durations {
    fn merge(self, other: Durations) -> Durations {
        Durations {
            count: self.count + other.count,
            total: self.total + other.total,
            max: self.max.max(other.max),
            above_10_ms: self.above_10_ms + other.above_10_ms,
            above_25_ms: self.above_25_ms + other.above_25_ms,
        }
    }
}

impl SyncTimer {
    /// Runs and measures `sync`.
    pub fn measure<T>(&self, sync: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        self.begin(start);
        let done = sync();
        self.record(start, Instant::now());
        done
    }

    /// Notes that a sync or a write is running, for a caller that reads the clock anyway.
    pub fn begin(&self, start: Instant) {
        self.0.lock().running_since = Some(start);
    }

    /// Notes the end of a write, which does not count as a sync.
    pub fn set_idle(&self) {
        self.0.lock().running_since = None;
    }

    /// Records a sync that has ended, and returns its duration.
    pub fn record(&self, start: Instant, end: Instant) -> Duration {
        let took = end - start;
        let above_10_ms = u32::from(took > Duration::from_millis(10));
        let above_25_ms = u32::from(took > Duration::from_millis(25));
        let sync = Durations { count: 1, total: took, max: took, above_10_ms, above_25_ms };

        let mut state = self.0.lock();
        state.running_since = None;
        state.last = Some(took);
        state.ended += 1;
        state.total += took;
        match state.recent.back_mut() {
            Some((first_end, syncs)) if end - *first_end < RESOLUTION => *syncs = syncs.merge(sync),
            _ => {
                state.recent.retain(|(first_end, _)| end - *first_end < RECENT);
                state.recent.push_back((end, sync));
            }
        }
        took
    }

    /// Returns the number and the total duration of all syncs that have ended.
    pub fn totals(&self) -> (u64, Duration) {
        let state = self.0.lock();
        (state.ended, state.total)
    }

    /// Returns the sequence number of the running sync.
    pub fn running_number(&self) -> Option<u64> {
        let state = self.0.lock();
        state.running_since.map(|_| state.ended)
    }

    /// Returns for how long the current sync has been running.
    pub fn running(&self) -> Option<Duration> {
        self.0.lock().running_since.map(|start| start.elapsed())
    }

    /// Returns the duration of the last sync that has ended, however long ago.
    pub fn last(&self) -> Option<Duration> {
        self.0.lock().last
    }

    /// Returns the syncs that have ended in the minute before `now`.
    pub fn last_minute(&self, now: Instant) -> Durations {
        self.within(RECENT, now)
    }

    /// Returns the syncs that have ended in the `period` before `now`, which is at most a minute.
    pub fn within(&self, period: Duration, now: Instant) -> Durations {
        let state = self.0.lock();
        let recent = state.recent.iter().filter(|(first_end, _)| now.duration_since(*first_end) < period);
        recent.fold(Durations::default(), |all, (_, syncs)| all.merge(*syncs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_sync_is_visible_until_it_ends() {
        let timer = SyncTimer::default();
        assert_eq!((timer.running(), timer.last()), (None, None));
        timer.measure(|| assert!(timer.running().is_some()));
        assert_eq!(timer.running(), None);
        assert!(timer.last().is_some());
    }

    #[test]
    fn sync_counts_for_a_minute_after_its_end() {
        let (timer, base, ms) = (SyncTimer::default(), Instant::now(), Duration::from_millis);
        for (start, end) in [(0, 5_000), (5_000, 5_002), (30_000, 30_004)] {
            timer.record(base + ms(start), base + ms(end));
        }
        let at = |now| timer.last_minute(base + ms(now));
        assert_eq!(
            at(64_000),
            Durations { count: 3, total: ms(5_006), max: ms(5_000), above_10_ms: 1, above_25_ms: 1 }
        );
        assert_eq!(at(66_000), Durations { count: 1, total: ms(4), max: ms(4), ..Durations::default() });
        assert_eq!(at(91_000), Durations::default());
        assert_eq!(timer.last(), Some(ms(4)));
    }

    #[test]
    fn memory_does_not_grow_with_the_number_of_syncs() {
        let (timer, base, ms) = (SyncTimer::default(), Instant::now(), Duration::from_millis);
        (0..2_000).for_each(|n| _ = timer.record(base + ms(100 * n), base + ms(100 * n + 1)));
        assert_eq!(timer.0.lock().recent.len(), 60);
    }
}
