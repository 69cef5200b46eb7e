//! Compares the lists of members that the members have.

use std::collections::BTreeMap;

use proto::etcdserverpb::Member;

use super::{Critical, Finding, finding, responding};
use crate::collect::Report;

const ADVICE: &str = "If the members are being changed, run this command again. Otherwise each side counts its own quorum: \
    keep clients away from the members whose list is wrong, keep a copy of their data directories, and run `etcdctl \
    member replace` for each.";

pub(super) fn find(report: &Report) -> Vec<Finding> {
    let mut lists: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    let mut found = Vec::new();
    for (member, responses) in responding(report) {
        if !responses.members.is_empty() {
            lists.entry(describe(&responses.members)).or_default().push(&member.name);
        }
        if report.list_error.is_none() && responses.status.is_learner && !member.member.is_learner {
            found.push(finding(
                Critical,
                format!("{} takes itself for a learner, but is listed as a voter.", member.name),
                ADVICE,
            ));
        }
    }
    if lists.len() > 1 {
        let lists =
            Vec::from_iter(lists.iter().map(|(list, names)| format!("{} ({list})", names.join(", "))));
        found.push(finding(
            Critical,
            format!("The lists of members differ: {}.", lists.join(" and ")),
            ADVICE,
        ));
    }
    found
}

fn describe(members: &[Member]) -> String {
    let describe =
        |member: &Member| format!("{:x}{}", member.id, if member.is_learner { " as learner" } else { "" });
    let mut parts = Vec::from_iter(members.iter().map(describe));
    parts.sort();
    parts.join(", ")
}
