//! Reports the timelines of the backup that the cluster does not continue.
use std::collections::BTreeMap;

use serde_json::Value;

use super::{Finding, Warning, finding, responding};
use crate::collect::Report;

pub(super) fn find(report: &Report) -> Vec<Finding> {
    // All members report the same timelines.
    let mut found = BTreeMap::new();
    for (_, responses) in responding(report) {
        let others = responses.details["backup"]["other_histories"].as_array();
        found.extend(others.into_iter().flatten().filter_map(describe));
    }
    found.into_values().collect()
}

fn describe(other: &Value) -> Option<(u64, Finding)> {
    let timeline = other["timeline"].as_u64()?;
    let revision = other["revision"].as_i64()?;
    let time = other["time"].as_str()?;
    let problem =
        format!("The backup has another history in timeline {timeline}, with revision {revision} of {time}.");
    let advice = format!(
        "If this cluster has lost its data, save a snapshot, stop all members, and use 'etcdutl backup restore' with \
         --timeline={timeline} and a new --initial-cluster-token. If another cluster writes there, give it its own \
         --backup-url. To accept this cluster as it is, move {timeline:06}/ and timelines/{timeline:06} to the same paths \
         below old/ in the backup, where they stay restorable. Members notice that within five minutes."
    );
    Some((timeline, finding(Warning, problem, advice)))
}
