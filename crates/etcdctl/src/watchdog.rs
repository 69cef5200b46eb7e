//! Ends the command of `lock` if etcdctl dies, since nothing renews the lock afterwards.
//!
//! The watchdog is a second process of this program. It reads the ID of the command from a pipe, which the kernel closes
//! when etcdctl ends in any way. Linux's parent-death signal would reach only the command, and not its children.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

use crate::process_tree;

/// The first argument of a watchdog. It lacks "etcdctl", so that killing that program by name spares the watchdog.
const NAME: &str = "lock-watchdog";

/// A running watchdog.
pub struct Watchdog(Child);

impl Watchdog {
    /// Starts a watchdog, which has no command yet.
    pub fn start() -> io::Result<Watchdog> {
        // On Linux, this path still leads to the running program after an upgrade has replaced its file.
        let program = if cfg!(target_os = "linux") {
            PathBuf::from("/proc/self/exe")
        } else {
            std::env::current_exe()?
        };
        let mut command = Command::new(program);
        // In a process group of its own, it gets no signals from the terminal.
        command.arg0(NAME).process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().map(Watchdog)
    }

    pub fn pid(&self) -> Option<i32> {
        self.0.id().map(u32::cast_signed)
    }

    /// Names the command to end, and its time between SIGTERM and SIGKILL.
    pub async fn guard(&mut self, command: &Child, grace_period: Duration) -> io::Result<()> {
        let (Some(pipe), Some(pid)) = (&mut self.0.stdin, command.id()) else { return Ok(()) };
        pipe.write_all(format!("{pid} {}", grace_period.as_millis()).as_bytes()).await
    }

    /// Ends the watchdog without any effect on the command.
    pub async fn stop(mut self) {
        // Something else may have ended it already.
        let _ = self.0.kill().await;
    }
}

/// Returns whether this process has been started as a watchdog.
pub fn is_this_process() -> bool {
    std::env::args_os().next().is_some_and(|name| name == NAME)
}

/// Waits for the end of etcdctl, and then ends its command.
pub fn run() {
    let order = io::read_to_string(io::stdin()).unwrap_or_default();
    if let Some((pid, grace_ms)) = order.split_once(' ')
        && let (Ok(pid), Ok(grace_ms)) = (pid.parse(), grace_ms.parse())
    {
        process_tree::terminate_orphan(pid, Duration::from_millis(grace_ms));
    }
}
