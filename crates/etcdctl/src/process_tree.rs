//! Ends a child process together with the processes that it has started, such as the commands of a shell script.
//!
//! The child has no process group of its own, because it must keep the terminal and its signals.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;

/// Time between SIGTERM and SIGKILL.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Sends SIGTERM to all, and SIGKILL to those that outlive the grace period. Returns when the child has ended.
pub async fn terminate(child: &mut Child) -> io::Result<()> {
    let deadline = Instant::now() + GRACE_PERIOD;
    let mut tree = living_tree(child, &BTreeSet::new())?;
    send(&tree, Signal::TERM);

    while !tree.is_empty() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        tree = living_tree(child, &tree)?;
    }
    send(&tree, Signal::KILL);
    child.wait().await.map(drop)
}

fn send(processes: &BTreeSet<i32>, signal: Signal) {
    for pid in processes.iter().copied().filter_map(Pid::from_raw) {
        // The process may just have ended.
        let _ = kill_process(pid, signal);
    }
}

/// Returns the child and those of the `known` processes that still run, with all their descendants.
fn living_tree(child: &mut Child, known: &BTreeSet<i32>) -> io::Result<BTreeSet<i32>> {
    child.try_wait()?;
    let processes = living_processes();
    let mut tree = BTreeSet::from_iter(child.id().map(u32::cast_signed));
    tree.extend(processes.iter().map(|(pid, _)| *pid).filter(|pid| known.contains(pid)));

    while let Some((pid, _)) =
        processes.iter().find(|(pid, parent)| tree.contains(parent) && !tree.contains(pid))
    {
        tree.insert(*pid);
    }
    Ok(tree)
}

/// Returns each process with its parent. Only Linux lists them.
fn living_processes() -> Vec<(i32, i32)> {
    let describe = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // The format is `PID (NAME) STATE PARENT ...`, and the name may contain anything.
        let stat = String::from_utf8_lossy(&stat);
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        fields.next().filter(|state| *state != "Z")?;
        Some((pid, fields.next()?.parse().ok()?))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(describe).collect()
}
