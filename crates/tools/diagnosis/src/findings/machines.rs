//! Finds expiring certificates, a lack of file descriptors, and wrong clocks.
use super::{Critical, Finding, Warning, finding, list_matching_members, responding};
use crate::collect::{MemberResponses, Report};

const CLOCK_DIFFERENCE_MAX_S: f64 = 2.0;
/// Members log a warning if a certificate expires within this number of days.
const CERTIFICATE_DAYS_MIN: f64 = 30.0;
const SECONDS_PER_DAY: f64 = 86_400.0;
const FILES_SHARE_MAX: f64 = 0.8;

pub(super) fn certificates(report: &Report) -> Vec<Finding> {
    let mut found = Vec::new();
    for (member, responses) in responding(report) {
        for side in responses.connections.iter().flat_map(crate::clients::unusable_certificates) {
            let problem = format!(
                "The {side} certificate of {} does not fit its key, or cannot be read. Its next start would fail.",
                member.name
            );
            found.push(finding(Warning, problem, "Install both files again. No restart is needed."));
        }

        for (file, left_s) in &responses.certificates {
            let days = left_s / SECONDS_PER_DAY;
            let (severity, when) = match days {
                days if days < 0.0 => (Critical, "has expired".to_owned()),
                days if days < CERTIFICATE_DAYS_MIN => (Warning, format!("expires in {days:.0} days")),
                _ => continue,
            };
            let problem = format!("A certificate in {file} of {} {when}.", member.name);
            found.push(finding(severity, problem, "Replace the file. No restart is needed."));
        }
    }
    found
}

pub(super) fn open_files(report: &Report) -> Vec<Finding> {
    let near_limit = |responses: &MemberResponses| {
        let metrics = responses.metrics.as_ref().ok()?;
        let open = metrics.sum("process_open_fds")?;
        let max = metrics.sum("process_max_fds")?;
        (open > max * FILES_SHARE_MAX).then(|| format!("{open} of {max}"))
    };
    let problem = list_matching_members(report, near_limit)
        .map(|list| format!("Few file descriptors are left for connections: {list}."));
    let advice = "Raise the limit (`LimitNOFILE` of systemd, `ulimit -n`), or close unused connections.";
    problem.map(|problem| finding(Warning, problem, advice)).into_iter().collect()
}

pub(super) fn clocks(report: &Report) -> Vec<Finding> {
    let clocks = || {
        responding(report).filter_map(|(member, responses)| Some((responses.clock_ahead_s?, &member.name)))
    };
    let first = clocks().min_by(|left, right| left.0.total_cmp(&right.0));
    let last = clocks().max_by(|left, right| left.0.total_cmp(&right.0));
    let (Some((earliest_s, behind)), Some((latest_s, ahead))) = (first, last) else { return Vec::new() };
    let difference = latest_s - earliest_s;
    if difference <= CLOCK_DIFFERENCE_MAX_S {
        return Vec::new();
    }

    let problem = format!("The clock of {ahead} is {difference:.0} s ahead of that of {behind}.");
    vec![finding(
        Warning,
        problem,
        "Synchronise the clocks, for example with chrony. Certificates and tokens depend on them.",
    )]
}
