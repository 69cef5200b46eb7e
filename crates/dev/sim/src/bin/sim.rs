//! `sim --seed N` executes one run and prints its timeline if it fails. `sim --minutes N` executes runs with new seeds
//! for some time. `--mutation NAME` injects a bug (see `Mutation`). `--damage` flips bits in databases.
//! `--backup` writes and restores a continuous backup. `--sick` checks that a healthy majority serves its clients.
//! `--betray` lets disks lose synced data. `--members` lets the members follow a members file, and with `--damage`
//! also makes their files unusable. `--minutes` without one of these five takes turns among them.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "only developers use this program")]

use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use sim::{Cluster, Mutation, Summary};

const USAGE: &str = "usage: sim (--seed N [--count N] | --minutes N) [--damage] [--backup] [--sick] [--betray] [--members] [--mutation NAME]";

/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Args {
    seed: Option<u64>,
    count: u64,
    has_damage: bool,
    has_backup: bool,
    has_sick_minority: bool,
    has_betrayal: bool,
    has_members_file: bool,
    minutes: Option<u64>,
    mutation: Option<Mutation>,
}

impl Args {
    fn cluster(&self, seed: u64) -> Cluster {
        let (damage, backup, sick) = match (self.has_damage, self.has_backup, self.has_sick_minority) {
            _ if self.has_betrayal => return Cluster::new(seed).with_betrayal(),
            (true, ..) if self.has_members_file => {
                return Cluster::new(seed).with_members_file().with_damage();
            }
            _ if self.has_members_file => return Cluster::new(seed).with_members_file(),
            (false, false, false) if self.minutes.is_some() && seed % 9 == 7 => {
                return Cluster::new(seed).with_members_file().with_damage();
            }
            (false, false, false) if self.minutes.is_some() && seed % 9 == 8 => {
                return Cluster::new(seed).with_members_file();
            }
            (false, false, false) if self.minutes.is_some() && seed % 7 == 5 => {
                return Cluster::new(seed).with_betrayal();
            }
            (false, false, false) if self.minutes.is_some() => {
                // Other settings of a run depend on the seed modulo powers of two.
                (matches!(seed % 7, 0 | 1), matches!(seed % 7, 1 | 2), matches!(seed % 7, 3 | 4))
            }
            chosen => chosen,
        };
        let cluster = if damage { Cluster::new(seed).with_damage() } else { Cluster::new(seed) };
        let cluster = if backup { cluster.with_backup() } else { cluster };
        if sick { cluster.with_sick_minority() } else { cluster }
    }
}

fn main() -> ExitCode {
    let args = match parse(std::env::args().skip(1)) {
        Ok(args) => args,
        Err(what) => {
            eprintln!("sim: {what}\n{USAGE}");
            return ExitCode::FAILURE;
        }
    };
    let begun = Instant::now();
    let until = args.minutes.map(|minutes| begun + Duration::from_secs(60 * minutes));
    let first = args.seed.unwrap_or_else(new_seed);
    let mut sum = Summary::default();
    let mut runs = 0;
    let mut reported = begun;
    for seed in first.. {
        if until.map_or(runs >= args.count.max(1), |until| Instant::now() >= until) {
            break;
        }
        let cluster = args.cluster(seed);
        match args.mutation.map_or(cluster.clone(), |mutation| cluster.with_mutation(mutation)).execute() {
            Ok(summary) => sum += summary,
            Err(failure) => {
                println!("{failure}");
                if runs > 0 {
                    println!("after {runs} runs and {:?}: {sum:?}", begun.elapsed());
                }
                return ExitCode::FAILURE;
            }
        }
        runs += 1;
        if reported.elapsed() >= PROGRESS_INTERVAL {
            reported = Instant::now();
            eprintln!("{runs} runs in {:.0?}, none failed", begun.elapsed());
        }
    }
    println!("{runs} runs from seed {first} in {:?}: {sum:?}", begun.elapsed());
    ExitCode::SUCCESS
}

/// Returns a seed that was not used before.
fn new_seed() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64 >> 10)
}

fn parse(mut words: impl Iterator<Item = String>) -> Result<Args, String> {
    let mut args = Args::default();
    while let Some(flag) = words.next() {
        let switch = match flag.as_str() {
            "--damage" => Some(&mut args.has_damage),
            "--backup" => Some(&mut args.has_backup),
            "--sick" => Some(&mut args.has_sick_minority),
            "--betray" => Some(&mut args.has_betrayal),
            "--members" => Some(&mut args.has_members_file),
            _ => None,
        };
        if let Some(switch) = switch {
            *switch = true;
            continue;
        }
        let value = words.next().ok_or_else(|| format!("{flag} needs a value"))?;
        let number = || value.parse::<u64>().map_err(|error| format!("{flag} {value}: {error}"));
        match flag.as_str() {
            "--seed" => args.seed = Some(number()?),
            "--count" => args.count = number()?,
            "--minutes" => args.minutes = Some(number()?),
            "--mutation" => {
                let is_named = |mutation: &&Mutation| format!("{mutation:?}") == value;
                let found = Mutation::ALL.iter().find(is_named);
                args.mutation = Some(*found.ok_or_else(|| format!("mutations: {:?}", Mutation::ALL))?);
            }
            _ => return Err(format!("unknown flag {flag}")),
        }
    }
    if args.seed.is_none() && args.minutes.is_none() {
        Err("--seed or --minutes is required".into())
    } else {
        Ok(args)
    }
}
