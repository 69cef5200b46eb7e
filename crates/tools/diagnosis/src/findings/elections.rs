//! Early elections that are paused.

use super::{Finding, Note, finding, list_matching_members};
use crate::collect::Report;

pub(super) fn paused(report: &Report) -> Vec<Finding> {
    let members = list_matching_members(report, |responses| {
        let left_s = responses.metrics.as_ref().ok()?.sum("balsa_early_elections_paused_seconds")?;
        (left_s > 0.0).then(|| format!("{:.0} min left", (left_s / 60.0).ceil()))
    });
    Vec::from_iter(members.map(|members| {
        finding(
            Note,
            format!("Early elections are paused, so a failover can take the whole election timeout: {members}."),
            "A leader was replaced although it came back at once, as after a frozen virtual machine or a restart of a proxy. \
             The pause ends by itself. If it recurs, raise `--election-timeout` to five times the length of such an outage.",
        )
    }))
}
