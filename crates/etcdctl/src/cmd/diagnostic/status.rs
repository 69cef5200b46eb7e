//! `etcdctl status`: the members, the backup and the findings on one screen.
use cli::printable;
use diagnosis::collect::{self, Report};
use diagnosis::findings::{self, Finding, Severity};

use super::overview::{Backup, Member, Overview};
use super::summary;
use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::{help, members};

pub static COMMAND: Command = Command {
    usage: "status",
    group: help::MAINTENANCE,
    about: "Show the members, the backup and any problems",
    details: "Show each member of the cluster that --endpoints belong to, how far the backup can restore, and any problems.\n\
              Exits with status 1 if a problem is critical. Answers within three seconds; for distant members, set a longer\n\
              --command-timeout.\n\n\
              LAG          committed entries that the member has not applied\n\
              SIZE         of the database, and its share of the quota\n\
              CLIENTS      open connections; needs the role root if authentication is enabled\n\
              CERTIFICATE  days until the first of the member's certificates and CAs expires\n\n\
              'etcdctl diagnostic' also compares the members' data, and gives advice on every finding.",
    flags: &[members::METRICS_URL],
    run: Some(|call| Box::pin(status(call))),
    ..DEFAULTS
};

const HEADINGS: [&str; 7] = ["MEMBER", "ROLE", "RELEASE", "LAG", "SIZE", "CLIENTS", "CERTIFICATE"];
/// More findings would push the members off the screen.
const FINDINGS_MAX: usize = 5;

async fn status(mut call: Call) -> Result<(), Failure> {
    if !call.args.is_empty() {
        return Err(Failure::args("status command accepts no arguments"));
    }
    let connection = crate::global::repeat(&call.flags);
    let is_json = crate::global::is_json(&call.flags)?;
    let (client, login_error) = members::connect_with_deadline(&mut call).await?;
    let options = collect::Options { metrics_urls: call.flags.list("metrics-url"), ..Default::default() };

    let progress = terminal::progress::spinner("querying all members");
    let report = Report { connection, ..collect::collect(&client, &options, login_error).await };
    drop(progress);

    let found = findings::find(&report);
    let overview = Overview::new(&report, &found);
    if is_json {
        println!("{}", overview.json()?);
    } else {
        for line in lines(&overview) {
            println!("{}", printable(&line));
        }
        if report.has_timeouts() {
            println!("\nNot all answers came in time. {}", members::DISTANCE_HINT);
        }
    }
    let is_critical = found.iter().any(|finding| finding.severity == Severity::Critical);
    if is_critical { Err(Failure::silent(code::GENERAL)) } else { Ok(()) }
}

fn lines(overview: &Overview<'_>) -> Vec<String> {
    let rows = Vec::from_iter(overview.members.iter().map(row));
    let mut lines = Vec::from_iter(terminal::table::columns(&HEADINGS, &rows).lines().map(String::from));
    lines.extend([String::new(), backup(overview), String::new()]);
    lines.extend(finding_lines(overview.findings));
    lines
}

fn row(member: &Member) -> Vec<String> {
    let size = member.size_bytes.map(|bytes| match member.quota_bytes {
        Some(quota) => {
            format!(
                "{} of {} ({:.0} %)",
                golang::size(bytes),
                golang::size(quota),
                bytes as f64 / quota as f64 * 100.0
            )
        }
        None => golang::size(bytes),
    });
    let certificate = member
        .certificate_days_left
        .map(|days| if days < 0 { "expired".into() } else { format!("{days} days") });

    let cells = [
        Some(printable(&member.name)),
        Some(member.role.into()),
        member.release.as_deref().map(printable),
        member.lag_entries.map(|lag| lag.to_string()),
        size,
        member.clients.map(|count| count.to_string()),
        certificate,
    ];

    let absent = if member.error.is_some() { "unknown" } else { "-" };
    cells.into_iter().map(|cell| cell.unwrap_or_else(|| absent.into())).collect()
}

fn backup(overview: &Overview<'_>) -> String {
    match &overview.backup {
        Some(Backup {
            revision: Some(revision),
            time: Some(time),
            uploaded_time: Some(uploaded),
            lag_seconds,
        }) => {
            let reach = match lag_seconds {
                Some(lag) if *lag > 0.0 => format!("lacks the last {:.0} s", lag.ceil()),
                _ => "has all changes".into(),
            };
            format!(
                "Backup: can restore to {uploaded}, and {reach}; checked up to revision {revision}, of {time}."
            )
        }
        Some(Backup { revision: Some(revision), time: Some(time), .. }) => {
            format!(
                "Backup: can restore to {time}, revision {revision}; 'etcdutl backup list' shows if it has more."
            )
        }
        Some(_) => "Backup: unknown, because no member that responds has found it restorable yet; \
                    'etcdutl backup verify' checks it."
            .into(),
        None if overview.is_backup_unknown => "Backup: unknown.".into(),
        None => "Backup: no member reports a continuous backup.".into(),
    }
}

/// Only the first finding gets its advice, because it often explains the others.
fn finding_lines(found: &[Finding]) -> Vec<String> {
    let Some(first) = found.first() else { return vec!["No problems found.".into()] };
    let mut lines = Vec::from_iter(found.iter().take(FINDINGS_MAX).enumerate().map(summary::headline));
    lines.insert(1, format!("   {}", first.advice));
    if found.len() > 1 {
        lines.extend([
            String::new(),
            format!("'etcdctl diagnostic' gives advice on all {} findings.", found.len()),
        ]);
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_of_the_backup_says_only_what_is_known() {
        let line = |revision: Option<i64>, uploaded_time: Option<&str>| {
            let time = revision.map(|_| "noon".into());
            let known = Backup {
                revision,
                time,
                uploaded_time: uploaded_time.map(String::from),
                lag_seconds: Some(2.0),
            };
            backup(&Overview {
                members: Vec::new(),
                backup: Some(known),
                is_backup_unknown: false,
                findings: &[],
            })
        };
        assert!(line(None, None).starts_with("Backup: unknown"));
        assert!(line(Some(7), None).starts_with("Backup: can restore to noon, revision 7;"));
        assert!(
            line(Some(7), Some("one")).starts_with("Backup: can restore to one, and lacks the last 2 s;")
        );
    }
}
