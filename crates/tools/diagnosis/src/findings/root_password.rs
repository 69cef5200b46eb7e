//! Reports a root password that protects nothing.
use super::remedy::{Remedy, offer};
use super::{Finding, Warning, finding, responding};
use crate::collect::Report;

pub(super) fn find(report: &Report) -> Vec<Finding> {
    let members = responding(report).filter(|(_, responses)| responses.health().root_password_unused);
    let names = Vec::from_iter(members.map(|(member, _)| member.name.as_str()));
    if names.is_empty() {
        return Vec::new();
    }

    let problem =
        format!("Authentication is off, although a root password is configured on {}.", names.join(", "));
    let advice = format!(
        "Clients can read and write all keys without it, because it applies only to a new or restored cluster. {} To stay \
         without authentication, remove the password from the settings.",
        offer(report, [Remedy::EnableAuth])
    );
    vec![finding(Warning, problem, advice)]
}
