//! Counters, gauges, histograms, families, and their text format.
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::RwLock;

/// A metric that can be written to the page.
pub trait Collect {
    /// Writes all lines of the metric.
    fn collect(&self, name: &str, out: &mut String) {
        self.lines(name, "", out);
    }

    /// Writes all lines with labels in the form `a="x",b="y"`.
    fn lines(&self, name: &str, labels: &str, out: &mut String);

    /// Whether the metric has no lines.
    fn is_empty(&self) -> bool {
        false
    }
}

/// Number of shards of a value. If there are more event loops, several share a shard.
const SHARDS: usize = 4;
thread_local! {
    static SHARD: Cell<usize> = const { Cell::new(0) };
}

/// Assigns the shard of the event loop with this index to the current thread.
pub fn enter_event_loop(index: usize) {
    SHARD.set((index + 1) % SHARDS);
}

/// A value that is split into shards, so that event loops do not contend for one cache line on each request. Threads
/// that are not event loops use shard 0.
#[derive(Debug, Default)]
struct Sharded<T>([CacheLine<T>; SHARDS]);

#[derive(Debug, Default)]
#[repr(align(64))]
struct CacheLine<T>(T);

impl<T> Sharded<T> {
    /// Returns the shard of this thread.
    #[inline]
    fn local_shard(&self) -> &T {
        &self.0[SHARD.get()].0
    }

    fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|line| &line.0)
    }
}

/// A value that only increases.
#[derive(Debug, Default)]
pub struct Counter(Sharded<AtomicU64>);

impl Counter {
    /// Adds `n`.
    #[inline]
    pub fn add(&self, n: u64) {
        self.0.local_shard().fetch_add(n, Relaxed);
    }

    /// Adds one.
    #[inline]
    pub fn inc(&self) {
        self.add(1);
    }

    /// Sets the total, if it is counted elsewhere.
    pub fn set(&self, total: u64) {
        self.0.0[0].0.store(total, Relaxed);
    }

    /// Returns the total.
    pub fn get(&self) -> u64 {
        self.0.iter().map(|part| part.load(Relaxed)).sum()
    }
}

/// A value that can increase and decrease.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Sets the value.
    pub fn set(&self, value: f64) {
        self.0.store(value.to_bits(), Relaxed);
    }

    /// Sets an integer. Values beyond 2^53 are rounded.
    #[allow(clippy::cast_precision_loss)]
    pub fn set_int(&self, value: i64) {
        self.set(value as f64);
    }

    /// Sets 1 for true and 0 for false.
    pub fn set_bool(&self, on: bool) {
        self.set(f64::from(u8::from(on)));
    }

    /// Adds `delta`, which may be negative.
    #[inline]
    pub fn add(&self, delta: f64) {
        add_f64(&self.0, delta);
    }

    /// Returns the value.
    pub fn get(&self) -> f64 {
        f64::from_bits(self.0.load(Relaxed))
    }
}

/// Adds to the `f64` whose bits `cell` holds.
fn add_f64(cell: &AtomicU64, delta: f64) {
    let sum = |bits| (f64::from_bits(bits) + delta).to_bits();
    cell.update(Relaxed, Relaxed, sum);
}

/// Counts observed values in buckets.
#[derive(Debug)]
pub struct Histogram {
    bounds: Arc<[f64]>,
    observed: Sharded<Observations>,
}

#[derive(Debug)]
struct Observations {
    /// One count per bound, and one for values above the last bound. Fills whole cache lines.
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
}

impl Histogram {
    pub fn new(bounds: Arc<[f64]>) -> Histogram {
        let len = (bounds.len() + 1).next_multiple_of(size_of::<CacheLine<u64>>() / size_of::<u64>());
        let counts = || (0..len).map(|_| AtomicU64::new(0)).collect();
        let observed = || CacheLine(Observations { counts: counts(), sum: AtomicU64::new(0) });
        Histogram { observed: Sharded(std::array::from_fn(|_| observed())), bounds }
    }

    /// Counts a value.
    pub fn observe(&self, value: f64) {
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        let observed = self.observed.local_shard();
        observed.counts[bucket].fetch_add(1, Relaxed);
        add_f64(&observed.sum, value);
    }

    /// Counts a duration in seconds.
    #[inline]
    pub fn observe_time(&self, time: Duration) {
        self.observe(time.as_secs_f64());
    }

    /// Returns the number of values in a bucket.
    fn count_in(&self, bucket: usize) -> u64 {
        self.observed.iter().map(|observed| observed.counts[bucket].load(Relaxed)).sum()
    }
}

/// Returns `count` bounds, each `factor` times the previous one, computed like Go's `ExponentialBuckets`.
pub fn exponential(start: f64, factor: f64, count: usize) -> Arc<[f64]> {
    std::iter::successors(Some(start), |bound| Some(bound * factor)).take(count).collect()
}

/// Metrics with the same name and different label values.
#[derive(Debug)]
pub struct Family<T> {
    labels: &'static [&'static str],
    make: fn() -> T,
    members: RwLock<BTreeMap<Vec<String>, Arc<T>>>,
}

impl<T> Family<T> {
    pub fn new(labels: &'static [&'static str], make: fn() -> T) -> Family<T> {
        Family { labels, make, members: RwLock::new(BTreeMap::new()) }
    }

    /// Returns the member with these label values. Creates it if it does not exist. Callers on hot paths should keep
    /// the result.
    pub fn with(&self, values: &[&str]) -> Arc<T> {
        debug_assert_eq!(values.len(), self.labels.len(), "one value per label");
        let key: Vec<String> = values.iter().map(|v| (*v).to_string()).collect();
        if let Some(member) = self.members.read().get(&key) {
            return Arc::clone(member);
        }
        Arc::clone(self.members.write().entry(key).or_insert_with(|| Arc::new((self.make)())))
    }

    /// Like [`Family::with`], for label values that clients choose. Once there are `members_max` members, unknown
    /// label values are mapped to the member with the label values `others`.
    pub fn with_at_most(&self, members_max: usize, values: &[&str], others: &[&str]) -> Arc<T> {
        let is_known = |values: &[&str]| self.members.read().keys().any(|key| key.iter().eq(values));
        if self.members.read().len() < members_max || is_known(values) {
            return self.with(values);
        }
        self.with(others)
    }

    /// Removes all members. Used by gauges that have a state as a label.
    pub fn clear(&self) {
        self.members.write().clear();
    }
}

impl Collect for Counter {
    #[allow(clippy::cast_precision_loss)]
    fn lines(&self, name: &str, labels: &str, out: &mut String) {
        line(name, "", labels, &golang::float(self.get() as f64), out);
    }
}

impl Collect for Gauge {
    fn lines(&self, name: &str, labels: &str, out: &mut String) {
        line(name, "", labels, &golang::float(self.get()), out);
    }
}

impl Collect for Histogram {
    fn lines(&self, name: &str, labels: &str, out: &mut String) {
        let comma = if labels.is_empty() { "" } else { "," };
        let mut cumulative = 0;
        for n in 0..=self.bounds.len() {
            cumulative += self.count_in(n);
            let bound = self.bounds.get(n).map_or("+Inf".into(), |b| golang::float(*b));
            line(name, "_bucket", &format!("{labels}{comma}le=\"{bound}\""), &cumulative.to_string(), out);
        }

        let sum = self.observed.iter().map(|observed| f64::from_bits(observed.sum.load(Relaxed))).sum();
        line(name, "_sum", labels, &golang::float(sum), out);
        line(name, "_count", labels, &cumulative.to_string(), out);
    }
}

impl<T: Collect> Collect for Family<T> {
    fn lines(&self, name: &str, _: &str, out: &mut String) {
        for (values, member) in self.members.read().iter() {
            let labels: Vec<String> = self
                .labels
                .iter()
                .zip(values)
                .map(|(label, value)| format!("{label}=\"{}\"", escape(value)))
                .collect();
            member.lines(name, &labels.join(","), out);
        }
    }

    fn is_empty(&self) -> bool {
        self.members.read().is_empty()
    }
}

/// The summary of Go's garbage collection pauses, which is always zero here.
pub struct EmptyGcSummary;

impl Collect for EmptyGcSummary {
    fn lines(&self, name: &str, _: &str, out: &mut String) {
        for quantile in ["0", "0.25", "0.5", "0.75", "1"] {
            line(name, "", &format!("quantile=\"{quantile}\""), "0", out);
        }
        line(name, "_sum", "", "0", out);
        line(name, "_count", "", "0", out);
    }
}

fn line(name: &str, suffix: &str, labels: &str, value: &str, out: &mut String) {
    let _ = match labels {
        "" => writeln!(out, "{name}{suffix} {value}"),
        _ => writeln!(out, "{name}{suffix}{{{labels}}} {value}"),
    };
}

fn escape(value: &str) -> String {
    value.replace('\\', "\\\\").replace('\n', "\\n").replace('"', "\\\"")
}
