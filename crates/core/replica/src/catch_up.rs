//! Keeps a member that catches up from outrunning its compactions.
//!
//! Entries that the member has missed arrive much faster than clients wrote them. If it applied them at that speed, its
//! file would grow by all of them, and its alarm NOSPACE would stop the cluster. A missed entry therefore waits while a
//! compaction is overdue. Other entries are never the first to wait, because clients may be waiting for them.

use std::collections::VecDeque;

use store::Store;

use crate::{ApplyJob, BatchEntry, Compaction, ControlJob, EntryBatch};

/// The jobs of the apply thread that wait for a compaction.
#[derive(Default, Debug)]
pub struct DeferredJobs {
    jobs: VecDeque<ApplyJob>,
    /// Whether the compaction lacks disk space. Nothing waits for it then, because it may never end.
    is_postponed: bool,
}

impl DeferredJobs {
    /// Returns whether the caller must [defer](DeferredJobs::defer) this entry and the rest of its batch.
    pub fn must_defer(&self, next: BatchEntry<'_>, store: &Store) -> bool {
        next.is_missed && self.must_wait(store)
    }

    fn must_wait(&self, store: &Store) -> bool {
        !self.is_postponed && store.is_maintenance_overdue()
    }

    /// Records the result of a step of the compaction.
    pub fn record_step(&mut self, progress: Compaction) {
        self.is_postponed = progress == Compaction::Postponed;
    }

    /// Keeps the entries of a batch from `position` on.
    pub fn defer(&mut self, batch: &EntryBatch, position: usize) {
        self.jobs.push_back(ApplyJob::Entries(batch.rest(position)));
    }

    /// Returns the job if it can be executed now, and otherwise keeps it.
    pub fn admit(&mut self, job: ApplyJob) -> Option<ApplyJob> {
        match job {
            _ if self.jobs.is_empty() => Some(job),
            // The compaction cannot go on without these reports.
            ApplyJob::Control(ControlJob::Committed(_) | ControlJob::IntervalPassed) => Some(job),
            // The requester would mistake a defragmentation that has not begun for a finished one.
            ApplyJob::Control(ControlJob::Defragment) => Some(job),
            ApplyJob::Control(ControlJob::Stop) => {
                // The next start finds the entries in the log.
                self.jobs.clear();
                Some(job)
            }
            _ => {
                self.jobs.push_back(job);
                None
            }
        }
    }

    /// Returns whether no job waits.
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Returns whether [`DeferredJobs::take_due`] has jobs.
    pub fn is_due(&self, store: &Store) -> bool {
        !self.jobs.is_empty() && !self.must_wait(store)
    }

    /// Returns the jobs that need not wait any longer. They precede all that are still queued.
    pub fn take_due(&mut self, store: &Store) -> VecDeque<ApplyJob> {
        if self.is_due(store) { std::mem::take(&mut self.jobs) } else { VecDeque::new() }
    }
}
