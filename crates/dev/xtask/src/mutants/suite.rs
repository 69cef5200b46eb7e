//! Runs the tests of the copy through `cargo nextest`, with chosen mutants turned on.
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use super::Result;
use super::sample::Mutant;
use super::tree::Tree;
use crate::dist::tools::{cargo, output, write};

/// The other tests run in this many parts, so that the names of those that have passed fit on a command line.
pub const PARTS: usize = 8;

/// How nextest reports a failed test.
const FAILURES: [&str; 6] = ["FAIL", "TIMEOUT", "SIGABRT", "SIGBUS", "SIGSEGV", "SIGKILL"];

/// The exit code of `timeout`.
const TIMED_OUT: i32 = 124;

/// Ends a test of the core that allocates in an endless loop, before the machine runs out of memory.
const MEMORY_LIMIT: &str = "--data=4000000000";

/// The simulator has had its turn. `tidy` would object to the switches, and the tools hardly run the core.
const OTHER_TESTS: &str = "not package(/^balsa-(sim|xtask|torture|bench|benchmark)$/)";

/// Tests that run together.
#[derive(Clone, Copy)]
pub enum Stage<'a> {
    /// Those of a package of the core, or of the simulator. They start no server.
    Package(&'a str),
    /// One of [`PARTS`] parts of the others, counted from 1.
    Others(usize),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Test {
    binary: String,
    name: String,
}

impl Test {
    fn filter(&self) -> String {
        format!("(binary_id(={}) & test(={}))", self.binary, self.name)
    }
}

impl fmt::Display for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.binary, self.name)
    }
}

pub struct Suite<'a> {
    tree: &'a Tree,
    /// With these two files, nextest need not ask cargo before each run.
    binaries: PathBuf,
    metadata: PathBuf,
    /// Of tests that have passed without a mutant.
    times: BTreeMap<Test, Duration>,
    left_out: Vec<Test>,
}

impl<'a> Suite<'a> {
    pub fn build(tree: &'a Tree) -> Result<Suite<'a>> {
        let (binaries, metadata) = (tree.work.join("binaries.json"), tree.work.join("metadata.json"));
        let list = ["nextest", "list", "--workspace", "--list-type=binaries-only", "--message-format=json"];
        write(&binaries, output(tree.enter(cargo().args(list)))?)?;
        write(
            &metadata,
            output(tree.enter(cargo().args(["metadata", "--format-version=1", "--all-features"])))?,
        )?;
        Ok(Suite { tree, binaries, metadata, times: BTreeMap::new(), left_out: Vec::new() })
    }

    /// Returns the first test of `stage` that fails with these mutants. Skips those in `passed`, and adds to them.
    pub fn run(&self, stage: Stage<'_>, mutants: &[&Mutant], passed: &mut Vec<Test>) -> Result<Option<Test>> {
        let (all, argument) = match stage {
            Stage::Package(name) => (format!("package(={name})"), "--test-threads=3".to_owned()),
            Stage::Others(part) => (OTHER_TESTS.to_owned(), format!("--partition=hash:{part}/{PARTS}")),
        };
        let skipped: String =
            self.left_out.iter().chain(&*passed).map(|test| format!(" - {}", test.filter())).collect();
        let args = ["--filterset", &format!("({all}){skipped}"), &argument, "--no-tests=pass"];
        let log = self.nextest(stage, mutants, Duration::ZERO, &args)?;
        passed.extend(tests_with(&["PASS"], &log));
        Ok(tests_with(&FAILURES, &log).next())
    }

    /// Returns how long `test` takes without mutants, or `None` if it fails.
    pub fn usual_time(&mut self, stage: Stage<'_>, test: &Test) -> Result<Option<Duration>> {
        let start = Instant::now();
        if !self.times.contains_key(test) && self.failure(stage, &[], test, Duration::ZERO)?.is_none() {
            self.times.insert(test.clone(), start.elapsed());
        }
        Ok(self.times.get(test).copied())
    }

    /// Returns how `test` fails with these mutants if it runs alone, or takes longer than a `limit` above zero.
    pub fn failure(
        &self,
        stage: Stage<'_>,
        mutants: &[&Mutant],
        test: &Test,
        limit: Duration,
    ) -> Result<Option<String>> {
        let log = self.nextest(
            stage,
            mutants,
            limit,
            &["--filterset", &test.filter(), "--failure-output=immediate"],
        )?;
        let has_passed = tests_with(&["PASS"], &log).next().is_some();
        // This shows whether an assertion of the core was the first to notice.
        let place =
            log.lines().find_map(|line| Some(line.split_once("panicked at ")?.1.trim_end_matches(':')));
        Ok((!has_passed).then(|| place.map_or("without a panic".into(), |place| format!("at {place}"))))
    }

    pub fn leave_out(&mut self, test: Test) {
        self.left_out.push(test);
    }

    /// Returns the output of a run.
    fn nextest(
        &self,
        stage: Stage<'_>,
        mutants: &[&Mutant],
        limit: Duration,
        args: &[&str],
    ) -> Result<String> {
        let mut command = Command::new("timeout");
        command.args(["--foreground", &limit.as_secs().to_string()]);
        if let Stage::Package(_) = stage {
            command.args(["prlimit", MEMORY_LIMIT]);
        }
        command.env("TMPDIR", self.tree.clean_up()?);
        self.tree.turn_on(mutants)?;
        command.arg(cargo().get_program()).args(["nextest", "run", "--profile=mutants"]).args(args);
        command.arg("--binaries-metadata").arg(&self.binaries).arg("--cargo-metadata").arg(&self.metadata);
        let ran = self.tree.enter(&mut command).output()?;
        let log = String::from_utf8_lossy(&ran.stderr).into_owned();
        if matches!(ran.status.code(), Some(0 | TIMED_OUT)) || tests_with(&FAILURES, &log).next().is_some() {
            Ok(log)
        } else {
            Err(format!("nextest: {}\n{log}", ran.status).into())
        }
    }
}

/// Returns the tests with one of these results, from nextest's lines like `FAIL [ 2.288s] (185/2318) BINARY TEST`.
fn tests_with(results: &[&str], log: &str) -> impl Iterator<Item = Test> {
    log.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [result, .., binary, name] if results.contains(&result) => {
            Some(Test { binary: binary.to_owned(), name: name.to_owned() })
        }
        _ => None,
    })
}
