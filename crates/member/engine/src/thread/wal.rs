//! The WAL thread: runs the [`LogWriter`] while the raft thread processes other inputs. In a single-member cluster the
//! raft thread runs the writer itself (docs/decisions/0006).

use std::sync::Arc;
use std::time::Instant;

use logging as log;
use node::Input;
use parking_lot::Mutex;
use raft::Message;
use replica::{FileJob, LogJob, LogOutput, LogStep, LogWriter};

use super::jobs;
use super::mailbox::{Receiver, Sender};
use crate::end_reason::Failure;
use crate::stats::Stats;

/// Sends messages to other members. Never blocks: if a queue is full, messages are dropped.
pub trait Outbox: Send {
    /// Queues messages.
    fn send(&mut self, messages: Vec<Message>);

    /// Starts a [`replica::Work::CheckLink`].
    fn check_link(&self, peer: raft::MemberId);

    /// Returns the count for [`node::Input::Receiving`].
    fn received_parts(&self, peer: raft::MemberId) -> u64;
}

/// The WAL writer with the queues for its results.
pub struct Log {
    /// Writes the log.
    pub writer: LogWriter,
    /// The snapshot thread, which removes files that the log no longer needs.
    pub snap: Sender<FileJob>,
    /// The raft thread.
    pub raft: Sender<jobs::Raft>,
    /// Sends messages that had to wait for a sync.
    pub outbox: Box<dyn Outbox>,
    /// The metrics of the member.
    pub stats: Arc<Stats>,
    /// Ends the member.
    pub failure: Failure,
}

/// Runs the WAL thread until it receives [`LogJob::Stop`]. Passes inputs for the node to `step`.
pub fn run(log: Arc<Mutex<Log>>, step: impl Fn(Input), work: Receiver<LogJob>) {
    let mut jobs = Vec::new();
    let mut must_stop = false;
    while !must_stop {
        work.take(&mut jobs, None);
        let mut log = log.lock();
        for job in jobs.drain(..) {
            must_stop |= matches!(job, LogJob::Stop);
            log.push(job);
        }
        let persisted = log.finish();
        drop(log);

        if let Some(seq) = persisted {
            step(Input::Persisted { seq });
        }
    }
}

/// Returns the text of etcd's log line for a step that has failed.
fn failure_text(step: LogStep) -> &'static str {
    match step {
        LogStep::Append | LogStep::Sync | LogStep::Flush => "failed to save Raft hard state and entries",
        LogStep::FinalSync => "failed to close the WAL",
        _ => "failed to save Raft snapshot",
    }
}

impl Log {
    /// Queues a job.
    pub fn push(&mut self, job: LogJob) {
        if let LogJob::Persist(persist) = &job {
            let bytes: usize = persist.entries.iter().map(|entry| entry.data.len()).sum();
            self.stats.metrics.etcd_disk_wal_write_bytes_total.add(bytes as f64);
        }
        self.writer.push(job);
    }

    /// Executes all queued steps. Returns the highest sequence number whose write is persisted. A failed write or sync
    /// ends the member, because the state on disk is then unknown. Nothing is written or acknowledged after that.
    pub fn finish(&mut self) -> Option<u64> {
        if self.failure.is_set() {
            return None;
        }

        let mut persisted = None;
        let mut start = Instant::now();
        let mut encoding_start = start;
        while let Some(step) = self.writer.next_step() {
            // A disk can also hang in a large write, or when a segment is created.
            if step.may_block() {
                self.stats.wal_syncs.begin(start);
            }
            let output = match self.writer.step() {
                Ok(output) => output,
                Err(error) => {
                    self.failure.set(failure_text(step), &error);
                    return None;
                }
            };

            let end = Instant::now();
            match step {
                LogStep::Append => {
                    self.stats.metrics.etcd_disk_wal_write_duration_seconds.observe_time(end - start)
                }
                LogStep::Sync => self.stats.observe_wal_sync(self.stats.wal_syncs.record(start, end)),
                LogStep::EncodeSnapshot => encoding_start = start,
                LogStep::SaveSnapshot => self.stats.observe_snap_save(encoding_start, start, end),
                LogStep::Flush | LogStep::RecordSnapshot | LogStep::Acknowledge | LogStep::FinalSync => {}
            }

            start = end;
            persisted = output.persisted.or(persisted);
            self.dispatch_output(output);
        }
        self.stats.wal_syncs.set_idle();
        persisted
    }

    fn dispatch_output(&mut self, output: LogOutput) {
        if let Some(index) = output.recorded {
            log::info!("saved snapshot to disk", "snapshot-index" = index.0);
        }
        if let Some(index) = output.released {
            let _ = self.raft.push(jobs::Raft::Input(Input::SnapshotSaved { index }));
            let _ = self.snap.push(FileJob::Release(index));
        }
        if !output.send.is_empty() {
            self.outbox.send(output.send);
        }
    }
}
