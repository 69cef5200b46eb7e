//! The modes `rounds` and `tour`, which start a `round` for each seed.
use std::path::Path;
use std::time::Instant;

use cli::Kind::{List, Text, Uint};
use cli::flag::flag;
use cli::{Flag, Flags};

use crate::drive::{FILE_SYSTEMS, FileSystem};
use crate::options::{self, LIVED, MEMBER_FLAGS, MEMBERS, Options, Requirements, SEED};
use crate::plan::{KINDS, Kind};
use crate::program::{self, Program};
use crate::{Command, Mode, Result, round, sandbox};

pub const MINUTES: Flag = flag("minutes", Uint, "0", "start new rounds for this long (default: one round)");
pub const THREE_MEMBERS: Flag = flag("members", Uint, "3", "size of the cluster");
const MIX: Flag = flag("mix", List, "", "paths of further servers for a mixed cluster");
const FS: Flag = flag("fs", Text, "ext4", "ext4, xfs, btrfs, or tmpfs without power cuts");
const FAULTS: Flag = flag("faults", List, "", "only these kinds of faults, by default on three members");
const SECONDS: Flag = flag("seconds", Uint, "90", "time with faults in each round, up to 300");

pub static RANDOM: Command = Command {
    usage: "rounds",
    about: "Injects random faults into clusters under load",
    flags: &[MINUTES, SEED, MEMBERS, LIVED, MEMBER_FLAGS, MIX, FS, FAULTS, SECONDS],
    run: Some(Mode { run: run_random, print_names: print_faults }),
    ..Command::DEFAULTS
};

pub static TOUR: Command = Command {
    usage: "tour",
    about: "Injects each kind of fault once, except the kind `vanish`",
    flags: &[MINUTES, SEED, THREE_MEMBERS, LIVED, MEMBER_FLAGS, MIX, FS, FAULTS],
    run: Some(Mode { run: |flags| run(flags, Plan::Tour), print_names: print_faults }),
    ..Command::DEFAULTS
};

#[derive(Clone, Copy)]
pub enum Plan {
    Random { seconds: u64 },
    Tour,
}

pub struct Settings {
    pub plan: Plan,
    /// `None` for tmpfs.
    pub fs: Option<&'static FileSystem>,
    pub kinds: Vec<Kind>,
}

fn run_random(flags: &Flags) -> Result<bool> {
    match flags.uint("seconds") {
        seconds @ ..=300 => run(flags, Plan::Random { seconds }),
        _ => Err("--seconds must be at most 300; use --minutes for a longer run".into()),
    }
}

fn run(flags: &Flags, plan: Plan) -> Result<bool> {
    let names = flags.list("faults");
    let kinds = options::select(&KINDS.map(|(kind, ..)| kind), &names, |kind| kind.name())?;
    let fs = FILE_SYSTEMS.iter().find(|fs| fs.name == flags.text("fs"));
    if fs.is_none() && flags.text("fs") != "tmpfs" {
        return Err("--fs must be ext4, xfs, btrfs or tmpfs".into());
    }
    let settings = Settings { plan, fs, kinds };

    let mix = flags.list("mix").into_iter().map(|path| options::identify(Path::new(&path), "mix"));
    let mut options = Options::new(flags, mix.collect::<Result<_>>()?, Requirements::DEFAULT)?;
    program::check_mix(&options.programs)?;
    if matches!(plan, Plan::Tour) || !names.is_empty() {
        options.members.get_or_insert(3);
    }
    for &kind in settings.kinds.iter().filter(|_| !names.is_empty()) {
        if let Some(reason) = settings.unmet_requirement(kind, &options) {
            return Err(format!("the fault {} {reason}", kind.name()).into());
        }
    }

    if sandbox::is_inside() {
        return round::run(&options, &settings);
    }
    sandbox::check_requirements()?;
    fs.map_or(Ok(()), FileSystem::check_requirements)?;
    repeat(options, flags.uint("minutes"), |options| settings.args(options))
}

impl Settings {
    /// Returns why the round of the current seed cannot inject this kind of fault.
    pub fn unmet_requirement(&self, kind: Kind, options: &Options) -> Option<&'static str> {
        match kind {
            _ if kind.needs_peers() && options.members() == 1 => Some("needs 3 or 5 members"),
            Kind::PowerCut | Kind::Blackout if self.fs.is_none() => Some("needs another --fs than tmpfs"),
            Kind::Flip if !options.programs.iter().all(Program::is_balsa) => {
                Some("needs a cluster without Go etcd")
            }
            Kind::Switch if options.programs.len() == 1 => Some("needs --mix"),
            _ => None,
        }
    }

    /// Returns the command line of the round with the current seed.
    pub fn args(&self, options: &Options) -> Vec<String> {
        let mut args = match self.plan {
            Plan::Random { seconds } => vec!["rounds".into(), format!("--seconds={seconds}")],
            Plan::Tour => vec!["tour".into()],
        };
        args.extend(options.args());
        args.push(format!("--fs={}", self.fs.map_or("tmpfs", |fs| fs.name)));
        args.extend(options.programs[1..].iter().map(|program| format!("--mix={}", program.path.display())));
        if self.kinds.len() < KINDS.len() {
            let names = Vec::from_iter(self.kinds.iter().map(|kind| kind.name()));
            args.push(format!("--faults={}", names.join(",")));
        }
        args
    }
}

/// Runs the command line `args` in a sandbox for one seed after another. Returns whether all rounds passed.
pub fn repeat(mut options: Options, minutes: u64, args: impl Fn(&Options) -> Vec<String>) -> Result<bool> {
    options.report_omitted_traits();
    let start = Instant::now();
    let mut passed = 0;
    let mut failed = Vec::new();
    loop {
        println!(
            "round {}, seed {}, cluster of {}, minute {}: {}",
            passed + failed.len() + 1,
            options.seed,
            options.members(),
            start.elapsed().as_secs() / 60,
            options.lived()
        );
        if sandbox::passes(sandbox::command()?.args(args(&options)).arg("--out").arg(&options.out))? {
            passed += 1;
        } else {
            failed.push(options.seed);
        }

        options.seed = options.seed.wrapping_add(1);
        if start.elapsed().as_secs() / 60 >= minutes {
            println!("rounds passed: {passed}; seeds that failed: {failed:?}");
            return Ok(failed.is_empty());
        }
    }
}

fn print_faults() {
    println!("\nFaults:");
    for (_, name, effect) in KINDS {
        println!("  {name:13}{effect}");
    }
}
