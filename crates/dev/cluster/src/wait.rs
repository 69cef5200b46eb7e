//! Waiting for conditions.

use std::time::{Duration, Instant};

/// Limit of a wait for something that must happen. Only a hang exceeds it, also on a slow machine.
pub const WAIT_MAX: Duration = Duration::from_secs(60);

/// Waits until the condition is true.
///
/// # Panics
/// The condition is still false after [`WAIT_MAX`].
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < WAIT_MAX, "not within {WAIT_MAX:?}: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
