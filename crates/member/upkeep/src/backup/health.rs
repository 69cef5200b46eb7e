//! The field `backup` of the health page.

use std::time::{Duration, UNIX_EPOCH};

use backup::{Mark, Status};
use serde::Serialize;

use super::Backup;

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
    lag_seconds: f64,
    timeline: u64,
    index: u64,
    has_base: bool,
    is_shipping: bool,
    failures: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    other_histories: Vec<OtherHistory>,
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
        lag_seconds: backup.state.lag_seconds(),
        timeline,
        index,
        has_base: base_ms.is_some(),
        is_shipping,
        failures: backup.metrics.balsa_backup_failures_total.get(),
        other_histories: others.collect(),
    }
}
