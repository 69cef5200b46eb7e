//! Waiting for conditions.

use std::time::{Duration, Instant};

/// Limit of a wait for something that must happen. Only a hang exceeds it, also on a slow machine.
pub const WAIT_MAX: Duration = Duration::from_secs(120);

/// Returns the pause before the next check of a wait. It grows, so that a long wait leaves the CPU to other tests.
#[must_use]
pub fn pause_since(start: Instant) -> Duration {
    (start.elapsed() / 8).clamp(Duration::from_millis(10), Duration::from_millis(500))
}

/// Waits until the condition is true.
///
/// # Panics
/// The condition is still false after [`WAIT_MAX`].
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < WAIT_MAX, "not within {WAIT_MAX:?}: {what}");
        std::thread::sleep(pause_since(start));
    }
}
