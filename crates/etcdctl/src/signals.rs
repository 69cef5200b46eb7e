//! Lets a command clean up before it ends.
use std::io::IsTerminal;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Listens for SIGINT and SIGTERM.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
}

impl Signals {
    pub fn new() -> std::io::Result<Signals> {
        let interrupt = signal(SignalKind::interrupt())?;
        let terminate = signal(SignalKind::terminate())?;
        cli::signals::take_over();
        Ok(Signals { interrupt, terminate, hangup: None })
    }

    /// Also listens for the end of the terminal. Under `nohup`, stderr is no terminal, and SIGHUP stays ignored.
    pub fn with_hangup() -> std::io::Result<Signals> {
        let hangup = std::io::stderr().is_terminal().then(|| signal(SignalKind::hangup())).transpose()?;
        Ok(Signals { hangup, ..Signals::new()? })
    }

    /// Waits for a signal. Returns at once if one has arrived since the last call.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(()) = async { self.hangup.as_mut()?.recv().await } => {}
        }
    }
}
