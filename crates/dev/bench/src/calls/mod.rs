//! Counts the system calls of three members with TLS for each write, with strace. At the rates of Kubernetes, most CPU
//! time goes into messages and wake-ups, whose number varies far less than that time. The counts include heartbeats
//! and other periodic work. The baseline is checked in; growth above a tolerance is an error.
//!
//! A message costs a write, and its receiver an `epoll_wait` and a read. A hand-over between threads costs two calls.
//!
//! | step | calls | why it is needed |
//! |---|--:|---|
//! | request and response | 3 | |
//! | proposal, if the client is at a follower | 3 | only the leader appends |
//! | append to two followers, and their acknowledgements | 12 | replication |
//! | hand-over to the WAL thread, on three members | 6 | a hanging disk must not stop heartbeats |
//! | write and `fdatasync`, on three members | 6 | durability |
//! | commit index to two followers, without a reply | 6 | their clients and watchers wait for it |
//! | hand-over to the client's event loop | 2 | that loop owns the connection |
//! | hand-over and write, for each watch event | 3 | likewise |
//!
//! Heartbeats and timers come on top, and concurrent writes share calls.

pub mod load;
mod trace;

use crate::baseline::{BaselineAction, BaselineFile};
use crate::member::{Member, Program};
use crate::options::Options;
use crate::{Result, certificates};
use load::Load;
use trace::{Counts, Kind};

const MEMBERS: usize = 3;
const WRITES: usize = 480;

const BASELINE: BaselineFile = BaselineFile {
    name: "calls.txt",
    head: "# System calls of three members per 100 writes. `cargo xtask bench --calls` compares with this file; \
           --bless updates it.\n",
    unit: "calls per 100 writes",
    tolerance,
};

/// Allows 10 % for the total. A part may change by 20 % or by half a call per write, because the order in which threads
/// run moves calls from one kind to another.
fn tolerance(name: &str, before: u64) -> u64 {
    if name == "total" { before / 10 } else { (before / 5).max(50) }
}

/// Counts the calls and compares them with the baseline, or updates it. The certificates must have been prepared.
pub fn run(options: &Options, action: BaselineAction) -> Result<()> {
    let counts = measure(options)?;

    let mut counted = Vec::new();
    for (name, calls) in rows(&counts) {
        println!("{name:20} {:6.2}", calls as f64 / WRITES as f64);
        counted.push((name, calls * 100 / WRITES as u64));
    }
    println!("\nThe other calls:");
    for (name, calls) in &counts.others {
        println!("{name:20} {:7.3}", *calls as f64 / WRITES as f64);
    }

    BASELINE.submit(&counted, action)
}

fn measure(options: &Options) -> Result<Counts> {
    if !cluster::process::is_installed("strace") {
        return Err("strace is needed to count system calls: apt-get install strace".into());
    }
    let binary = options.servers.balsa()?;
    let data = tempfile::Builder::new().prefix("balsa-bench-").tempdir_in(&options.dir)?;
    let traces = tempfile::Builder::new().prefix("balsa-calls-").tempdir()?;

    certificates::set_enabled(true);
    let program = Program { binary, wrapper: trace::wrapper(traces.path()), ..Program::default() };
    let members = Member::start_cluster(&program, data.path(), MEMBERS, None)?;
    let ports: Vec<u16> = members.iter().map(|member| member.port).collect();
    let mut load = Load::start(&ports)?;

    let start = trace::now()?;
    load.run(WRITES)?;
    let end = trace::now()?;
    drop(members);
    eprintln!("System calls per write, from {WRITES} writes in {:.1} s:", end - start);

    let counts = Counts::read(traces.path(), &(start..end), &ports)?;
    // Each write has a response. Without this check, an unreadable trace would pass as an improvement.
    if counts.of(Kind::ToClients) < WRITES as u64 {
        return Err(
            "the trace lacks responses; check that `strace -yy` shows the addresses of sockets".into()
        );
    }
    Ok(counts)
}

/// Returns the total, its parts, and the number of calls that wake another thread.
fn rows(counts: &Counts) -> Vec<(&'static str, u64)> {
    let parts = Kind::NAMED.map(|(kind, name)| (name, counts.of(kind)));
    let total: u64 = parts.iter().map(|(_, calls)| calls).sum();

    let mut rows = vec![("total", total)];
    rows.extend(parts);
    rows.push(("hand-overs", counts.of(Kind::FutexWake) + counts.of(Kind::EventfdWrite)));
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_sum_the_calls_that_begin_within_the_period() {
        let dir = tempfile::tempdir().unwrap();
        let first = "9.999999 sched_yield() = 0\n\
                     10.000000 futex(0x7f, FUTEX_WAKE_PRIVATE, 1) = 1\n\
                     11.000000 sched_yield() = 0\n";
        let second = "12.000000 write(5<anon_inode:[eventfd]>, \"\"..., 8) = 8\n\
                      20.000000 sched_yield() = 0\n";
        std::fs::write(dir.path().join("thread.1"), first).unwrap();
        std::fs::write(dir.path().join("thread.2"), second).unwrap();

        let counts = Counts::read(dir.path(), &(10.0..20.0), &[]).unwrap();
        let mut rows = rows(&counts);
        rows.retain(|(_, calls)| *calls > 0);
        assert_eq!(
            rows,
            [("total", 3), ("futex-wake", 1), ("eventfd-write", 1), ("other", 1), ("hand-overs", 2)]
        );
        assert_eq!(counts.others["sched_yield"], 1);
    }
}
