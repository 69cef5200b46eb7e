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
              Exits with status 1 if a problem is critical.\n\n\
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
    let (client, login_error) = members::connect(&mut call).await?;
    let client = client.with_timeout(Some(members::sample_timeout(&call.flags)));
    let options = collect::Options {
        metrics_urls: call.flags.list("metrics-url"),
        probes_writes: false,
        hash_timeout: None,
    };

    let progress = terminal::progress::spinner("querying all members");
    let report = Report { connection, ..collect::collect(&client, &options, login_error).await };
    drop(progress);

    let found = findings::find(&report);
    let overview = Overview::new(&report, &found);
    if is_json {
        println!("{}", overview.json()?);
    } else {
        lines(&overview).iter().for_each(|line| println!("{}", printable(line)));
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
    cells.into_iter().map(|cell| cell.unwrap_or_else(|| "-".into())).collect()
}

fn backup(overview: &Overview<'_>) -> String {
    match &overview.backup {
        Some(Backup { revision: Some(revision), time: Some(time), lag_seconds }) => {
            let reach = match lag_seconds {
                Some(0.0) => "has all changes".into(),
                Some(lag) => format!("lacks the last {:.0} s", lag.ceil()),
                None => "may lack changes".into(),
            };
            format!("Backup: {reach}; checked up to revision {revision}, of {time}.")
        }
        Some(_) => "Backup: nothing can be restored yet.".into(),
        None if overview.members.iter().all(|member| member.release.is_none()) => "Backup: unknown.".into(),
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
