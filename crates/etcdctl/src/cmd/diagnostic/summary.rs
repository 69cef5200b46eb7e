//! Formats the summary of a report.
use cli::printable;
use diagnosis::collect::{Latency, MemberReport, Report};
use diagnosis::findings::{Finding, Severity, compact_revisions, quota_share};
use diagnosis::top::used_share;

use crate::print::{date, seconds};

const HEADINGS: [&str; 9] =
    ["MEMBER", "ENDPOINT", "ROLE", "VERSION", "DB SIZE", "IN USE", "OF QUOTA", "APPLIED INDEX", "READ"];
const QUOTA_HEADINGS: [&str; 6] =
    ["FULLEST PREFIXES", "USED", "WITHOUT HISTORY", "LIMIT", "OF LIMIT", "PATTERN"];
const QUOTAS_MAX: usize = 10;

/// Returns the findings, a table of the members, and a list of what was checked. Control characters in the texts of
/// servers and their users are escaped.
pub fn text(report: &Report, findings: &[Finding]) -> String {
    lines(report, findings).iter().map(|line| printable(line) + "\n").collect()
}

fn lines(report: &Report, findings: &[Finding]) -> Vec<String> {
    let mut lines = vec![format!("etcd diagnostic of {}", date(report.time)), String::new()];
    lines.push(match findings.len() {
        0 => "No problems found.".to_owned(),
        1 => "1 finding:".to_owned(),
        count => format!("{count} findings, most severe first:"),
    });
    for (at, finding) in findings.iter().enumerate() {
        let advice = match findings[..at].iter().position(|earlier| earlier.advice == finding.advice) {
            Some(earlier) => format!("See finding {}.", earlier + 1),
            None => finding.advice.clone(),
        };
        lines.extend([String::new(), headline((at, finding)), format!("   {advice}")]);
    }

    let rows: Vec<Vec<String>> = report.members.iter().map(|member| row(report, member)).collect();
    lines.push(String::new());
    lines.extend(terminal::table::columns(&HEADINGS, &rows).lines().map(str::to_owned));
    let quotas = quota_rows(report);
    if !quotas.is_empty() {
        lines.push(String::new());
        lines.extend(terminal::table::columns(&QUOTA_HEADINGS, &quotas).lines().map(str::to_owned));
    }

    lines.extend([String::new(), checks(report)]);
    lines
}

/// Returns the first line of the finding at a position.
pub fn headline((at, finding): (usize, &Finding)) -> String {
    let severity = match finding.severity {
        Severity::Critical => "CRITICAL",
        Severity::Warning => "WARNING",
        Severity::Note => "NOTE",
    };
    format!("{}. {severity}: {}", at + 1, finding.problem)
}

/// Returns what the table shows instead of the role of a member that has not responded.
pub fn absence(report: &Report, member: &MemberReport) -> &'static str {
    let survey = &report.survey;
    if member.is_refused() {
        "refused"
    } else if survey.is_split() && member.addresses().any(|address| survey.has_view_at(address)) {
        "split off"
    } else if member.addresses().any(|address| survey.has_wait_at(address)) {
        "waits"
    } else {
        "no response"
    }
}

fn row(report: &Report, member: &MemberReport) -> Vec<String> {
    let names = [member.name.clone(), member.endpoint.clone()];
    let Ok(responses) = &member.responses else {
        let reason = absence(report, member);
        let empty = std::iter::repeat_n(String::new(), HEADINGS.len() - names.len() - 1);
        return names.into_iter().chain([reason.to_owned()]).chain(empty).collect();
    };

    let status = &responses.status;
    let size = |bytes: i64| golang::size(u64::try_from(bytes).unwrap_or(0));
    let role = if status.is_learner {
        "learner"
    } else if status.leader == member.member.id {
        "leader"
    } else {
        "follower"
    };
    let read = match &responses.reads {
        Some(Latency { error: Some(_), .. }) => "failed".to_owned(),
        Some(latency) => latency.median().map_or(String::new(), |median| seconds(median.as_secs_f64())),
        None => "-".to_owned(),
    };

    let cells = [
        role.to_owned(),
        if responses.details.is_null() {
            status.version.clone()
        } else {
            format!("{} ({})", status.version, responses.release())
        },
        size(status.db_size),
        size(status.db_size_in_use),
        quota_share(responses).map_or("-".to_owned(), |share| format!("{:.0} %", share * 100.0)),
        status.raft_applied_index.to_string(),
        read,
    ];
    names.into_iter().chain(cells).collect()
}

fn quota_rows(report: &Report) -> Vec<Vec<String>> {
    let rows = report.top().quotas.into_iter().take(QUOTAS_MAX).map(|quota| {
        let [used, live, limit] = [quota.used_bytes, quota.live_bytes, quota.limit_bytes].map(golang::size);
        let share = format!("{:.0} %", used_share(&quota) * 100.0);
        vec![quota.prefix, used, live, limit, share, quota.pattern]
    });
    rows.collect()
}

fn checks(report: &Report) -> String {
    let responding = || report.members.iter().filter_map(|member| member.responses.as_ref().ok());
    let mut parts =
        vec!["leader", "alarms", "versions", "size of the database", "lag of followers", "latency of reads"];
    if responding().any(|responses| responses.writes.is_some()) {
        parts.push("latency of writes");
    }
    if responding().any(|responses| responses.metrics.is_ok()) {
        parts.extend(["disk and network latency", "open files"]);
    }
    if responding().any(|responses| responses.load.is_some()) {
        parts.push("load of clients and prefixes");
    }
    if responding().any(|responses| !responses.certificates.is_empty()) {
        parts.push("expiry of certificates");
    }
    if responding().any(|responses| responses.clock_ahead_s.is_some()) {
        parts.push("clocks");
    }

    let hashes = responding().filter(|responses| matches!(responses.hash, Some(Ok(_)))).count();
    let hashes = match hashes {
        _ if compact_revisions(report).len() > 1 => String::new(),
        0 => String::new(),
        1 => format!(", data up to revision {} (1 member)", report.hash_revision),
        _ => format!(", data up to revision {} ({hashes} members)", report.hash_revision),
    };

    let available = responding().count();
    let all = report.members.len();
    format!("Checked for {available} of {all} members: {}{hashes}.", parts.join(", "))
}
