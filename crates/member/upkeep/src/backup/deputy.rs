//! The thread that ships entries while a step of the backup thread takes long.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;

use backup::Archive;
use objects::{Remote, read_keys};

use super::source::MemberSource;
use super::state::BackupState;
use super::{Backup, poll_interval, round_growth_bytes};

/// Ends the thread when it is dropped.
pub struct DeputyThread(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl DeputyThread {
    /// Without a thread, entries wait for the end of each step.
    pub fn start(backup: &Arc<Backup>, remote: &Arc<Remote>) -> DeputyThread {
        let ((stop, stopping), own, remote) = (mpsc::channel(), backup.clone(), remote.clone());
        let spawned = engine::thread::spawn("backup-log", backup.engine.failure(), move || {
            run(&own, &remote, &stopping)
        });
        DeputyThread(spawned.ok().map(|handle| (stop, handle)))
    }
}

impl Drop for DeputyThread {
    fn drop(&mut self) {
        if let Some((stop, handle)) = self.0.take() {
            drop(stop);
            // A panic has already ended the member.
            let _ = handle.join();
        }
    }
}

fn run(backup: &Backup, remote: &Remote, stopping: &mpsc::Receiver<()>) {
    let (engine, mut source, mut round_bytes) = (&backup.engine, MemberSource::new(backup, remote), 0.0);
    let growth_bytes = round_growth_bytes(engine);
    while stopping.recv_timeout(poll_interval(growth_bytes)) == Err(RecvTimeoutError::Timeout) {
        let wal_bytes = engine.stats().metrics.etcd_disk_wal_write_bytes_total.get();
        let mut slot = backup.state.deputy.lock();
        let mut is_urgent = wal_bytes >= round_bytes || engine.is_stopping();
        if is_urgent || slot.is_none() {
            round_bytes = wal_bytes + growth_bytes;
        }
        // The backup thread meets the same errors, and reports them.
        while let Some(deputy) = &mut *slot
            && let Ok(keys) = &read_keys(&engine.config().backup.key_file)
            && let Ok(Some((index, needed_index))) =
                deputy.step(Archive { objects: remote, keys }, &mut source, std::mem::take(&mut is_urgent))
        {
            backup.state.status.lock().index = index;
            let mut progress = backup.state.progress.lock();
            (progress.needed_index, progress.stuck_ms) = (needed_index, Some(BackupState::steady_ms()));
            drop(progress);
            parking_lot::MutexGuard::bump(&mut slot);
        }
    }
}
