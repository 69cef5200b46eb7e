//! Reports Go members that serve the v2 API, which Balsa lacks.
use super::{Finding, Note, Warning, finding};
use crate::collect::Report;
use crate::switch::V2Api;

const KEYS_ADVICE: &str = "Before a switch, move these keys and their clients to the v3 API. Balsa refuses to start on such \
    data unless you set `--v2-deprecation=write-only-drop-data`, which discards the keys for good.";
const ENABLED_ADVICE: &str = "Before a switch, check that no client uses it. Balsa does not serve that API, and Go members \
    cannot write through it once a Balsa member leads.";

pub(super) fn find(report: &Report) -> Vec<Finding> {
    let names = |state: V2Api| {
        let members = report.compatibility.members.iter().filter(|member| member.v2_api == state);
        let names = Vec::from_iter(members.map(|member| member.name.as_str()));
        (!names.is_empty()).then(|| names.join(", "))
    };
    if let Some(names) = names(V2Api::HasKeys) {
        return vec![finding(Warning, format!("Members have keys of the v2 API: {names}."), KEYS_ADVICE)];
    }
    let problem = names(V2Api::Enabled).map(|names| format!("Members serve the v2 API: {names}."));
    Vec::from_iter(problem.map(|problem| finding(Note, problem, ENABLED_ADVICE)))
}
