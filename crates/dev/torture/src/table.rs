//! The table of docs/guarantees.md: what clients notice of one sick member. Each line comes from a round of its own.
use std::process::{Child, Stdio};

use crate::options::Options;
use crate::plan::Kind::{self, Cut, HungDb, HungWal, Kill, LargeLoss, Loss, SlowDb, SlowWal, Vanish};
use crate::plan::{Episode, Fault};
use crate::program::Program;
use crate::{Result, VIOLATION, sandbox};

/// Starts the line in which a round prints its cells.
pub const CELLS: &str = "cells: ";

// Members count from the leader.
const LEADER: usize = 0;
const FOLLOWER: usize = 1;
pub const HEALTHY: usize = 2;

pub struct Row {
    pub name: &'static str,
    pub text: &'static str,
    pub sick: usize,
    pub seconds: u64,
    kinds: &'static [Kind],
}

const fn row(
    name: &'static str,
    sick: usize,
    kinds: &'static [Kind],
    seconds: u64,
    text: &'static str,
) -> Row {
    Row { name, text, sick, seconds, kinds }
}

pub static ROWS: [Row; 11] = [
    row("none", FOLLOWER, &[], 8, "no fault"),
    row("slow", FOLLOWER, &[SlowWal, SlowDb], 16, "a follower's syncs take 300 ms"),
    row("slow-leader", LEADER, &[SlowWal, SlowDb], 16, "the leader's syncs take 300 ms"),
    row("stall", FOLLOWER, &[HungWal, HungDb], 5, "a follower's disk stalls for 5 s"),
    row("stall-leader", LEADER, &[HungWal, HungDb], 5, "the leader's disk stalls for 5 s"),
    row("hung", FOLLOWER, &[HungWal, HungDb], 16, "a follower's disk hangs"),
    row("cut", FOLLOWER, &[Cut], 16, "a follower's link to the leader is cut"),
    row("loss", FOLLOWER, &[Loss], 16, "a follower's link to the leader loses half of its packets"),
    row("large-loss", LEADER, &[LargeLoss], 16, "the leader's large packets are lost"),
    row("vanish", LEADER, &[Vanish], 16, "the leader's host vanishes"),
    row("kill", LEADER, &[Kill], 16, "the leader is killed"),
];

impl Row {
    pub fn episode(&self) -> Episode {
        let fault = |&kind: &Kind| Fault {
            kind,
            member: self.sick,
            peer: (kind.is_link() && self.sick != LEADER).then_some(LEADER),
            variant: 0,
            strength: Some(if kind == Loss { 50 } else { 300 }),
            during_ms: 0..self.seconds * 1000,
        };
        self.kinds.iter().map(fault).collect()
    }
}

/// Prints the table as Markdown, and returns whether all rounds passed. The servers of a row run at the same time.
pub fn run(options: &Options) -> Result<bool> {
    sandbox::check_requirements()?;
    let mut servers = Vec::new();
    for etcd in options.programs.iter().chain(&options.other) {
        servers.push((if etcd.is_balsa() { "Balsa" } else { "Go" }, etcd));
    }
    if options.other.is_none() {
        eprintln!("To compare with Go etcd, name it with --other or ETCD_GO.");
    }
    println!(
        "| fault | server | all endpoints: failed, slowest | the sick member: failed, p99 | a healthy member: failed, p99 |"
    );
    println!("|---|---|--:|--:|--:|");
    let mut failures = String::new();
    for row in &options.rows {
        let rounds =
            servers.iter().zip(["etcd", "other"]).map(|((_, etcd), dir)| spawn(options, row, etcd, dir));
        let rounds = rounds.collect::<Result<Vec<_>>>()?;
        for ((round, (server, _)), text) in rounds.into_iter().zip(&servers).zip([row.text, ""]) {
            let output = round.wait_with_output()?;
            let printed = String::from_utf8_lossy(&output.stdout);
            if output.status.code() == Some(VIOLATION.into()) {
                failures += &format!("\n{server}, {}:\n{printed}", row.text);
            } else if !output.status.success() {
                return Err(
                    format!("the round could not run ({}); see the message above", output.status).into()
                );
            }
            let cells = printed.lines().find_map(|line| line.strip_prefix(CELLS));
            println!("| {text} | {server} | {} |", cells.unwrap_or("the round failed | |"));
        }
    }
    eprint!("{failures}");
    Ok(failures.is_empty())
}

fn spawn(options: &Options, row: &Row, etcd: &Program, dir: &str) -> Result<Child> {
    let out = options.out.join(row.name).join(dir);
    let mut options = options.clone();
    options.programs = vec![etcd.clone()];
    let mut command = sandbox::command()?;
    command.args(options.round_args(Some(row))).arg("--out").arg(out);
    Ok(command.stdout(Stdio::piped()).spawn()?)
}
