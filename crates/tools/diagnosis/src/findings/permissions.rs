//! Names the calls that older releases of Go etcd permit, but Balsa and later releases refuse (CVE-2026-33413).
use super::{Finding, Warning, finding};
use crate::collect::Report;

const PROBLEM: &str = "Authentication is enabled, and this release of Go etcd permits calls that Balsa and newer releases \
    refuse, such as listing the members without a login. From 3.5.28 and 3.6.9 on, that concerns only transactions.";
const ADVICE: &str = "Check your clients before a switch or an upgrade. Patroni up to 4.1.0 lists the members before it logs \
    in, and would fail at its next start: upgrade it first. Listing alarms and granting leases also need a login. Compacting \
    and changing alarms need the role root. See \"Stricter permissions\" in docs/switching.md.";

pub(super) fn find(report: &Report) -> Vec<Finding> {
    if report.has_lax_permissions { vec![finding(Warning, PROBLEM, ADVICE)] } else { Vec::new() }
}
