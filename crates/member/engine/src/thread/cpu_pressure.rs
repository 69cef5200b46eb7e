//! Detects that CPU time is short, by how long the calling thread waits for a core. Only Linux tells that.

use std::time::{Duration, Instant};

/// The shortest time over which the waits are measured.
const PERIOD: Duration = Duration::from_millis(100);
/// CPU time is short if the thread waits for more than this part of the time.
const WAITING_SHARE: f64 = 0.1;

/// The waits of one thread.
#[derive(Default)]
pub struct CpuPressure {
    /// The start of the current period, and all waits before it.
    period: Option<(Instant, Duration)>,
    is_short: bool,
}

impl CpuPressure {
    /// Returns whether CPU time was short in the last period.
    pub fn is_short(&mut self, now: Instant) -> bool {
        if self.period.is_none_or(|(start, _)| now >= start + PERIOD) {
            self.record(&std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default(), now);
        }
        self.is_short
    }

    fn record(&mut self, schedstat: &str, now: Instant) {
        let waited_ns = schedstat.split(' ').nth(1).and_then(|field| field.parse().ok());
        let waited = Duration::from_nanos(waited_ns.unwrap_or(0));
        if let Some((start, waited_before)) = self.period.replace((now, waited)) {
            self.is_short = waited.saturating_sub(waited_before) > (now - start).mul_f64(WAITING_SHARE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_waits_of_the_last_period_count() {
        let mut pressure = CpuPressure::default();
        let mut now = Instant::now();
        let is_short = ["1 900000000 1", "2 930000000 2", "90000000 935000000 3", ""].map(|schedstat| {
            now += PERIOD;
            pressure.record(schedstat, now);
            pressure.is_short(now)
        });
        assert_eq!(is_short, [false, true, false, false]);
    }
}
