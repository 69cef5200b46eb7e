//! Metadata of a benchmark run: date, commit and machine.
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use serde_json::{Value, json};

use crate::counter::can_count;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct RunInfo {
    pub date: String,
    /// Followed by `+` if the work tree has changes.
    pub commit: String,
    pub machine: String,
}

impl RunInfo {
    /// Collects the metadata of a run with its data in `dir`.
    pub fn now(dir: &Path) -> RunInfo {
        let mut date = golang::timestamp(SystemTime::now());
        date.truncate("2026-01-01".len());
        let commit = command_output("git", &["describe", "--always", "--exclude=*", "--dirty=+"]);
        RunInfo { date, commit, machine: machine(dir) }
    }

    pub fn json(&self) -> Value {
        json!({ "date": self.date, "commit": self.commit, "machine": self.machine })
    }

    pub fn read(json: &Value) -> RunInfo {
        let text = |name: &str| json[name].as_str().unwrap_or_default().to_owned();
        RunInfo { date: text("date"), commit: text("commit"), machine: text("machine") }
    }
}

impl std::fmt::Display for RunInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, commit {}; {}", self.date, self.commit, self.machine)
    }
}

fn machine(dir: &Path) -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let processor = line_of("/proc/cpuinfo", "model name").unwrap_or_default();
    let memory_kib: u64 = line_of("/proc/meminfo", "MemTotal")
        .and_then(|line| line.split_whitespace().next().and_then(|number| number.parse().ok()))
        .unwrap_or(0);
    let kernel = command_output("uname", &["-sr"]);
    let file_system = command_output("df", &["--output=fstype", &dir.display().to_string()]);
    let file_system = file_system.lines().last().unwrap_or("?");
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split_whitespace().next().unwrap_or("?");
    let memory = memory_kib >> 20;
    let counter = if can_count() { "" } else { "; no instruction counter" };
    format!(
        "{cores} cores ({processor}), {memory} GiB, {kernel}, {file_system}{counter}; load {load} at the start"
    )
}

/// Returns the value of the first line `label: value`.
fn line_of(file: &str, label: &str) -> Option<String> {
    let text = std::fs::read_to_string(file).ok()?;
    let line = text.lines().find(|line| line.starts_with(label))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

fn command_output(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output();
    output.map_or_else(|_| String::new(), |o| String::from_utf8_lossy(&o.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_round_trips() {
        let info = RunInfo { date: "2026-01-02".into(), commit: "abc+".into(), machine: "one".into() };
        assert_eq!(RunInfo::read(&info.json()), info);
    }
}
