//! Decides when the leader gives up history, so that it does not fill the quota and end all writes.

use std::collections::VecDeque;

use proto::etcdserverpb::AlarmType;
use store::StoreReader;

/// The revision is recorded this often within the minimum. That also limits how often history becomes old enough.
const SAMPLES: u64 = 10;
/// After a compaction, the next waits until the use has grown by this fraction of the quota.
const GROWTH_DIVISOR: u64 = 128;
/// The pause after a measurement: at least this long, and this multiple of its duration.
const PAUSE_MS_MIN: u64 = 1000;
const PAUSE_FACTOR: u64 = 50;

/// The figures of a store on which a [`HistoryKeeper`] decides.
#[derive(Clone, Copy, Debug, Default)]
pub struct HistoryState {
    revision: i64,
    compact_revision: i64,
    in_use_bytes: u64,
    is_compacting: bool,
    /// Whether any member has the NOSPACE alarm.
    has_alarm: bool,
}

impl HistoryState {
    /// Reads the state of a store.
    pub fn of(store: &StoreReader) -> HistoryState {
        HistoryState {
            revision: store.revision(),
            compact_revision: store.compact_revision(),
            in_use_bytes: store.size_in_use_bytes(),
            is_compacting: store.compaction_done() < store.compact_revision(),
            has_alarm: store.alarms().is_active(AlarmType::Nospace),
        }
    }
}

/// Runs on every member, so that a new leader knows the ages of revisions. All times are milliseconds of one monotonic
/// clock.
#[derive(Default)]
pub struct HistoryKeeper {
    quota_bytes: u64,
    /// Size of a large request, which must fit before the alarm is cleared.
    request_bytes: u64,
    minimum_ms: u64,
    has_alarm: bool,
    /// Times with the revision that was current then, oldest first. Earlier revisions are as young as the first.
    samples: VecDeque<(u64, i64)>,
    /// Compactions since the database became nearly full.
    compactions: u32,
    /// The lowest use since the last of them.
    low_bytes: u64,
    measures_from_ms: u64,
}

impl HistoryKeeper {
    /// Creates a keeper that leaves all revisions that were current within `minimum_ms`.
    pub fn new(quota_bytes: u64, request_bytes: u64, minimum_ms: u64) -> HistoryKeeper {
        HistoryKeeper { quota_bytes, request_bytes, minimum_ms, ..HistoryKeeper::default() }
    }

    /// Follows a change of the quota.
    pub fn set_quota(&mut self, quota_bytes: u64, request_bytes: u64) {
        self.quota_bytes = quota_bytes;
        self.request_bytes = request_bytes;
    }

    /// Takes the current state. Call this several times a second. If it returns a revision, the caller must measure the
    /// space, and ask [`HistoryKeeper::decide`] whether to compact up to there.
    pub fn observe(&mut self, now_ms: u64, state: HistoryState, is_leader: bool) -> Option<i64> {
        let old_revision = self.sample(now_ms, state.revision);
        self.low_bytes = self.low_bytes.min(state.in_use_bytes);
        self.has_alarm = state.has_alarm;
        let reserve_bytes = if state.has_alarm { self.request_bytes } else { 0 };
        if state.in_use_bytes + reserve_bytes < self.quota_bytes / 100 * usage::NEAR_QUOTA_PERCENT {
            self.compactions = 0;
            return None;
        }
        // The alarm ends only below 90 %, so it must not wait for a higher mark.
        if !state.has_alarm && state.in_use_bytes < self.quota_bytes / 100 * usage::EARLY_COMPACTION_PERCENT {
            return None;
        }
        if state.is_compacting {
            // The sizes lag behind a compaction.
            self.measures_from_ms = self.measures_from_ms.max(now_ms + PAUSE_MS_MIN);
        }

        // Unused space within pages looks like history, and no compaction frees it. Under the alarm nothing can grow.
        let has_grown = state.in_use_bytes >= self.low_bytes + self.quota_bytes / GROWTH_DIVISOR;
        let may_help = self.compactions == 0 || has_grown || state.has_alarm;
        if !is_leader || !may_help || now_ms < self.measures_from_ms {
            return None;
        }

        // Half of the revisions stay. If that was too much, the large values are the new ones, so ever fewer stay.
        let first = state.compact_revision.max(1);
        let kept = (state.revision - first).checked_shr(self.compactions + 1).unwrap_or(0);
        Some(old_revision?.min(state.revision - kept)).filter(|revision| *revision > first)
    }

    /// Records the current revision, and returns the newest one that is known to have been current before the minimum.
    fn sample(&mut self, now_ms: u64, revision: i64) -> Option<i64> {
        if self.samples.back().is_none_or(|(at_ms, _)| now_ms - at_ms > self.minimum_ms / SAMPLES) {
            self.samples.push_back((now_ms, revision));
        }
        let is_old = |(at_ms, _): &&(u64, i64)| now_ms - at_ms >= self.minimum_ms;
        while self.samples.get(1).filter(is_old).is_some() {
            self.samples.pop_front();
        }
        self.samples.front().filter(is_old).map(|(_, revision)| *revision)
    }

    /// Takes a measurement that ran from `start_ms` to `now_ms`, and returns whether to compact.
    pub fn decide(&mut self, start_ms: u64, now_ms: u64, usage: &usage::SpaceUse) -> bool {
        self.measures_from_ms = now_ms + PAUSE_MS_MIN.max(PAUSE_FACTOR * (now_ms - start_ms));
        // The first compactions may leave too much for the alarm to end, and yet less history than live data.
        usage.history_bytes >= usage.live_bytes
            || (self.has_alarm && usage.live_bytes <= self.quota_bytes / 2)
    }

    /// Records that the compaction after a measurement of `usage` was accepted.
    pub fn compacted(&mut self, usage: &usage::SpaceUse) {
        self.compactions += 1;
        self.low_bytes = usage.live_bytes + usage.history_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTA: u64 = 100_000;
    const REQUEST_BYTES: u64 = 15_000;
    const MINIMUM_MS: u64 = 10_000;
    const TICK_MS: u64 = 250;

    /// A database with one key that is written again and again.
    struct Database {
        keeper: HistoryKeeper,
        now_ms: u64,
        live_bytes: u64,
        slack_bytes: u64,
        /// The size and the time of each revision.
        writes: Vec<(u64, u64)>,
        compactions: Vec<i64>,
        is_leader: bool,
        has_alarm: bool,
    }

    impl Database {
        fn new(live_bytes: u64, slack_bytes: u64) -> Database {
            let (keeper, writes) = (HistoryKeeper::new(QUOTA, REQUEST_BYTES, MINIMUM_MS), vec![(0, 0); 2]);
            Database {
                keeper,
                now_ms: 0,
                live_bytes,
                slack_bytes,
                writes,
                compactions: vec![],
                is_leader: true,
                has_alarm: false,
            }
        }

        fn in_use_bytes(&self) -> u64 {
            let first = self.compactions.last().map_or(0, |revision| *revision as usize);
            self.live_bytes
                + self.slack_bytes
                + self.writes[first..].iter().map(|(bytes, _)| bytes).sum::<u64>()
        }

        /// Writes `bytes` at each tick, unless that is 0. Returns how many writes were refused.
        fn run(&mut self, ticks: u64, bytes: u64) -> u64 {
            let mut refused = 0;
            for _ in 0..ticks {
                self.now_ms += TICK_MS;
                let bytes_max = if self.has_alarm { QUOTA * 9 / 10 - REQUEST_BYTES } else { QUOTA };
                let has_alarm = self.in_use_bytes() >= bytes_max;
                self.has_alarm = has_alarm;
                refused += u64::from(has_alarm && bytes > 0);
                self.writes.extend((!has_alarm && bytes > 0).then_some((bytes, self.now_ms)));
                self.tick(has_alarm);
            }
            refused
        }

        fn tick(&mut self, has_alarm: bool) {
            let state = HistoryState {
                revision: self.writes.len() as i64 - 1,
                compact_revision: self.compactions.last().copied().unwrap_or(-1),
                in_use_bytes: self.in_use_bytes(),
                is_compacting: false,
                has_alarm,
            };
            let Some(revision) = self.keeper.observe(self.now_ms, state, self.is_leader) else { return };
            let (live_bytes, history_bytes) = (self.live_bytes, state.in_use_bytes - self.live_bytes);
            let usage = usage::SpaceUse { live_bytes, history_bytes, ..Default::default() };
            if self.keeper.decide(self.now_ms, self.now_ms, &usage) {
                assert!(self.writes[revision as usize].1 + MINIMUM_MS <= self.now_ms, "{revision} is young");
                self.keeper.compacted(&usage);
                self.compactions.push(revision);
            }
        }
    }

    #[test]
    fn older_half_goes_when_95_percent_are_in_use() {
        let mut database = Database::new(0, 0);
        assert_eq!((database.run(949, 100), database.compactions.len()), (0, 0));
        assert_eq!((database.run(1000, 100), &database.compactions[..]), (0, &[476, 951, 1426][..]));
    }

    #[test]
    fn follower_only_learns_the_ages() {
        let mut database = Database { is_leader: false, ..Database::new(0, 0) };
        assert_eq!((database.run(960, 100), database.compactions.len()), (0, 0));
        database.is_leader = true;
        assert_eq!((database.run(1, 0), &database.compactions[..]), (0, &[481][..]));
    }

    #[test]
    fn writes_return_once_the_history_of_a_fast_writer_is_old() {
        for live_bytes in [0, 20_000, 49_000] {
            let mut database = Database::new(live_bytes, 0);
            assert!(database.run(40, 3000) > 0 && database.compactions.is_empty());
            database.run(80, 0);
            assert!(!database.has_alarm, "{live_bytes}: {:?}", database.compactions);
        }
    }

    #[test]
    fn alarm_compacts_a_database_that_is_below_the_mark() {
        let mut database = Database::new(0, 0);
        database.run(920, 100);
        database.has_alarm = true;
        database.run(1, 0);
        assert_eq!(database.compactions, [461]);
    }

    #[test]
    fn large_values_after_many_small_ones_are_reached_in_time() {
        let mut database = Database::new(0, 0);
        database.run(10_000, 1);
        assert_eq!(database.run(1000, 200), 0);
    }

    #[test]
    fn ages_from_before_a_restart_count_as_young() {
        let mut database = Database { is_leader: false, ..Database::new(0, 0) };
        database.run(960, 100);
        (database.keeper, database.is_leader) = (HistoryKeeper::new(QUOTA, REQUEST_BYTES, MINIMUM_MS), true);
        assert_eq!((database.run(40, 0), database.compactions.len()), (0, 0));
        assert_eq!((database.run(1, 0), database.compactions.len()), (0, 1));
    }

    #[test]
    fn live_data_cause_no_compaction_and_slack_no_loop() {
        // The writes add 2 % of the quota, which is twice the growth that permits a further compaction.
        for (live_bytes, slack_bytes, compactions) in [(96_000, 0, 0), (100_000, 0, 0), (40_000, 55_000, 3)] {
            let mut database = Database::new(live_bytes, slack_bytes);
            database.run(2000, 1);
            assert_eq!(database.compactions.len(), compactions, "{live_bytes}");
        }
    }

    #[test]
    fn nothing_is_measured_until_a_compaction_has_shown_in_the_sizes() {
        let mut keeper = HistoryKeeper::new(QUOTA, REQUEST_BYTES, 0);
        let full = HistoryState { revision: 9, in_use_bytes: QUOTA, ..HistoryState::default() };
        assert_eq!(keeper.observe(0, HistoryState { is_compacting: true, ..full }, true), None);
        assert_eq!([999, 1000].map(|now_ms| keeper.observe(now_ms, full, true)), [None, Some(5)]);

        keeper.decide(1000, 1100, &usage::SpaceUse::default());
        assert_eq!([6099, 6100].map(|now_ms| keeper.observe(now_ms, full, true)), [None, Some(5)]);
    }
}
