//! Finds members that do not respond or have not started, and those with another version.
use std::collections::BTreeSet;

use super::remedy::{Remedy, offer};
use super::{
    Critical, Finding, Note, Warning, damage, finding, is_explained, list_matching_members, outage, quorum,
    responding,
};
use crate::collect::{MemberReport, MemberResponses, Report};

pub(super) fn unreachable(report: &Report) -> Vec<Finding> {
    let is_expected = |member: &&MemberReport| {
        let has_other_finding =
            member.is_refused() || is_explained(report, member) || damage::is_stranded(report, member);
        !member.member.client_ur_ls.is_empty() && !has_other_finding
    };
    let (available, needed) = quorum(report);

    let found = report.members.iter().filter(is_expected).filter_map(|member| {
        let name = &member.name;
        let endpoint = &member.endpoint;
        let reason = member.responses.as_ref().err()?;

        let state = if report.is_connected(member) {
            Some("is connected to its peers")
        } else if available < needed && report.serves_reads() {
            // Reads need a quorum, so they prove that some of the silent members run.
            Some("may be running")
        } else {
            None
        };
        if let Some(state) = state {
            let problem = format!(
                "{name} {state}, but was not checked, because this machine does not reach it at {endpoint}: {reason}."
            );
            let advice = "Behind a port-forward, a tunnel or a load balancer this is expected: forward a port for each member, \
                          and name all with --endpoints. If it has just failed, its peers notice that within seconds. \
                          Otherwise check its --advertise-client-urls, the firewall and its log.";
            return Some(finding(Warning, problem, advice));
        }

        let problem = match member.member.id {
            0 => format!("No response from {endpoint}: {reason}."),
            _ => format!("{name} does not respond at {endpoint}: {reason}."),
        };
        Some(finding(Critical, problem, advice_for_unreachable(report, member)))
    });
    found.collect()
}

fn advice_for_unreachable(report: &Report, member: &MemberReport) -> String {
    const START: &str = "If it does not run, start it. If it runs, check the network and its log.";
    if member.addresses().any(|address| report.survey.has_view_at(address)) {
        return "It runs, because its peer port answers. After a start, it may serve no clients until it has joined a quorum, so \
                start the other members. Otherwise check its log, and its --listen-client-urls."
            .to_owned();
    }
    if outage::has_members_file(report) || report.list_error.is_some() {
        return format!(
            "{START} A member that cannot use its data closes its client port and waits; --metrics-url shows why. Keep its files, \
             which may be the only copy."
        );
    }

    let remedy = if member.member.is_learner { Remedy::RemoveLostLearner } else { Remedy::ReplaceLostVoter };
    format!("{START} {}", offer(report, [remedy(member.member.id)]))
}

pub(super) fn not_started(report: &Report) -> Vec<Finding> {
    let is_awaited =
        |member: &&MemberReport| member.member.client_ur_ls.is_empty() && !is_explained(report, member);
    let added = report.members.iter().filter(is_awaited).map(|member| {
        let urls = member.member.peer_ur_ls.join(", ");
        let problem = format!("A member was added for {urls}, but has not started yet.");
        let advice = format!(
            "Start it with --initial-cluster-state=existing. Until then it counts as a member that has failed. If it runs and logs \
             \"cluster ID mismatch\", its data is that of another cluster: stop it, move its data directory away, and start it with \
             that flag. {}",
            offer(report, [Remedy::RemoveUnstarted(member.member.id)])
        );
        finding(Warning, problem, advice)
    });
    added.collect()
}

pub(super) fn versions(report: &Report) -> Vec<Finding> {
    let versions: BTreeSet<&str> =
        responding(report).map(|(_, responses)| responses.status.version.as_str()).collect();
    let list = list_matching_members(report, |responses| Some(responses.status.version.clone()))
        .filter(|_| versions.len() > 1);
    let problem = list.map(|list| format!("Members have different versions: {list}."));
    let advice = "Finish the upgrade. Until then, the cluster only has the features of the oldest version.";
    problem.map(|problem| finding(Note, problem, advice)).into_iter().collect()
}

pub(super) fn releases(report: &Report) -> Vec<Finding> {
    let release = |responses: &MemberResponses| (!responses.details.is_null()).then(|| responses.release());
    let releases = BTreeSet::from_iter(responding(report).filter_map(|(_, responses)| release(responses)));
    let list = list_matching_members(report, release).filter(|_| releases.len() > 1);
    let problem = list.map(|list| format!("Members run different releases: {list}."));
    Vec::from_iter(problem.map(|problem| finding(Note, problem, "Finish the upgrade, one member at a time.")))
}
