//! Finds members with different settings for compactions, of which only the leader's count.
use std::collections::BTreeSet;

use super::outage::flag;
use super::{Finding, Warning, finding, list_matching_members, responding};
use crate::collect::{MemberResponses, Report};

/// Returns the retention in one spelling. Of Go etcd, only a value on the command line is known.
fn retention(responses: &MemberResponses) -> Option<String> {
    let text = flag(responses, "auto-compaction-retention");
    // Balsa reports all its flags, and the mode has a default.
    let is_known = !responses.details.is_null() && flag(responses, "auto-compaction-mode").is_some();
    let text = text.or_else(|| is_known.then(|| "0".into()))?;
    let duration = match text.parse::<u64>() {
        Ok(0) => return Some("off".into()),
        Ok(count) if flag(responses, "auto-compaction-mode").as_deref() == Some("revision") => {
            return Some(format!("{count} revisions"));
        }
        Ok(hours) => golang::parse_duration(&format!("{hours}h")),
        Err(_) => golang::parse_duration(&text),
    };
    Some(
        duration.map_or(
            text,
            |duration| if duration.is_zero() { "off".into() } else { golang::duration(duration) },
        ),
    )
}

pub(super) fn find(report: &Report) -> Vec<Finding> {
    let values = BTreeSet::from_iter(responding(report).filter_map(|(_, responses)| retention(responses)));
    let list = list_matching_members(report, retention).filter(|_| values.len() > 1);
    let problem =
        list.map(|list| format!("Members have different values of --auto-compaction-retention: {list}."));
    let advice = "Only the leader compacts, so the history changes with each election. Give all members the same value.";
    Vec::from_iter(problem.map(|problem| finding(Warning, problem, advice)))
}
