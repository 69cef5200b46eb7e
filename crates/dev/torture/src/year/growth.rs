//! Measures each day what must not grow with age, and compares the end of the year with its middle.
use std::collections::BTreeMap;
use std::path::Path;

use client::Client;
use proto::etcdserverpb::StatusRequest;

use super::members::{Members, NAMES};
use crate::Result;
use crate::sandbox::DIR;

/// What is measured, and by how much it may rise: a share in percent, plus an amount.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Measure {
    name: &'static str,
    percent: u64,
    amount: u64,
}

/// Of all members together, because the allocator lets that of one wander by several megabytes.
const MEMORY: Measure = Measure { name: "kB of memory", percent: 15, amount: 1000 };
const THREADS: Measure = Measure { name: "threads", percent: 0, amount: 2 };
const DESCRIPTORS: Measure = Measure { name: "open files", percent: 0, amount: 3 };
const SERIES: Measure = Measure { name: "lines of metrics", percent: 1, amount: 0 };
/// The first five snapshots take most of the year.
const FILES: Measure = Measure { name: "files", percent: 10, amount: 3 };
const BYTES: Measure = Measure { name: "bytes of files", percent: 10, amount: 100_000 };
/// Beside the preallocated log, all churn of the year would be within the tolerance of [`BYTES`].
const DATABASE: Measure = Measure { name: "bytes of database", percent: 25, amount: 100_000 };

/// The daily values of each measure of a member or of the backup.
#[derive(Default)]
pub struct Growth(BTreeMap<(&'static str, Measure), Vec<u64>>);

impl Growth {
    pub async fn sample(&mut self, members: &Members, clients: &[Client]) -> Result {
        let mut add = |owner, measure, value| self.0.entry((owner, measure)).or_default().push(value);
        let mut memory_kilobytes = 0;
        for ((name, member), client) in NAMES.into_iter().zip(&members.processes).zip(clients) {
            let status = std::fs::read_to_string(format!("/proc/{}/status", member.id()))?;
            let field = |field: &str| {
                let value = status.lines().find_map(|line| {
                    line.strip_prefix(field)?.split_whitespace().next()?.parse::<u64>().ok()
                });
                value.ok_or_else(|| format!("{name} has exited"))
            };
            memory_kilobytes += field("RssAnon:")?;
            add(name, THREADS, field("Threads:")?);
            add(name, DESCRIPTORS, std::fs::read_dir(format!("/proc/{}/fd", member.id()))?.count() as u64);

            let metrics = client.http_get("/metrics").await?;
            if !metrics.status().is_success() {
                return Err(format!("the metrics of {name} have the status {}", metrics.status()).into());
            }
            add(name, SERIES, metrics.body().lines().count() as u64);
            add(name, DATABASE, client.status(StatusRequest {}).await?.db_size.unsigned_abs());
        }
        add("all members", MEMORY, memory_kilobytes);

        for owner in NAMES.into_iter().chain(["backup"]) {
            let lengths = file_lengths(&Path::new(DIR).join(owner));
            if lengths.is_empty() {
                return Err(format!("{owner} has no files").into());
            }
            add(owner, FILES, lengths.len() as u64);
            add(owner, BYTES, lengths.iter().sum());
        }
        Ok(())
    }

    /// Prints a line for each measure, and fails if one has grown.
    pub fn judge(&self) -> Result {
        let mut grown = Vec::new();
        for ((owner, measure), values) in &self.0 {
            let (middle, end) = middle_and_end(values);
            let line =
                format!("{owner}: {middle} {} in the middle of the year, {end} at its end", measure.name);
            println!("{line}");
            grown.extend(measure.has_grown(middle, end).then_some(line));
        }
        if grown.is_empty() { Ok(()) } else { Err(grown.join("; ").into()) }
    }
}

impl Measure {
    fn has_grown(self, middle: u64, end: u64) -> bool {
        end > middle + middle * self.percent / 100 + self.amount
    }
}

/// Returns the medians of the quarter around the middle and of the last quarter. Before those, the log in memory and the
/// backup still fill up.
fn middle_and_end(values: &[u64]) -> (u64, u64) {
    let eighth = values.len() / 8;
    let median = |start: usize| {
        let mut quarter = values[start..start + 2 * eighth].to_vec();
        *quarter.select_nth_unstable(eighth).1
    };
    (median(3 * eighth), median(6 * eighth))
}

/// Leaves out files that vanish meanwhile.
fn file_lengths(path: &Path) -> Vec<u64> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| file_lengths(&entry.path())).collect(),
        Err(_) => path.metadata().map(|file| file.len()).into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_leak_is_growth_but_a_start_and_a_cycle_are_not() {
        let grows = |kilobytes: fn(u64) -> u64| {
            let (middle, end) = middle_and_end(&Vec::from_iter((0..400).map(kilobytes)));
            MEMORY.has_grown(middle, end)
        };
        assert!(grows(|day| 80_000 + 120 * day));
        assert!(!grows(|day| 600 * day.min(140)));
        assert!(!grows(|day| 80_000 + 300 * (day % 100)));
    }
}
