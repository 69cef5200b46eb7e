//! `--sample`: latency and throughput of each second.
use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::{Duration, UNIX_EPOCH};

use super::recorder::Measurement;

#[derive(Clone, Copy, Default)]
struct Second {
    count: u64,
    min_ns: u64,
    max_ns: u64,
    sum_ns: u64,
}

/// Formats a table in CSV. Latencies have the format of Go's durations.
pub fn table(measurement: &Measurement) -> String {
    let started = measurement.started.duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut seconds: BTreeMap<u64, Second> = BTreeMap::new();
    for timing in &measurement.timings {
        let at = (started + Duration::from_nanos(timing.start_ns)).as_secs();
        let second = seconds.entry(at).or_insert(Second { min_ns: u64::MAX, ..Second::default() });
        second.count += 1;
        second.min_ns = second.min_ns.min(timing.latency_ns);
        second.max_ns = second.max_ns.max(timing.latency_ns);
        second.sum_ns += timing.latency_ns;
    }

    let mut text = "\nSample in one second (unix latency throughput):\n\
                    UNIX-SECOND,MIN-LATENCY-MS,AVG-LATENCY-MS,MAX-LATENCY-MS,AVG-THROUGHPUT\n"
        .to_owned();
    let first = seconds.keys().next().copied();
    let last = seconds.keys().next_back().copied();
    for at in first.unwrap_or(1)..=last.unwrap_or(0) {
        let second = seconds.get(&at).copied().unwrap_or_default();
        let duration = |nanoseconds| golang::duration(Duration::from_nanos(nanoseconds));
        let least = duration(second.min_ns);
        let most = duration(second.max_ns);
        let average = duration(second.sum_ns / second.count.max(1));
        let _ = writeln!(text, "{at},{least},{average},{most},{}", second.count);
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::command::recorder::Timing;

    #[test]
    fn table_has_a_line_for_each_second() {
        let timing = |start_ms: u64, latency_ms: u64| Timing {
            start_ns: start_ms * 1_000_000,
            latency_ns: latency_ms * 1_000_000,
        };
        let measurement = Measurement {
            operation: "put",
            started: SystemTime::UNIX_EPOCH + Duration::from_millis(100_500),
            elapsed: Duration::from_secs(3),
            timings: vec![timing(0, 2), timing(499, 5), timing(1_600, 1)],
            errors: BTreeMap::new(),
        };
        let text = table(&measurement);
        let rows: Vec<&str> = text.lines().skip(3).collect();
        assert_eq!(rows, ["100,2ms,3.5ms,5ms,2", "101,0s,0s,0s,0", "102,1ms,1ms,1ms,1", ""]);
    }
}
