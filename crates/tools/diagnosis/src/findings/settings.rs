//! Finds members that differ in a flag that must be equal.
use std::collections::BTreeSet;

use usage::settings::{EQUAL_FLAGS, EqualFlag, QUOTA, RETENTION};

use super::outage::{flag, reports_flag};
use super::{Critical, Finding, QUOTA_SHARE_MAX, Warning, finding, list_matching_members, responding};
use crate::collect::{MemberResponses, Report};
use crate::members;

const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
const OFF: &str = "off";
const ADVICE: &str = "Unless you are changing it one member at a time, give all members the same value. A folder of \
                      `etcdutl init` has settings.yml for that.";

pub(super) fn find(report: &Report) -> Vec<Finding> {
    EQUAL_FLAGS.iter().filter_map(|flag| difference(report, flag)).collect()
}

fn difference(report: &Report, EqualFlag { name, effect }: &EqualFlag) -> Option<Finding> {
    let values = BTreeSet::from_iter(responding(report).filter_map(|(_, responses)| value(responses, name)));
    if values.len() < 2 {
        return None;
    }

    // Members differ during each rolling change, so that alone is not critical.
    let severity = if *name == QUOTA && is_smallest_quota_nearly_full(report) { Critical } else { Warning };
    let list = list_matching_members(report, |responses| value(responses, name))?;
    let problem = format!("Members have different values of --{name}: {list}.");
    Some(finding(severity, problem, format!("{effect} {ADVICE}")))
}

/// A learner accepts no writes, so it cannot raise the alarm.
fn is_smallest_quota_nearly_full(report: &Report) -> bool {
    let voters =
        || responding(report).map(|(_, responses)| responses).filter(|voter| !voter.status.is_learner);
    let Some(largest) = voters().filter_map(quota_bytes).max() else { return false };
    let mut smaller = voters().filter(|voter| quota_bytes(voter).is_some_and(|bytes| bytes < largest));
    smaller.any(|voter| super::quota_share(voter).is_some_and(|share| share >= QUOTA_SHARE_MAX))
}

/// Returns the value of a flag in one spelling. Of Go etcd, only the quota and the command line are known.
fn value(responses: &MemberResponses, name: &str) -> Option<String> {
    if name == QUOTA {
        return quota_bytes(responses)
            .map(|bytes| if bytes == u64::MAX { OFF.into() } else { exact_size(bytes) });
    }

    let text = flag(responses, name).or_else(|| reports_flag(responses, name).then(String::new))?;
    Some(match name {
        RETENTION => retention(responses, &text),
        "auto-compaction-minimum" if text.is_empty() => {
            let has_retention = value(responses, RETENTION).is_some_and(|retention| retention != OFF);
            duration(if has_retention { "5m" } else { OFF })
        }
        "auto-compaction-minimum" if text != OFF => {
            golang::parse_duration(&text).map_or(text, golang::duration)
        }
        // The paths of the keys may differ.
        "auth-token" => text.split(',').next().unwrap_or_default().to_owned(),
        "prefix-quota" if text.is_empty() => "none".into(),
        "prefix-quota" => Vec::from_iter(BTreeSet::from_iter(text.split(',').map(str::trim))).join(","),
        _ => text,
    })
}

/// Returns the configured quota, or the highest number if there is none. Balsa's status has the one that fits the volumes.
fn quota_bytes(responses: &MemberResponses) -> Option<u64> {
    match flag(responses, QUOTA).and_then(|text| text.parse::<i64>().ok()) {
        Some(0) => Some(DEFAULT_QUOTA_BYTES),
        Some(bytes) => Some(u64::try_from(bytes).unwrap_or(u64::MAX)),
        None if !responses.details.is_null() || responses.is_health_unknown => None,
        None => members::quota(&responses.status, responses.metrics.as_ref().ok()).map(|bytes| bytes as u64),
    }
}

fn exact_size(bytes: u64) -> String {
    format!("{bytes}, or {}", golang::size(bytes))
}

fn retention(responses: &MemberResponses, text: &str) -> String {
    let counts_revisions = flag(responses, "auto-compaction-mode").as_deref() == Some("revision");
    match text.parse::<u64>() {
        Ok(0) => OFF.into(),
        Ok(count) if counts_revisions => format!("{count} revisions"),
        Ok(hours) => duration(&format!("{hours}h")),
        Err(_) if text.is_empty() => OFF.into(),
        Err(_) => duration(text),
    }
}

fn duration(text: &str) -> String {
    match golang::parse_duration(text) {
        Ok(duration) if duration.is_zero() => OFF.into(),
        Ok(duration) => golang::duration(duration),
        Err(_) => text.to_owned(),
    }
}
