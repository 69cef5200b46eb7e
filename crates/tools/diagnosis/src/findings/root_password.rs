//! Reports a root password that protects nothing.
use super::{Finding, Warning, finding, responding};
use crate::collect::Report;

const ADVICE: &str = "Clients can read and write all keys without it, because it applies only to a new cluster. Give \
    them credentials, run `etcdctl user add root` with that password (`user passwd root` if the user exists), and then \
    `etcdctl auth enable`. To stay without authentication, remove the password from the settings.";

pub(super) fn find(report: &Report) -> Vec<Finding> {
    let members = responding(report).filter(|(_, responses)| responses.health().root_password_unused);
    let names = Vec::from_iter(members.map(|(member, _)| member.name.as_str()));
    if names.is_empty() {
        return Vec::new();
    }
    let problem =
        format!("Authentication is off, although a root password is configured on {}.", names.join(", "));
    vec![finding(Warning, problem, ADVICE)]
}
