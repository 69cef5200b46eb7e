//! Passes on what keeps a cluster from the list in its `--members-file`.
use super::Severity::Warning;
use super::restarts::has_seen_restart;
use super::{Finding, finding, is_explained, responding};
use crate::collect::{MemberReport, Report};

// How a leader describes a member in the field `waits_for` of its health page. These texts are protocol.
const UNUSABLE_DATA: &str = "cannot use its data";
const NO_ANSWER: &str = "does not answer";
const NOT_CONNECTED: &str = "is not connected";

pub(super) fn find(report: &Report) -> Vec<Finding> {
    let waits = responding(report).filter_map(|(member, responses)| {
        let mut reason = responses.health().membership.waits_for?;
        if report.members.iter().any(|other| is_superseded(report, member, other, &reason)) {
            return None;
        }
        // The health page has no names.
        for other in &report.members {
            reason = reason.replace(&format!("member {:x} ", other.member.id), &format!("{} ", other.name));
        }
        let problem =
            format!("The members differ from their list. The log of {} has the details.", member.name);
        Some(finding(Warning, problem, format!("The cluster waits, because {reason}")))
    });
    waits.collect()
}

/// Returns whether `reason` is about `other`, and the report knows more about that member than `leader` does.
fn is_superseded(report: &Report, leader: &MemberReport, other: &MemberReport, reason: &str) -> bool {
    let Some(state) = reason.strip_prefix(&format!("member {:x} ", other.member.id)) else { return false };
    if state.starts_with(UNUSABLE_DATA) {
        // Only the member itself says whether its data can be given up.
        return is_explained(report, other);
    }

    let is_absent = state.starts_with(NO_ANSWER) || state.starts_with(NOT_CONNECTED);
    let is_back = other.responses.as_ref().is_ok_and(|responses| responses.status.leader != 0);
    // The finding about a member that is down has the same advice.
    let is_down = other.responses.is_err() && !other.member.client_ur_ls.is_empty();
    if !is_absent {
        return false;
    }
    (is_back && has_seen_restart(report, leader, other)) || (is_down && !report.is_connected(other))
}
