//! `etcdctl check`: the group, and `check perf`, which writes for one minute and checks throughput and latency.
mod datascale;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{Client, range};
use proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, RangeRequest,
};

use crate::call::{Call, Session};
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Flag, Kind, flag, values};
use crate::help;

pub static COMMAND: Command = Command {
    usage: "check <subcommand>",
    group: help::UTILITY,
    about: "Measure the performance of the cluster",
    subcommands: &[&datascale::COMMAND, &PERF],
    ..DEFAULTS
};

const AUTO_COMPACT: Flag = flag("auto-compact", Kind::Bool, "false", "compact the history afterwards");
const AUTO_DEFRAG: Flag =
    flag("auto-defrag", Kind::Bool, "false", "defragment the members at --endpoints afterwards");
const LOAD: Flag = values(
    &["small", "medium", "large", "xLarge"],
    flag("load", Kind::Text, "s", "how much to write: s (small), m (medium), l (large) or xl (xLarge)"),
);

static PERF: Command = Command {
    usage: "perf [options]",
    about: "Write for 60 s and check throughput and latency",
    flags: &[
        AUTO_COMPACT,
        AUTO_DEFRAG,
        LOAD,
        flag("prefix", Kind::Text, "/etcdctl-check-perf/", "prefix for the written keys; must be unused"),
    ],
    run: Some(|call| Box::pin(perf(call))),
    ..DEFAULTS
};

const DURATION: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);
const KEY_BYTES: usize = 256;
const VALUE_BYTES: usize = 1024;
/// Minimum share of the target throughput.
const THROUGHPUT_MIN: f64 = 0.9;
const SLOWEST_MAX_S: f64 = 0.5;
const STDDEV_MAX_S: f64 = 0.1;

/// Target load.
#[derive(Clone, Copy)]
struct Load {
    writes_per_second: u32,
    clients: u32,
}

const LOADS: [Load; 4] = [
    Load { writes_per_second: 150, clients: 50 },
    Load { writes_per_second: 1000, clients: 200 },
    Load { writes_per_second: 8000, clients: 500 },
    Load { writes_per_second: 15000, clients: 1000 },
];

/// Returns the element of `loads` that the value of `--load` selects. `loads` is ordered from small to xLarge.
fn load<T>(text: &str, loads: [T; 4]) -> Result<T, Failure> {
    let [small, medium, large, xlarge] = loads;
    match text {
        "s" | "small" => Ok(small),
        "m" | "medium" => Ok(medium),
        "l" | "large" => Ok(large),
        "xl" | "xLarge" => Ok(xlarge),
        _ => Err(Failure::new(code::BAD_FEATURE, format!("unknown load option {text}"))),
    }
}

async fn perf(mut call: Call) -> Result<(), Failure> {
    let load = load(call.flags.text("load"), LOADS)?;
    let session = call.waiting_session().await?;
    let prefix = Bytes::from(call.flags.text("prefix").to_owned());
    check_unused(&session, &prefix, "'").await?;

    let report = write(&session, load, &prefix).await;
    clean_up(&call, &session, &prefix).await?;

    let (lines, passed) = report.verdict(load);
    for line in lines {
        println!("{line}");
    }
    println!("{}", if passed { "PASS" } else { "FAIL" });
    if passed { Ok(()) } else { Err(Failure::silent(code::GENERAL)) }
}

/// Returns an error if there are keys with the prefix. `quote` encloses the command that the error suggests.
async fn check_unused(session: &Session, prefix: &Bytes, quote: &str) -> Result<(), Failure> {
    let (key, range_end) = range::prefix(prefix);
    let request = RangeRequest { key, range_end, limit: 1, ..RangeRequest::default() };
    if session.client.range(request).await?.kvs.is_empty() {
        return Ok(());
    }
    let text = format!(
        "prefix {} has keys. Delete with {quote}etcdctl del --prefix {}{quote} first",
        golang::quote(prefix),
        String::from_utf8_lossy(prefix)
    );
    Err(Failure::new(code::BAD_INPUT, text))
}

/// Deletes the written keys, and compacts and defragments if the flags request it.
async fn clean_up(call: &Call, session: &Session, prefix: &Bytes) -> Result<(), Failure> {
    let (key, range_end) = range::prefix(prefix);
    let no_timeout = session.client.clone().with_timeout(None);
    let deleted = no_timeout
        .delete_range(DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() })
        .await?;
    let revision = deleted.header.map_or(0, |header| header.revision);

    if call.flags.is_on("auto-compact") {
        println!("Compacting with revision {revision}");
        no_timeout.compact(CompactionRequest { revision, physical: true }).await?;
        println!("Compacted with revision {revision}");
    }

    if call.flags.is_on("auto-defrag") {
        for endpoint in session.client.endpoints() {
            let quoted = golang::quote(endpoint.as_bytes());
            println!("Defragmenting {quoted}");
            no_timeout.for_endpoint(endpoint).defragment(DefragmentRequest {}).await?;
            println!("Defragmented {quoted}");
        }
    }
    Ok(())
}

/// How often each error occurred.
type Errors = BTreeMap<String, usize>;

/// Returns the lines that report errors.
fn error_lines(errors: &Errors) -> Vec<String> {
    if errors.is_empty() {
        return Vec::new();
    }
    let counts = errors.iter().map(|(error, count)| format!("FAIL: ERROR({error}) -> {count}"));
    ["FAIL: too many errors".to_owned()].into_iter().chain(counts).collect()
}

/// Measurements of the clients.
#[derive(Default)]
struct Report {
    /// Latency of each successful write.
    latencies_s: Vec<f64>,
    errors: Errors,
    took_s: f64,
}

/// Writes at the target rate. Each client has a fixed schedule and sends delayed requests immediately.
async fn write(session: &Session, load: Load, prefix: &Bytes) -> Report {
    let start = Instant::now();
    let mut clients = tokio::task::JoinSet::new();
    for number in 0..load.clients {
        clients.spawn(run_client(session.client.clone(), load, number, prefix.clone(), start));
    }

    let mut report = Report::default();
    let progress = terminal::progress::steps("writing", DURATION.as_secs());
    let mut second = tokio::time::interval_at((start + SECOND).into(), SECOND);
    loop {
        tokio::select! {
            _ = second.tick() => progress.add(1),
            ended = clients.join_next() => match ended {
                Some(Ok(part)) => report.add(part),
                Some(Err(error)) => *report.errors.entry(error.to_string()).or_default() += 1,
                None => break,
            },
        }
    }

    report.took_s = start.elapsed().as_secs_f64();
    report
}

async fn run_client(client: Client, load: Load, number: u32, prefix: Bytes, start: Instant) -> Report {
    let mut report = Report::default();
    let mut index = number;
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    loop {
        let due = Duration::from_secs(1) * index / load.writes_per_second;
        if due >= DURATION || start.elapsed() >= DURATION {
            return report;
        }
        tokio::time::sleep_until((start + due).into()).await;

        let request =
            PutRequest { key: key(&prefix, index, KEY_BYTES), value: value.clone(), ..PutRequest::default() };
        let sent = Instant::now();
        match client.put(request).await {
            Ok(_) => report.latencies_s.push(sent.elapsed().as_secs_f64()),
            Err(error) => *report.errors.entry(error.to_string()).or_default() += 1,
        }
        index += load.clients;
    }
}

/// Returns the key of a write: the prefix and a number.
fn key(prefix: &[u8], number: u32, digits: usize) -> Bytes {
    let mut key = prefix.to_vec();
    key.extend(format!("{number:0digits$}").into_bytes());
    key.into()
}

impl Report {
    fn add(&mut self, part: Report) {
        self.latencies_s.extend(part.latencies_s);
        for (error, count) in part.errors {
            *self.errors.entry(error).or_default() += count;
        }
    }

    /// Returns the lines to print, and whether all checks have passed.
    #[allow(clippy::cast_precision_loss)] // counts are far below 2^52
    fn verdict(&self, load: Load) -> (Vec<String>, bool) {
        let mut lines = error_lines(&self.errors);
        let mut passed = self.errors.is_empty();

        let count = self.latencies_s.len() as f64;
        let throughput = if self.took_s > 0.0 { count / self.took_s } else { 0.0 };
        if throughput >= THROUGHPUT_MIN * f64::from(load.writes_per_second) {
            // Truncated, as etcdctl does.
            lines.push(format!("PASS: Throughput is {} writes/s", throughput.trunc()));
        } else {
            passed = false;
            lines.push(format!("FAIL: Throughput too low: {} writes/s", throughput.trunc()));
        }

        let slowest = self.latencies_s.iter().copied().fold(0.0, f64::max);
        if slowest > SLOWEST_MAX_S {
            passed = false;
            lines.push(format!("Slowest request took too long: {slowest:.6}s"));
        } else {
            lines.push(format!("PASS: Slowest request took {slowest:.6}s"));
        }

        let mean = if count > 0.0 { self.latencies_s.iter().sum::<f64>() / count } else { 0.0 };
        let squares: f64 = self.latencies_s.iter().map(|latency| (latency - mean).powi(2)).sum();
        let stddev = if count > 0.0 { (squares / count).sqrt() } else { 0.0 };
        if stddev > STDDEV_MAX_S {
            passed = false;
            lines.push(format!("Stddev too high: {stddev:.6}s"));
        } else {
            lines.push(format!("PASS: Stddev is {stddev:.6}s"));
        }

        (lines, passed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_has_short_and_long_names() {
        for (text, number) in [("s", 0), ("small", 0), ("m", 1), ("large", 2), ("xl", 3), ("xLarge", 3)] {
            assert_eq!(load(text, [0, 1, 2, 3]), Ok(number), "{text}");
        }
        assert_eq!(load("huge", [0; 4]).unwrap_err().code, code::BAD_FEATURE);
    }

    #[test]
    fn cluster_with_target_throughput_passes() {
        let report = Report { latencies_s: vec![0.01; 9000], took_s: 60.0, ..Report::default() };
        let (lines, passed) = report.verdict(LOADS[0]);
        assert!(passed);
        assert_eq!(
            lines,
            [
                "PASS: Throughput is 150 writes/s",
                "PASS: Slowest request took 0.010000s",
                "PASS: Stddev is 0.000000s"
            ]
        );
    }

    #[test]
    fn each_failed_check_is_reported() {
        let mut report = Report { latencies_s: vec![0.0, 0.9], took_s: 60.0, ..Report::default() };
        report.errors.insert("no leader".to_owned(), 3);
        let (lines, passed) = report.verdict(LOADS[0]);
        assert!(!passed);
        assert_eq!(
            lines,
            [
                "FAIL: too many errors",
                "FAIL: ERROR(no leader) -> 3",
                "FAIL: Throughput too low: 0 writes/s",
                "Slowest request took too long: 0.900000s",
                "Stddev too high: 0.450000s"
            ]
        );
    }
}
