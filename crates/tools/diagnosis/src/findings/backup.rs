//! Finds a backup that lags or fails, and timelines of it that the cluster does not continue.
use std::collections::BTreeMap;

use serde_json::Value;

use super::remedy::{Remedy, offer};
use super::{Critical, Finding, Warning, finding, responding};
use crate::collect::Report;

/// The threshold of the alert `EtcdBackupLagging`.
pub const BACKUP_LAG_MAX_S: f64 = 300.0;

pub(super) fn failures(report: &Report) -> Vec<Finding> {
    let advice = "Look for \"backup\" in its log. Save a snapshot meanwhile.";
    if let Some(stopped) = stopped_uploads(report) {
        return vec![stopped];
    }
    let lagging = responding(report).filter_map(|(member, responses)| {
        let metrics = responses.metrics.as_ref().ok()?;
        let what = match metrics.sum("balsa_backup_lag_seconds")? {
            lag_s if lag_s > BACKUP_LAG_MAX_S => format!("is {lag_s:.0} s behind"),
            _ if metrics.sum("balsa_backup_base_overdue") > Some(0.0) => "completes no new base".into(),
            _ if metrics.sum("balsa_backup_problem")? > 0.0 => "has a problem".into(),
            _ => return None,
        };
        let problem =
            format!("{} reports that the backup {what}{}.", member.name, cause(&responses.details["backup"]));
        Some(finding(Warning, problem, advice))
    });
    lagging.collect()
}

/// Returns what a member knows about the cause, after a colon.
fn cause(backup: &Value) -> String {
    backup["error"]
        .as_str()
        .or(backup["problem"].as_str())
        .map_or(String::new(), |cause| format!(": {cause}"))
}

/// Returns a finding if a member has stopped its uploads, and no other member uploads instead.
fn stopped_uploads(report: &Report) -> Option<Finding> {
    let backups = || responding(report).map(|(member, responses)| (member, &responses.details["backup"]));
    if backups().any(|(_, backup)| backup["is_shipping"] == true && backup["has_stopped"] != true) {
        return None;
    }
    let (member, backup) = backups().find(|(_, backup)| backup["has_stopped"] == true)?;
    let lag_s = backup["lag_seconds"].as_f64()?;
    Some(finding(
        Critical,
        format!(
            "The uploads of the backup have stopped{}. It lacks the writes of the last {lag_s:.0} s.",
            cause(backup)
        ),
        format!("Look for \"backup\" in the log of {}. Save a snapshot meanwhile.", member.name),
    ))
}

pub(super) fn other_histories(report: &Report) -> Vec<Finding> {
    // All members report the same timelines.
    let mut found = BTreeMap::new();
    for (_, responses) in responding(report) {
        let others = responses.details["backup"]["other_histories"].as_array();
        found.extend(others.into_iter().flatten().filter_map(|other| describe(report, other)));
    }
    found.into_values().collect()
}

fn describe(report: &Report, other: &Value) -> Option<(u64, Finding)> {
    let timeline = other["timeline"].as_u64()?;
    let revision = other["revision"].as_i64()?;
    let time = other["time"].as_str()?;
    let problem =
        format!("The backup has another history in timeline {timeline}, with revision {revision} of {time}.");
    let advice = format!(
        "If another cluster writes there, give it its own --backup-url. To accept this cluster as it is, move {timeline:06}/ \
         and timelines/{timeline:06} to the same paths below old/ in the backup, where they stay restorable. Members notice \
         that within five minutes. {}",
        offer(report, [Remedy::RestoreTimeline(timeline)])
    );
    Some((timeline, finding(Warning, problem, advice)))
}
