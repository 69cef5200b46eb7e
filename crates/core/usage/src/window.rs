//! Finds how many bytes of writes may be in progress.
//!
//! The log is one queue for all clients, so it must stay short. But a slow disk or a long link is only kept busy by many
//! writes at a time. The window therefore grows until writes take twice as long as with the smallest one. While light
//! clients write too, the smallest window is smaller still: their latency is worth some throughput of the heavy ones.
//!
//! To measure the base latency, the window shrinks for as long as that lowers the latency. It only does so once writes
//! queue up on the path, because a window below the rate times the base latency would itself cause a backlog.

use std::time::Duration;

/// The base latency is measured again after this time, but not before [`BASE_ROUNDS`] times that latency.
const BASE_AGE: Duration = Duration::from_secs(3);
const BASE_ROUNDS: u32 = 40;
/// A latency up to this value is acceptable, however low the base latency is.
const HARMLESS: Duration = Duration::from_millis(10);
const SHARED_BYTES_MIN: u64 = 256 << 10;

/// All times count from any fixed moment.
pub struct Window {
    bytes: u64,
    bytes_max: u64,
    /// The lowest latency of a round since `base_since`.
    base: Duration,
    base_since: Duration,
    round: Round,
    /// Whether the base is that of [`SHARED_BYTES_MIN`].
    is_shared: bool,
    /// Whether a light client has written since `base_since`.
    has_light_client: bool,
    /// Whether the window shrinks to measure the base latency.
    is_draining: bool,
}

/// One window of writes that began after the last change.
#[derive(Default)]
struct Round {
    start: Duration,
    bytes: u64,
    writes: u32,
    latency_sum: Duration,
}

impl Window {
    pub const BYTES_MIN: u64 = 2 << 20;

    pub fn new(bytes_max: u64) -> Window {
        Window {
            bytes: Window::BYTES_MIN,
            bytes_max: bytes_max.max(Window::BYTES_MIN),
            base: Duration::MAX,
            base_since: Duration::ZERO,
            round: Round::default(),
            is_shared: false,
            has_light_client: false,
            is_draining: false,
        }
    }

    /// Records that a write has overtaken the queue.
    pub fn observe_light_client(&mut self) {
        self.has_light_client = true;
    }

    /// Records a write that had to wait, from its admission to its result. `is_behind` tells that committed entries pile
    /// up. Returns the window.
    pub fn observe(&mut self, bytes: u64, start: Duration, end: Duration, is_behind: bool) -> u64 {
        let round = &mut self.round;
        if start >= round.start {
            round.bytes += bytes;
            round.writes += 1;
            round.latency_sum += end.saturating_sub(start);
        }

        if round.bytes >= self.bytes {
            let latency = round.latency_sum / round.writes;
            self.round = Round { start: end, ..Round::default() };
            let next = self.next(latency, end, is_behind);
            let bytes_min = if self.is_shared { SHARED_BYTES_MIN } else { Window::BYTES_MIN };
            self.bytes = next.clamp(bytes_min, self.bytes_max);
        }
        self.bytes
    }

    /// Returns the window for the next round, given the mean latency of the last one.
    fn next(&mut self, latency: Duration, now: Duration, is_behind: bool) -> u64 {
        if self.is_draining {
            self.is_draining = latency < self.base * 5 / 6;
            self.base = latency;
            return if self.is_draining { self.shrunk() } else { self.grown() };
        }

        self.base = self.base.min(latency);
        let is_old = now > self.base_since + BASE_AGE.max(self.base * BASE_ROUNDS);
        let is_due = is_old || (self.has_light_client && !self.is_shared);
        let is_saturated = latency > self.base * 4 / 3;
        if is_due && is_saturated {
            let rate_times_base = self.bytes as f64 * self.base.div_duration_f64(latency);
            self.is_shared = std::mem::take(&mut self.has_light_client);
            self.is_draining = true;
            self.base = latency;
            self.base_since = now;
            rate_times_base as u64
        } else if is_behind || latency > HARMLESS.max(self.base * 2) {
            self.shrunk()
        } else {
            self.grown()
        }
    }

    fn shrunk(&self) -> u64 {
        self.bytes / 3 * 2
    }

    fn grown(&self) -> u64 {
        self.bytes / 2 * 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills a path of 200 MB/s for a minute. Returns the rate in MB/s, and the longest latency in milliseconds.
    fn saturate(window: &mut Window, now: &mut Duration, delay_ms: u64) -> (u64, u128) {
        let (end, mut sent, mut longest) = (*now + Duration::from_secs(60), 0, 0);
        while *now < end {
            let bytes = window.bytes;
            let latency = Duration::from_millis(delay_ms).max(Duration::from_nanos(bytes * 5));
            window.observe(bytes, *now, *now + latency, false);
            (*now, sent, longest) = (*now + latency, sent + bytes, latency.as_millis().max(longest));
        }
        (sent / 60_000_000, longest)
    }

    #[test]
    fn window_keeps_the_path_busy_and_its_queue_short_when_the_delay_changes() {
        let (mut window, mut now) = (Window::new(256 << 20), Duration::ZERO);
        let (rate, longest) = saturate(&mut window, &mut now, 1);
        assert!(rate >= 199 && longest <= 32, "{rate} MB/s, {longest} ms");
        let (rate, longest) = saturate(&mut window, &mut now, 100);
        assert!(rate >= 160 && longest <= 300, "{rate} MB/s, {longest} ms");
        saturate(&mut window, &mut now, 1);
        assert!(saturate(&mut window, &mut now, 1).1 <= 32);
    }

    #[test]
    fn window_is_smaller_only_while_light_clients_write() {
        let (mut window, mut now) = (Window::new(256 << 20), Duration::ZERO);
        let mut smallest = u64::MAX;
        for _ in 0..20 {
            window.observe_light_client();
            let end = now + Duration::from_nanos(window.bytes * 50);
            smallest = smallest.min(window.observe(window.bytes, now, end, false));
            now = end;
        }
        assert_eq!(smallest, SHARED_BYTES_MIN);
        saturate(&mut window, &mut now, 1);
        assert!(!window.is_shared && window.bytes >= Window::BYTES_MIN);
    }

    #[test]
    fn light_client_does_not_shrink_the_window_of_a_long_path_without_a_queue() {
        let (mut window, delay) = (Window::new(256 << 20), Duration::from_millis(800));
        for round in 0..100 {
            let before = window.bytes;
            window.observe_light_client();
            assert!(window.observe(before, delay * round, delay * (round + 1), false) >= before);
        }
    }

    #[test]
    fn window_does_not_grow_while_the_store_is_behind() {
        let (mut window, time) = (Window::new(256 << 20), Duration::from_millis(1));
        assert_eq!(window.observe(Window::BYTES_MIN, time, time, true), Window::BYTES_MIN);
    }
}
