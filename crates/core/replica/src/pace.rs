//! Decides how fast a database is sent to another member: without a limit, unless commits become slow
//! (docs/decisions/0045).

use std::time::Duration;

/// Lowest limit in bytes per second, so that a transfer ends whatever makes commits slow.
const RATE_MIN: f64 = 32.0 * 1024.0 * 1024.0;
/// The limit is at least this multiple of the rate of writes, which the receiver must catch up with afterwards.
const WRITES_FACTOR: f64 = 2.0;
/// Commits are slow if they take twice as long as before the transfer, plus this time.
const TOLERANCE: Duration = Duration::from_millis(5);
/// A commit that waits this long lacks a quorum, which the receiver may complete.
const NO_QUORUM: Duration = Duration::from_secs(2);

/// What has happened since the previous sample.
#[derive(Clone, Copy, Default, Debug)]
pub struct PaceSample {
    /// Length of the period; not 0.
    pub elapsed: Duration,
    /// Bytes of the database that were sent.
    pub sent_bytes: u64,
    /// Bytes of entries that were written to the WAL.
    pub written_bytes: u64,
    /// Mean latency of the commits that have ended, or 0.
    pub latency: Duration,
    /// Age of the commit that has not ended, or 0.
    pub waiting: Duration,
}

/// The rate limit of one transfer.
#[derive(Debug)]
pub struct Pace {
    latency_max: Duration,
    /// In bytes per second.
    rate: f64,
}

impl Pace {
    /// Time between two samples.
    pub const INTERVAL: Duration = Duration::from_millis(100);

    /// Begins without a limit. `usual` is the latency of commits before the transfer.
    pub fn new(usual: Duration) -> Pace {
        Pace { latency_max: 2 * usual + TOLERANCE, rate: f64::INFINITY }
    }

    /// Returns the time that sending `bytes` must take at least.
    pub fn time_for(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.rate)
    }

    /// Halves the rate if commits were slow, and raises it by a quarter if they were not.
    pub fn adjust(&mut self, sample: PaceSample) {
        let rate_of = |bytes: u64| bytes as f64 / sample.elapsed.as_secs_f64();
        if sample.latency > self.latency_max {
            self.rate = self.rate.min(rate_of(sample.sent_bytes)) / 2.0;
        } else if !(self.latency_max..NO_QUORUM).contains(&sample.waiting) {
            self.rate *= 1.25;
        }
        self.rate = self.rate.max(RATE_MIN).max(WRITES_FACTOR * rate_of(sample.written_bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_follows_the_latency_down_to_a_floor() {
        let ms = Duration::from_millis;
        let mut pace = Pace::new(ms(2));
        let mut seconds_for_640_mib = |latency, waiting, written_mib: u64| {
            let (latency, waiting, written_bytes) = (ms(latency), ms(waiting), written_mib << 20);
            pace.adjust(PaceSample {
                elapsed: ms(1000),
                sent_bytes: 128 << 20,
                written_bytes,
                latency,
                waiting,
            });
            pace.time_for(640 << 20).as_secs()
        };
        assert_eq!(seconds_for_640_mib(9, 0, 0), 0);
        assert_eq!([(); 3].map(|()| seconds_for_640_mib(10, 0, 0)), [10, 20, 20]);
        assert_eq!(seconds_for_640_mib(0, 100, 0), 20, "a slow commit has not ended");
        assert_eq!(seconds_for_640_mib(0, 3000, 0), 16, "there is no quorum");
        assert_eq!(seconds_for_640_mib(500, 0, 64), 5, "the transfer outruns the writes");
        assert_eq!(seconds_for_640_mib(2, 0, 0), 4);
    }
}
