//! Times operations.
use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use terminal::progress::{self, Progress};

use crate::load::{NextRequest, Operations};

/// Number of operations after which the progress bar moves.
const PROGRESS_STEP: u64 = 100;

/// A measurement, with the text before and after its report.
pub struct Section {
    pub before: String,
    pub measurement: Measurement,
    pub after: String,
}

impl Section {
    /// Creates a section with text before its report and none after it.
    pub fn new(before: impl Into<String>, measurement: Measurement) -> Section {
        Section { before: before.into(), measurement, after: String::new() }
    }
}

/// Start of an operation since the start of the load, and its duration.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Timing {
    pub start_ns: u64,
    pub latency_ns: u64,
}

/// The operations of a load.
#[derive(Clone, Debug)]
pub struct Measurement {
    pub operation: &'static str,
    pub started: SystemTime,
    pub elapsed: Duration,
    /// Successful operations.
    pub timings: Vec<Timing>,
    /// Number of failed operations by error text.
    pub errors: BTreeMap<String, u64>,
}

impl Measurement {
    /// Returns an error if an operation has failed.
    pub fn check(&self) -> crate::Result<()> {
        self.errors.keys().next().map_or(Ok(()), |error| Err(error.as_str().into()))
    }
}

/// Times the operations of a load.
pub struct Recorder {
    start: Instant,
    measurement: Measurement,
}

impl Recorder {
    pub fn new(operation: &'static str) -> Recorder {
        let measurement = Measurement {
            operation,
            started: SystemTime::now(),
            elapsed: Duration::ZERO,
            timings: Vec::new(),
            errors: BTreeMap::new(),
        };
        Recorder { start: Instant::now(), measurement }
    }

    /// Records an operation that ends now.
    pub fn record(&mut self, started: Instant, result: Result<(), String>) {
        match result {
            Ok(()) => self.record_latency(started, started.elapsed()),
            Err(error) => *self.measurement.errors.entry(error).or_default() += 1,
        }
    }

    /// Records a successful operation.
    pub fn record_latency(&mut self, started: Instant, latency: Duration) {
        let start = started.saturating_duration_since(self.start);
        let nanoseconds = |duration: Duration| duration.as_nanos() as u64;
        let timing = Timing { start_ns: nanoseconds(start), latency_ns: nanoseconds(latency) };
        self.measurement.timings.push(timing);
    }

    /// Returns when each successful operation ended.
    pub fn end_times(&self) -> Vec<Instant> {
        let end = |timing: &Timing| self.start + Duration::from_nanos(timing.start_ns + timing.latency_ns);
        self.measurement.timings.iter().map(end).collect()
    }

    /// Ends the load.
    pub fn finish(self) -> Measurement {
        Measurement { elapsed: self.start.elapsed(), ..self.measurement }
    }
}

/// Numbers the operations of a load and shows its progress.
pub struct OperationCounter {
    total: u64,
    next: u64,
    progress: Option<Progress>,
}

impl OperationCounter {
    pub fn new(operation: &'static str, total: u64) -> OperationCounter {
        OperationCounter {
            progress: Some(progress::steps(operation, total)),
            ..OperationCounter::hidden(total)
        }
    }

    /// Creates a counter without a progress bar.
    pub fn hidden(total: u64) -> OperationCounter {
        OperationCounter { total, next: 0, progress: None }
    }

    /// Returns the next number, or `None` after the last.
    pub fn take(&mut self) -> Option<u64> {
        let number = self.next;
        self.next += 1;
        if let Some(progress) = &self.progress
            && self.next.is_multiple_of(PROGRESS_STEP)
        {
            progress.add(PROGRESS_STEP);
        }
        (number < self.total).then_some(number)
    }
}

/// Operations of one call each.
pub struct Calls<'a> {
    pub method: &'static str,
    pub next: NextRequest<'a>,
    pub counter: OperationCounter,
    pub recorder: Recorder,
}

impl Operations for Calls<'_> {
    fn start(&mut self, client: u32, request: &mut Vec<u8>) -> Option<&'static str> {
        let number = self.counter.take()?;
        (self.next)(number, client, request);
        Some(self.method)
    }

    fn complete(&mut self, _: u32, started: Instant, result: Result<(), String>) {
        self.recorder.record(started, result);
    }
}
