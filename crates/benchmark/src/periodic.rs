//! Repeats an action on another thread while a load runs.
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use crate::Result;

/// Runs `load`, and `action` at each interval in the meantime. Never runs the action if the interval is 0.
pub fn run_with_periodic<T>(
    interval: Duration,
    action: impl Fn() -> Result<()> + Send,
    load: impl FnOnce() -> T,
) -> T {
    std::thread::scope(|scope| {
        let (running, ended) = channel::<()>();
        if !interval.is_zero() {
            scope.spawn(move || {
                while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                    if let Err(error) = action() {
                        eprintln!("{error}");
                    }
                }
            });
        }
        let result = load();
        drop(running);
        result
    })
}
