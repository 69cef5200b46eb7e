//! Runs the steps of compactions when the server's [`CompactionPace`] says so.
//!
//! The apply thread has a clock of its own, which advances by the cost of its work and by its sleep. A run has few
//! entries, so in some processes an entry costs as much as thousands do in the server.

use std::time::Duration;

use replica::{Compaction, CompactionPace, DeferredJobs};

use super::{ActionResult, Env, Process, exit_with_context};
use crate::rng::Rng;

const STEP_COST: Duration = Duration::from_millis(10);

pub(crate) struct Compactor {
    pace: CompactionPace,
    clock: Duration,
    entry_cost_ms: u64,
    /// Whether the apply thread is busy with compactions, and takes no jobs.
    pub(super) has_turn: bool,
    /// Work for the background threads.
    reads: Vec<mvcc::CompactionRead>,
    /// The end of a read or the start of a compaction has woken the apply thread.
    is_woken: bool,
    /// Steps after which the turn went on.
    pub extended_turns: u64,
    pub(super) deferred: DeferredJobs,
    /// Times that missed entries have waited for a compaction.
    pub deferrals: u64,
}

impl Compactor {
    pub(super) fn new(pace: CompactionPace, rng: &mut Rng) -> Compactor {
        Compactor {
            pace,
            clock: Duration::ZERO,
            entry_cost_ms: *rng.pick(&[1, 10, 100]),
            has_turn: false,
            reads: Vec::new(),
            is_woken: false,
            extended_turns: 0,
            deferred: DeferredJobs::default(),
            deferrals: 0,
        }
    }

    pub(super) fn start(&mut self) {
        self.pace.start(self.clock);
        self.is_woken = true;
    }

    /// Begins the turn after a round that has applied this many entries.
    pub(super) fn end_round(&mut self, entries: u64) {
        let round = Duration::from_millis(entries * self.entry_cost_ms);
        self.clock += round;
        self.pace.begin_turn(round, self.clock);
        self.has_turn = self.pace.due_budget(self.clock).is_some();
        self.is_woken = false;
    }

    /// Ends the sleep of an apply thread that has no jobs.
    fn wake(&mut self) {
        if let Some(at) = self.pace.wake_at() {
            self.clock = self.clock.max(at);
        }
        self.end_round(0);
    }
}

impl Process {
    pub(super) fn can_compact(&self) -> bool {
        !self.compactor.reads.is_empty() || self.can_step_compaction()
    }

    /// Outside a turn, queued jobs come first.
    fn can_step_compaction(&self) -> bool {
        let Compactor { has_turn, is_woken, pace, .. } = &self.compactor;
        let wakes = *is_woken || pace.wake_at().is_some();
        *has_turn || (wakes && self.to_apply.is_empty())
    }

    /// A step of a compaction, on the apply thread or in the background.
    pub(super) fn compact(&mut self, env: &mut Env<'_>) -> ActionResult {
        let overtakes_read = self.can_step_compaction() && env.rng.once_in(4);
        if !overtakes_read && let Some(read) = self.compactor.reads.pop() {
            read.run();
            self.compactor.is_woken = true;
            return Ok("read records for a compaction".into());
        }
        if !self.compactor.has_turn {
            self.compactor.wake();
        }
        self.step_compaction()
    }

    fn step_compaction(&mut self) -> ActionResult {
        let Compactor { pace, clock, reads, .. } = &mut self.compactor;
        let start = *clock;
        let Some(budget) = pace.due_budget(start) else { return Ok(String::new()) };
        let progress =
            self.applier.compact(budget, |read| reads.push(read)).map_err(exit_with_context("compact"))?;
        let has_worked = matches!(progress, Compaction::Unfinished | Compaction::Finished);
        if has_worked {
            *clock += STEP_COST;
        }
        pace.record_step(progress, self.applier.store().maintenance_step_records(), start, *clock);
        let sealed = if has_worked { self.dispatch_buffer()? } else { String::new() };

        let compactor = &mut self.compactor;
        let store = self.applier.store();
        compactor.deferred.record_step(progress);
        if !compactor.deferred.is_empty() {
            compactor.pace.hurry(compactor.clock);
        }
        let wait = compactor.pace.wait_in_turn(progress, store, compactor.clock);
        compactor.clock += wait.unwrap_or_default();
        compactor.has_turn = wait.is_some() && compactor.pace.due_budget(compactor.clock).is_some();
        compactor.extended_turns += u64::from(compactor.has_turn);
        compactor.deferred.take_due(store).into_iter().rev().for_each(|job| self.to_apply.push_front(job));
        Ok(format!("compact {budget} records: {progress:?}{sealed}"))
    }
}
