//! One run of a load.

use bytes::Bytes;
use cli::Flags;

use super::recorder::{Calls, Measurement, OperationCounter, Recorder};
use crate::Result;
use crate::load::{ClosedLoop, LoadSpec, NextRequest, Operations, RateLimiter};
use crate::wire::{Client, Target};

/// Whether [`Operations::proceed`] gets the bodies of responses.
#[derive(Clone, Copy, PartialEq)]
pub enum Responses {
    Keep,
    Discard,
}

/// A command line and the servers against which its load runs.
pub struct Job<'a> {
    pub flags: &'a Flags,
    pub args: &'a [Bytes],
    pub targets: Vec<Target>,
}

impl Job<'_> {
    /// Returns a number of operations or bytes. Negative ones count as 0.
    pub fn count(&self, flag: &str) -> u64 {
        self.flags.int(flag).max(0) as u64
    }

    /// Returns the number of clients.
    pub fn clients(&self) -> usize {
        self.flags.uint("clients").max(1) as usize
    }

    /// Returns the number of connections to all endpoints together.
    pub fn connections(&self) -> usize {
        self.flags.uint("conns").max(1) as usize * self.targets.len()
    }

    /// Runs the operations of `clients` clients.
    pub fn drive(
        &self,
        operations: &mut dyn Operations,
        clients: usize,
        per_second: u64,
        responses: Responses,
    ) -> Result<()> {
        let spec = LoadSpec {
            method: "benchmark",
            connections: self.connections(),
            clients,
            response_bytes_min: 0,
            streaming: false,
        };
        let client = Client::connect_all(&self.targets, spec.connections, responses == Responses::Keep);
        let mut closed_loop = ClosedLoop::new(client.map_err(|error| format!("dial error: {error}"))?, spec);
        if self.targets.len() > 1 {
            closed_loop.enable_round_robin();
        }
        closed_loop.drive(operations, RateLimiter::new(per_second))
    }

    /// Measures `--total` calls of one method, at most `--rate` per second.
    pub fn measure(
        &self,
        operation: &'static str,
        method: &'static str,
        next: NextRequest<'_>,
    ) -> Result<Measurement> {
        let counter = OperationCounter::new(operation, self.count("total"));
        let mut calls = Calls { method, next, counter, recorder: Recorder::new(operation) };
        self.drive(&mut calls, self.clients(), self.count("rate"), Responses::Discard)?;
        Ok(calls.recorder.finish())
    }
}

/// Runs `load`, and `receive` on another thread. Returns the results of both.
pub fn with_receiver<R: Send, T>(
    receive: impl FnOnce() -> Result<R> + Send,
    load: impl FnOnce() -> Result<T>,
) -> Result<(R, T)> {
    std::thread::scope(|scope| {
        let receiver = scope.spawn(|| receive().map_err(|error| error.to_string()));
        let load_result = load();
        let received = receiver.join().map_err(|_| "the receiving thread failed")?;
        let load_result = load_result?;
        Ok((received?, load_result))
    })
}
