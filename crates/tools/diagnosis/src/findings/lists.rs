//! Compares the lists of members that the members have.

use std::collections::BTreeMap;

use proto::etcdserverpb::Member;

use super::remedy::{Remedy, offer};
use super::{Critical, Finding, finding, responding};
use crate::collect::{MemberReport, Report};

pub(super) fn find(report: &Report) -> Vec<Finding> {
    let mut lists: BTreeMap<String, Vec<&MemberReport>> = BTreeMap::new();
    let mut found = Vec::new();
    for (member, responses) in responding(report) {
        if !responses.members.is_empty() {
            lists.entry(describe(&responses.members)).or_default().push(member);
        }
        if report.list_error.is_none() && responses.status.is_learner && !member.member.is_learner {
            let problem = format!("{} takes itself for a learner, but is listed as a voter.", member.name);
            found.push(finding(Critical, problem, advice(report, member)));
        }
    }

    let smallest_side = lists.values().min_by_key(|members| members.len()).filter(|_| lists.len() > 1);
    if let Some(side) = smallest_side {
        let lists = Vec::from_iter(lists.iter().map(|(list, members)| {
            let names = Vec::from_iter(members.iter().map(|member| member.name.as_str()));
            format!("{} ({list})", names.join(", "))
        }));
        let problem = format!("The lists of members differ: {}.", lists.join(" and "));
        found.push(finding(Critical, problem, advice(report, side[0])));
    }
    found
}

fn advice(report: &Report, suspect: &MemberReport) -> String {
    format!(
        "If the members are being changed, run this command again. Otherwise each side counts its own quorum. If the list of {} \
         is the wrong one, keep clients away from it. {}",
        suspect.name,
        offer(report, [Remedy::Replace(suspect.member.id)])
    )
}

fn describe(members: &[Member]) -> String {
    let describe =
        |member: &Member| format!("{:x}{}", member.id, if member.is_learner { " as learner" } else { "" });
    let mut parts = Vec::from_iter(members.iter().map(describe));
    parts.sort();
    parts.join(", ")
}
