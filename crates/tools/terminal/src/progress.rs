//! Progress of long tasks. Only visible if stderr is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// How often a bar or a spinner is updated if its task reports no progress itself.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// Creates a progress bar for `bytes` bytes. It disappears when it is dropped.
pub fn bytes(what: &'static str, bytes: u64) -> Progress {
    bar(what, bytes, "{msg} [{bar:40}] {bytes}/{total_bytes}, {eta} left")
}

/// Creates a progress bar for a task of `count` steps. It disappears when it is dropped.
pub fn steps(what: &'static str, count: u64) -> Progress {
    bar(what, count, "{msg} [{bar:40}] {percent}%, {eta} left")
}

fn bar(what: &'static str, len: u64, template: &str) -> Progress {
    let bar = ProgressBar::new(len).with_message(what);
    Progress(match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style.progress_chars("=> ")),
        Err(_) => bar,
    })
}

/// Creates a progress bar for `bytes` bytes that polls the counter `done` and shows its increase since the start. For
/// tasks that cannot report their progress.
pub fn polling_bar(what: &'static str, bytes: u64, done: fn() -> u64) -> Progress {
    let progress = self::bytes(what, bytes);
    let start = done();
    let bar = progress.0.clone();
    if !bar.is_hidden() {
        bar.tick();
        std::thread::spawn(move || {
            while !bar.is_finished() {
                bar.set_position((done() - start).min(bytes));
                std::thread::sleep(TICK_INTERVAL);
            }
        });
    }
    progress
}

/// Shows that a task of unknown length is running.
pub fn spinner(what: &'static str) -> Progress {
    let bar = ProgressBar::new_spinner().with_message(what);
    bar.enable_steady_tick(TICK_INTERVAL);
    Progress(bar)
}

/// A running task.
pub struct Progress(ProgressBar);

impl Progress {
    /// Adds to the bytes or steps that are done.
    pub fn add(&self, done: u64) {
        self.0.inc(done);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
