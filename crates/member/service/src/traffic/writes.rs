//! Shares the log between writers. Writes beyond a window wait before they are proposed.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use engine::Engine;
use engine::admission::Gate;
use engine::grpc_status::{self, Status};
use parking_lot::Mutex;
use usage::{Demand, Limits, Window};

use super::Meter;

/// The work for a write beside its bytes.
const COST_MIN: u64 = 2 << 10;
/// Writes in the largest window.
const RUNNING_MAX: u64 = 8192;
/// The queue takes at least this many small writes.
const WAITING_MIN: u64 = 32_768;
/// With more entries to apply, the window shrinks, so that writes wait where light clients can overtake them.
const BEHIND_ENTRIES: u64 = 2500;

/// Periods of the tables after a cancellation in which further ones are expected.
const CANCELING_PERIODS: u64 = 60;

pub struct Writes {
    /// How many of the [`CANCELING_PERIODS`] are left.
    canceling_periods: AtomicU64,
    gate: Gate,
    window: Mutex<Window>,
    /// The largest window that the volumes permit.
    window_max: AtomicU64,
    /// The cost and the memory that a write counts at least, which limits their numbers.
    cost_min: AtomicU64,
    bytes_min: u64,
    epoch: Instant,
}

/// The work for a write that its size does not show.
#[derive(Clone, Copy)]
pub struct Effort {
    /// Number of ranges with many keys that it visits when it is applied.
    pub long_ranges: u64,
    /// Space for its deletes, if that is scarce. Large deletes thus run one after the other.
    pub tombstone_bytes: u64,
}

/// A write in progress.
pub struct Turn<'a> {
    writes: &'a Writes,
    cost: u64,
    /// When the write has entered, if it had to wait.
    start: Option<Duration>,
    has_ended: bool,
}

impl Writes {
    /// Running and waiting writes share `budget_bytes`. Up to `waiting_max` of them wait.
    pub(super) fn new(budget_bytes: u64, waiting_max: u64) -> Writes {
        let queue_bytes = budget_bytes / 4 * 3;
        Writes {
            gate: Gate::new(Limits { window: Window::BYTES_MIN, reserve: Window::BYTES_MIN, queue_bytes }),
            window: Mutex::new(Window::new(budget_bytes / 4)),
            window_max: u64::MAX.into(),
            cost_min: COST_MIN.into(),
            canceling_periods: 0.into(),
            bytes_min: queue_bytes / waiting_max.max(WAITING_MIN),
            epoch: Instant::now(),
        }
    }

    /// Returns whether clients have recently left during their writes. Keeping a turn beyond its call costs a copy of each
    /// request, so writes only do that after such a cancellation.
    #[inline]
    pub fn are_being_canceled(&self) -> bool {
        self.canceling_periods.load(Relaxed) > 0
    }

    pub fn note_cancellation(&self) {
        self.canceling_periods.store(CANCELING_PERIODS, Relaxed);
    }

    pub(super) fn advance(&self) {
        self.canceling_periods.fetch_sub(self.are_being_canceled().into(), Relaxed);
    }

    /// Waits for the turn of a write.
    #[inline]
    pub async fn turn(&self, engine: &Engine, meter: &Meter, effort: Effort) -> Result<Turn<'_>, Status> {
        let window_max = engine.store().quota().window_bytes_max();
        if self.window_max.load(Relaxed) != window_max {
            self.window_max.store(window_max, Relaxed);
            self.set_window(Window::BYTES_MIN);
        }

        let extra =
            (effort.long_ranges * Window::BYTES_MIN / 8).min(Window::BYTES_MIN).max(effort.tombstone_bytes);
        let cost = meter.received_bytes().max(extra).max(self.cost_min.load(Relaxed));
        let start = match self.gate.try_enter(cost) {
            Some(_) => None,
            None => Box::pin(self.wait(engine, meter, cost)).await?,
        };
        Ok(Turn { writes: self, cost, start, has_ended: false })
    }

    fn set_window(&self, wanted: u64) {
        let window_max = self.window_max.load(Relaxed).max(COST_MIN);
        let window = wanted.min(window_max);
        self.cost_min.store(COST_MIN.max(window / RUNNING_MAX), Relaxed);
        self.gate.set_window(window, Window::BYTES_MIN.min(window_max));
    }

    async fn wait(&self, engine: &Engine, meter: &Meter, cost: u64) -> Result<Option<Duration>, Status> {
        let demand = Demand { cost, bytes: meter.received_bytes().max(self.bytes_min) };
        let Err(ticket) = self.gate.enter(meter.flow(), demand) else {
            self.window.lock().observe_light_client();
            return Ok(None);
        };
        meter.count_delay();
        let entered = tokio::select! {
            biased;
            entered = tokio::time::timeout(engine.request_timeout(), ticket.wait()) => entered,
            () = engine.wait_call_moves() => return Err(grpc_status::SICK),
        };
        match entered {
            Ok(true) => Ok(Some(self.epoch.elapsed())),
            Err(_) if !engine.leadership().has_leader() => Err(grpc_status::DEADLINE),
            _ => {
                engine.stats().metrics.balsa_overload_refused_requests_total.inc();
                meter.report(engine::request_limits::QUEUED_WRITES);
                Err(grpc_status::TOO_MANY_REQUESTS)
            }
        }
    }
}

impl Turn<'_> {
    /// Ends a write that has its result. Failed writes say nothing about the speed of the log.
    #[inline]
    pub fn end(mut self, engine: &Engine, has_succeeded: bool) {
        self.has_ended = true;

        if !has_succeeded {
            return;
        }
        let Some(start) = self.start else { return };

        let writes = self.writes;
        let is_behind = engine.leadership().commit_index() > engine.applied().index() + BEHIND_ENTRIES;
        let window = writes.window.lock().observe(self.cost, start, writes.epoch.elapsed(), is_behind);
        writes.set_window(window);
    }
}

impl Drop for Turn<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.has_ended {
            self.writes.note_cancellation();
        }
        self.writes.gate.leave(self.cost);
    }
}
