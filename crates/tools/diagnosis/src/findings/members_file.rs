//! Passes on what keeps a cluster from the list in its `--members-file`.
use super::Severity::Warning;
use super::{Finding, finding, responding};
use crate::collect::Report;

pub(super) fn find(report: &Report) -> Vec<Finding> {
    let waits = responding(report).filter_map(|(member, responses)| {
        let mut reason = responses.health().membership.waits_for?;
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
