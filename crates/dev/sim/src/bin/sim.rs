//! Runs simulations of a cluster. `cargo xtask sim` and `cargo xtask soak` start this program (docs/testing.md).
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "only developers use this program")]

use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use cli::Kind::{Bool, Text, Uint};
use cli::flag::flag;
use cli::{Command, Flags, Parsed};
use sim::{Cluster, Mutation, Summary};

#[rustfmt::skip]
static COMMAND: Command<()> = Command {
    usage: "sim",
    about: "Simulates clusters under faults. A failed run prints its timeline, and the command that repeats it.",
    shared: &[
        flag("seed", Uint, "0", "first seed; later ones count up (default with --minutes: the time)"),
        flag("count", Uint, "1", "number of runs"),
        flag("minutes", Uint, "0", "start new runs for this long; unless flags choose a mode, each seed does"),
        flag("damage", Bool, "false", "flip bits in databases"),
        flag("backup", Bool, "false", "write and restore a continuous backup"),
        flag("sick", Bool, "false", "check that a healthy majority serves its clients while other members are slow"),
        flag("betray", Bool, "false", "let disks lose synced data; excludes the other modes"),
        flag("members", Bool, "false", "follow a members file; --damage also makes the members' files unusable"),
        flag("mutation", Text, "", "inject the bug with this name"),
    ],
    run: Some(()),
    ..Command::DEFAULTS
};

/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// What a run adds to the faults that all runs have.
#[derive(Clone, Copy)]
enum Mode {
    /// Any combination of `--damage`, `--backup` and `--sick`.
    Basic(Extras),
    /// `--betray`.
    Betrayal,
    /// `--members`.
    MembersFile,
    /// `--members --damage`.
    UnusableFiles,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Extras {
    has_damage: bool,
    has_backup: bool,
    has_sick_minority: bool,
}

impl Mode {
    /// Returns the mode that the flags choose, if any.
    fn from_flags(flags: &Flags) -> Result<Option<Mode>, String> {
        let extras = Extras {
            has_damage: flags.is_on("damage"),
            has_backup: flags.is_on("backup"),
            has_sick_minority: flags.is_on("sick"),
        };
        let has_extras = extras != Extras::default();

        if flags.is_on("betray") {
            if has_extras || flags.is_on("members") {
                return Err("--betray cannot be combined with --damage, --backup, --sick or --members".into());
            }
            return Ok(Some(Mode::Betrayal));
        }

        if flags.is_on("members") {
            if extras.has_backup || extras.has_sick_minority {
                return Err("--members cannot be combined with --backup or --sick".into());
            }
            return Ok(Some(if extras.has_damage { Mode::UnusableFiles } else { Mode::MembersFile }));
        }

        Ok(has_extras.then_some(Mode::Basic(extras)))
    }

    /// Returns the mode of `seed` in a soak test, which takes turns among the modes.
    ///
    /// Two of nine seeds have a members file, and the others go through a cycle of seven. Both numbers are odd, because
    /// other settings of a run depend on the seed modulo powers of two, and each mode should meet all of those.
    fn in_rotation(seed: u64) -> Mode {
        let plain = Extras::default();
        match (seed % 9, seed % 7) {
            (7, _) => Mode::UnusableFiles,
            (8, _) => Mode::MembersFile,
            (_, 0) => Mode::Basic(Extras { has_damage: true, ..plain }),
            (_, 1) => Mode::Basic(Extras { has_damage: true, has_backup: true, ..plain }),
            (_, 2) => Mode::Basic(Extras { has_backup: true, ..plain }),
            (_, 3 | 4) => Mode::Basic(Extras { has_sick_minority: true, ..plain }),
            (_, 5) => Mode::Betrayal,
            _ => Mode::Basic(plain),
        }
    }

    fn cluster(self, seed: u64) -> Cluster {
        let mut cluster = Cluster::new(seed);
        match self {
            Mode::Betrayal => cluster.with_betrayal(),
            Mode::MembersFile => cluster.with_members_file(),
            Mode::UnusableFiles => cluster.with_members_file().with_damage(),
            Mode::Basic(extras) => {
                if extras.has_damage {
                    cluster = cluster.with_damage();
                }
                if extras.has_backup {
                    cluster = cluster.with_backup();
                }
                if extras.has_sick_minority {
                    cluster = cluster.with_sick_minority();
                }
                cluster
            }
        }
    }
}

/// When the program stops starting runs.
#[derive(Clone, Copy)]
enum Limit {
    Runs(u64),
    Time(Duration),
}

impl Limit {
    fn is_reached(self, runs: u64, elapsed: Duration) -> bool {
        match self {
            Limit::Runs(count) => runs >= count,
            Limit::Time(duration) => elapsed >= duration,
        }
    }
}

struct Options {
    first_seed: u64,
    limit: Limit,
    /// `None` if no flag chooses a mode.
    mode: Option<Mode>,
    mutation: Option<Mutation>,
}

impl Options {
    fn new(flags: &Flags) -> Result<Options, String> {
        let limit = if flags.changed("minutes") {
            Limit::Time(Duration::from_secs(flags.uint("minutes").saturating_mul(60)))
        } else if flags.changed("seed") {
            Limit::Runs(flags.uint("count").max(1))
        } else {
            return Err("--seed or --minutes is required".into());
        };

        let first_seed = if flags.changed("seed") { flags.uint("seed") } else { new_seed() };
        let mutation =
            if flags.changed("mutation") { Some(find_mutation(flags.text("mutation"))?) } else { None };
        Ok(Options { first_seed, limit, mode: Mode::from_flags(flags)?, mutation })
    }

    /// Returns the configuration of the run with this seed.
    fn cluster(&self, seed: u64) -> Cluster {
        let cluster = match (self.mode, self.limit) {
            (Some(mode), _) => mode.cluster(seed),
            (None, Limit::Time(_)) => Mode::in_rotation(seed).cluster(seed),
            (None, Limit::Runs(_)) => Cluster::new(seed),
        };
        match self.mutation {
            Some(mutation) => cluster.with_mutation(mutation),
            None => cluster,
        }
    }
}

fn find_mutation(name: &str) -> Result<Mutation, String> {
    let found = Mutation::ALL.iter().find(|mutation| format!("{mutation:?}") == name);
    found.copied().ok_or_else(|| format!("unknown mutation {name:?}; choose from {:?}", Mutation::ALL))
}

/// Returns a seed that was not used before.
fn new_seed() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64 >> 10)
}

fn main() -> ExitCode {
    run().unwrap_or_else(|error| {
        eprintln!("sim: {error}");
        ExitCode::FAILURE
    })
}

/// Returns an error if the command line is invalid.
fn run() -> Result<ExitCode, String> {
    let args = Vec::from_iter(std::env::args_os().skip(1).map(|arg| arg.into_encoded_bytes().into()));
    match cli::parse(&COMMAND, &args).map_err(|error| format!("{}\n{}", error.invalid, error.hint))? {
        Parsed::Run((), flags, rest) if rest.is_empty() => return Ok(simulate(&Options::new(&flags)?)),
        Parsed::Run(..) => return Err("only flags are accepted; see --help".into()),
        Parsed::Help(path) => print!("{}\n\n{}", COMMAND.about, cli::help::usage(&path)),
        Parsed::Words(words) => print!("{words}"),
    }
    Ok(ExitCode::SUCCESS)
}

/// Executes runs with consecutive seeds, until the limit is reached or a run fails.
fn simulate(options: &Options) -> ExitCode {
    let start = Instant::now();
    let mut reported_at = start;
    let mut sum = Summary::default();
    let mut runs = 0;

    while !options.limit.is_reached(runs, start.elapsed()) {
        let seed = options.first_seed.wrapping_add(runs);
        match options.cluster(seed).execute() {
            Ok(summary) => sum += summary,
            Err(failure) => {
                println!("{failure}");
                if runs > 0 {
                    println!("after {runs} runs and {:?}: {sum:?}", start.elapsed());
                }
                return ExitCode::FAILURE;
            }
        }
        runs += 1;

        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            eprintln!("{runs} runs in {:.0?}, none failed", start.elapsed());
        }
    }

    println!("{runs} runs from seed {} in {:?}: {sum:?}", options.first_seed, start.elapsed());
    ExitCode::SUCCESS
}
