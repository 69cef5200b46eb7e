//! What `--results` measures and prints: the table of docs/performance.md.

use benchmark::report::Report;

use crate::device;
use crate::scenario::CPU_MICROS;

const RATE: &str = "operations per second";

/// Each scenario, the percentage of its usual operations, and its rows. An empty list stands for all rows.
#[rustfmt::skip]
pub const SCENARIOS: &[(&str, u64, &[&str])] = &[
    ("kubernetes-200", 66, &[CPU_MICROS, "write, p50, ms", "write, p99, ms", "until the event, p99, ms",
        "resident after, largest member, MiB"]),
    ("nodes-5k", 100, &[]),
    ("large-values", 100, &[]),
    ("kube138-reads", 100, &[]),
    ("kube138-conflicts", 100, &[]),
    ("kube138-kinds", 100, &[]),
    ("kube138-pods-3", 100, &[]),
    ("kube138-pods-5", 100, &[]),
    ("apiserver-1", 100, &[]),
    ("apiserver-3", 100, &[]),
    ("distant", 100, &[]),
    ("cluster-get-all", 50, &[CPU_MICROS, RATE]),
    ("json-put", 10, &[RATE]),
    ("kubernetes-max", 33, &[CPU_MICROS, "writes per second", "write, p99, ms"]),
    ("quiet", 100, &[device::BYTES, device::FLUSHES]),
    ("tools", 100, &[]),
    ("login", 100, &[]),
    ("growth", 100, &[]),
    ("idle", 30, &["resident, MiB"]),
    ("put-many", 40, &[CPU_MICROS, RATE]),
    ("put-one", 60, &["p50, µs"]),
    ("get-lin-many", 40, &[CPU_MICROS, RATE]),
    ("watch-10k", 40, &["events per second of server CPU", "until all watchers have an event, p50, ms"]),
    ("cluster-put-leader", 60, &[CPU_MICROS, RATE, "p99, µs"]),
    ("failover-3", 22, &["from the kill to the next write, p50, ms", "from the kill to the next write, longest, ms",
        "kills"]),
    ("lost-leader", 100, &[]),
    ("frozen-leader", 100, &[]),
    ("page", 10, &["p50, µs"]),
    ("read-all", 100, &[]),
    ("restart", 100, &["until healthy, ms"]),
    ("pods-2g", 100, &[]),
];

pub fn percent(scenario: &str) -> u64 {
    SCENARIOS.iter().find(|(name, ..)| *name == scenario).map_or(100, |(_, percent, _)| *percent)
}

/// Returns the report with only the rows of the table.
pub fn excerpt(report: &Report) -> Report {
    let mut report = report.clone();
    for sample in &mut report.samples {
        if let Some((_, _, rows)) = SCENARIOS.iter().find(|(name, ..)| *name == sample.scenario) {
            sample.figures.retain(|figure| rows.is_empty() || rows.contains(&figure.name));
        }
    }
    report
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_name_refers_to_a_scenario() {
        for (name, ..) in super::SCENARIOS {
            assert!(crate::scenario::SCENARIOS.iter().any(|scenario| scenario.name == *name), "{name}");
        }
    }
}
