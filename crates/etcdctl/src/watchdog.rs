//! Ends the command of `lock` if etcdctl dies, since nothing renews the lock afterwards.
//!
//! The watchdog is a second process of this program. It reads the ID of the command from a pipe, which the kernel closes
//! when etcdctl ends in any way. Linux's parent-death signal would reach only the command, and not its children.
//!
//! If etcdctl dies before it has written that ID, the watchdog finds the command by the key of the lock in its environment.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

use crate::process_tree;

/// The first argument of a watchdog. It lacks "etcdctl", so that killing that program by name spares the watchdog.
const NAME: &str = "lock-watchdog";

/// The variable in which the command gets the key of its lock.
pub const KEY_VARIABLE: &str = "ETCD_LOCK_KEY";

/// The time for a script or `sudo` to exit after etcdctl. If it leads the process group, its exit also causes SIGHUP.
const WRAPPER_EXIT_TIME: Duration = Duration::from_millis(50);

/// A running watchdog.
pub struct Watchdog(Child);

impl Watchdog {
    /// Starts a watchdog, which has no command yet. `grace_period` is the command's time between SIGTERM and SIGKILL.
    pub fn start(key: &[u8], grace_period: Duration) -> io::Result<Watchdog> {
        // On Linux, this path still leads to the running program after an upgrade has replaced its file.
        let program = if cfg!(target_os = "linux") {
            PathBuf::from("/proc/self/exe")
        } else {
            std::env::current_exe()?
        };
        let mut command = Command::new(program);
        command.env(KEY_VARIABLE, OsStr::from_bytes(key));
        command.arg(grace_period.as_millis().to_string()).arg(std::process::id().to_string());
        // In a process group of its own, it gets no signals from the terminal.
        command.arg0(NAME).process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().map(Watchdog)
    }

    pub fn pid(&self) -> Option<i32> {
        self.0.id().map(u32::cast_signed)
    }

    /// Names the command to end.
    pub async fn guard(&mut self, command: &Child) -> io::Result<()> {
        let (Some(pipe), Some(pid)) = (&mut self.0.stdin, command.id()) else { return Ok(()) };
        pipe.write_all(pid.to_string().as_bytes()).await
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
    let argument = |nth| std::env::args().nth(nth).unwrap_or_default();
    let Ok(grace_ms) = argument(1).parse() else { return };
    let Ok(etcdctl) = argument(2).parse() else { return };
    let Some(key) = std::env::var_os(KEY_VARIABLE) else { return };

    let command = match io::read_to_string(io::stdin()).unwrap_or_default().parse() {
        Ok(pid) => BTreeSet::from([pid]),
        Err(_) => {
            process_tree::others_with_variable(&[KEY_VARIABLE.as_bytes(), b"=", key.as_bytes()].concat())
        }
    };
    let deadline = Instant::now() + Duration::from_millis(grace_ms);

    // The pipe closes before etcdctl's exit is complete. If that exit then found a stopped process in its group, the kernel
    // would send the whole group SIGHUP, and the command would end without running its handler for SIGTERM.
    process_tree::wait_for_exit(etcdctl, deadline);
    std::thread::sleep(WRAPPER_EXIT_TIME);
    process_tree::terminate_orphans(command, deadline);
}
