//! The thread that ships entries while a step of the backup thread takes long.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;

use backup::Archive;
use objects::{Remote, read_keys};

use super::Backup;
use super::pressure::LogPressure;
use super::source::MemberSource;
use super::state::BackupState;

/// Ends the thread when it is dropped.
pub struct DeputyThread(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl DeputyThread {
    /// Starts the thread. If that fails, entries wait for the end of each step.
    pub fn start(backup: &Arc<Backup>, remote: &Arc<Remote>) -> DeputyThread {
        let (stop, stopping) = mpsc::channel();
        let thread_backup = backup.clone();
        let remote = remote.clone();
        let spawned = engine::thread::spawn("backup-log", backup.engine.failure(), move || {
            run(&thread_backup, &remote, &stopping)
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
    let engine = &backup.engine;
    let mut source = MemberSource::new(backup, remote);
    let mut pressure = LogPressure::new(engine);
    while stopping.recv_timeout(pressure.poll_interval()) == Err(RecvTimeoutError::Timeout) {
        let mut slot = backup.state.deputy.lock();
        // The backup thread meets the same errors, and reports them.
        while let Some(deputy) = &mut *slot
            && let Ok(keys) = &read_keys(&engine.config().backup.key_file)
        {
            let is_urgent = !deputy.is_behind() && (pressure.is_high() || engine.is_stopping());
            if is_urgent {
                pressure.reset();
            }
            let stepped = deputy.step(Archive { objects: remote, keys }, &mut source, is_urgent);
            let Ok(Some((index, needed_index))) = stepped else { break };

            backup.state.status.lock().index = index;
            let mut progress = backup.state.progress.lock();
            progress.needed_index = needed_index;
            progress.stuck_ms = Some(BackupState::steady_ms());
            progress.hold_log(engine);
            drop(progress);
            parking_lot::MutexGuard::bump(&mut slot);
        }
    }
}
