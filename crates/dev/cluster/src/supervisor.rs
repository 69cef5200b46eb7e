//! Starts a process again when it has ended, as systemd or the kubelet would.

use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::Process;

/// The longest time between an exit and the next start.
pub(crate) const RESTART_INTERVAL: Duration = Duration::from_millis(500);

/// Supervises one process until it is dropped.
pub(crate) struct Supervisor {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Supervisor {
    /// Replaces `process` by a new run of `command` after each exit, which it adds to `exits`.
    pub fn start(
        process: Arc<Mutex<Process>>,
        mut command: Command,
        log: PathBuf,
        exits: Arc<Mutex<Vec<ExitStatus>>>,
    ) -> Supervisor {
        let (stop, stopped) = channel();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(RESTART_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let mut process = process.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(status) = process.exit_status()
                    && let Ok(next) = Process::spawn_logged(&mut command, &log)
                {
                    exits.lock().unwrap_or_else(PoisonError::into_inner).push(status);
                    *process = next;
                }
            }
        });
        Supervisor { stop, thread: Some(thread) }
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
