//! `--report`: an HTML page with plots, which needs no other files.
use std::fmt::Write;
use std::path::Path;

use bytes::Bytes;

use super::compare::{Run, report};
use super::recorder::Measurement;
use super::summary::{latencies, percentile};
use crate::Result;
use crate::chart::{Line, Scale, lines};
use crate::run_info::RunInfo;

/// Number of points of a latency curve.
const LATENCY_POINTS: usize = 120;
/// Number of points of a throughput curve.
const RATE_POINTS: u64 = 60;
/// Shortest interval for which a throughput is shown.
const RATE_INTERVAL_MIN_NS: u64 = 50_000_000;

const HEAD: &str = "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n<title>benchmark</title>\n\
    <style>\n\
    body { font: 15px/1.5 sans-serif; max-width: 860px; margin: 2em auto; padding: 0 1em; color: #222 }\n\
    pre { background: #f4f4f4; padding: .6em .8em; white-space: pre-wrap }\n\
    svg { max-width: 100%; height: auto }\n\
    table { border-collapse: collapse }\n\
    th, td { padding: .15em .8em; text-align: right; border-bottom: 1px solid #ddd }\n\
    th:nth-child(-n+2), td:nth-child(-n+2) { text-align: left }\n\
    </style>\n</head>\n<body>\n";

/// Writes the results of a command line.
pub fn write(path: &Path, info: &RunInfo, args: &[Bytes], runs: &[Run]) -> Result<()> {
    let mut page = HEAD.to_owned();
    let _ = writeln!(page, "<h1>Benchmark</h1>\n<pre>benchmark {}</pre>", escape(&command_line(args)));
    let _ = writeln!(page, "<p>{}; client on {}</p>", info.date, escape(&info.machine));
    table(runs, &mut page);

    let operations: Vec<&'static str> =
        runs.first().into_iter().flat_map(|run| &run.sections).map(|s| s.measurement.operation).collect();
    for operation in operations {
        let _ = writeln!(page, "<h2>{operation}</h2>");
        page += &latency_plot(runs, operation)?;
        page += &rate_plot(runs, operation)?;
    }

    page += "</body>\n</html>\n";
    std::fs::write(path, page).map_err(|error| format!("{}: {error}", path.display()).into())
}

/// Joins the arguments, without the password of a user.
fn command_line(args: &[Bytes]) -> String {
    let mut is_user = false;
    let mut words = Vec::new();
    for arg in args {
        let word = String::from_utf8_lossy(arg);
        words.push(match word.strip_prefix("--user=") {
            Some(_) => "--user=…".to_owned(),
            None if is_user => "…".to_owned(),
            None => word.to_string(),
        });
        is_user = word == "--user";
    }
    words.join(" ")
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

fn table(runs: &[Run], page: &mut String) {
    let report = report(runs);
    let row = |tag: &str, cells: &[String]| -> String {
        let cells: String = cells.iter().map(|cell| format!("<{tag}>{}</{tag}>", escape(cell))).collect();
        format!("<tr>{cells}</tr>\n")
    };
    *page += "<table>\n";
    *page += &row("th", &report.head());
    page.extend(report.rows().iter().map(|cells| row("td", cells)));
    *page += "</table>\n";
}

/// Creates a line for each run, and gives the runs of a server the same colour and one name.
fn curves(runs: &[Run], operation: &str, points: impl Fn(&Measurement) -> Vec<(f64, f64)>) -> Vec<Line> {
    let servers = report(runs).servers;
    let mut curves: Vec<Line> = Vec::new();
    for run in runs {
        let colour = servers.iter().position(|server| *server == run.server).unwrap_or(0);
        for section in run.sections.iter().filter(|s| s.measurement.operation == operation) {
            let is_first = !curves.iter().any(|line| line.colour == colour);
            let name = if is_first { run.server.clone() } else { String::new() };
            curves.push(Line { name, colour, points: points(&section.measurement) });
        }
    }
    curves
}

/// Plots latency by percentile. Each step of the axis covers a tenth of the operations of the previous step.
fn latency_plot(runs: &[Run], operation: &str) -> Result<String> {
    let count = |run: &Run| run.sections.iter().map(|s| s.measurement.timings.len()).max().unwrap_or(0);
    let most = runs.iter().map(count).max().unwrap_or(0).max(10);
    let steps = (most as f64).log10().floor().min(5.0);
    let curves = curves(runs, operation, |measurement| {
        let sorted = latencies(measurement);
        let point = |nth: usize| {
            let at = steps * nth as f64 / LATENCY_POINTS as f64;
            let percent = 100.0 * (1.0 - 10f64.powf(-at));
            Some((at, percentile(&sorted, percent)? * 1e3))
        };
        (0..=LATENCY_POINTS).filter_map(point).collect()
    });
    let label = |at: &f64| match at.round() as usize {
        0 => "0 %".to_owned(),
        1 => "90 %".to_owned(),
        2 => "99 %".to_owned(),
        nines => format!("99.{} %", "9".repeat(nines - 2)),
    };
    lines("Latency by percentile, ms", ("percentile", steps, &label), Scale::Logarithmic, &curves)
}

fn rate_plot(runs: &[Run], operation: &str) -> Result<String> {
    let longest =
        |run: &Run| run.sections.iter().map(|s| s.measurement.elapsed.as_secs_f64()).fold(0.0, f64::max);
    let seconds = runs.iter().map(longest).fold(0.0, f64::max);
    let curves = curves(runs, operation, rates);
    lines("Operations per second", ("seconds", seconds, &|at| format!("{at:.1}")), Scale::Linear, &curves)
}

/// Returns the throughput of each interval.
fn rates(measurement: &Measurement) -> Vec<(f64, f64)> {
    let elapsed = measurement.elapsed.as_nanos() as u64;
    let interval = (elapsed / RATE_POINTS).max(RATE_INTERVAL_MIN_NS);
    let mut counts = vec![0u64; (elapsed / interval) as usize];
    for timing in &measurement.timings {
        // The last interval is incomplete and is left out.
        if let Some(count) = counts.get_mut(((timing.start_ns + timing.latency_ns) / interval) as usize) {
            *count += 1;
        }
    }
    let seconds = interval as f64 / 1e9;
    counts
        .iter()
        .enumerate()
        .map(|(nth, count)| ((nth as f64 + 0.5) * seconds, *count as f64 / seconds))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_does_not_contain_the_password() {
        let args = |line: &str| line.split(' ').map(|word| word.to_owned().into()).collect::<Vec<Bytes>>();
        for line in ["put --user root:secret --total 5", "put --user=root:secret --total 5"] {
            let redacted = command_line(&args(line));
            assert!(!redacted.contains("secret") && redacted.ends_with("--total 5"), "{redacted}");
        }
    }
}
