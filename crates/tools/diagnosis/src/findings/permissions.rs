//! Names the calls that older releases of Go etcd permit, but Balsa and later releases refuse (CVE-2026-33413), and
//! the setting with which all members apply transactions alike.
use golang::Release;

use super::remedy::{Remedy, offer};
use super::{Critical, Finding, Note, Warning, finding};
use crate::collect::Report;

const PROBLEM: &str = "Authentication is enabled, and this release of Go etcd permits calls that Balsa and newer releases \
    refuse, such as listing the members or asking for the status without a login. From 3.5.28 and 3.6.9 on, that concerns only transactions.";
const ADVICE: &str = "Check your clients before a switch or an upgrade. Patroni up to 4.1.0 lists the members before it logs \
    in, and would fail at its next start: upgrade it first. RabbitMQ's peer discovery calls Status before it logs in, so \
    with a password its nodes would not boot. Listing alarms and granting leases also need a login. Compacting \
    and changing alarms need the role root. See \"Stricter permissions\" in docs/switching.md.";

pub(super) fn find(report: &Report) -> Vec<Finding> {
    let go = report.compatibility.members.iter().filter(|member| member.is_go);
    let lax_release = go.filter(|member| member.lacks_checks()).map(|member| member.release).min();
    if !report.compatibility.is_auth_enabled {
        return Vec::from_iter(lax_release.map(emulation));
    }

    let mut found = Vec::from_iter(lax_release.filter(|_| difference(report).is_none()).map(emulation));
    if lax_release.is_some() {
        found.push(finding(Warning, PROBLEM, ADVICE));
    }
    found
}

pub(super) fn unstable_roles(report: &Report) -> Vec<Finding> {
    let describe = |role: &String| {
        let problem = format!(
            "The role {} has more than 12 permissions, and some begin at the same key. A further grant to it can have \
             different results on Go and Balsa members.",
            golang::quote(role.as_bytes())
        );
        finding(Note, problem, "While the cluster is mixed, put new permissions into another role.")
    };
    Vec::from_iter(report.compatibility.unstable_roles.iter().map(describe))
}

fn setting(release: Release) -> String {
    let value = release.emulated_version();
    format!("`--emulated-version={value}` or `ETCD_EMULATED_VERSION={value}`")
}

fn emulation(release: Release) -> Finding {
    let problem =
        format!("Go etcd {release} checks fewer permissions in a transaction than Balsa does by default.");
    let advice = format!(
        "Start each Balsa member of this cluster with {}, so that all members apply transactions alike.",
        setting(release)
    );
    finding(Note, problem, advice)
}

/// Returns a finding if members apply transactions with different checks. It is critical once their data differs.
pub(super) fn difference(report: &Report) -> Option<Finding> {
    if !report.compatibility.are_checks_different() {
        return None;
    }
    let all = &report.compatibility.members;
    let go = all.iter().filter(|member| member.is_go);
    // Go members have no setting for their checks, so Balsa members follow them.
    let oldest_go = go.map(|member| member.release).min();
    let target = oldest_go.or_else(|| all.iter().map(|member| member.release).max())?;
    let differing =
        Vec::from_iter(all.iter().filter(|member| member.release.txn_checks() != target.txn_checks()));

    let list =
        Vec::from_iter(all.iter().map(|member| format!("{} ({})", member.name, member.release))).join(", ");
    let problem =
        format!("Members check different permissions in a transaction, so their data can diverge: {list}.");

    let remedy = if differing.iter().any(|member| member.is_go) {
        "Bring all Go members to one release, and run this command again for the setting that Balsa needs."
            .to_owned()
    } else {
        let names = Vec::from_iter(differing.iter().map(|member| member.name.as_str())).join(", ");
        offer(report, [Remedy::Restart { names, setting: setting(target) }])
    };
    let advice = remedy + " Then compare the data with `etcdctl endpoint hashkv --cluster --explain`.";
    let severity = if super::damage::hashes(report).is_empty() { Warning } else { Critical };
    Some(finding(severity, problem, advice))
}
