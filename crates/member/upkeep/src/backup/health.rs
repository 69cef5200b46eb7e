//! The field `backup` of the health page.

use std::time::{Duration, UNIX_EPOCH};

use backup::{Error, Mark, Status};
use serde::Serialize;

use super::Backup;
use super::state::BackupState;

#[derive(Serialize)]
struct Restorable {
    time: String,
    revision: i64,
    index: u64,
    term: u64,
}

/// The end of a timeline that this cluster does not continue.
#[derive(Serialize)]
struct OtherHistory {
    timeline: u64,
    time: String,
    revision: i64,
}

#[derive(Serialize)]
pub struct Health {
    restorable: Option<Restorable>,
    problem: Option<String>,
    /// The kind of the last step's error. Its text would name paths and hosts.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'static str>,
    lag_seconds: f64,
    timeline: u64,
    index: u64,
    has_base: bool,
    is_shipping: bool,
    /// Whether changes wait for an upload that is overdue.
    has_stopped: bool,
    failures: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    other_histories: Vec<OtherHistory>,
}

/// Members that do not ship look at the backup every three intervals, and take over after two more.
const LAG_INTERVALS_MAX: u32 = 8;
/// Single uploads may fail or be slow.
const STUCK_MAX: Duration = Duration::from_secs(5);

fn has_stopped(backup: &Backup, has_base: bool) -> bool {
    let interval = backup.engine.config().backup.interval;
    let lag = Duration::from_secs_f64(backup.state.lag_seconds());
    let stuck_ms =
        backup.state.progress.lock().stuck_ms.map_or(0, |since_ms| BackupState::steady_ms() - since_ms);
    let is_stuck = Duration::from_millis(stuck_ms) > interval.saturating_add(STUCK_MAX);
    // The first base of a large database takes long.
    let is_overdue = has_base && lag > interval.saturating_mul(LAG_INTERVALS_MAX).saturating_add(STUCK_MAX);

    (is_stuck && lag > interval) || is_overdue
}

fn describe(error: &Error) -> Option<&'static str> {
    match error {
        Error::Denied(_) => Some("permission is denied; check the owner of the folder, or the credentials"),
        Error::Damaged { .. } => Some("an object is missing or damaged"),
        Error::Unreadable { .. } => Some("an object needs another key, or a later release"),
        Error::Archived(_) => Some("an object is archived"),
        Error::NotCovered(_) | Error::Scratch(_) | Error::LackOfThreads(_) | Error::Failed(_) => None,
    }
}

pub fn of(backup: &Backup) -> Health {
    let Status { timeline, index, base_ms, is_shipping, restorable, problem } = *backup.state.status.lock();
    let others = backup.state.other_histories.lock().clone();
    let others = others.into_iter().map(|(timeline, end)| OtherHistory {
        timeline,
        time: golang::timestamp(UNIX_EPOCH + Duration::from_millis(end.time_ms)),
        revision: end.revision,
    });

    Health {
        restorable: restorable.map(|Mark { time_ms, revision, index, term, .. }| Restorable {
            time: golang::timestamp(UNIX_EPOCH + Duration::from_millis(time_ms)),
            revision,
            index,
            term,
        }),
        problem: problem.map(|problem| problem.to_string()),
        error: backup.state.error.lock().as_ref().and_then(describe),
        lag_seconds: backup.state.lag_seconds(),
        timeline,
        index,
        has_base: base_ms.is_some(),
        is_shipping,
        has_stopped: has_stopped(backup, base_ms.is_some()),
        failures: backup.metrics.balsa_backup_failures_total.get(),
        other_histories: others.collect(),
    }
}
