//! Open-loop load generation: requests are sent on schedule, no matter how long the responses take. Latency is measured
//! from the scheduled time, so a stall affects all requests that should have been sent meanwhile.
use std::time::{Duration, Instant};

use crate::Result;
use crate::load::{Failures, LoadResult, histogram, own_cpu};
use crate::wire::{Client, Event};

/// Maximum time without a response after the last request.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Further requests wait, and that time counts as their latency. A larger backlog would slow down the client itself.
const OUTSTANDING_BYTES_MAX: u64 = 4 << 20;

pub struct OpenLoop {
    pub method: &'static str,
    pub per_second: u32,
}

impl OpenLoop {
    /// Returns the scheduled time of a request.
    pub fn due(&self, start: Instant, number: u64) -> Instant {
        start + Duration::from_secs(1) * number as u32 / self.per_second
    }

    /// Sends requests on one connection while `more` returns true, then waits for all responses.
    pub fn run(
        &self,
        port: u16,
        next: &mut dyn FnMut(u64, &mut Vec<u8>),
        more: &mut dyn FnMut(u64) -> bool,
    ) -> Result<LoadResult> {
        let mut client = Client::connect(port, 1, false)?;
        let mut latency = histogram()?;
        let mut failures = Failures::default();
        let start = Instant::now();
        let own_cpu_before = own_cpu()?;
        let mut sent = 0u64;
        let mut completed = 0u64;
        let mut events = Vec::new();
        let mut request = Vec::new();
        let mut sending = true;

        loop {
            sending = sending && more(sent);
            if !sending && completed == sent {
                break;
            }
            let has_room =
                |sent: u64, bytes: usize| (sent - completed) * (bytes as u64) < OUTSTANDING_BYTES_MAX;
            while sending && has_room(sent, request.len()) && self.due(start, sent) <= Instant::now() {
                request.clear();
                next(sent, &mut request);
                client.call(0, self.method, sent as u32, &request, true);
                sent += 1;
            }

            let can_send = sending && has_room(sent, request.len());
            let pause = if can_send { until(self.due(start, sent)) } else { TIMEOUT };
            client.poll(pause, &mut events)?;
            if !can_send && events.is_empty() {
                return Err(format!(
                    "{}: {completed} of {sent} calls completed, then none for {TIMEOUT:?}",
                    self.method
                )
                .into());
            }

            for event in events.drain(..) {
                let Event::Ended { call, result } = event else { continue };
                let since = self.due(start, u64::from(call)).elapsed();
                latency.saturating_record(since.as_nanos() as u64);
                if let Err(error) = result {
                    failures.add(error);
                }
                completed += 1;
            }
        }

        let own_cpu = own_cpu()? - own_cpu_before;
        Ok(LoadResult { operations: completed, elapsed: start.elapsed(), own_cpu, latency, failures })
    }
}

/// Returns the time until `then`.
pub fn until(then: Instant) -> Duration {
    then.saturating_duration_since(Instant::now())
}
