//! Ends a child process together with the processes that it has started, such as the commands of a shell script.
//!
//! The child has no process group of its own, because it must keep the terminal and its signals.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;

/// Time between SIGTERM and SIGKILL.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the children of this process. It inherits some if a script ends with `helper & exec etcdctl`.
pub fn children() -> Vec<i32> {
    let list = fs::read_to_string(format!("/proc/self/task/{}/children", own_pid())).unwrap_or_default();
    list.split_whitespace().flat_map(str::parse).collect()
}

/// Sends SIGTERM to all but the `inherited` children, and SIGKILL to those that outlive the grace period. Returns when the
/// child has ended.
pub async fn terminate(child: &mut Child, inherited: &[i32]) -> io::Result<()> {
    // A shell may start its next command just before its signal arrives. That orphan then becomes a child of this process.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
    let deadline = Instant::now() + GRACE_PERIOD;
    let mut tree = living_tree(child, inherited)?;
    let mut signaled = BTreeSet::from_iter(tree.keys().copied());
    signaled.iter().for_each(|pid| send(*pid, Signal::TERM));

    while !tree.is_empty() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        tree = living_tree(child, inherited)?;
        // The commands of a signal handler are left to finish.
        for (pid, parent) in &tree {
            if *parent == own_pid() && signaled.insert(*pid) {
                send(*pid, Signal::TERM);
            }
        }
    }
    tree.keys().for_each(|pid| send(*pid, Signal::KILL));
    child.wait().await.map(drop)
}

fn own_pid() -> i32 {
    std::process::id().cast_signed()
}

fn send(pid: i32, signal: Signal) {
    // The process may just have ended.
    let _ = Pid::from_raw(pid).map(|pid| kill_process(pid, signal));
}

/// Returns the child and the other descendants of this process that it has not inherited, each with its parent.
fn living_tree(child: &mut Child, inherited: &[i32]) -> io::Result<BTreeMap<i32, i32>> {
    child.try_wait()?;
    let mut processes = living_processes();
    processes.retain(|(pid, _)| !inherited.contains(pid));
    let mut tree = BTreeMap::from_iter(child.id().map(|pid| (pid.cast_signed(), own_pid())));
    while let Some((pid, parent)) = processes
        .iter()
        .find(|(pid, parent)| (*parent == own_pid() || tree.contains_key(parent)) && !tree.contains_key(pid))
    {
        tree.insert(*pid, *parent);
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
