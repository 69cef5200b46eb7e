//! The heaviest clients, prefixes and methods of a cluster, and the use of its prefix quotas.
mod query;
mod rows;
mod uncounted;

use std::collections::BTreeSet;

use serde::Serialize;
use usage::{QuotaUse, Report};

pub use query::Denied;
pub(crate) use query::report;
pub use rows::{Rates, Row};

/// The methods with which the tools ask for the load.
const POLLING: [&str; 4] = ["Maintenance/Status", "Cluster/MemberList", "Auth/Authenticate", "Watch/Watch"];
/// Up to this weight per second and member, about 40 requests, the tools may be the heaviest clients.
const LIGHT_WEIGHT_MAX: f64 = 160e3;

/// The output of `etcdctl top -w json`, so fields can only be added. All texts may contain control characters.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Top {
    pub members: Vec<Member>,
    /// Sentences about what is missing, and why.
    pub notes: Vec<String>,
    pub clients: Vec<Row>,
    pub prefixes: Vec<Row>,
    pub namespaces: Vec<Row>,
    pub keys: Vec<Row>,
    pub methods: Vec<Row>,
    /// Changed keys of the whole cluster by prefix, if a member does not count its load.
    pub writes: Option<Vec<Row>>,
    /// The fullest first.
    pub quotas: Vec<QuotaUse>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Member {
    pub name: String,
    pub endpoint: String,
    pub source: Source,
    /// Why the member or its metrics are missing.
    pub error: Option<String>,
}

/// How the load of a member is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    Counts,
    /// From a watch and from metrics.
    Watch,
    Missing,
}

impl Top {
    pub(crate) fn sum(reports: &[&Report]) -> Top {
        let sum = |table: fn(&Report) -> &[usage::Row]| {
            let timed = reports.iter().filter(|report| report.seconds > 0.0);
            rows::sum(timed.map(|report| (table(report), report.seconds)))
        };
        Top {
            clients: sum(|report| &report.clients),
            prefixes: sum(|report| &report.prefixes),
            namespaces: sum(|report| &report.namespaces),
            keys: sum(|report| &report.keys),
            methods: sum(|report| &report.methods),
            quotas: quotas(reports.iter().copied()),
            ..Top::default()
        }
    }

    /// Returns the weight of all requests per second.
    pub(crate) fn weight(&self) -> f64 {
        self.methods.iter().map(|row| row.per_second.weight).sum()
    }

    pub fn members_with(&self, source: Source) -> Vec<&str> {
        self.members.iter().filter(|member| member.source == source).map(|member| &*member.name).collect()
    }

    pub fn tables_mut(&mut self) -> impl Iterator<Item = &mut Vec<Row>> {
        [&mut self.clients, &mut self.prefixes, &mut self.methods, &mut self.namespaces, &mut self.keys]
            .into_iter()
            .chain(&mut self.writes)
    }

    fn explain_members(&mut self) {
        let uncounted = self.members_with(Source::Watch).join(", ");
        if !uncounted.is_empty() {
            self.notes.push(format!(
                "Go etcd and older Balsa do not count clients and prefixes ({uncounted}). A watch shows the writes \
                 of the whole cluster instead. To the methods, these members only add their number of requests."
            ));
        }
        for Member { name, endpoint, source, error } in &self.members {
            self.notes.extend(error.iter().map(|error| match source {
                Source::Missing => format!("{name} is missing ({endpoint}): {error}."),
                _ => format!("The methods of {name} are missing: {error}; see --metrics-url."),
            }));
        }
    }

    /// Keeps the tool from appearing as the cause of load.
    fn explain_polling(&mut self) {
        let is_written = self.writes.as_ref().is_some_and(|rows| !rows.is_empty());
        let is_partial =
            self.members.iter().any(|member| member.source == Source::Watch && member.error.is_some());
        let is_busy = self.weight() > LIGHT_WEIGHT_MAX * self.members.len() as f64;
        if is_written || is_partial || is_busy || self.methods.is_empty() {
            return;
        }

        let is_polling = |row: &Row| POLLING.contains(&&*row.name.name) && row.counts.errors == 0;
        let note = if self.prefixes.is_empty() && self.methods.iter().all(is_polling) {
            self.tables_mut().for_each(Vec::clear);
            "The members that respond are idle, apart from polling like that of this tool."
        } else {
            "There is little traffic. It includes the requests of this tool."
        };
        self.notes.push(note.to_owned());
    }
}

/// Returns the used part of a quota.
pub fn used_share(quota: &QuotaUse) -> f64 {
    quota.used_bytes as f64 / quota.limit_bytes.max(1) as f64
}

/// Members may have different limits. Returns each prefix as the member sees it on which it is fullest.
fn quotas<'a>(reports: impl Iterator<Item = &'a Report>) -> Vec<QuotaUse> {
    let mut all: Vec<&QuotaUse> = reports.flat_map(|report| &report.quotas).collect();
    all.sort_by(|left, right| used_share(right).total_cmp(&used_share(left)));
    let mut seen = BTreeSet::new();
    all.into_iter().filter(|&quota| seen.insert(&quota.prefix)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn calls(method: &str, requests: u64, seconds: f64) -> Report {
        let row = json!({"name": method, "requests": requests, "timed": requests, "latency_sum_us": 3_000_000, "latency_max_us": 500_000});
        serde_json::from_value(json!({"seconds": seconds, "methods": [row]})).unwrap()
    }

    #[test]
    fn rates_use_the_time_of_each_member() {
        let top = Top::sum(&[&calls("KV/Put", 20, 5.0), &calls("KV/Put", 4, 2.0), &calls("KV/Put", 1, 0.0)]);
        assert_eq!((top.methods[0].per_second.requests, top.methods[0].latency()), (6.0, Some((0.25, 0.5))));
    }

    #[test]
    fn polling_is_hidden_unless_it_is_heavy() {
        for (method, requests, rows) in
            [(POLLING[0], 10, 0), (POLLING[0], 1000, 1), ("Lease/LeaseGrant", 1, 1)]
        {
            let mut top = Top::sum(&[&calls(method, requests, 5.0)]);
            top.members.push(Member {
                name: String::new(),
                endpoint: String::new(),
                source: Source::Counts,
                error: None,
            });
            top.explain_polling();
            assert_eq!(top.methods.len(), rows);
        }
    }
}
