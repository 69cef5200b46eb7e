//! The state of a cluster as `status` shows it, and as both commands print it with `-w json`.
//!
//! Programs read it: fields may be added, but not renamed or removed.
use std::time::Duration;

use cli::printable;
use diagnosis::collect::{MemberReport, MemberResponses, Report};
use diagnosis::findings::Finding;
use serde::Serialize;

use super::summary;

#[derive(Serialize)]
pub struct Overview<'a> {
    pub members: Vec<Member>,
    /// `None` if no member reports one.
    pub backup: Option<Backup>,
    /// Whether no member has told its health, so that there may be a backup.
    #[serde(skip)]
    pub is_backup_unknown: bool,
    pub findings: &'a [Finding],
}

/// A row of the overview. The fields that the member does not report are `None`.
#[derive(Default, Serialize)]
pub struct Member {
    pub name: String,
    pub id: String,
    pub endpoint: String,
    pub role: &'static str,
    pub error: Option<String>,
    pub release: Option<String>,
    pub lag_entries: Option<u64>,
    pub size_bytes: Option<u64>,
    pub quota_bytes: Option<u64>,
    pub clients: Option<usize>,
    pub certificate_days_left: Option<i64>,
}

/// The latest state that a check has found restorable, if there is one.
#[derive(Serialize)]
pub struct Backup {
    pub revision: Option<i64>,
    pub time: Option<String>,
    /// The time up to which all changes are uploaded, if the member that uploads them responds.
    pub uploaded_time: Option<String>,
    /// The age of the oldest change that is not uploaded, or 0.
    pub lag_seconds: Option<f64>,
}

impl<'a> Overview<'a> {
    pub fn new(report: &Report, findings: &'a [Finding]) -> Overview<'a> {
        let responding = || report.members.iter().flat_map(|member| &member.responses);
        let backups =
            || responding().map(|responses| &responses.details["backup"]).filter(|backup| backup.is_object());
        let latest = backups()
            .max_by_key(|backup| (backup["timeline"].as_u64(), backup["restorable"]["index"].as_u64()));

        // Only the member that uploads knows the current lag. The others learn of an upload later.
        let shipper = backups().find(|backup| backup["is_shipping"] == true);
        let uploaded = shipper.and_then(|shipper| {
            report.time.checked_sub(Duration::try_from_secs_f64(shipper["lag_seconds"].as_f64()?).ok()?)
        });

        let backup = latest.map(|backup| Backup {
            uploaded_time: uploaded.map(golang::timestamp),
            lag_seconds: shipper.unwrap_or(backup)["lag_seconds"].as_f64(),
            revision: backup["restorable"]["revision"].as_i64(),
            time: backup["restorable"]["time"].as_str().map(String::from),
        });

        let committed = responding().map(|responses| responses.status.raft_index).max().unwrap_or(0);
        let members = report.members.iter().map(|member| Member::new(report, member, committed)).collect();
        let is_backup_unknown = responding().all(|responses| responses.is_health_unknown);
        Overview { members, backup, is_backup_unknown, findings }
    }

    pub fn json(&self) -> serde_json::Result<String> {
        Ok(printable(&serde_json::to_string(self)?))
    }
}

impl Member {
    fn new(report: &Report, member: &MemberReport, committed: u64) -> Member {
        let named = Member {
            name: member.name.clone(),
            id: golang::hex(member.member.id),
            endpoint: member.endpoint.clone(),
            ..Member::default()
        };
        let responses = match &member.responses {
            Ok(responses) => responses,
            Err(error) => {
                return Member {
                    role: summary::absence(report, member),
                    error: Some(error.to_string()),
                    ..named
                };
            }
        };

        let MemberResponses { status, metrics, certificates, connections, .. } = responses;
        Member {
            role: diagnosis::members::role(member.member.id, status),
            release: Some(responses.release()),
            lag_entries: Some(committed.saturating_sub(status.raft_applied_index)),
            size_bytes: u64::try_from(status.db_size).ok(),
            quota_bytes: diagnosis::members::quota(status, metrics.as_ref().ok()).map(|bytes| bytes as u64),
            clients: connections.as_ref().map(|report| report.clients.open.len() + report.clients.omitted),
            certificate_days_left: certificates
                .iter()
                .map(|(_, left_s)| (left_s / 86_400.0).floor() as i64)
                .min(),
            ..named
        }
    }
}
