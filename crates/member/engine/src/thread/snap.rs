//! The snapshot thread: runs [`SnapshotFiles`], so that WAL writes do not wait for `.snap` files and purges.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use logging as log;
use node::Input;
use replica::{FileJob, FileStep, LogJob, ReadEntries, SnapshotFiles};

use super::jobs;
use super::mailbox::{Receiver, Sender};
use crate::end_reason::Failure;
use crate::published_state::Leadership;
use crate::stats::Stats;

/// Time between two log lines about writes that wait for the backup.
const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Stops and resumes the writes of the leader, as [`SnapshotFiles::backup_wait`] demands.
pub struct WriteGate {
    leadership: Arc<Leadership>,
    tick: Duration,
    epoch: Instant,
    is_closed: bool,
    logged_at: Option<Instant>,
}

impl WriteGate {
    pub fn new(leadership: Arc<Leadership>, tick: Duration) -> WriteGate {
        WriteGate { leadership, tick, epoch: Instant::now(), is_closed: false, logged_at: None }
    }

    /// Returns the time by which the next update is due.
    fn update(
        &mut self,
        files: &mut SnapshotFiles,
        raft: &Sender<jobs::Raft>,
        stats: &Stats,
    ) -> Option<Instant> {
        let now = Instant::now();
        files.observe(now - self.epoch, self.leadership.is_leader());
        let wait = files.backup_wait();

        if wait.is_some() != self.is_closed {
            self.is_closed = wait.is_some();
            // The ticks end the wait if this thread hangs in the disk. They are rounded down to stay within its limit.
            let ticks = wait.map_or(0, |left| (left.div_duration_f64(self.tick) as u64).max(1));
            let _ = raft.push(jobs::Raft::Input(Input::WaitForBackup { ticks }));
            if self.is_closed {
                stats.backup_waits.fetch_add(1, Relaxed);
                self.log_wait(now);
            }
        }
        wait.map(|left| now + left)
    }

    fn log_wait(&mut self, now: Instant) {
        if self.logged_at.is_none_or(|at| now - at >= WAIT_LOG_INTERVAL) {
            self.logged_at = Some(now);
            log::warning!(
                "writes wait for the backup, for at most a second per minute; check the store and its speed, and leave more space free on the volume of the WAL"
            );
        }
    }
}

/// Runs the snapshot thread until it receives [`FileJob::Stop`]. Sends records of saved snapshots to the WAL thread,
/// and entries for followers to the raft thread.
pub fn run(
    mut files: SnapshotFiles,
    mut gate: WriteGate,
    work: Receiver<FileJob>,
    wal: Sender<LogJob>,
    raft: &Sender<jobs::Raft>,
    stats: &Stats,
    failure: &Failure,
) {
    let mut jobs = Vec::new();
    let mut encoding_start = Instant::now();
    while !failure.is_set() {
        let deadline = gate.update(&mut files, raft, stats);
        // New jobs are taken between two steps, because snapshots are more urgent than purges.
        match files.next_step() {
            None if files.is_stopping() => return,
            None => work.take(&mut jobs, deadline),
            Some(_) => work.take_now(&mut jobs),
        }
        for job in jobs.drain(..) {
            files.push(job);
        }

        gate.update(&mut files, raft, stats);
        let Some(step) = files.next_step() else { continue };

        let start = Instant::now();
        match (step, files.step()) {
            (FileStep::EncodeSnapshot, _) => encoding_start = start,
            (FileStep::SaveSnapshot, Ok(output)) => {
                stats.observe_snap_save(encoding_start, start, Instant::now());
                if let Some(record) = output.record {
                    let _ = wal.push(LogJob::RecordSnapshot(record));
                }
            }
            (FileStep::ReadLog, Ok(output)) => {
                if let Some(result) = output.read {
                    log_read(&result);
                    let _ = raft.push(jobs::Raft::Input(result.into()));
                }
            }
            (_, Err(error)) if step.is_fatal(&error) => failure.set("failed to save Raft snapshot", &error),
            (FileStep::SaveSnapshot, Err(error)) => {
                log::warning!("skipped a Raft snapshot; free some disk space", "error" = error.to_string());
            }
            (FileStep::RemoveReceived, Err(error)) => {
                log::warning!("failed to remove old databases of snapshots", "error" = error.to_string());
            }
            (step, Err(error)) => {
                let suffix = if step == FileStep::PurgeLog { "wal" } else { "snap" };
                log::warning!("failed to purge", "suffix" = suffix, "error" = error.to_string());
            }
            (_, Ok(_)) => {}
        }
    }
}

fn log_read(ReadEntries { read, entries, is_first }: &ReadEntries) {
    let peer = read.peer.to_string();
    let index = read.first.0;
    match entries {
        Err(error) => log::warning!(
            "failed to read the WAL for a follower, which gets a snapshot instead; check the disk",
            "remote-peer-id" = peer,
            "index" = index,
            "error" = error.to_string()
        ),
        Ok(entries) if entries.is_empty() => log::warning!(
            "a follower needs purged entries, and gets a snapshot instead; if this repeats, free disk space here, and check the follower's disk and network",
            "remote-peer-id" = peer,
            "index" = index
        ),
        Ok(_) if *is_first => {
            log::info!("sending entries from the WAL", "remote-peer-id" = peer, "index" = index)
        }
        Ok(_) => {}
    }
}
