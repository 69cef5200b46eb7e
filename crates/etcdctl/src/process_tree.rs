//! Ends a child process together with the processes that it has started, such as the commands of a shell script.
//!
//! The child has no process group of its own, because it must keep the terminal and its signals.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use std::{fs, io, iter};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tokio::process::Child;

/// Time between SIGTERM and SIGKILL.
pub const GRACE_PERIOD: Duration = Duration::from_secs(10);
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
    send_all(&signaled, Signal::TERM);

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

    for pid in tree.keys() {
        send(*pid, Signal::KILL);
    }
    child.wait().await.map(drop)
}

/// Returns the other processes that have started with this `NAME=VALUE` in their environment.
pub fn others_with_variable(variable: &[u8]) -> BTreeSet<i32> {
    let has_variable = |pid: &i32| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|entry| entry == variable)
    };
    living_processes()
        .into_iter()
        .map(|(pid, _)| pid)
        .filter(|pid| *pid != own_pid())
        .filter(has_variable)
        .collect()
}

/// Blocks the thread until all threads of an exiting process have ended, or until `deadline`.
pub fn wait_for_exit(pid: i32, deadline: Instant) {
    let has_exited = || match fs::read_to_string(format!("/proc/{pid}/status")) {
        Ok(status) => status.contains("\nState:\tZ") && status.contains("\nThreads:\t1\n"),
        Err(_) => true,
    };
    while !has_exited() && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Like [`terminate`], for processes whose parent has died, with SIGKILL at `deadline`. Blocks the thread.
pub fn terminate_orphans(pids: BTreeSet<i32>, deadline: Instant) {
    let mut tree = freeze(pids);
    send_all(&tree, Signal::TERM);
    resume(&tree);

    while !tree.is_empty() && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
        tree = living_with_descendants(&tree);
    }
    send_all(&freeze(tree), Signal::KILL);
}

/// Stops processes and their descendants, and returns them all. A running process could start a child just before it ends,
/// and nothing would lead to that child.
fn freeze(roots: BTreeSet<i32>) -> BTreeSet<i32> {
    let mut frozen = BTreeSet::new();
    let mut tree = roots;
    loop {
        tree = living_with_descendants(&tree);
        if tree.is_subset(&frozen) {
            return tree;
        }
        for pid in tree.difference(&frozen) {
            send(*pid, Signal::STOP);
        }
        frozen.extend(&tree);
    }
}

/// Continues stopped processes, each before its parent. The exit of a parent can orphan a process group, such as that of
/// `timeout`. If a member were still stopped, the kernel would send the group SIGHUP, and no handler for SIGTERM would run.
fn resume(tree: &BTreeSet<i32>) {
    let parents = BTreeMap::from_iter(living_processes());
    let depth = |pid: i32| {
        let ancestors = iter::successors(Some(pid), |pid| parents.get(pid).copied());
        ancestors.take(tree.len()).take_while(|pid| tree.contains(pid)).count()
    };

    let mut pids = Vec::from_iter(tree.iter().copied());
    pids.sort_by_cached_key(|pid| Reverse(depth(*pid)));
    for pid in pids {
        send(pid, Signal::CONT);
    }
}

/// Returns those of `roots` that still run, and their descendants. It omits processes that refuse our signals.
fn living_with_descendants(roots: &BTreeSet<i32>) -> BTreeSet<i32> {
    let processes = living_processes();
    let mut tree = roots.clone();
    if cfg!(target_os = "linux") {
        tree.retain(|root| processes.iter().any(|(pid, _)| pid == root));
    }
    while let Some((pid, _)) =
        processes.iter().find(|(pid, parent)| tree.contains(parent) && !tree.contains(pid))
    {
        tree.insert(*pid);
    }
    tree.retain(|pid| Pid::from_raw(*pid).is_some_and(|pid| test_kill_process(pid).is_ok()));
    tree
}

fn own_pid() -> i32 {
    std::process::id().cast_signed()
}

fn send_all(pids: &BTreeSet<i32>, signal: Signal) {
    for pid in pids {
        send(*pid, signal);
    }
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
        let is_zombie = fields.next()? == "Z";
        if is_zombie {
            return None;
        }
        Some((pid, fields.next()?.parse().ok()?))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(describe).collect()
}
