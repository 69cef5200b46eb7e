//! Shares an event loop between readers.
//!
//! An event loop serves its connections in turn, so a client with many connections would get the largest share. Responses
//! therefore pass a gate that frees a fixed number of bytes in each round of the loop. An idle loop makes its rounds in
//! microseconds, so responses only wait while the loop is busy. A client that does not read holds no part of the gate.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use engine::admission::Gate;
use futures_util::future::BoxFuture;
use usage::{Demand, Limits};

use super::Meter;

/// Bytes that each gate frees in a round: a few milliseconds of work.
const ROUND_BYTES: u64 = 2 << 20;
/// Longer responses take several rounds. They have their own gate, so that short ones do not wait for them.
const SHORT_BYTES_MAX: u64 = 256 << 10;
/// The work for a request beside its bytes.
const COST_MIN: u64 = 1 << 10;
/// No response holds up the next one for more than eight rounds.
const COST_MAX: u64 = 8 * ROUND_BYTES;
/// Memory of a call beside its response.
const CALL_BYTES: u64 = 2 << 10;

pub(super) struct Responses {
    short: Arc<Pacer>,
    long: Arc<Pacer>,
}

/// A gate that is freed once in each round. Only its own event loop uses it.
struct Pacer {
    gate: Gate,
    counts_rounds: AtomicBool,
}

impl Responses {
    pub fn new(queue_bytes: u64) -> Responses {
        let [short, long] = [ROUND_BYTES, COST_MAX].map(|reserve| {
            let gate = Gate::new(Limits { window: ROUND_BYTES, reserve, queue_bytes: queue_bytes / 2 });
            Arc::new(Pacer { gate, counts_rounds: false.into() })
        });
        Responses { short, long }
    }
}

impl Pacer {
    /// Frees the gate in each round, until it is empty.
    #[cold]
    fn count_rounds(self: &Arc<Pacer>) {
        if self.counts_rounds.swap(true, Relaxed) {
            return;
        }
        let pacer = self.clone();
        tokio::spawn(async move {
            while pacer.gate.leave(ROUND_BYTES) > 0 {
                tokio::task::yield_now().await;
            }
            pacer.counts_rounds.store(false, Relaxed);
        });
    }
}

impl Meter {
    /// Returns a future if the response has to wait for its turn. The response takes `memory_bytes` during the wait.
    #[inline]
    pub fn turn_to_respond(&self, len_bytes: usize, memory_bytes: usize) -> Option<BoxFuture<'_, ()>> {
        let Responses { short, long } = &self.caller.event_loop.responses;
        let cost = (len_bytes as u64).clamp(COST_MIN, COST_MAX);
        let pacer = if cost <= SHORT_BYTES_MAX { short } else { long };
        let used = pacer.gate.try_enter(cost);
        if used.is_none_or(|used| used >= ROUND_BYTES / 2) {
            pacer.count_rounds();
        }
        if used.is_some() {
            return None;
        }

        let ticket =
            pacer.gate.enter(self.flow(), Demand { cost, bytes: CALL_BYTES + memory_bytes as u64 }).err()?;
        self.count_delay();
        // The read is done, so a response for which the queue has no room is sent too. Its connection has a budget.
        Some(Box::pin(async { _ = ticket.wait().await }))
    }
}
