//! Adds up the counts of members, which cover different times, as rates.
use std::collections::BTreeMap;

use serde::Serialize;
use usage::{Counts, Name};

/// The load of a client, a prefix or a method in the whole cluster.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Row {
    #[serde(flatten)]
    pub name: Name,
    pub per_second: Rates,
    /// The sums of the last seconds.
    pub counts: Counts,
}

/// See [`Counts`].
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Rates {
    pub weight: f64,
    pub requests: f64,
    pub errors: f64,
    pub delayed: f64,
    pub received_bytes: f64,
    pub sent_bytes: f64,
    pub keys: f64,
    pub events: f64,
}

impl Row {
    fn add(&mut self, counts: &Counts, seconds: f64) {
        let rates = &mut self.per_second;
        let rate = |count: u64| count as f64 / seconds;
        rates.weight += rate(counts.weight());
        rates.requests += rate(counts.requests);
        rates.errors += rate(counts.errors);
        rates.delayed += rate(counts.delayed);
        rates.received_bytes += rate(counts.received_bytes);
        rates.sent_bytes += rate(counts.sent_bytes);
        rates.keys += rate(counts.keys);
        rates.events += rate(counts.events);
        self.counts.add(counts);
    }

    /// Returns the mean and the longest latency in seconds.
    pub fn latency(&self) -> Option<(f64, f64)> {
        let Counts { timed, latency_sum_us, latency_max_us, .. } = self.counts;
        (timed > 0).then(|| (latency_sum_us as f64 / timed as f64 / 1e6, latency_max_us as f64 / 1e6))
    }

    /// Returns the name and the address. They may contain control characters.
    pub fn label(&self) -> String {
        match (&*self.name.name, &*self.name.address) {
            ("", "") => "(no prefix)".to_owned(),
            (only, "") | ("", only) => only.to_owned(),
            (name, address) => format!("{name}@{address}"),
        }
    }
}

/// Adds up tables, each with the seconds that it covers. The heaviest row comes first.
pub(super) fn sum<'a>(tables: impl IntoIterator<Item = (&'a [usage::Row], f64)>) -> Vec<Row> {
    let mut sums = BTreeMap::<&Name, Row>::new();
    for (rows, seconds) in tables {
        for row in rows {
            sums.entry(&row.name).or_default().add(&row.counts, seconds);
        }
    }
    let mut rows: Vec<Row> = sums.into_iter().map(|(name, row)| Row { name: name.clone(), ..row }).collect();
    rows.sort_by(|left, right| right.per_second.weight.total_cmp(&left.per_second.weight));
    rows
}
