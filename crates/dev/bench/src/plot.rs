//! Plots of a report as SVG: ratios between the servers, and latencies.
use std::path::Path;

use benchmark::chart;
use benchmark::chart::{Marks, Row};
use benchmark::report::{Report, format_number};

use crate::Result;

/// Rows of the first plot: scenario, figure, label.
#[rustfmt::skip]
const RATIO: &[(&str, &str, &str)] = &[
    ("kubernetes-200", "server CPU, µs per operation", "Kubernetes, 200 writes/s: server CPU of all"),
    ("kubernetes-max", "writes per second", "Kubernetes: throughput"),
    ("quiet", crate::device::BYTES, "ten puts per second: bytes to the device"),
    ("tools", "etcdctl put, CPU, ms", "etcdctl put with TLS: CPU"),
    ("failover-3", "from the kill to the next write, p50, ms", "failover: p50"),
    ("pods-2g", "cold start after SIGKILL, s", "2 GB of pods: cold start"),
    ("pods-2g", "adding a member, s", "2 GB of pods: adding a member"),
    ("put-many", "server CPU, µs per operation", "put, 1000 clients: server CPU"),
    ("put-many", "operations per second", "put, 1000 clients: throughput"),
    ("put-one", "server CPU, µs per operation", "put, one client: server CPU"),
    ("put-one", "p50, µs", "put, one client: p50"),
    ("get-lin-many", "server CPU, µs per operation", "linearizable get, 1000 clients: server CPU"),
    ("get-lin-one", "p50, µs", "linearizable get, one client: p50"),
    ("get-ser-many", "server CPU, µs per operation", "serializable get, 1000 clients: server CPU"),
    ("cluster-put-leader", "server CPU, µs per operation", "3 members, puts to the leader: server CPU of all"),
    ("cluster-put-leader", "operations per second", "3 members, puts to the leader: throughput"),
    ("cluster-put-all", "server CPU, µs per operation", "3 members, puts to all: server CPU of all"),
    ("cluster-put-all", "operations per second", "3 members, puts to all: throughput"),
    ("cluster-put-one", "p50, µs", "3 members, put, one client: p50"),
    ("cluster-get-all", "server CPU, µs per operation", "3 members, linearizable gets: server CPU of all"),
    ("cluster-get-all", "operations per second", "3 members, linearizable gets: throughput"),
    ("page", "server CPU, µs per operation", "page of 500 out of 1 M keys: server CPU"),
    ("list10k", "server CPU, µs per operation", "list of 10,000 keys of 1 KB: server CPU"),
    ("idle", "resident, MiB", "idle: resident memory"),
    ("idle", "server CPU, ms per second", "idle: server CPU"),
    ("fill", "server CPU, µs per operation", "filling with 1 M keys: server CPU"),
    ("read-all", "resident after, MiB", "1 M keys, all read: resident memory"),
    ("restart", "until healthy, ms", "restart on 1 M keys: time"),
    ("watch-1k", "events per second of server CPU", "1,000 watchers: events per CPU second"),
    ("watch-10k", "events per second of server CPU", "10,000 watchers: events per CPU second"),
    ("watch-history", "events per second of server CPU", "history of 1 M events: events per CPU second"),
    ("keepalive", "server CPU, µs per operation", "lease keep-alive: server CPU"),
    ("stalls", "p99.9 during HashKV, ms", "put p99.9 during HashKV, 2 GB"),
    ("stalls", "p99.9 during a snapshot, ms", "put p99.9 during a snapshot, 2 GB"),
    ("stalls", "p99.9 during a compaction, ms", "put p99.9 during a compaction, 2 GB"),
    ("stalls", "p99.9 during a defragmentation, ms", "put p99.9 during a defragmentation, 2 GB"),
];

/// Rows of the second plot: scenario, its figures in ascending order, their unit in µs, label.
#[rustfmt::skip]
const LATENCY: &[(&str, &[&str], f64, &str)] = &[
    ("kubernetes-200", &["write, p50, ms", "write, p99, ms"], 1e3, "Kubernetes, 200 writes/s"),
    ("put-many", &["p50, µs", "p99, µs", "p99.9, µs"], 1.0, "put, 1000 clients"),
    ("put-one", &["p50, µs", "p99, µs"], 1.0, "put, one client"),
    ("get-lin-many", &["p50, µs", "p99, µs", "p99.9, µs"], 1.0, "linearizable get, 1000 clients"),
    ("get-lin-one", &["p50, µs", "p99, µs", "p99.9, µs"], 1.0, "linearizable get, one client"),
    ("get-ser-many", &["p50, µs", "p99, µs", "p99.9, µs"], 1.0, "serializable get, 1000 clients"),
    ("cluster-put-leader", &["p50, µs", "p99, µs", "p99.9, µs"], 1.0, "3 members, put, 1000 clients of the leader"),
    ("cluster-put-all", &["p50, µs", "p99, µs", "p99.9, µs"], 1.0, "3 members, put, 1000 clients of all"),
    ("cluster-put-one", &["p50, µs", "p99, µs"], 1.0, "3 members, put, one client"),
    ("cluster-get-all", &["p50, µs", "p99, µs", "p99.9, µs"], 1.0, "3 members, linearizable get, 1000 clients of all"),
    ("keepalive", &["p50, µs", "p99, µs", "p99.9, µs"], 1.0, "keep-alive, 1000 clients"),
    ("watch-1k", &["until all watchers have an event, p50, ms", "until all watchers have an event, p99, ms"], 1e3, "event to 1,000 watchers"),
    ("watch-10k", &["until all watchers have an event, p50, ms", "until all watchers have an event, p99, ms"], 1e3, "event to 10,000 watchers"),
    ("pods-2g", &["50 MB/s: put, p99, ms", "50 MB/s: longest put, ms"], 1e3, "50 MB/s of pods (p99, longest)"),
    ("stalls", &["p99.9 without other work, ms", "longest put without other work, ms"], 1e3, "put on 2 GB (p99.9, longest)"),
    ("stalls", &["p99.9 during HashKV, ms", "longest put during HashKV, ms"], 1e3, "… during HashKV"),
    ("stalls", &["p99.9 during a snapshot, ms", "longest put during a snapshot, ms"], 1e3, "… during a snapshot"),
    ("stalls", &["p99.9 during a compaction, ms", "longest put during a compaction, ms"], 1e3, "… during a compaction"),
    ("stalls", &["p99.9 during a defragmentation, ms", "longest put during a defragmentation, ms"], 1e3, "… during a defragmentation"),
];

/// Writes `ratio.svg` and `latency.svg`.
pub fn write(report: &Report, dir: &Path) -> Result<()> {
    std::fs::create_dir_all(dir)?;
    std::fs::write(dir.join("ratio.svg"), ratios(report)?)?;
    std::fs::write(dir.join("latency.svg"), latency(report)?)?;
    Ok(())
}

fn ratios(report: &Report) -> Result<String> {
    let rows: Vec<Row<'_>> = RATIO
        .iter()
        .filter_map(|(scenario, figure, label)| {
            Some(Row { label, marks: Marks::Ratio(report.ratio(scenario, 1, figure)?.estimate) })
        })
        .collect();
    // The numbers of the axis are powers of ten.
    let times = |ratio: &f64| match ratio.round() {
        whole if (ratio - whole).abs() < 1e-6 * ratio => format!("{whole}×"),
        _ => format!("{}×", format_number(*ratio)),
    };
    chart(report, "How many times better", &[], times, &rows, 20)
}

fn latency(report: &Report) -> Result<String> {
    let medians_in_micros = |scenario: &str, figures: &[&str], micros: f64, server| -> Vec<f64> {
        let medians = figures.iter().filter_map(|figure| report.median(scenario, server, figure));
        medians.map(|value| value * micros).collect()
    };
    let rows: Vec<Row<'_>> = LATENCY
        .iter()
        .map(|(scenario, figures, micros, label)| {
            let values =
                (0..report.servers.len()).map(|server| medians_in_micros(scenario, figures, *micros, server));
            (*label, values.collect::<Vec<_>>())
        })
        .filter(|(_, values)| !values.iter().all(Vec::is_empty))
        .map(|(label, values)| Row { label, marks: Marks::Values(values) })
        .collect();
    let unit = |micros: &f64| match micros.round() {
        m if m >= 1e6 => format!("{} s", m / 1e6),
        m if m >= 1e3 => format!("{} ms", m / 1e3),
        m => format!("{m} µs"),
    };
    chart(report, "Latency: p50, p99, p99.9", &report.servers, unit, &rows, 30)
}

fn chart(
    report: &Report,
    title: &str,
    legend: &[String],
    unit: fn(&f64) -> String,
    rows: &[Row<'_>],
    row_height: u32,
) -> Result<String> {
    let title = format!("{title}: {}", report.servers.join(" vs. "));
    chart::rows(&title, &report.info.to_string(), legend, unit, rows, row_height)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::SCENARIOS;
    use benchmark::report::{Figure, Sample};

    #[test]
    fn plots_omit_missing_results() {
        let sample = |server, cpu| Sample {
            scenario: "put-many",
            server,
            round: 0,
            figures: vec![Figure::less("server CPU, µs per operation", cpu), Figure::less("p50, µs", cpu)],
        };
        let report = Report {
            servers: vec!["Balsa".into(), "Go".into()],
            samples: vec![sample(0, 9.0), sample(1, 81.0)],
            ..Report::default()
        };
        let (ratios, latency) = (ratios(&report).unwrap(), latency(&report).unwrap());
        assert!(ratios.contains("\n9×\n") && !ratios.contains("restart"));
        assert!(latency.contains("put, 1000 clients") && !latency.contains("one client"));
    }

    #[test]
    fn every_row_refers_to_a_scenario() {
        let known = |name: &str| SCENARIOS.iter().any(|scenario| scenario.name == name);
        assert!(RATIO.iter().all(|row| known(row.0)) && LATENCY.iter().all(|row| known(row.0)));
    }
}
