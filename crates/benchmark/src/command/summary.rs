//! The report of a load, in the format of etcd's tool.
use std::fmt::Write;

use super::recorder::Measurement;
use super::series;

const PERCENTILES: [f64; 8] = [10.0, 25.0, 50.0, 75.0, 90.0, 95.0, 99.0, 99.9];
const HISTOGRAM_STEPS: usize = 10;
const BAR: &str = "∎";
const BAR_LEN_MAX: usize = 40;

/// Returns the latencies of a load in seconds, in ascending order.
pub fn latencies(measurement: &Measurement) -> Vec<f64> {
    let mut latencies: Vec<f64> =
        measurement.timings.iter().map(|timing| timing.latency_ns as f64 / 1e9).collect();
    latencies.sort_by(f64::total_cmp);
    latencies
}

/// Returns the value that `percent` of the sorted values do not exceed, or `None` if there are too few values.
pub fn percentile(sorted: &[f64], percent: f64) -> Option<f64> {
    sorted.get((percent * sorted.len() as f64 / 100.0).ceil() as usize).copied()
}

/// Formats the report. `precise` prints all digits, `sample` adds a line for each second.
pub fn report(measurement: &Measurement, precise: bool, sample: bool) -> String {
    let number = |value: f64| if precise { golang::float(value) } else { format!("{value:.4}") };
    let sorted = latencies(measurement);
    let mut text = String::new();
    if let (Some(fastest), Some(slowest)) = (sorted.first(), sorted.last()) {
        let elapsed = measurement.elapsed.as_secs_f64();
        let count = sorted.len() as f64;
        let average = sorted.iter().sum::<f64>() / count;
        let variance = sorted.iter().map(|latency| (latency - average).powi(2)).sum::<f64>() / count;

        text += "\nSummary:\n";
        for (label, seconds) in [
            ("Total", elapsed),
            ("Slowest", *slowest),
            ("Fastest", *fastest),
            ("Average", average),
            ("Stddev", variance.sqrt()),
        ] {
            let _ = writeln!(text, "  {label}:\t{} secs.", number(seconds));
        }
        let _ = writeln!(text, "  Requests/sec:\t{}", number(count / elapsed));

        text += "\nResponse time histogram:\n";
        for (end, count, bar) in histogram(&sorted) {
            let _ = writeln!(text, "  {} [{count}]\t|{}", number(end), BAR.repeat(bar));
        }

        text += "\nLatency distribution:\n";
        for percent in PERCENTILES {
            if let Some(seconds) = percentile(&sorted, percent).filter(|seconds| *seconds > 0.0) {
                let _ = writeln!(text, "  {percent}% in {} secs.", number(seconds));
            }
        }
        if sample {
            text += &series::table(measurement);
        }
    }

    if !measurement.errors.is_empty() {
        text += "\nError distribution:\n";
        for (error, count) in &measurement.errors {
            let _ = writeln!(text, "  [{count}]\t{error}");
        }
    }
    text
}

/// Returns the upper end, the number of values and the length of the bar of each step between the first and the last
/// value.
fn histogram(sorted: &[f64]) -> Vec<(f64, usize, usize)> {
    let (Some(first), Some(last)) = (sorted.first(), sorted.last()) else { return Vec::new() };
    let step = (last - first) / HISTOGRAM_STEPS as f64;
    let mut ends: Vec<f64> = (0..HISTOGRAM_STEPS).map(|nth| first + step * nth as f64).collect();
    ends.push(*last);

    let mut counts = Vec::with_capacity(ends.len());
    let mut below = 0;
    for end in &ends {
        let up_to = sorted.partition_point(|value| value <= end);
        counts.push(up_to - below);
        below = up_to;
    }
    let most = counts.iter().max().copied().unwrap_or(0).max(1);
    ends.into_iter().zip(counts).map(|(end, count)| (end, count, count * BAR_LEN_MAX / most)).collect()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::command::recorder::Timing;

    fn measurement(latencies_ms: impl Iterator<Item = u64>) -> Measurement {
        let timing = |ms| Timing { start_ns: ms * 500_000_000, latency_ns: ms * 1_000_000 };
        Measurement {
            operation: "put",
            started: SystemTime::UNIX_EPOCH + Duration::from_secs(100),
            elapsed: Duration::from_secs(2),
            timings: latencies_ms.map(timing).collect(),
            errors: [("etcdserver: too many requests".to_owned(), 3)].into(),
        }
    }

    #[test]
    fn report_has_the_format_of_etcds_tool() {
        let expected = "
Summary:
  Total:\t2.0000 secs.
  Slowest:\t0.1010 secs.
  Fastest:\t0.0010 secs.
  Average:\t0.0412 secs.
  Stddev:\t0.0337 secs.
  Requests/sec:\t3.0000

Response time histogram:
  0.0010 [1]\t|∎∎∎∎∎∎∎∎∎∎∎∎∎
  0.0110 [0]\t|
  0.0210 [0]\t|
  0.0310 [3]\t|∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎∎
  0.0410 [0]\t|
  0.0510 [0]\t|
  0.0610 [0]\t|
  0.0710 [1]\t|∎∎∎∎∎∎∎∎∎∎∎∎∎
  0.0810 [0]\t|
  0.0910 [0]\t|
  0.1010 [1]\t|∎∎∎∎∎∎∎∎∎∎∎∎∎

Latency distribution:
  10% in 0.0250 secs.
  25% in 0.0250 secs.
  50% in 0.0250 secs.
  75% in 0.1010 secs.

Error distribution:
  [3]\tetcdserver: too many requests
";
        assert_eq!(report(&measurement([70, 25, 1, 25, 101, 25].into_iter()), false, false), expected);
    }

    #[test]
    fn load_without_success_only_reports_errors() {
        let text = report(&measurement([].into_iter()), false, true);
        assert!(text.starts_with("\nError distribution:\n"), "{text}");
    }
}
