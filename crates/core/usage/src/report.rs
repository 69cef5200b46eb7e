//! What a member reports about its load. Tools of other versions read it as JSON, so fields can only be added.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The load of one member in the last seconds. Rows are sorted by weight, the heaviest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The time that the counts cover.
    pub seconds: f64,
    pub clients: Vec<Row>,
    pub prefixes: Vec<Row>,
    /// The namespaces of Kubernetes, and single keys. Under high load, their counts come from a sample.
    pub namespaces: Vec<Row>,
    pub keys: Vec<Row>,
    /// What fills the database, if it is near its quota.
    pub space: Option<crate::SpaceUse>,
    /// All methods that were called. Their sum is the whole load.
    pub methods: Vec<Row>,
    /// The fullest prefixes that have a quota.
    pub quotas: Vec<QuotaUse>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Row {
    #[serde(flatten)]
    pub name: Name,
    #[serde(flatten)]
    pub counts: Counts,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Name {
    /// A prefix, a method, or the user or certificate of a client. May be empty, and is chosen by clients.
    pub name: String,
    /// The IP address of a client, or `local`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub address: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// Ended calls, and received messages of streams.
    pub requests: u64,
    pub errors: u64,
    /// Requests that had to wait for their turn.
    pub delayed: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// Keys that were visited, written or deleted.
    pub keys: u64,
    /// Events that were sent to watchers.
    pub events: u64,
    /// Requests with a latency. Messages of streams have none.
    pub timed: u64,
    pub latency_sum_us: u64,
    pub latency_max_us: u64,
}

/// The space of a prefix under `--prefix-quota`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QuotaUse {
    pub prefix: String,
    /// The configured pattern that matches the prefix.
    pub pattern: String,
    /// Size of the current keys and their history.
    pub used_bytes: u64,
    /// The part that a compaction does not free.
    pub live_bytes: u64,
    pub limit_bytes: u64,
}

impl Counts {
    #[inline]
    pub fn add(&mut self, other: &Counts) {
        self.requests += other.requests;
        self.errors += other.errors;
        self.delayed += other.delayed;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
        self.keys += other.keys;
        self.events += other.events;
        self.timed += other.timed;
        self.latency_sum_us += other.latency_sum_us;
        self.latency_max_us = self.latency_max_us.max(other.latency_max_us);
    }

    /// Returns a rough measure of the work, in sent bytes. Received bytes weigh more, because they are stored.
    pub fn weight(&self) -> u64 {
        const REQUEST_WEIGHT: u64 = 4096;
        const RECEIVED_BYTE_WEIGHT: u64 = 4;
        const KEY_WEIGHT: u64 = 128;
        const EVENT_WEIGHT: u64 = 512;

        (self.requests + self.errors) * REQUEST_WEIGHT
            + self.received_bytes * RECEIVED_BYTE_WEIGHT
            + self.sent_bytes
            + self.keys * KEY_WEIGHT
            + self.events * EVENT_WEIGHT
    }
}

/// Adds up the rows with the same name, and returns the heaviest first.
pub fn merge(rows: impl IntoIterator<Item = Row>) -> Vec<Row> {
    let mut sums = BTreeMap::<Name, Counts>::new();
    for row in rows {
        sums.entry(row.name).or_default().add(&row.counts);
    }

    let mut rows: Vec<Row> = sums.into_iter().map(|(name, counts)| Row { name, counts }).collect();
    rows.sort_by_key(|row| Reverse(row.counts.weight()));
    rows
}
