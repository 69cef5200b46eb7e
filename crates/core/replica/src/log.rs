//! Writes the WAL with group commit: all writes that were queued during a sync are synced together by the next one.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use disk::Disk;
use raft::{Index, MemberId, Message, Persist};
use wal::{SnapshotRecord, Wal};

use crate::Mutation;
use crate::files::EncodedSnapshot;
use crate::mutation::InjectedMutation;

/// A job for the [`LogWriter`].
#[derive(Debug)]
pub enum LogJob {
    /// Persist a write of the node. The write joins the current group if that is not synced yet.
    Persist(Persist),
    /// Record a snapshot of this member. Its `.snap` file must be durable, and the database must contain all data that
    /// it covers. The record is written after the current group.
    RecordSnapshot(SnapshotRecord),
    /// The member stops: execute the queued jobs, then [`LogStep::FinalSync`].
    Stop,
}

/// A step of a [`LogWriter`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogStep {
    /// Encodes a snapshot from the leader.
    EncodeSnapshot,
    /// Writes the `.snap` file of a snapshot from the leader.
    SaveSnapshot,
    /// Writes the WAL record of a snapshot whose file is durable.
    RecordSnapshot,
    /// Appends a write of the node.
    Append,
    /// Syncs all appended writes.
    Sync,
    /// Writes all appended writes to the file without syncing it.
    Flush,
    /// Acknowledges the synced writes and returns the messages that depend on them.
    Acknowledge,
    /// Syncs the WAL at a stop, because a change of only the commit index is written without a sync.
    FinalSync,
}

impl LogStep {
    /// Returns whether the step may have to wait for the disk.
    pub fn may_block(self) -> bool {
        !matches!(self, LogStep::EncodeSnapshot | LogStep::Acknowledge)
    }
}

/// Result of a step.
#[derive(Default, Debug)]
pub struct LogOutput {
    /// All writes up to this sequence number are persisted.
    pub persisted: Option<u64>,
    /// Messages that depend on these writes.
    pub send: Vec<Message>,
    /// Index of the snapshot whose record was written.
    pub recorded: Option<Index>,
    /// The WAL can be replayed from the snapshot at this index, so older segments are no longer needed.
    pub released: Option<Index>,
}

/// Appended writes that are not acknowledged yet.
#[derive(Default)]
struct Group {
    seq: Option<u64>,
    must_sync: bool,
    send: Vec<Message>,
}

/// Appends writes to the WAL, syncs them in groups, and records snapshots.
pub struct LogWriter {
    wal: Wal,
    disk: Arc<dyn Disk>,
    snap_dir: PathBuf,
    no_sync: bool,
    writes: VecDeque<Persist>,
    /// Encoded snapshot from the leader that belongs to the next write, until its file is saved.
    encoded: Option<EncodedSnapshot>,
    /// Record of the saved snapshot from the leader, until the record is written.
    received: Option<SnapshotRecord>,
    group: Group,
    /// Queued records of snapshots of this member.
    records: VecDeque<SnapshotRecord>,
    needs_final_sync: bool,
    mutation: InjectedMutation,
}

impl LogWriter {
    /// Creates a writer for `wal` that saves `.snap` files in `snap_dir`. With `no_sync`, a crash of the machine
    /// may lose acknowledged writes.
    pub fn new(wal: Wal, disk: Arc<dyn Disk>, snap_dir: PathBuf, no_sync: bool) -> LogWriter {
        LogWriter {
            wal,
            disk,
            snap_dir,
            no_sync,
            writes: VecDeque::new(),
            encoded: None,
            received: None,
            group: Group::default(),
            records: VecDeque::new(),
            needs_final_sync: false,
            mutation: InjectedMutation::default(),
        }
    }

    /// Injects a bug. Has no effect without the feature `mutations`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Queues a job.
    pub fn push(&mut self, job: LogJob) {
        match job {
            LogJob::Persist(persist) => self.writes.push_back(persist),
            LogJob::RecordSnapshot(record) => self.records.push_back(record),
            LogJob::Stop => self.needs_final_sync = true,
        }
    }

    /// Returns the next step, or `None` if everything queued is done.
    pub fn next_step(&self) -> Option<LogStep> {
        if let Some(write) = self.writes.front() {
            Some(if self.received.is_some() {
                LogStep::RecordSnapshot
            } else if self.encoded.is_some() {
                LogStep::SaveSnapshot
            } else if write.snapshot.is_some() {
                LogStep::EncodeSnapshot
            } else {
                LogStep::Append
            })
        } else if self.group.must_sync {
            Some(if self.no_sync { LogStep::Flush } else { LogStep::Sync })
        } else if self.group.seq.is_some() {
            Some(LogStep::Acknowledge)
        } else if !self.records.is_empty() {
            Some(LogStep::RecordSnapshot)
        } else {
            self.needs_final_sync.then_some(LogStep::FinalSync)
        }
    }

    /// Executes the next step. After an error the state on disk is unknown, so the process must exit.
    pub fn step(&mut self) -> Result<LogOutput, wal::Error> {
        let mut output = LogOutput::default();
        match self.next_step() {
            Some(LogStep::EncodeSnapshot) => {
                let snapshot = self.writes.front_mut().and_then(|write| write.snapshot.take());
                self.encoded = snapshot.map(EncodedSnapshot::new);
            }
            Some(LogStep::SaveSnapshot) => {
                if let Some(snapshot) = self.encoded.take() {
                    self.received = Some(snapshot.save(self.disk.as_ref(), &self.snap_dir)?);
                }
            }
            Some(LogStep::RecordSnapshot) => self.write_record(&mut output)?,
            Some(LogStep::Append) => {
                if let Some(write) = self.writes.pop_front() {
                    self.append(write, &mut output)?;
                }
            }
            Some(LogStep::Sync) => {
                self.wal.sync()?;
                self.group.must_sync = false;
            }
            Some(LogStep::Flush) => {
                self.wal.write()?;
                self.group.must_sync = false;
            }
            Some(LogStep::Acknowledge) => {
                let group = std::mem::take(&mut self.group);
                output.persisted = group.seq;
                output.send = group.send;
                // After a stall, thousands of acknowledgements would overflow the queue of the transport.
                node::keep_last_ack(&mut output.send);
                output.released = self.wal.release();
            }
            Some(LogStep::FinalSync) => {
                self.wal.sync()?;
                self.needs_final_sync = false;
            }
            None => {}
        }
        Ok(output)
    }

    fn write_record(&mut self, output: &mut LogOutput) -> Result<(), wal::Error> {
        let received = self.received.take();
        let is_own = received.is_none();
        let Some(record) = received.or_else(|| self.records.pop_front()) else { return Ok(()) };
        self.wal.save_snapshot(&record)?;
        output.recorded = Some(record.index);
        // Segments before a snapshot from the leader are released when the write that contains it is acknowledged.
        output.released = if is_own { self.wal.release() } else { None };
        Ok(())
    }

    fn append(&mut self, mut write: Persist, output: &mut LogOutput) -> Result<(), wal::Error> {
        if self.mutation.is(Mutation::HardStateForgotten) {
            write.hard_state = None;
        }
        if self.mutation.is(Mutation::VoteForgotten)
            && let Some(state) = &mut write.hard_state
        {
            state.vote = MemberId::NONE;
        }

        self.wal.assert_follows(write.hard_state.as_ref(), &write.entries);
        self.wal.append(write.hard_state.as_ref(), &write.entries)?;
        if self.mutation.is(Mutation::MessagesBeforeSync)
            || self.mutation.is(Mutation::AcknowledgedBeforeSync)
        {
            output.send = std::mem::take(&mut write.send);
        }
        if self.mutation.is(Mutation::CommittedBeforeSync)
            || self.mutation.is(Mutation::AcknowledgedBeforeSync)
        {
            output.persisted = Some(write.seq);
        }

        self.group.seq = Some(write.seq);
        self.group.must_sync |= write.must_sync;
        if self.group.send.is_empty() {
            self.group.send = write.send;
        } else {
            self.group.send.append(&mut write.send);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use disk::MemDisk;
    use raft::{Entry, HardState, Term};

    use super::*;

    #[test]
    fn commit_index_is_durable_after_a_stop() {
        let (disk, dir) = (MemDisk::new(0), PathBuf::from("/wal"));
        let options = wal::Options { segment_bytes: 64 << 10 };
        let wal = Wal::create(Arc::new(disk.clone()), &dir, b"", options).unwrap();
        let mut writer = LogWriter::new(wal, Arc::new(disk.clone()), "/snap".into(), false);
        let mut execute = |job| {
            writer.push(job);
            while writer.next_step().is_some() {
                writer.step().unwrap();
            }
        };
        let state = |commit| Some(HardState { term: Term(1), commit: Index(commit), ..HardState::default() });
        let entries = vec![Entry { term: Term(1), index: Index(1), ..Entry::default() }];
        let first = Persist { seq: 1, hard_state: state(0), entries, must_sync: true, ..Persist::default() };
        execute(LogJob::Persist(first));
        execute(LogJob::Persist(Persist { seq: 2, hard_state: state(1), ..Persist::default() }));
        execute(LogJob::Stop);
        let (wal, _) = Wal::open(Arc::new(disk.crash(0)), &dir, &SnapshotRecord::default(), options).unwrap();
        assert_eq!(Some(wal.hard_state()), state(1));
    }
}
