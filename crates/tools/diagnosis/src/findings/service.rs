//! Finds a cluster that has no leader, or does not serve requests.
use super::{
    Critical, Finding, damage, faults, finding, is_explained, list_matching_members, outage, quorum,
    responding,
};
use crate::collect::{MemberReport, MemberResponses, Report};

pub(super) fn leader(report: &Report) -> Vec<Finding> {
    let (available, _) = quorum(report);
    let leaderless: Vec<&str> = responding(report)
        .filter(|(_, responses)| responses.status.leader == 0)
        .map(|(member, _)| member.name.as_str())
        .collect();

    if report.members.iter().any(MemberReport::is_refused) {
        let mut found = report.public.as_deref().map(leader).unwrap_or_default();
        found.push(refusal_finding(report));
        return found;
    }

    if report.members.iter().all(|member| is_explained(report, member)) {
        return Vec::new();
    }
    if available == 0 {
        return vec![outage::no_response(report)];
    }

    let is_elected_since = leaderless.len() == responding(report).count() && report.serves_reads();
    if leaderless.is_empty() || is_elected_since {
        return Vec::new();
    }
    if leaderless.len() < responding(report).count() {
        let problem = format!("{} has no leader, although others have one.", leaderless.join(", "));
        let advice = "Check that it reaches the peer URLs of the others, and they reach its own.";
        return vec![finding(Critical, problem, advice)];
    }

    let advice = outage::no_leader(report);
    vec![finding(
        Critical,
        "The cluster has no leader: it serves no writes and no linearizable reads.",
        advice,
    )]
}

/// Returns the finding for members that run, but reject requests.
fn refusal_finding(report: &Report) -> Finding {
    let errors =
        report.members.iter().filter_map(|member| Some((&member.name, member.responses.as_ref().err()?)));
    let unexpected: Vec<String> = errors
        .filter(|(_, error)| error.is_response() && !error.is_denial())
        .map(|(name, error)| format!("{name} ({error})"))
        .collect();

    match &report.login_error {
        None if !unexpected.is_empty() => finding(
            Critical,
            format!("Members run, but reject requests: {}.", unexpected.join(", ")),
            "Read their logs, and run the command again.",
        ),
        None => finding(
            Critical,
            "Authentication is enabled, and members reject requests.",
            "Set --user, for example to root.",
        ),
        Some(error) => finding(
            Critical,
            format!("The cluster cannot check the password of --user: {error}."),
            "Usually it has no leader. Name all members with --endpoints to see which of them do not respond, and start those. If all \
             members run, their logs name expired certificates or new addresses. If a majority is lost for good, see \
             `etcdutl recover --help`.",
        ),
    }
}

pub(super) fn failed_requests(report: &Report) -> Vec<Finding> {
    let failed = |responses: &MemberResponses| {
        // Each of these states has a finding of its own.
        if responses.status.leader == 0 || faults::is_sick(responses) || damage::is_damaged(responses) {
            return None;
        }
        let probes = [&responses.reads, &responses.writes];
        let error = probes.into_iter().flatten().find_map(|latency| latency.error.as_ref())?;
        Some(error.text.clone())
    };
    let problem = list_matching_members(report, failed)
        .map(|list| format!("Members respond, but requests fail: {list}."));
    let advice = "If an alarm is raised, clear that first. Otherwise most members are down or do not reach each other: check \
                  their logs.";
    problem.map(|problem| finding(Critical, problem, advice)).into_iter().collect()
}
