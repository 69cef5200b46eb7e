//! Counts the instructions that a server executes, with `perf stat`. Many virtual machines have no instruction counter,
//! which is noted in the report.
use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const EVENT: &str = "instructions";

/// A running counter.
pub struct Counter(Child);

/// Whether this machine has an instruction counter.
pub fn can_count() -> bool {
    static CAN_COUNT: OnceLock<bool> = OnceLock::new();
    *CAN_COUNT.get_or_init(|| {
        let output = Command::new("perf").args(["stat", "-x,", "-e", EVENT, "true"]).output();
        output.is_ok_and(|output| number(&String::from_utf8_lossy(&output.stderr)).is_some())
    })
}

impl Counter {
    /// Starts counting for all `processes` together, if the machine has a counter.
    pub fn start(processes: &[Pid]) -> Option<Counter> {
        if !can_count() {
            return None;
        }
        let processes = processes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let perf = Command::new("perf")
            .args(["stat", "-x,", "-e", EVENT, "-p", &processes])
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn();
        perf.ok().map(Counter)
    }

    /// Stops counting and returns the number of instructions.
    pub fn read(mut self) -> Option<u64> {
        kill(Pid::from_raw(self.0.id() as i32), Signal::SIGINT).ok()?;
        let mut text = String::new();
        self.0.stderr.take()?.read_to_string(&mut text).ok()?;
        self.0.wait().ok()?;
        number(&text)
    }
}

/// Parses the count from the output of `perf stat -x,`: `1234,,instructions,…`.
fn number(text: &str) -> Option<u64> {
    text.lines().find(|line| line.contains(EVENT))?.split(',').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn perf_output_is_parsed() {
        assert_eq!(number("1771,,instructions,512000,100.00,,\n"), Some(1771));
        assert_eq!(number("<not supported>,,instructions,0,100.00,,\n"), None);
        assert_eq!(number("perf: not found"), None);
    }
}
