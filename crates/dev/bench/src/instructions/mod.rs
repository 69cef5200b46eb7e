//! Counts the instructions of hot paths with callgrind. Unlike times, these counts hardly vary between runs, so that
//! small regressions are visible. The baseline is checked in; growth above a tolerance is an error.
//!
//! Library paths run in this program on one thread, and their counts are exact. Server paths run in the release binary
//! with one client. Their counts include periodic work of the server, so the minimum of three runs is used.

mod library;
pub mod server;

use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::Result;
use crate::baseline::{BaselineAction, BaselineFile};
use crate::options::Options;

pub const BASELINE: BaselineFile = BaselineFile {
    name: "instructions.txt",
    head: "# Instructions per operation of the hot paths. `cargo xtask bench --instructions` compares with this \
           file; --bless\n# updates it.\n",
    unit: "instructions",
    tolerance,
};

/// Maximum growth of a library path in percent.
const TOLERANCE_PERCENT: u64 = 5;
/// The same for a path through the whole server, whose threads interleave differently in every run.
const SERVER_TOLERANCE_PERCENT: u64 = 20;

/// Number of runs of a server path.
const SERVER_RUNS: usize = 3;

/// Runs a path the given number of times.
type Run = fn(u64) -> Result<()>;

/// A path through some crates of the workspace, without the server.
struct LibraryPath {
    name: &'static str,
    description: &'static str,
    /// Operations in the shorter of two runs. The other has twice as many, and the difference is counted.
    times: u64,
    run: Run,
}

#[rustfmt::skip]
const LIBRARY_PATHS: &[LibraryPath] = &[
    LibraryPath { name: "http2-call", times: 20_000, run: library::call,
        description: "http2: receive a put call and send its response" },
    LibraryPath { name: "node-proposal", times: 20_000, run: library::proposal,
        description: "node, raft: from proposal to apply, in batches of ten, in a single-member cluster" },
    LibraryPath { name: "wal-entry", times: 20_000, run: library::entry,
        description: "wal: write an entry, in batches of ten" },
    LibraryPath { name: "apply-put", times: 20_000, run: library::apply,
        description: "store, mvcc, backend: apply a put, including its share of a commit of 10,000" },
    LibraryPath { name: "range-key", times: 20_000, run: library::range,
        description: "store, mvcc, backend: read a key" },
    LibraryPath { name: "watch-event", times: 20_000, run: library::event,
        description: "mvcc: deliver an event to one of 100 watchers on 10 streams" },
];

/// Runs a library path in this process, to be counted by callgrind.
pub fn run_library_path(name: &str, times: u64) -> Result<()> {
    let path = LIBRARY_PATHS.iter().find(|path| path.name == name).ok_or("no such path")?;
    (path.run)(times)
}

/// Counts all paths and compares them with the baseline, or updates it.
pub fn run(options: &Options, action: BaselineAction) -> Result<()> {
    require_valgrind()?;

    let mut counted = Vec::new();
    let mut record = |name, description, count| {
        eprintln!("{name:14} {count:>9}  {description}");
        counted.push((name, count));
    };
    for path in LIBRARY_PATHS {
        let count = |times| count_library_path(path, times);
        record(path.name, path.description, per_operation(path.times, 1, count)?);
    }

    let etcd = options.servers.balsa()?;
    for path in server::PATHS {
        let count = |times| server::count(path, &etcd, times);
        record(path.name, path.description, per_operation(path.times, SERVER_RUNS, count)?);
    }

    BASELINE.submit(&counted, action)
}

pub fn require_valgrind() -> Result<()> {
    let valgrind = Command::new("valgrind").arg("--version").stdout(Stdio::null()).status();
    if !valgrind.is_ok_and(|status| status.success()) {
        return Err("valgrind is needed to count: apt-get install valgrind".into());
    }
    Ok(())
}

fn tolerance(name: &str, before: u64) -> u64 {
    let is_server_path = server::PATHS.iter().any(|path| path.name == name);
    let percent = if is_server_path { SERVER_TOLERANCE_PERCENT } else { TOLERANCE_PERCENT };
    before * percent / 100
}

/// Returns the instructions per operation: the difference between runs with `2 * times` and `times` operations, each
/// the minimum of several runs.
fn per_operation(times: u64, runs: usize, count: impl Fn(u64) -> Result<u64>) -> Result<u64> {
    let least = |times| -> Result<u64> {
        let all = (0..runs).map(|_| count(times)).collect::<Result<Vec<u64>>>()?;
        Ok(all.into_iter().min().unwrap_or(0))
    };
    Ok(least(2 * times)?.saturating_sub(least(times)?) / times)
}

fn count_library_path(path: &LibraryPath, times: u64) -> Result<u64> {
    let dir = scratch()?;
    let out = dir.path().join("counts");
    let line = callgrind(&out);
    let status = Command::new(&line[0])
        .args(&line[1..])
        .arg(std::env::current_exe()?)
        .args(["--path", path.name, "--times", &times.to_string()])
        .status()?;
    if !status.success() {
        return Err(format!("{} under callgrind: {status}", path.name).into());
    }
    total(&out)
}

/// Returns the command line prefix that runs a program under callgrind.
pub fn callgrind(out: &Path) -> Vec<OsString> {
    let mut out_flag = OsString::from("--callgrind-out-file=");
    out_flag.push(out);
    vec!["valgrind".into(), "--quiet".into(), "--tool=callgrind".into(), out_flag]
}

/// Reads the total number of instructions from the output of callgrind.
fn total(out: &Path) -> Result<u64> {
    let text = std::fs::read_to_string(out)?;
    let total = text.lines().rev().find_map(|line| line.strip_prefix("totals: "));
    Ok(total.ok_or("the output of callgrind has no total")?.trim().parse()?)
}

/// Creates a temporary directory, in memory if possible. Waiting for a disk would add periodic work of the server to
/// the counts.
pub fn scratch() -> Result<tempfile::TempDir> {
    let memory = Path::new("/dev/shm");
    let parent = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
    Ok(tempfile::Builder::new().prefix("balsa-count-").tempdir_in(parent)?)
}
