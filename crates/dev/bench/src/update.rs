//! Counts the work of three members with TLS for a guarded update, with valgrind. One client renews a node's lease of
//! 500 bytes at the leader, and each member has a watcher that asks for previous values. Lookups and allocations have a
//! baseline; growth above a tolerance is an error.
//!
//! | lookup in the key index | member | why it is needed |
//! |---|---|---|
//! | size of the record that a failed comparison returns | the client's | responses have a budget |
//! | comparison | all | the put and the watchers use its result |
//!
//! The documentation of the crate `engine` accounts for the copies.

use std::path::{Path, PathBuf};

use benchmark::wire::Client;
use proto::etcdserverpb::MoveLeaderRequest;

use crate::baseline::{BaselineAction, BaselineFile};
use crate::calls::load::Load;
use crate::instructions::{self, server};
use crate::member::{Member, Program};
use crate::options::Options;
use crate::{Result, certificates};

const MEMBERS: usize = 3;
/// The first member is not counted, because it answers a varying number of health checks until there is a leader.
const FOLLOWER: usize = 1;
/// The leader stops last, so that it has nobody to hand over to.
const LEADER: usize = 2;
/// Updates in the shorter of two runs. The other has more, and the difference is counted.
const SHORT_RUN: u64 = 200;
const COUNTED: u64 = 2000;

const BASELINE: BaselineFile = BaselineFile {
    name: "update.txt",
    head: "# Lookups and allocations per 100 guarded updates. `cargo xtask bench --update` compares with this file; \
           --bless\n# updates it.\n",
    unit: "per 100 updates",
    tolerance,
};

/// Allows half a lookup for each update, and two allocations, because threads share their batches differently in each run.
fn tolerance(name: &str, _before: u64) -> u64 {
    if name.ends_with("lookups") { 50 } else { 200 }
}

/// Counts, and compares with the baseline or updates it. The certificates must have been prepared.
pub fn run(options: &Options, action: BaselineAction) -> Result<()> {
    instructions::require_valgrind()?;
    let binary = options.servers.balsa()?;
    certificates::set_enabled(true);

    let [lookups, allocations] = per_100_updates(&binary, Tool::Callgrind)?[..] else {
        return Err("callgrind has not counted".into());
    };
    let copied_bytes = per_100_updates(&binary, Tool::Dhat)?[0];
    // Without this check, a stripped program would pass as an improvement.
    if lookups.follower == 0 || allocations.follower == 0 {
        return Err("the program lacks the symbols of the index or the allocator; build it with cargo".into());
    }

    println!("{:14} {:>10} {:>10}", "per update", "leader", "follower");
    let rows = [("lookups", lookups), ("allocations", allocations), ("copied bytes", copied_bytes)];
    for (name, Count { leader, follower }) in rows {
        println!("{name:14} {:10.1} {:10.1}", leader as f64 / 100.0, follower as f64 / 100.0);
    }

    let counted = [
        ("leader-lookups", lookups.leader),
        ("follower-lookups", lookups.follower),
        ("leader-allocations", allocations.leader),
        ("follower-allocations", allocations.follower),
    ];
    BASELINE.submit(&counted, action)
}

#[derive(Clone, Copy)]
struct Count {
    leader: u64,
    follower: u64,
}

#[derive(Clone, Copy)]
enum Tool {
    /// Counts lookups and allocations.
    Callgrind,
    /// Counts the bytes of `memcpy` and its relatives, but not the kernel's copies.
    Dhat,
}

impl Tool {
    /// Returns the command line prefix. Each process writes a file in `dir` that is named after its id.
    fn wrapper(self, dir: &Path) -> Vec<std::ffi::OsString> {
        let out = dir.join("%p");
        match self {
            Tool::Callgrind => [instructions::callgrind(&out), vec!["--compress-strings=no".into()]].concat(),
            Tool::Dhat => {
                let out = format!("--dhat-out-file={}", out.display());
                let line = ["valgrind", "--quiet", "--tool=dhat", "--mode=copy", "--num-callers=2", &out];
                line.map(Into::into).to_vec()
            }
        }
    }

    fn read(self, file: &Path) -> Result<Vec<u64>> {
        let text = std::fs::read_to_string(file)?;
        match self {
            Tool::Callgrind => Ok(vec![calls_of(&text, is_lookup), calls_of(&text, is_allocation)]),
            Tool::Dhat => {
                let profile: serde_json::Value = serde_json::from_str(&text)?;
                let places = profile["pps"].as_array().ok_or("the output of dhat has no counts")?;
                Ok(vec![places.iter().filter_map(|place| place["tb"].as_u64()).sum()])
            }
        }
    }
}

fn is_lookup(function: &str) -> bool {
    function == "<mvcc::index::Index>::find"
}

fn is_allocation(function: &str) -> bool {
    function.starts_with("mi_") && function.contains("alloc")
}

/// Returns the number of calls of some functions in the output of callgrind. Calls within mimalloc do not count.
fn calls_of(profile: &str, is_counted: fn(&str) -> bool) -> u64 {
    let mut is_in_allocator = false;
    let mut callee = "";
    let mut count = 0;
    for line in profile.lines() {
        if let Some(name) = line.strip_prefix("fn=") {
            is_in_allocator = name.trim_start_matches('_').starts_with("mi_");
        } else if let Some(name) = line.strip_prefix("cfn=") {
            callee = name;
        } else if let Some(calls) =
            line.strip_prefix("calls=").filter(|_| !is_in_allocator && is_counted(callee))
        {
            count += calls.split(' ').next().and_then(|calls| calls.parse().ok()).unwrap_or(0);
        }
    }
    count
}

/// Returns each of the tool's counts.
fn per_100_updates(binary: &Path, tool: Tool) -> Result<Vec<Count>> {
    let short = count(binary, tool, SHORT_RUN)?;
    let long = count(binary, tool, SHORT_RUN + COUNTED)?;
    let difference = |short: u64, long: u64| long.saturating_sub(short) * 100 / COUNTED;
    let counts = short.iter().zip(&long).map(|(short, long)| Count {
        leader: difference(short.leader, long.leader),
        follower: difference(short.follower, long.follower),
    });
    Ok(counts.collect())
}

/// Returns each of the tool's counts from the start of a cluster to its stop.
fn count(binary: &Path, tool: Tool, updates: u64) -> Result<Vec<Count>> {
    let dir = instructions::scratch()?;
    let wrapper = tool.wrapper(dir.path());
    let program = Program { binary: binary.to_owned(), wrapper, flags: server::FLAGS, ..Program::default() };
    let mut members = Member::start_cluster(&program, &dir.path().join("members"), MEMBERS, None)?;
    move_leader(&members)?;
    let ports: Vec<u16> = members.iter().map(|member| member.port).collect();
    let files: Vec<PathBuf> =
        members.iter().map(|member| dir.path().join(member.pid().to_string())).collect();

    Load::start(&ports)?.renew_lease(LEADER, updates)?;
    if members[LEADER].status()?.leader != id(&members[LEADER])? {
        return Err("the leader has changed; run this again on an idle machine".into());
    }
    members.iter_mut().try_for_each(Member::stop)?;

    let counts = tool.read(&files[LEADER])?.into_iter().zip(tool.read(&files[FOLLOWER])?);
    Ok(counts.map(|(leader, follower)| Count { leader, follower }).collect())
}

fn move_leader(members: &[Member]) -> Result<()> {
    let leader = members[LEADER].status()?.leader;
    let request = MoveLeaderRequest { target_id: id(&members[LEADER])? };
    for member in members {
        if id(member)? == leader {
            Client::connect(member.port, 1, true)?.unary("/etcdserverpb.Maintenance/MoveLeader", &request)?;
        }
    }
    Ok(())
}

fn id(member: &Member) -> Result<u64> {
    Ok(member.status()?.header.ok_or("a status has no header")?.member_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_from_all_callers_are_added() {
        let profile = "fn=a\ncfn=mi_malloc_aligned\ncalls=3 0\n0 90\ncfn=mi_free\ncalls=5 0\n0 50\n\
                       fn=b\ncfn=mi_realloc_aligned\ncalls=4 0\n0 80\ncfn=<mvcc::index::Index>::find\ncalls=2 0\n\
                       fn=mi_realloc_aligned\ncfn=mi_malloc\ncalls=4 0\n";
        assert_eq!((calls_of(profile, is_allocation), calls_of(profile, is_lookup)), (7, 2));
    }
}
