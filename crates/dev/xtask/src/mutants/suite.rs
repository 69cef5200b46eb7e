//! Runs the tests of the copy through `cargo nextest`, with chosen mutants turned on.
use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::process::Command;

use super::Result;
use super::sample::Mutant;
use super::tree::Tree;
use crate::dist::tools::{cargo, output, write};

/// The other tests run in this many parts, so that the names of those that have passed fit on a command line.
pub const PARTS: usize = 8;

/// How nextest reports a failed test.
const FAILURES: [&str; 6] = ["FAIL", "TIMEOUT", "SIGABRT", "SIGBUS", "SIGSEGV", "SIGKILL"];

/// Ends a test of the core that allocates in an endless loop, before the machine runs out of memory.
const MEMORY_LIMIT: &str = "ulimit -d 4000000 && exec \"$@\"";

/// The simulator has had its turn. `tidy` would object to the switches, and the tools hardly run the core.
const OTHER_TESTS: &str = "not package(/^balsa-(sim|xtask|torture|bench)$/)";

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
    /// Tests that have passed without a mutant.
    reliable: BTreeSet<Test>,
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
        Ok(Suite { tree, binaries, metadata, reliable: BTreeSet::new(), left_out: Vec::new() })
    }

    /// Returns the first test of `stage` that fails with these mutants. Skips those in `passed`, and adds to them.
    pub fn run(&self, stage: Stage<'_>, mutants: &[&Mutant], passed: &mut Vec<Test>) -> Result<Option<Test>> {
        let (all, argument) = match stage {
            Stage::Package(name) => (format!("package(={name})"), "--test-threads=3".to_owned()),
            Stage::Others(part) => (OTHER_TESTS.to_owned(), format!("--partition=hash:{part}/{PARTS}")),
        };
        let skipped: String =
            self.left_out.iter().chain(&*passed).map(|test| format!(" - {}", test.filter())).collect();
        let log =
            self.nextest(stage, mutants, &format!("({all}){skipped}"), &[&argument, "--no-tests=pass"])?;
        passed.extend(tests_with(&["PASS"], &log));
        Ok(tests_with(&FAILURES, &log).next())
    }

    /// Returns whether `test` fails with these mutants if it runs alone.
    pub fn fails(&self, stage: Stage<'_>, mutants: &[&Mutant], test: &Test) -> Result<bool> {
        let log = self.nextest(stage, mutants, &test.filter(), &[])?;
        Ok(tests_with(&FAILURES, &log).next().is_some())
    }

    /// Returns whether `test` passes without mutants.
    pub fn is_reliable(&mut self, stage: Stage<'_>, test: &Test) -> Result<bool> {
        if !self.reliable.contains(test) && !self.fails(stage, &[], test)? {
            self.reliable.insert(test.clone());
        }
        Ok(self.reliable.contains(test))
    }

    pub fn leave_out(&mut self, test: Test) {
        self.left_out.push(test);
    }

    /// Returns the output of a run.
    fn nextest(&self, stage: Stage<'_>, mutants: &[&Mutant], filter: &str, args: &[&str]) -> Result<String> {
        let mut cargo = match stage {
            Stage::Package(_) => {
                let mut shell = Command::new("sh");
                shell.args(["-c", MEMORY_LIMIT, "sh"]).arg(cargo().get_program());
                shell
            }
            Stage::Others(_) => cargo(),
        };
        cargo.env("TMPDIR", self.tree.clean_up()?);
        self.tree.turn_on(mutants)?;
        cargo.args(["nextest", "run", "--profile=mutants", "--filterset", filter]).args(args);
        cargo.arg("--binaries-metadata").arg(&self.binaries).arg("--cargo-metadata").arg(&self.metadata);
        let ran = self.tree.enter(&mut cargo).output()?;
        let log = String::from_utf8_lossy(&ran.stderr).into_owned();
        if ran.status.success() || tests_with(&FAILURES, &log).next().is_some() {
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
