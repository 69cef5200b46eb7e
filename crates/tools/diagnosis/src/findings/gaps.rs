//! Says what could not be checked.
use super::{Finding, Note, compact_revisions, damage, finding, list_matching_members, responding};
use crate::collect::{MemberResponses, Report};

pub(super) fn member_list_error(report: &Report) -> Vec<Finding> {
    // If no member responds, that is reported already.
    let error = report.list_error.as_ref().filter(|_| responding(report).next().is_some());
    let problem = error
        .map(|error| format!("The members could not be listed, so only --endpoints were queried: {error}."));
    problem
        .map(|problem| finding(Note, problem, "Add the endpoints of the other members."))
        .into_iter()
        .collect()
}

pub(super) fn not_checked(report: &Report) -> Vec<Finding> {
    // If members reject requests, that is reported already.
    let login = report.login_error.as_ref().filter(|_| responding(report).next().is_some()).map(|error| {
        let problem = format!("The password of --user could not be checked, so less was looked at: {error}.");
        finding(Note, problem, "This works again when the cluster has a leader.")
    });

    let metrics =
        list_matching_members(report, |responses| responses.metrics.as_ref().err().cloned()).map(|list| {
            let problem = format!(
                "Disk, network and certificates were not checked, because metrics are missing: {list}."
            );
            let advice = "If the members have --listen-client-http-urls or --listen-metrics-urls, name those URLs with \
                          --metrics-url.";
            finding(Note, problem, advice)
        });

    let silent =
        list_matching_members(report, |responses| responses.is_health_unknown.then(|| "no answer".into()));
    let health = silent.map(|list| {
        let problem = format!(
            "Faults and the backup were not checked, because the health details are missing: {list}."
        );
        finding(Note, problem, "If the members are distant or busy, set a longer --command-timeout.")
    });

    let hash = |responses: &MemberResponses| {
        responses.hash.as_ref()?.as_ref().err().cloned().filter(|_| !damage::is_damaged(responses))
    };
    let hashes = list_matching_members(report, hash).map(|list| {
        let advice = "With authentication, the user needs the role root. If the time was too short, set --command-timeout.";
        finding(Note, format!("The data was not compared: {list}."), advice)
    });

    let compacted = (compact_revisions(report).len() > 1).then(|| {
        let advice = "Run the command again. Members that were restarted since the last compaction cannot be compared until \
                      the next one.";
        finding(Note, "The data was not compared: members have compacted different revisions.", advice)
    });

    login.into_iter().chain(metrics).chain(health).chain(hashes).chain(compacted).collect()
}
