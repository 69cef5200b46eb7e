//! Runs a [`Pace`] with the clock and the measurements of the member.

use std::time::{Duration, Instant};

use replica::{Pace, PaceSample};

use crate::stats::Stats;

/// Delays the thread that reads a database for another member.
pub(super) struct Pacer<'a> {
    stats: &'a Stats,
    pace: Pace,
    /// The beginning of the current interval.
    start: Counters,
    sent_bytes: u64,
}

struct Counters {
    at: Instant,
    commits: u64,
    commit_time: Duration,
    written_bytes: u64,
}

impl Counters {
    fn read(stats: &Stats) -> Counters {
        let (commits, commit_time) = stats.raft_commits.totals();
        let written_bytes = stats.metrics.etcd_disk_wal_write_bytes_total.get() as u64;
        Counters { at: Instant::now(), commits, commit_time, written_bytes }
    }
}

impl<'a> Pacer<'a> {
    pub(super) fn start(stats: &'a Stats) -> Pacer<'a> {
        let start = Counters::read(stats);
        let recent = stats.raft_commits.last_minute(start.at);
        // The longest commit is left out, because it may have waited for an election.
        let mean = recent.total.saturating_sub(recent.max).checked_div(recent.count.saturating_sub(1));
        let usual = mean.or(stats.raft_commits.last()).unwrap_or_default();
        Pacer { stats, pace: Pace::new(usual), start, sent_bytes: 0 }
    }

    /// Sleeps until `bytes` more may be sent.
    pub(super) fn admit(&mut self, bytes: u64) {
        self.sent_bytes += bytes;
        std::thread::sleep(self.pace.time_for(self.sent_bytes).saturating_sub(self.start.at.elapsed()));
        if self.start.at.elapsed() < Pace::INTERVAL {
            return;
        }

        let start = &self.start;
        let end = Counters::read(self.stats);

        let commits = u32::try_from(end.commits - start.commits).unwrap_or(u32::MAX);
        self.pace.adjust(PaceSample {
            elapsed: end.at - start.at,
            sent_bytes: std::mem::take(&mut self.sent_bytes),
            written_bytes: end.written_bytes.saturating_sub(start.written_bytes),
            latency: end.commit_time.saturating_sub(start.commit_time) / commits.max(1),
            waiting: self.stats.raft_commits.running().unwrap_or_default(),
        });
        self.start = end;
    }
}
