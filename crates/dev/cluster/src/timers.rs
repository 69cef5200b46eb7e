//! The timers of the clusters that tests start.
//!
//! Tests of function share the machine, so their clusters are calm. Tests of failover and stalls form the test program
//! `timed`, where they run one at a time with production's timers or their own. Benchmarks and `torture` have
//! production's, and so do all tests with `BALSA_TIMERS=production`.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::{external, process};

/// An election timeout that a busy machine does not reach. The request timeout and the limits for sick members grow
/// with it, and the shortest lease lasts 8 s.
pub const CALM_ELECTION: &str = "--election-timeout=5000";
/// Heartbeats are most of what the idle members of an unoptimized build cost.
const CALM_HEARTBEAT: &str = "--heartbeat-interval=250";
/// Only Balsa has this flag.
const NO_HANDOVER: &str = "--slow-disk-handover=0";

const TIMED_PROGRAM: &str = "timed";
static ALONE: Mutex<()> = Mutex::new(());

/// Waits until no other test runs, and keeps others out until the result is dropped. Each test of `timed` begins with
/// this. Cargo runs one test program at a time, and `.config/nextest.toml` gives each of these tests all threads.
///
/// # Panics
/// The test is in another program, or an ordinary run does not ignore it.
pub fn alone() -> MutexGuard<'static, ()> {
    assert_eq!(process::test_program(), Some(TIMED_PROGRAM), "move this test to crates/server/tests/timed");
    assert!(external::is_selected(), "mark this test with #[ignore = \"slow: runs alone\"]");
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns whether the clusters of this program are calm.
pub(crate) fn are_calm() -> bool {
    match process::test_program() {
        None => false,
        Some(TIMED_PROGRAM) => {
            let is_alone = matches!(ALONE.try_lock(), Err(std::sync::TryLockError::WouldBlock));
            assert!(is_alone, "begin this test with `let _alone = timers::alone();`");
            false
        }
        Some(_) => std::env::var_os("BALSA_TIMERS").is_none_or(|timers| timers != "production"),
    }
}

/// Returns the flags of a calm member.
pub(crate) fn calm_flags(is_balsa: bool) -> &'static [&'static str] {
    if is_balsa { &[CALM_ELECTION, CALM_HEARTBEAT, NO_HANDOVER] } else { &[CALM_ELECTION, CALM_HEARTBEAT] }
}

/// Returns the names and values of the settings for members that a test starts by other means than a [`crate::Cluster`].
pub fn settings() -> impl Iterator<Item = (&'static str, &'static str)> {
    let flags = if are_calm() { calm_flags(true) } else { &[] };
    flags.iter().filter_map(|flag| flag.strip_prefix("--")?.split_once('='))
}

/// Returns the [`settings`] as environment variables.
pub fn variables() -> impl Iterator<Item = (String, &'static str)> {
    settings().map(|(name, value)| (crate::settings::variable(name), value))
}
