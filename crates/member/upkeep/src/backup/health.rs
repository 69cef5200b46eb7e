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
}

pub fn of(backup: &Backup) -> Health {
    let Status { timeline, index, base_ms, is_shipping, restorable, problem } = *backup.state.status.lock();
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
    }
}
