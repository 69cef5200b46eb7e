//! Rules that detect problems in the responses of the members, one file for each topic.
//!
//! Advice that changes a cluster is only in `remedy`, which gives it if `need` finds that it can work now.
mod alarms;
mod backup;
mod damage;
mod disk;
mod elections;
mod faults;
mod free_space;
mod gaps;
mod handshakes;
mod lists;
mod machines;
mod members_file;
mod need;
mod outage;
mod permissions;
mod presence;
mod remedy;
mod restarts;
mod root_password;
mod service;
mod settings;
mod shares;
mod space;
mod speed;
mod split;
mod v2_api;
mod waits;
mod watchers;

use self::Severity::{Critical, Note, Warning};
pub use self::backup::BACKUP_LAG_MAX_S;
pub use self::damage::{DAMAGED, DISPUTED, compact_revisions};
pub use self::faults::link_faults;
pub use self::remedy::SETTLE_DISPUTE;
pub use self::space::quota_share;
use crate::collect::{MemberReport, MemberResponses, Report};
use crate::text::seconds;

/// Quantile of durations and round trips that is compared with their limits.
const QUANTILE: f64 = 0.99;
/// Minimum number of observations for a conclusion about the disk or the network.
const OBSERVATIONS_MIN: f64 = 100.0;
const QUOTA_SHARE_MAX: f64 = 0.8;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Requests fail, data is damaged, or the next failure stops the cluster.
    Critical,
    /// Requests are slow, or will fail.
    Warning,
    /// Worth knowing.
    Note,
}

/// A problem and what to do about it.
#[derive(PartialEq, Eq, Debug, serde::Serialize)]
pub struct Finding {
    pub severity: Severity,
    pub problem: String,
    pub advice: String,
}

/// Returns all problems, most severe first.
pub fn find(report: &Report) -> Vec<Finding> {
    const RULES: &[fn(&Report) -> Vec<Finding>] = &[
        split::find,
        waits::find,
        outage::strays,
        lists::find,
        service::leader,
        handshakes::peers,
        handshakes::clients,
        outage::flags,
        members_file::find,
        presence::unreachable,
        faults::find,
        service::failed_requests,
        alarms::find,
        |report| Vec::from_iter(permissions::difference(report)),
        damage::stranded,
        damage::verdicts,
        backup::failures,
        backup::other_histories,
        damage::hashes,
        watchers::ahead,
        machines::certificates,
        free_space::find,
        free_space::small_volumes,
        space::quota,
        space::early_compactions,
        settings::find,
        shares::full_prefixes,
        shares::dominance,
        disk::slow_syncs,
        disk::recent_syncs,
        disk::rare_stalls,
        speed::round_trips,
        speed::latency,
        speed::lag,
        elections::paused,
        machines::open_files,
        machines::clocks,
        presence::not_started,
        permissions::find,
        permissions::unstable_roles,
        root_password::find,
        v2_api::find,
        presence::versions,
        presence::releases,
        space::unused,
        damage::missing_checksums,
        gaps::member_list_error,
        gaps::not_checked,
    ];

    let mut found: Vec<Finding> = RULES.iter().flat_map(|rule| rule(report)).collect();
    found.sort_by_key(|finding| finding.severity);
    found
}

fn finding(severity: Severity, problem: impl Into<String>, advice: impl Into<String>) -> Finding {
    Finding { severity, problem: problem.into(), advice: advice.into() }
}

/// Returns the members that respond.
fn responding(report: &Report) -> impl Iterator<Item = (&MemberReport, &MemberResponses)> {
    report.members.iter().filter_map(|member| Some((member, member.responses.as_ref().ok()?)))
}

/// Returns the members for which `check` returns a value, with the value: `m1 (5), m2 (7)`. Returns `None` if there are
/// none.
fn list_matching_members(
    report: &Report,
    check: impl Fn(&MemberResponses) -> Option<String>,
) -> Option<String> {
    let all = responding(report)
        .filter_map(|(member, responses)| Some(format!("{} ({})", member.name, check(responses)?)));
    Some(all.collect::<Vec<_>>().join(", ")).filter(|list| !list.is_empty())
}

/// Returns whether the finding of a split or a wait says why `member` does not respond.
fn is_explained(report: &Report, member: &MemberReport) -> bool {
    member.responses.is_err() && member.addresses().any(|address| report.survey.explains(address))
}

/// Returns the number of voting members that respond to this machine or to their peers, and the size of a quorum.
fn quorum(report: &Report) -> (usize, usize) {
    let voters = || report.members.iter().filter(|member| !member.member.is_learner);
    let available = voters().filter(|member| member.responses.is_ok() || report.is_connected(member)).count();
    let needed = voters().count() / 2 + 1;
    (available, needed)
}

/// Returns the quantile [`QUANTILE`] of a histogram if it is above `max_s`.
fn quantile_above(responses: &MemberResponses, name: &str, max_s: f64) -> Option<String> {
    let histogram = responses.metrics.as_ref().ok()?.histogram(name);
    let p99 = histogram.quantile(QUANTILE).filter(|_| histogram.count() >= OBSERVATIONS_MIN)?;
    (p99 > max_s).then(|| seconds(p99))
}

#[cfg(test)]
mod tests;
