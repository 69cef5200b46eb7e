//! Finds clients and prefixes that take a large share of the load or of their quota.
use golang::{quote, size};

use super::{Finding, Note, QUOTA_SHARE_MAX, Warning, finding};
use crate::collect::Report;
use crate::text::rate;
use crate::top::{Row, used_share};

/// Weight in the last seconds below which nobody dominates: about 200 requests, or 200 kB of writes, per second.
const WEIGHT_MIN: u64 = 4_000_000;
const DOMINANT_SHARE: f64 = 2.0 / 3.0;
/// The share from which a namespace or a key is named beside a dominant prefix.
const HOT_SHARE: f64 = 0.1;
const FULL_PREFIXES_MAX: usize = 5;
const HOT_KEYS_MAX: usize = 3;

pub(super) fn dominance(report: &Report) -> Vec<Finding> {
    let top = report.top();
    let share = |row: &Row| (row.per_second.weight / top.weight()).min(1.0);
    let dominates = |row: &&Row| row.counts.weight() >= WEIGHT_MIN && share(row) >= DOMINANT_SHARE;
    let prefix = top.prefixes.first().filter(dominates);
    // Monitoring touches no keys. The only real client, such as an API server, always has all of the load.
    let has_rival = top.clients.iter().skip(1).any(|row| row.counts.keys + row.counts.events > 0);
    let client = top.clients.first().filter(dominates);
    let client = client.filter(|row| has_rival || prefix.is_some() || row.counts.delayed > 0);

    let describe = |kind: &str, row: &Row| {
        let rates = &row.per_second;
        format!(
            "The {kind} {} causes {:.0} % of the load: {} requests, {} keys and {} per second.",
            quote(row.label().as_bytes()),
            share(row) * 100.0,
            rate(rates.requests),
            rate(rates.keys),
            size((rates.received_bytes + rates.sent_bytes) as u64),
        )
    };
    let within = |kind: &str, rows: &[Row]| {
        rows.first().filter(|row| prefix.is_some() && share(row) >= HOT_SHARE).map(|row| describe(kind, row))
    };

    let sentences = [
        prefix.map(|row| describe("prefix", row)),
        client.map(|row| describe("client", row)),
        within("namespace", &top.namespaces),
        within("key", &top.keys),
    ];
    let problem = Vec::from_iter(sentences.into_iter().flatten()).join(" ");

    let advice =
        "Watch it with `etcdctl top`. If this load is not expected, slow down or stop the program behind it.";
    if prefix.iter().chain(&client).any(|row| row.counts.delayed > 0) {
        return vec![finding(Warning, problem + " Its requests wait because of overload.", advice)];
    }
    Vec::from_iter((!problem.is_empty()).then(|| finding(Note, problem, advice)))
}

/// A full prefix is not critical, because its quota keeps the rest of the cluster working.
pub(super) fn full_prefixes(report: &Report) -> Vec<Finding> {
    let top = report.top();
    let full = top.quotas.iter().filter(|quota| used_share(quota) >= QUOTA_SHARE_MAX);
    let findings = full.take(FULL_PREFIXES_MAX).map(|quota| {
        let refused = if quota.used_bytes >= quota.limit_bytes {
            "Writes that grow it are refused."
        } else {
            "Writes that do not fit are refused."
        };
        let problem = format!(
            "The prefix {} uses {} of its quota of {}. {refused}",
            quote(quota.prefix.as_bytes()),
            size(quota.used_bytes),
            size(quota.limit_bytes),
        );

        let is_inside = |row: &&Row| match quota.prefix.split_once("**") {
            Some((root, namespace)) => row.name.name.starts_with(root) && row.name.name.contains(namespace),
            None => row.name.name.starts_with(&quota.prefix),
        };
        let hot = Vec::from_iter(
            top.keys.iter().filter(is_inside).take(HOT_KEYS_MAX).map(|row| quote(&row.name.name)),
        );
        let hot =
            if hot.is_empty() { String::new() } else { format!(" Its hottest keys: {}.", hot.join(", ")) };
        finding(Warning, problem + &hot, super::space::advice(report, Some(quota.filler()), "--prefix-quota"))
    });
    findings.collect()
}
