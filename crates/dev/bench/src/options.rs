//! Command line options.
use std::path::PathBuf;

use crate::scenario::{GROUPS, SCENARIOS, Stage};
use crate::{Result, results};

pub const USAGE: &str = "\
cargo xtask bench [options] [scenario …]     all scenarios except join-2g and pods-*, unless some are named

  `kubernetes`, `kube138`, `apiserver`, `failover` and `flood` stand for all scenarios whose names start with them.
  The servers inherit GOMAXPROCS, and the Go client of kube138-* does not.

  --list           list the scenarios
  --results        the table of docs/performance.md, in Markdown: one round of its scenarios, some shortened
  --balsa PATH     Balsa's binary (default: the one beside this program)
  --other PATH     the etcd to compare with (default: ETCD_GO, or else Go etcd 3.5.1 from PyPI)
  --name NAME      name of the other server in tables and plots (default: other)
  --flag FLAG      pass a flag to Balsa, but not to the other server; may be repeated.
                   {dir} stands for the temporary directory of the cluster
  --alone          measure only Balsa
  --no-floor       do not measure the floors: the cost of messages and syncs alone
  --rounds N       rounds per server (default: 2); slow scenarios have half as many.
                   From 6 rounds on, ratios have a 95 % confidence interval
  --short          one round with a tenth of the operations
  --tls            encrypt all connections; clients and members authenticate with certificates
  --keys N         number of keys in scenarios with many keys (default: 1000000);
                   the files of join-2g and pods-* are scaled in proportion
  --gigabytes N    size of the data of join-2g and pods-*, instead of that in their names
  --dir DIR        directory for data, on a real disk (default: the system's temporary directory)
  --json FILE      write all results of all rounds, after each scenario
  --markdown       print the table as Markdown
  --plots DIR      write plots
  --from FILE      do not measure, but show results written with --json

  --profile NAME   only run one scenario on Balsa and print a CPU profile (needs perf)
  --instructions   only count the instructions of the hot paths and compare them with the baseline
  --calls          only count the system calls of a write and compare them with the baseline (needs strace)
  --update         only count the lookups, allocations and copies of a guarded update, likewise (needs valgrind)
  --bless          with --instructions, --calls or --update: update the baseline";

#[derive(Clone, Debug)]
pub struct Options {
    pub scenarios: Vec<String>,
    pub list: bool,
    pub help: bool,
    pub balsa: Option<PathBuf>,
    pub other: Option<PathBuf>,
    pub name: String,
    pub flags: Vec<String>,
    pub alone: bool,
    pub rounds: usize,
    pub short: bool,
    pub results: bool,
    /// Share of the usual operations of a scenario.
    percent: u64,
    pub floor: bool,
    gigabytes: Option<f64>,
    pub tls: bool,
    pub keys: u64,
    pub dir: PathBuf,
    pub json: Option<PathBuf>,
    pub markdown: bool,
    pub plots: Option<PathBuf>,
    pub from: Option<PathBuf>,
    pub profile: Option<String>,
    pub instructions: bool,
    pub calls: bool,
    pub update: bool,
    pub bless: bool,
    /// Internal: runs a library path `times` times, for callgrind.
    pub path: Option<String>,
    pub times: u64,
}

impl Options {
    pub fn parse(args: impl IntoIterator<Item = String>) -> Result<Options> {
        let mut options = Options {
            scenarios: Vec::new(),
            list: false,
            help: false,
            balsa: None,
            other: None,
            name: "other".into(),
            flags: Vec::new(),
            alone: false,
            rounds: 0,
            short: false,
            results: false,
            percent: 100,
            floor: true,
            gigabytes: None,
            tls: false,
            keys: 0,
            dir: std::env::temp_dir(),
            json: None,
            markdown: false,
            plots: None,
            from: None,
            profile: None,
            instructions: false,
            calls: false,
            update: false,
            bless: false,
            path: None,
            times: 0,
        };
        let mut args = args.into_iter();
        while let Some(arg) = args.next() {
            let mut operand = || args.next().ok_or_else(|| format!("missing value for {arg}"));
            match arg.as_str() {
                "--list" => options.list = true,
                "--help" | "-h" => options.help = true,
                "--balsa" => options.balsa = Some(operand()?.into()),
                "--other" => options.other = Some(operand()?.into()),
                "--name" => options.name = operand()?,
                "--flag" => options.flags.push(operand()?),
                "--alone" => options.alone = true,
                "--rounds" => options.rounds = operand()?.parse()?,
                "--short" => options.short = true,
                "--results" => (options.results, options.markdown) = (true, true),
                "--no-floor" => options.floor = false,
                "--gigabytes" => {
                    let size = operand()?.parse().ok().filter(|size| (0.001..=50.0).contains(size));
                    options.gigabytes = Some(size.ok_or("--gigabytes must be a number from 0.001 to 50")?);
                }
                "--tls" => options.tls = true,
                "--plots" => options.plots = Some(operand()?.into()),
                "--from" => options.from = Some(operand()?.into()),
                "--profile" => options.profile = Some(operand()?),
                "--instructions" => options.instructions = true,
                "--calls" => options.calls = true,
                "--update" => options.update = true,
                "--bless" => options.bless = true,
                "--path" => options.path = Some(operand()?),
                "--times" => options.times = operand()?.parse()?,
                "--keys" => options.keys = operand()?.parse()?,
                "--dir" => options.dir = operand()?.into(),
                "--json" => options.json = Some(operand()?.into()),
                "--markdown" => options.markdown = true,
                name if SCENARIOS.iter().any(|scenario| scenario.name == name) => options.scenarios.push(arg),
                group if GROUPS.contains(&group) => {
                    let names = SCENARIOS.iter().map(|scenario| scenario.name);
                    options.scenarios.extend(names.filter(|name| name.starts_with(group)).map(str::to_owned));
                }
                _ => return Err(format!("no such option or scenario: {arg}\n\n{USAGE}").into()),
            }
        }
        if u8::from(options.calls) + u8::from(options.instructions) + u8::from(options.update) > 1 {
            return Err("run --calls, --instructions and --update one after the other".into());
        }
        if options.results && options.scenarios.is_empty() {
            options.scenarios.extend(results::SCENARIOS.iter().map(|(name, ..)| (*name).to_owned()));
        }
        if options.rounds == 0 {
            options.rounds = if options.short || options.results { 1 } else { 2 };
        }
        if options.keys == 0 {
            options.keys = options.scaled(1_000_000);
        }
        Ok(options)
    }

    /// Returns the options for one scenario, which `--results` may shorten.
    pub fn for_scenario(&self, name: &str) -> Options {
        Options { percent: if self.results { results::percent(name) } else { 100 }, ..self.clone() }
    }

    /// Returns the share of `operations` to run: a tenth in a short run.
    pub fn scaled(&self, operations: u64) -> u64 {
        (operations * if self.short { 10 } else { self.percent }).div_ceil(100)
    }

    /// Returns the size for a scenario that has `gigabytes` by default.
    pub fn database_bytes(&self, gigabytes: u64) -> u64 {
        self.gigabytes.map_or(gigabytes * 1_000 * self.keys, |size| (size * 1e9) as u64)
    }

    pub fn is_selected(&self, name: &str) -> bool {
        let by_name = self.scenarios.iter().any(|chosen| chosen == name);
        let by_default =
            SCENARIOS.iter().any(|scenario| scenario.name == name && scenario.stage != Stage::Size);
        by_name || (by_default && self.scenarios.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        Options::parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn short_run_has_one_round_with_a_tenth_of_the_operations() {
        let options = parse("--short put-one").unwrap();
        assert_eq!((options.rounds, options.keys, options.scaled(50)), (1, 100_000, 5));
        assert!(options.is_selected("put-one") && !options.is_selected("put-many"));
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
