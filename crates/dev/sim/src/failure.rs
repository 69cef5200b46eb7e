//! Reports of failed runs, with the seed and one timeline line per step.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A failed run.
#[derive(Clone, Debug)]
pub struct Failure {
    /// Seed of the run.
    pub seed: u64,
    /// Description of the violation.
    pub what: String,
    /// One line per step.
    pub timeline: Vec<String>,
    replay: String,
}

/// Number of timeline lines printed without `BALSA_TIMELINE`.
const LINES_MAX: usize = 200;

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let max = if std::env::var_os("BALSA_TIMELINE").is_some() { usize::MAX } else { LINES_MAX };
        let skipped = self.timeline.len().saturating_sub(max);
        if skipped > 0 {
            writeln!(f, "... {skipped} earlier steps; set BALSA_TIMELINE=1 to show them")?;
        }
        self.timeline.iter().skip(skipped).try_for_each(|line| writeln!(f, "{line}"))?;
        write!(f, "seed {}: {}\nreplay: {}", self.seed, self.what, self.replay)
    }
}

/// Error of a run, before the seed is added.
pub(crate) struct RunError {
    pub what: String,
    pub timeline: Vec<String>,
}

impl Failure {
    /// Executes a run. If it fails, executes it again to record a timeline. `replay` is the command that repeats the
    /// run, with `{}` in place of the seed.
    pub(crate) fn run_traced<T>(
        seed: u64,
        replay: &str,
        run: impl Fn(bool) -> Result<T, RunError>,
    ) -> Result<T, Failure> {
        let fail = |error: RunError| {
            let replay = replay.replace("{}", &seed.to_string());
            Failure { seed, what: error.what, timeline: error.timeline, replay }
        };
        match run(false) {
            Ok(report) => return Ok(report),
            Err(error) if !error.timeline.is_empty() => return Err(fail(error)),
            Err(_) => {}
        }
        Err(fail(run(true).err().unwrap_or_else(|| RunError {
            what: "the run failed but passed when repeated: it is not deterministic".into(),
            timeline: Vec::new(),
        })))
    }
}

/// Converts panics to errors: raft panics when its log is inconsistent.
pub(crate) fn catch_panic<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(format!("panic: {}", text.unwrap_or_default()))
    })
}
