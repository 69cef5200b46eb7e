//! Simulates the WAL thread, the snapshot thread and the handler that receives snapshots.

use std::sync::Arc;

use disk::Disk as _;
use node::Input;
use raft::{Index, MemberId};
use replica::{
    FileJob, FileStep, InstallOutput, Installation, LogJob, LogStep, ReceivedDatabase, SnapshotError,
};

use super::{ActionResult, Env, Halt, Outgoing, Process, exit_with_context};
use crate::boot::{SNAP_DIR, WAL_DIR, check_snap_file};

/// A received snapshot that is being installed.
pub(super) struct PendingInstall {
    /// The sender.
    from: u64,
    installation: Installation,
    /// Whether the message with the snapshot is queued for the node.
    pub waits_for_node: bool,
}

impl Process {
    pub(super) fn can_log(&self) -> bool {
        self.writes_inline.is_none() && (self.log.next_step().is_some() || !self.to_log.is_empty())
    }

    /// A step of the WAL thread. Before a new group, it takes the jobs that have arrived by then.
    pub(super) fn write_log(&mut self, env: &mut Env<'_>) -> ActionResult {
        if self.log.next_step().is_none() && !self.to_log.is_empty() {
            let arrived = 1 + env.rng.below(self.to_log.len() as u64) as usize;
            for job in self.to_log.drain(..arrived) {
                self.log.push(job);
            }
        }

        let (line, persisted) = self.log_step(env)?;
        self.calls.extend(persisted.map(|seq| Input::Persisted { seq }));
        Ok(line)
    }

    /// Executes a step of the log writer. Returns a description, and the sequence number of the last persisted write if
    /// there is a new one.
    pub(super) fn log_step(&mut self, env: &mut Env<'_>) -> Result<(String, Option<u64>), Halt> {
        let step = self.log.next_step();
        let ops = self.disk.ops();
        let output = self.log.step().map_err(exit_with_context("log"))?;
        self.check_blocking(step.is_some_and(LogStep::may_block), ops)?;

        self.snapshots_saved += u64::from(output.recorded.is_some());
        if let Some(index) = output.released {
            self.push(Input::SnapshotSaved { index });
            self.files.push(FileJob::Release(index));
            env.log_model.compact(index);
        }
        if let Some(seq) = output.persisted {
            env.log_model.record_persisted(seq);
        }

        self.send(output.send, env.log_model)?;
        let line = format!("log: {step:?}, persisted {:?}, released {:?}", output.persisted, output.released);
        Ok((line, output.persisted))
    }

    /// A step of the snapshot thread.
    pub(super) fn snap(&mut self) -> ActionResult {
        let Some(step) = self.files.next_step() else { return Ok(String::new()) };
        let ops = self.disk.ops();
        let held = self.held_segments();
        let done = self.files.step();

        let has_purged_held_segment =
            held.zip(self.held_segments()).is_some_and(|(before, after)| after < before);
        if has_purged_held_segment {
            return Err(Halt::Violation("a segment that is held for a follower was purged".into()));
        }
        self.check_blocking(step.may_block(), ops)?;
        if step == FileStep::PurgeSnapshots {
            check_snap_file(&self.disk).map_err(|error| self.failed_check(error))?;
        }

        match done {
            Ok(output) => {
                if let Some(record) = &output.record {
                    self.check_committed("a snapshot", record.index)?;
                }
                let line = format!("files: {step:?}, removed {:?}", output.removed);
                if let Some(result) = output.read {
                    self.pending_log_reads.remove(&result.read.peer.0);
                    self.log_reads +=
                        u64::from(result.entries.as_ref().is_ok_and(|entries| !entries.is_empty()));
                    self.push(result.into());
                }
                self.to_log.extend(output.record.map(LogJob::RecordSnapshot));
                Ok(line)
            }
            Err(error) if !step.is_fatal(&error) => Ok(format!("files: {step:?} failed: {error}")),
            Err(error) => Err(super::space::optional_work_failed("save snapshot", error)),
        }
    }

    /// Returns the number of segments that followers need, if these are within the limits of `replica/src/files.rs`.
    fn held_segments(&self) -> Option<usize> {
        let count = wal::Wal::segments_from(&self.disk, WAL_DIR.as_ref(), self.held?).ok()?;
        (count <= 64 && self.disk.free_bytes(WAL_DIR.as_ref()).ok()? >= 1 << 30).then_some(count)
    }

    /// Returns whether a snapshot has arrived, or can be processed further.
    pub(super) fn can_receive(&self) -> bool {
        match &self.installing {
            Some(installing) => !installing.waits_for_node,
            None => !self.incoming.is_empty(),
        }
    }

    /// A step of the handler that receives snapshots. A failure is reported to the sender, and the process continues.
    /// `committed` is the commit index of the node, or `None` if the node has stopped.
    pub(super) fn receive(&mut self, committed: Option<Index>) -> ActionResult {
        let from = self.installing.as_ref().map(|installing| installing.from);
        let from = from.or(self.incoming.front().map(|(message, _)| message.from.0)).unwrap_or_default();
        self.receive_step(from, committed).or_else(|error| {
            if self.disk.has_lost_power() {
                return Err(exit_with_context("receive")(error));
            }
            self.out.push(Outgoing::Received { from, ok: false });
            Ok(format!("receiving a snapshot failed: {error}"))
        })
    }

    fn receive_step(&mut self, from: u64, committed: Option<Index>) -> std::io::Result<String> {
        let Some(PendingInstall { installation, .. }) = self.installing.take() else {
            return self.save_database();
        };

        let line = match installation.step(committed)? {
            InstallOutput::Published(message, installation) => {
                self.push(Input::Message(message));
                self.installing = Some(PendingInstall { from, installation, waits_for_node: true });
                "published the database of a snapshot"
            }
            InstallOutput::Outdated(message) => {
                self.push(Input::Message(message));
                self.out.push(Outgoing::Received { from, ok: false });
                "received an outdated snapshot"
            }
            InstallOutput::Finished => {
                self.out.push(Outgoing::Received { from, ok: true });
                "received a snapshot"
            }
        };
        Ok(line.into())
    }

    fn save_database(&mut self) -> std::io::Result<String> {
        let Some((message, bytes)) = self.incoming.pop_front() else { return Ok(String::new()) };
        let from = message.from.0;

        if let Err(error) = replica::check_snapshot(&message, MemberId(self.id()), self.applier.index()) {
            if error == SnapshotError::Outdated {
                self.push(Input::Message(message));
            }
            self.out.push(Outgoing::Received { from, ok: false });
            return Ok(format!("refused a snapshot: {error:?}"));
        }
        if let Err(finding) = self.applier.database().data_status().admit_snapshot(from) {
            self.out.push(Outgoing::Received { from, ok: false });
            return Ok(format!("refused a snapshot: {finding:?}"));
        }

        let index = message.snapshot.as_ref().map(|snapshot| snapshot.index).unwrap_or_default();
        self.next_id += 1;
        let disk = Arc::new(self.disk.clone());
        let len = bytes.len() as u64;
        let mut database = ReceivedDatabase::create(disk, SNAP_DIR.into(), index, self.next_id, len)?;
        database.inject(self.mutation);
        database.write(&bytes)?;
        let installation = database.sync(message)?;
        self.installing = Some(PendingInstall { from, installation, waits_for_node: false });
        Ok(format!("saved the database of a snapshot at {index}"))
    }
}
