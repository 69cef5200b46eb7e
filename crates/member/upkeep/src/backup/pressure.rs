//! Notices when the WAL needs an upload before the end of the interval.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use engine::Engine;

/// Interval at which the growth of a WAL with long segments is checked.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// A burst of writes takes at least this long for each byte.
const BURST_SECONDS_PER_BYTE: f64 = 2e-9;

/// What has happened to the WAL since the last [`LogPressure::reset`].
pub struct LogPressure<'a> {
    engine: &'a Engine,
    /// The growth of the WAL, half a segment, at which a round begins before its time.
    growth_bytes: f64,
    written_bytes: f64,
    waits: u64,
}

impl<'a> LogPressure<'a> {
    pub fn new(engine: &'a Engine) -> LogPressure<'a> {
        let volume = disk::Disk::volume(&**engine.disk(), &engine.config().wal_path());
        LogPressure {
            engine,
            growth_bytes: volume.segment_bytes() as f64 / 2.0,
            written_bytes: 0.0,
            waits: 0,
        }
    }

    /// Returns whether the WAL has grown much, or writes have begun to wait for the backup.
    pub fn is_high(&self) -> bool {
        let stats = self.engine.stats();
        stats.metrics.etcd_disk_wal_write_bytes_total.get() >= self.written_bytes + self.growth_bytes
            || stats.backup_waits.load(Relaxed) != self.waits
    }

    /// Records the start of a round.
    pub fn reset(&mut self) {
        let stats = self.engine.stats();
        self.written_bytes = stats.metrics.etcd_disk_wal_write_bytes_total.get();
        self.waits = stats.backup_waits.load(Relaxed);
    }

    /// Returns the interval at which [`LogPressure::is_high`] must be checked. A small volume keeps about twenty segments,
    /// so the backup must notice a burst within the first eight.
    pub fn poll_interval(&self) -> Duration {
        const HALF_SEGMENTS: f64 = 16.0;
        Duration::from_secs_f64(HALF_SEGMENTS * self.growth_bytes * BURST_SECONDS_PER_BYTE)
            .min(POLL_INTERVAL_MAX)
    }
}
