//! Closed-loop load generation.
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use nix::time::{ClockId, clock_gettime};

use crate::Result;
use crate::open_loop::until;
use crate::wire::{CallId, Client, Event, Target};

/// The server has failed if it sends nothing for this long.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Method, concurrency and expected responses of a load.
#[derive(Clone, Copy)]
pub struct LoadSpec {
    pub method: &'static str,
    pub connections: usize,
    /// Total number of clients, each with one outstanding request.
    pub clients: usize,
    /// Minimum length of a correct response.
    pub response_bytes_min: usize,
    /// Whether each client sends all requests on one stream instead of a call for each.
    pub streaming: bool,
}

/// Results of a load.
pub struct LoadResult {
    pub operations: u64,
    pub elapsed: Duration,
    /// CPU time of this process.
    pub own_cpu: Duration,
    /// Latency of requests, in nanoseconds.
    pub latency: Histogram<u64>,
    pub failures: Failures,
}

/// Number of failed calls, and the first error.
#[derive(Clone, Debug, Default)]
pub struct Failures {
    pub count: u64,
    pub first: Option<String>,
}

impl Failures {
    pub fn add(&mut self, error: String) {
        self.count += 1;
        self.first.get_or_insert(error);
    }

    pub fn merge(&mut self, part: Failures) {
        self.count += part.count;
        self.first = self.first.take().or(part.first);
    }
}

/// Writes the next request, given its number and the client.
pub type NextRequest<'a> = &'a mut dyn FnMut(u64, u32, &mut Vec<u8>);

/// Returns an error if a response is wrong.
pub type ResponseCheck = fn(&[u8]) -> std::result::Result<(), String>;

/// The operations of a closed loop. An operation is one call, or several calls that follow one another.
pub trait Operations {
    /// Writes the first request of a client's next operation. Returns its method, or `None` if there are no more
    /// operations.
    fn start(&mut self, client: u32, request: &mut Vec<u8>) -> Option<&'static str>;

    /// Handles the response to a call. If the operation needs another call, writes its request and returns its method.
    fn proceed(
        &mut self,
        _client: u32,
        _response: &[u8],
        _request: &mut Vec<u8>,
    ) -> std::result::Result<Option<&'static str>, String> {
        Ok(None)
    }

    /// Records an operation that has ended.
    fn complete(&mut self, client: u32, started: Instant, result: std::result::Result<(), String>);
}

/// Limits how many operations start per second.
pub struct RateLimiter {
    interval: Duration,
    due: Instant,
}

impl RateLimiter {
    /// Maximum delay that later operations make up for. The system wakes this process with a delay of a millisecond or
    /// more.
    const DELAY_MAX: Duration = Duration::from_millis(10);

    /// Creates a limit of `per_second` operations. 0 means no limit.
    pub fn new(per_second: u64) -> RateLimiter {
        let nanoseconds = 1_000_000_000u64.checked_div(per_second).unwrap_or(0);
        RateLimiter { interval: Duration::from_nanos(nanoseconds), due: Instant::now() }
    }

    /// Returns the time until the next operation may start.
    fn pause(&self) -> Duration {
        if self.interval.is_zero() { Duration::ZERO } else { until(self.due) }
    }

    /// Returns the time until the next operation may start, and schedules the one after it.
    pub fn reserve(&mut self) -> Duration {
        let pause = self.pause();
        self.advance();
        pause
    }

    /// Schedules the operation after the one that starts now.
    fn advance(&mut self) {
        if !self.interval.is_zero() {
            let now = Instant::now();
            self.due = self.due.max(now.checked_sub(RateLimiter::DELAY_MAX).unwrap_or(now)) + self.interval;
        }
    }
}

/// A closed loop: each client sends its next request when it has received the response. Connections stay open between
/// runs.
pub struct ClosedLoop {
    spec: LoadSpec,
    client: Client,
    pending: Vec<Pending>,
    request: Vec<u8>,
    /// Counts the calls to distribute them over the connections. `None` if each client uses one connection.
    round_robin: Option<usize>,
    check: ResponseCheck,
}

#[derive(Clone)]
struct Pending {
    /// Start of the operation.
    since: Instant,
    responded: bool,
    response: Vec<u8>,
    call_id: Option<CallId>,
}

impl ClosedLoop {
    pub fn open(port: u16, spec: LoadSpec) -> Result<ClosedLoop> {
        ClosedLoop::open_all(&[port], spec)
    }

    /// Distributes the connections among several local servers.
    pub fn open_all(ports: &[u16], spec: LoadSpec) -> Result<ClosedLoop> {
        let targets: Vec<Target> = ports.iter().map(|port| (*port).into()).collect();
        Ok(ClosedLoop::new(Client::connect_all(&targets, spec.connections, false)?, spec))
    }

    pub fn new(client: Client, spec: LoadSpec) -> ClosedLoop {
        let pending =
            Pending { since: Instant::now(), responded: false, response: Vec::new(), call_id: None };
        ClosedLoop {
            spec,
            client,
            pending: vec![pending; spec.clients],
            request: Vec::new(),
            round_robin: None,
            check: |_| Ok(()),
        }
    }

    /// Makes calls fail whose response does not pass `check`. The client must keep the bodies of responses.
    pub fn with_check(self, check: ResponseCheck) -> ClosedLoop {
        ClosedLoop { check, ..self }
    }

    /// Distributes the calls over the connections in round-robin order.
    pub fn enable_round_robin(&mut self) {
        self.round_robin = Some(0);
    }

    /// Sends `operations` requests and waits for all responses.
    pub fn run(&mut self, operations: u64, next: NextRequest<'_>) -> Result<LoadResult> {
        let start = Instant::now();
        let own_cpu_before = own_cpu()?;
        let latency = histogram()?;
        let mut counted = RecordedCalls {
            operations,
            sent: 0,
            spec: self.spec,
            next,
            latency,
            failures: Failures::default(),
        };

        self.drive(&mut counted, RateLimiter::new(0))?;
        let RecordedCalls { latency, failures, .. } = counted;
        let own_cpu = own_cpu()? - own_cpu_before;
        Ok(LoadResult { operations, elapsed: start.elapsed(), own_cpu, latency, failures })
    }

    /// Runs operations until there are no more, and waits until all have ended.
    pub fn drive(&mut self, operations: &mut dyn Operations, mut limiter: RateLimiter) -> Result<()> {
        let mut idle: Vec<u32> = (0..self.pending.len() as u32).rev().collect();
        let mut events = Vec::new();
        let mut has_more = true;
        loop {
            while has_more
                && limiter.pause().is_zero()
                && let Some(client) = idle.pop()
            {
                has_more = self.start(client, operations);
                if has_more {
                    limiter.advance();
                } else {
                    idle.push(client);
                }
            }
            if !has_more && idle.len() == self.pending.len() {
                return Ok(());
            }

            let timeout = if has_more && !idle.is_empty() { limiter.pause() } else { TIMEOUT };
            self.client.poll(timeout, &mut events)?;
            if events.is_empty() && timeout == TIMEOUT {
                return Err(format!("{}: no response for {TIMEOUT:?}", self.spec.method).into());
            }
            idle.extend(events.drain(..).filter_map(|event| self.handle(event, operations)));
        }
    }

    /// Starts the next operation of a client. Returns false if there is none.
    fn start(&mut self, client: u32, operations: &mut dyn Operations) -> bool {
        self.request.clear();
        let Some(method) = operations.start(client, &mut self.request) else { return false };
        self.send(client, method);
        self.pending[client as usize].since = Instant::now();
        true
    }

    fn send(&mut self, client: u32, method: &'static str) {
        let pending = &mut self.pending[client as usize];
        pending.responded = false;
        if let Some(call_id) = pending.call_id {
            return self.client.send(call_id, &self.request);
        }
        let streaming = self.spec.streaming;
        let connection = match &mut self.round_robin {
            Some(calls) => {
                *calls += 1;
                *calls
            }
            None => client as usize,
        };
        let call_id = self.client.call(connection, method, client, &self.request, !streaming);
        pending.call_id = streaming.then_some(call_id);
    }

    /// Handles an event. Returns the client whose operation has ended, if any.
    fn handle(&mut self, event: Event, operations: &mut dyn Operations) -> Option<u32> {
        let (client, result) = self.outcome(event)?;
        let response = std::mem::take(&mut self.pending[client as usize].response);
        self.request.clear();
        let result = result.and_then(|()| (self.check)(&response));
        let next = result.and_then(|()| operations.proceed(client, &response, &mut self.request));
        if let Ok(Some(method)) = next {
            self.send(client, method);
            return None;
        }
        operations.complete(client, self.pending[client as usize].since, next.map(drop));
        Some(client)
    }

    /// Returns the client whose call an event completes, and the result.
    fn outcome(&mut self, event: Event) -> Option<(u32, std::result::Result<(), String>)> {
        match event {
            Event::Message { call, length, body } => {
                let is_long_enough = length >= self.spec.response_bytes_min;
                let pending = &mut self.pending[call as usize];
                pending.responded = is_long_enough;
                pending.response = body;
                let short = || Err(format!("a response of only {length} bytes"));
                self.spec.streaming.then(|| (call, if is_long_enough { Ok(()) } else { short() }))
            }
            Event::Ended { call, result } => {
                let pending = &mut self.pending[call as usize];
                pending.call_id = None;
                let responded = pending.responded;
                let completed = match result {
                    Ok(()) if self.spec.streaming => Err("the server ended the stream".into()),
                    Ok(()) if !responded => Err("ended without the expected response".into()),
                    other => other,
                };
                Some((call, completed))
            }
        }
    }
}

/// Operations of one call each, whose latency is recorded in histograms.
struct RecordedCalls<'a> {
    operations: u64,
    sent: u64,
    spec: LoadSpec,
    next: NextRequest<'a>,
    latency: Histogram<u64>,
    failures: Failures,
}

impl Operations for RecordedCalls<'_> {
    fn start(&mut self, client: u32, request: &mut Vec<u8>) -> Option<&'static str> {
        let number = self.sent;
        self.sent += 1;
        (number < self.operations).then(|| {
            (self.next)(number, client, request);
            self.spec.method
        })
    }

    fn complete(&mut self, _: u32, started: Instant, result: std::result::Result<(), String>) {
        let nanoseconds = started.elapsed().as_nanos();
        if let Err(error) = result {
            self.failures.add(error);
        }
        self.latency.saturating_record(nanoseconds as u64);
    }
}

/// Creates a histogram of nanoseconds up to one hour, with three significant digits.
pub fn histogram() -> Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, 3_600_000_000_000, 3)?)
}

/// Returns the CPU time of this process.
pub fn own_cpu() -> Result<Duration> {
    Ok(clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID)?.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limiter_makes_up_for_short_delays_only() {
        let mut limiter = RateLimiter::new(1_000);
        limiter.due = Instant::now() - Duration::from_secs(5);
        let starts = (0..5_000).take_while(|_| {
            let is_due = limiter.pause().is_zero();
            limiter.advance();
            is_due
        });
        // Ten for the delay that is made up for, and one for each millisecond that the test takes.
        assert!((10..4_000).contains(&starts.count()));
        assert!(RateLimiter::new(0).pause().is_zero());
    }
}
