//! Servers and other programs that run in the background of a test or benchmark.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use crate::{WAIT_MAX, http, pause_since, process};

/// A process that is killed when this is dropped. Errors contain its command line and the end of its log.
pub struct Process {
    /// Gives access to the pipes.
    pub child: Child,
    /// The file that receives standard error, if any.
    pub log: Option<PathBuf>,
    /// Time between two checks of a wait that is measured. By default, it grows with the wait.
    pub poll_interval: Option<Duration>,
    command_line: String,
}

impl Process {
    /// Starts a command with the streams that are set in it.
    pub fn spawn(command: &mut Command) -> Result<Process, String> {
        let words = std::iter::once(command.get_program()).chain(command.get_args());
        let command_line = Vec::from_iter(words.map(|word| word.to_string_lossy())).join(" ");
        let child = command.spawn().map_err(|e| format!("start {command_line}: {e}"))?;
        Ok(Process { child, log: None, poll_interval: None, command_line })
    }

    /// Starts a command, appends its standard error to `log`, and discards its standard output.
    pub fn spawn_logged(command: &mut Command, log: &Path) -> Result<Process, String> {
        let file = File::options().create(true).append(true).open(log);
        let file = file.map_err(|e| format!("{}: {e}", log.display()))?;
        let mut process = Process::spawn(command.stdout(Stdio::null()).stderr(file))?;
        process.log = Some(log.to_owned());
        Ok(process)
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal, for example `TERM`.
    pub fn signal(&self, name: &str) {
        process::signal(self.pid(), name);
    }

    /// Returns the exit status if the process has ended.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok()?
    }

    /// Waits until `condition` is true. Fails after `timeout`, or if the process ends first.
    pub fn wait_until(
        &mut self,
        what: &str,
        timeout: Duration,
        mut condition: impl FnMut(&mut Process) -> bool,
    ) -> Result<(), String> {
        let start = Instant::now();
        let problem = loop {
            // The status is read first, so that the condition sees all that an ended process has done.
            match (self.exit_status(), condition(self)) {
                (_, true) => return Ok(()),
                (Some(status), _) => break format!("ended with {status}"),
                _ if start.elapsed() > timeout => break format!("timed out after {timeout:?}"),
                _ => std::thread::sleep(self.poll_interval.unwrap_or_else(|| pause_since(start))),
            }
        };
        Err(format!("waiting for {what}: {problem}\n{}\n{}", self.command_line, self.log_tail()))
    }

    /// Waits until `/health` on `port` reports a healthy member.
    pub fn wait_healthy(&mut self, port: u16) -> Result<(), String> {
        self.wait_until("health", WAIT_MAX, |_| http::is_healthy(port))
    }

    /// Waits until the process ends by itself.
    pub fn wait_exit(&mut self, timeout: Duration) -> Result<ExitStatus, String> {
        self.wait_until("the exit", timeout, |process| process.exit_status().is_some())?;
        self.child.wait().map_err(|e| e.to_string())
    }

    /// Sends SIGTERM and waits for the process to end.
    pub fn stop(&mut self, timeout: Duration) -> Result<ExitStatus, String> {
        // The ID of a process that has ended may belong to another one by now.
        if self.exit_status().is_none() {
            self.signal("TERM");
        }
        self.wait_exit(timeout)
    }

    /// Returns the log, or an empty text if there is none.
    pub fn log(&self) -> String {
        self.log.as_ref().and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default()
    }

    /// Returns the last lines of the log.
    pub fn log_tail(&self) -> String {
        self.log.as_deref().map(log_tail).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}

/// Returns the last lines of a log file.
pub fn log_tail(path: &Path) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(15)..].join("\n")
}
