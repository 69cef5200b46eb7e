//! The command line of `balsa-bench`.
use std::path::PathBuf;

use bytes::Bytes;
use cli::Kind::{Bool, List, Text, Uint};
use cli::flag::{HELP, flag};
use cli::help::flag_list;
use cli::{Flag, Flags};

use crate::baseline::BaselineAction;
use crate::scenario::{GROUPS, SCENARIOS, Stage};
use crate::{Result, reference, results};

const INTRODUCTION: &str = "\
Usage:
  cargo xtask bench [flags] [scenario …]

Runs all scenarios except join-2g and pods-*, unless some are named. `kubernetes`, `kube138`, `apiserver`, `failover`,
`flood` and `commands` stand for all scenarios whose names start with them. The servers inherit GOMAXPROCS, and the Go
client of kube138-* does not.";

#[rustfmt::skip]
static SERVER_FLAGS: &[Flag] = &[
    flag("balsa", Text, "", "path of Balsa's binary (default: the one beside this program)"),
    flag("other", Text, "", "path of the etcd to compare with (default: ETCD_GO, or else Go etcd 3.5.1 from PyPI)"),
    flag("name", Text, "other", "name of the other server in tables and plots"),
    flag("alone", Bool, "false", "measure only Balsa"),
    flag("flag", List, "", "pass a flag only to Balsa, as in --flag=--name=value; may be repeated. {dir} stands for \
        the temporary directory of the cluster"),
    flag("tls", Bool, "false", "encrypt all connections; clients and members authenticate with certificates"),
    flag("dir", Text, "", "directory for data, on a real disk (default: the system's temporary directory)"),
];

#[rustfmt::skip]
static LOAD_FLAGS: &[Flag] = &[
    flag("results", Bool, "false", "the table of docs/performance.md, in Markdown: one round of its scenarios, some \
        shortened"),
    flag("short", Bool, "false", "one round with a tenth of the operations"),
    flag("rounds", Uint, "0", "rounds per server (default: 2); slow scenarios have half as many. From 6 rounds on, \
        ratios have a 95 % confidence interval"),
    flag("keys", Uint, "0", "number of keys in scenarios with many keys (default: 1000000); the files of join-2g and \
        pods-* are scaled in proportion"),
    flag("gigabytes", Text, "", "size of the data of join-2g and pods-*, instead of that in their names"),
    flag("no-floor", Bool, "false", "do not measure the floors: the cost of messages and syncs alone"),
];

static OUTPUT_FLAGS: &[Flag] = &[
    flag("json", Text, "", "write all results of all rounds to this file, after each scenario"),
    flag("markdown", Bool, "false", "print the table as Markdown"),
    flag("plots", Text, "", "write plots to this directory"),
];

#[rustfmt::skip]
static MODE_FLAGS: &[Flag] = &[
    flag("list", Bool, "false", "list the scenarios"),
    flag("from", Text, "", "show the results in a file that --json has written"),
    flag("profile", Text, "", "run this scenario on Balsa and print a CPU profile (needs perf)"),
    flag("instructions", Bool, "false", "count the instructions of the hot paths and compare them with the baseline \
        (needs valgrind)"),
    flag("calls", Bool, "false", "count the system calls of a write and compare them with the baseline (needs strace)"),
    flag("update", Bool, "false", "count the lookups, allocations and copies of a guarded update and compare them \
        with the baseline (needs valgrind)"),
    flag("bless", Bool, "false", "with --instructions, --calls or --update: replace the baseline"),
];

/// The flags of [`Mode::LibraryPath`], which the help page omits.
static INTERNAL_FLAGS: &[Flag] = &[flag("path", Text, "", ""), flag("times", Uint, "0", "")];

const DEFAULT_KEYS: u64 = 1_000_000;

/// Share of the usual operations in a run with `--short`.
const SHORT_PERCENT: u64 = 10;

/// Returns the text of `--help`.
pub fn help_page() -> String {
    let sections = [
        ("Servers", SERVER_FLAGS),
        ("Loads", LOAD_FLAGS),
        ("Output", OUTPUT_FLAGS),
        ("Instead of a comparison", MODE_FLAGS),
    ];

    let mut page = format!("{INTRODUCTION}\n");
    for (heading, flags) in sections {
        page += &format!("\n{heading}:\n{}", flag_list(flags.iter()));
    }
    page
}

#[derive(Clone, Debug)]
pub struct Options {
    pub mode: Mode,
    pub servers: Servers,
    /// The parent of all data directories.
    pub dir: PathBuf,
    /// The selected scenarios. An empty list stands for the default ones.
    scenarios: Vec<String>,
    pub scale: Scale,
    /// Whether the cost of messages and syncs alone is measured too.
    pub has_floors: bool,
    pub output: Output,
}

impl Options {
    /// Parses the arguments, without the name of the program.
    pub fn parse(args: &[Bytes]) -> Result<Options> {
        let known = [SERVER_FLAGS, LOAD_FLAGS, OUTPUT_FLAGS, MODE_FLAGS, INTERNAL_FLAGS];
        let mut flags = Flags::new(known.into_iter().flatten().chain([&HELP]).collect());
        let names = flags.parse(args).map_err(|invalid| format!("{invalid}; see --help"))?;

        let mut scenarios = resolve_scenarios(&names)?;
        if scenarios.is_empty() && flags.is_on("results") {
            scenarios.extend(results::SCENARIOS.iter().map(|(name, ..)| (*name).to_owned()));
        }

        Ok(Options {
            mode: Mode::new(&flags)?,
            servers: Servers::new(&flags),
            dir: path(&flags, "dir").unwrap_or_else(std::env::temp_dir),
            scenarios,
            scale: Scale::new(&flags)?,
            has_floors: !flags.is_on("no-floor"),
            output: Output::new(&flags),
        })
    }

    /// Returns the options for one scenario, which `--results` may shorten.
    pub fn for_scenario(&self, name: &str) -> Options {
        let mut options = self.clone();
        if self.scale.length == Length::Results {
            options.scale.percent = results::percent(name);
        }
        options
    }

    /// Returns how many of a scenario's usual `operations` to run.
    pub fn scaled(&self, operations: u64) -> u64 {
        (operations * self.scale.percent).div_ceil(100)
    }

    /// Returns the size for a scenario that has `gigabytes` with the default number of keys.
    pub fn database_bytes(&self, gigabytes: u64) -> u64 {
        match self.scale.gigabytes {
            Some(chosen) => (chosen * 1e9) as u64,
            None => gigabytes * (1_000_000_000 / DEFAULT_KEYS) * self.scale.keys,
        }
    }

    pub fn is_selected(&self, name: &str) -> bool {
        if self.scenarios.is_empty() {
            SCENARIOS.iter().any(|scenario| scenario.name == name && scenario.stage != Stage::Size)
        } else {
            self.scenarios.iter().any(|selected| selected == name)
        }
    }
}

/// What the program does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Runs the selected scenarios on the servers, and prints the results.
    Compare,
    Help,
    /// Lists the scenarios.
    List,
    /// Prints the results that an earlier run has saved in this file.
    Show(PathBuf),
    /// Runs the scenario with this name on Balsa, and prints a CPU profile.
    Profile(String),
    /// Counts the instructions of the hot paths.
    CountInstructions(BaselineAction),
    /// Counts the system calls of a write.
    CountCalls(BaselineAction),
    /// Counts the lookups, allocations and copies of a guarded update.
    CountUpdate(BaselineAction),
    /// Runs one hot path. To count its instructions, the program starts itself in this mode under callgrind.
    LibraryPath {
        name: String,
        times: u64,
    },
}

impl Mode {
    fn new(flags: &Flags) -> Result<Mode> {
        if flags.is_on("help") {
            return Ok(Mode::Help);
        }

        let action = if flags.is_on("bless") { BaselineAction::Replace } else { BaselineAction::Compare };
        let library_path = Mode::LibraryPath { name: flags.text("path").into(), times: flags.uint("times") };
        let modes = [
            (flags.is_on("list"), Mode::List),
            (flags.changed("from"), Mode::Show(flags.text("from").into())),
            (flags.changed("profile"), Mode::Profile(flags.text("profile").into())),
            (flags.is_on("instructions"), Mode::CountInstructions(action)),
            (flags.is_on("calls"), Mode::CountCalls(action)),
            (flags.is_on("update"), Mode::CountUpdate(action)),
            (flags.changed("path"), library_path),
        ];

        let mut chosen = modes.into_iter().filter(|(is_chosen, _)| *is_chosen).map(|(_, mode)| mode);
        let mode = chosen.next().unwrap_or(Mode::Compare);
        if chosen.next().is_some() {
            return Err(
                "use only one of --list, --from, --profile, --instructions, --calls and --update".into()
            );
        }
        Ok(mode)
    }
}

/// The servers that are measured.
#[derive(Clone, Debug)]
pub struct Servers {
    /// `None` for the default binary.
    balsa: Option<PathBuf>,
    /// Further flags for Balsa, in which `{dir}` stands for the directory of the cluster.
    pub balsa_flags: Vec<String>,
    /// `None` if only Balsa is measured.
    pub other: Option<OtherServer>,
    pub has_tls: bool,
}

impl Servers {
    fn new(flags: &Flags) -> Servers {
        let other = OtherServer { binary: path(flags, "other"), name: flags.text("name").into() };
        Servers {
            balsa: path(flags, "balsa"),
            balsa_flags: split_flags(flags.text("flag")),
            other: if flags.is_on("alone") { None } else { Some(other) },
            has_tls: flags.is_on("tls"),
        }
    }

    /// Returns the path of Balsa's binary.
    pub fn balsa(&self) -> Result<PathBuf> {
        self.balsa.clone().map_or_else(reference::balsa, Ok)
    }
}

/// The server that Balsa is compared with.
#[derive(Clone, Debug)]
pub struct OtherServer {
    /// `None` for the default binary.
    binary: Option<PathBuf>,
    /// Its name in tables and plots.
    pub name: String,
}

impl OtherServer {
    /// Returns the path of the binary. The default one is downloaded if it is missing.
    pub fn binary(&self) -> Result<PathBuf> {
        self.binary.clone().map_or_else(reference::other, Ok)
    }
}

/// How much work the scenarios do.
#[derive(Clone, Debug)]
pub struct Scale {
    pub length: Length,
    /// Rounds per server.
    pub rounds: usize,
    /// Number of keys in scenarios with many keys.
    pub keys: u64,
    /// Share of the usual operations of a scenario.
    percent: u64,
    /// Size of the data in `join-2g` and `pods-*`. `None` if their names and `keys` decide.
    gigabytes: Option<f64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// All operations of each scenario.
    Full,
    /// The share that [`results::SCENARIOS`] has for each scenario.
    Results,
    /// A tenth of the operations, with shorter pauses.
    Short,
}

impl Scale {
    fn new(flags: &Flags) -> Result<Scale> {
        let length = if flags.is_on("short") {
            Length::Short
        } else if flags.is_on("results") {
            Length::Results
        } else {
            Length::Full
        };
        let percent = if length == Length::Short { SHORT_PERCENT } else { 100 };

        let rounds = match flags.uint("rounds") {
            0 if length == Length::Full => 2,
            0 => 1,
            rounds => usize::try_from(rounds)?,
        };
        let keys = match flags.uint("keys") {
            0 => DEFAULT_KEYS * percent / 100,
            keys => keys,
        };

        let mut gigabytes = None;
        if flags.changed("gigabytes") {
            let size =
                flags.text("gigabytes").parse::<f64>().ok().filter(|size| (0.001..=50.0).contains(size));
            gigabytes = Some(size.ok_or("--gigabytes must be a number from 0.001 to 50")?);
        }

        Ok(Scale { length, rounds, keys, percent, gigabytes })
    }
}

/// How the results are printed, and where they are saved.
#[derive(Clone, Debug)]
pub struct Output {
    pub table: Table,
    /// The file for all results of all rounds.
    pub json: Option<PathBuf>,
    /// The directory for plots.
    pub plots: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug)]
pub enum Table {
    Text,
    Markdown,
    /// Markdown with only the rows of docs/performance.md.
    Results,
}

impl Output {
    fn new(flags: &Flags) -> Output {
        let table = if flags.is_on("results") {
            Table::Results
        } else if flags.is_on("markdown") {
            Table::Markdown
        } else {
            Table::Text
        };
        Output { table, json: path(flags, "json"), plots: path(flags, "plots") }
    }
}

/// Returns the value of a flag that names a file or directory, if the flag is set.
fn path(flags: &Flags, name: &str) -> Option<PathBuf> {
    flags.changed(name).then(|| flags.text(name).into())
}

/// Returns the scenarios that `names` select. Each name is that of a scenario or of a group.
fn resolve_scenarios(names: &[Bytes]) -> Result<Vec<String>> {
    let known = SCENARIOS.iter().map(|scenario| scenario.name);

    let mut selected = Vec::new();
    for name in names {
        let name = &*String::from_utf8_lossy(name);
        if known.clone().any(|scenario| scenario == name) {
            selected.push(name.to_owned());
        } else if GROUPS.contains(&name) {
            selected.extend(known.clone().filter(|scenario| scenario.starts_with(name)).map(str::to_owned));
        } else {
            return Err(format!("no such scenario: {name}; see --list").into());
        }
    }
    Ok(selected)
}

/// Splits the values of a repeated `--flag`, which `cli` joins with commas. The value of a server's flag may contain
/// commas too, so only a comma before a dash begins the next flag.
fn split_flags(joined: &str) -> Vec<String> {
    let mut flags: Vec<String> = Vec::new();
    for part in joined.split_terminator(',') {
        match flags.last_mut() {
            Some(last) if !part.starts_with('-') => *last += &format!(",{part}"),
            _ => flags.push(part.to_owned()),
        }
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        let args: Vec<Bytes> = line.split_whitespace().map(|word| word.to_owned().into()).collect();
        Options::parse(&args)
    }

    #[test]
    fn short_run_has_one_round_with_a_tenth_of_the_operations() {
        let options = parse("--short put-one").unwrap();
        assert_eq!((options.scale.rounds, options.scale.keys, options.scaled(50)), (1, 100_000, 5));
        assert!(options.is_selected("put-one") && !options.is_selected("put-many"));
    }

    #[test]
    fn results_shorten_some_scenarios_unless_the_run_is_short() {
        assert_eq!(parse("--results").unwrap().for_scenario("idle").scaled(100), 30);
        assert_eq!(parse("--results --short").unwrap().for_scenario("idle").scaled(100), 10);
        assert_eq!(parse("").unwrap().for_scenario("idle").scaled(100), 100);
    }

    #[test]
    fn flags_select_one_mode() {
        assert_eq!(parse("put-one").unwrap().mode, Mode::Compare);
        assert_eq!(parse("--calls --bless").unwrap().mode, Mode::CountCalls(BaselineAction::Replace));
        assert_eq!(parse("--profile put-many").unwrap().mode, Mode::Profile("put-many".into()));
        assert!(parse("--calls --update").is_err());
    }

    #[test]
    fn flags_for_balsa_keep_the_commas_in_their_values() {
        let options = parse("--flag --metrics=basic --flag=--cors=a,b put-one").unwrap();
        assert_eq!(options.servers.balsa_flags, ["--metrics=basic", "--cors=a,b"]);
        assert!(parse("").unwrap().servers.balsa_flags.is_empty());
    }

    #[test]
    fn group_selects_its_scenarios() {
        assert_eq!(parse("kubernetes").unwrap().scenarios, ["kubernetes-200", "kubernetes-max"]);
    }

    #[test]
    fn size_scenarios_run_only_if_named() {
        assert!(parse("").unwrap().is_selected("idle") && !parse("").unwrap().is_selected("pods-2g"));
        assert!(parse("pods-2g").unwrap().is_selected("pods-2g"));
    }

    #[test]
    fn unknown_and_incomplete_options_are_rejected() {
        assert!(parse("--fast").is_err());
        assert!(parse("put-most").is_err());
        assert!(parse("--rounds").is_err());
    }
}
