//! Sends random, ordinary requests through random members of a mixed cluster, and compares all of their state.
//!
//! `ETCD_GO` names the other release, which may be one of Balsa. `BALSA_MINUTES=N` runs new seeds for that long,
//! `BALSA_SEED=N` runs one seed, and `BALSA_CLASS=N` takes a known class off the list.
#![allow(clippy::print_stdout, reason = "a long run shows its progress")]

mod classes;
mod mixed;
mod requests;
mod state;
mod steps;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use mixed::{Counts, Mixed};
use steps::Plan;

/// Steps between two comparisons.
const INTERVAL: usize = 20;
/// Steps between two that also probe the rights of all users, which takes many requests.
const RIGHTS_INTERVAL: usize = 80;
const SHRINK_TIME_MAX: Duration = Duration::from_secs(600);

fn number(variable: &str) -> Option<u64> {
    Some(std::env::var(variable).ok()?.parse().expect("a number"))
}

/// The members differ after this many steps.
struct Split {
    steps: usize,
    difference: String,
}

/// Executes a plan on a new cluster. Always compares at the end.
fn execute(plan: &Plan, compares_often: bool) -> Result<Counts, Split> {
    let mut cluster = Mixed::start(plan, number("BALSA_CLASS"));
    for (done, step) in (1..).zip(&plan.steps) {
        let split = |difference| Split { steps: done, difference };
        cluster.execute(step).map_err(split)?;
        let is_last = done == plan.steps.len();
        if is_last || compares_often && done % INTERVAL == 0 {
            state::compare(&mut cluster, is_last || done % RIGHTS_INTERVAL == 0).map_err(split)?;
        }
    }
    Ok(cluster.counts())
}

/// Removes ever smaller runs of steps for as long as the members still differ.
fn shrink(mut plan: Plan, mut split: Split) -> (Plan, Split) {
    let start = Instant::now();
    plan.steps.truncate(split.steps);
    let mut len = plan.steps.len();
    while len > 1 {
        len = len.div_ceil(2);
        let mut first = 0;
        while first < plan.steps.len() && start.elapsed() < SHRINK_TIME_MAX {
            let mut shorter = plan.clone();
            shorter.steps.drain(first..plan.steps.len().min(first + len));
            match execute(&shorter, false) {
                Ok(_) => first += len,
                Err(found) => {
                    shorter.steps.truncate(found.steps);
                    (plan, split) = (shorter, found);
                }
            }
        }
    }
    (plan, split)
}

fn run(seed: u64) -> Counts {
    let plan = Plan::random(seed);
    execute(&plan, true).unwrap_or_else(|split| {
        println!("BALSA_SEED={seed} fails after {} steps; shrinking\n{}", split.steps, split.difference);
        let (plan, split) = shrink(plan, split);
        panic!("BALSA_SEED={seed} fails with\n{plan}\n{}", split.difference)
    })
}

#[test]
#[ignore = "external: Go etcd"]
fn mixed_cluster_keeps_one_state() {
    if let Some(seed) = number("BALSA_SEED") {
        return println!("{:?}", run(seed));
    }

    let mut sum = Counts::default();
    let Some(minutes) = number("BALSA_MINUTES") else {
        // The last seed sends class 3 through Balsa, for a user whom only Go etcd 3.5 and 3.6 refuse.
        [1, 2, 3, 4, 1_799_157_322_025].into_iter().for_each(|seed| sum += run(seed));
        assert!(sum.accepted > 300 && sum.refused > 100 && sum.restarts > 0 && sum.snapshots > 0, "{sum:?}");
        return;
    };
    let start = Instant::now();
    let first = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970").as_secs() * 1000;
    for seed in (first..).take_while(|_| start.elapsed() < Duration::from_secs(60 * minutes)) {
        sum += run(seed);
        println!("up to seed {seed}: {sum:?}");
    }
}

#[test]
fn manual_lists_the_known_classes() {
    let manual = include_str!("../../../../../docs/differences.md");
    let rows = (1..)
        .zip(classes::KNOWN)
        .map(|(number, class)| format!("| {number} | {} | {} |\n", class.text, class.releases));
    let table = String::from_iter(rows) + "\n";
    assert!(manual.contains(&table), "docs/differences.md must have these rows:\n{table}");
}
