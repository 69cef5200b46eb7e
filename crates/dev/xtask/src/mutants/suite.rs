//! Runs the tests of the copy through `cargo nextest`, with chosen mutants turned on.
use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::process::Command;

use super::Result;
use super::sample::Mutant;
use super::tree::Tree;
use crate::dist::tools::{cargo, output, write};

/// The other tests run in this many parts. After a failure, only its part is repeated.
pub const PARTS: usize = 8;

/// Nextest's exit code if a test has failed.
const TEST_FAILED: i32 = 100;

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

    /// Returns the first test of `stage` that fails with these mutants.
    pub fn run(&self, stage: Stage<'_>, mutants: &[&Mutant]) -> Result<Option<Test>> {
        match stage {
            Stage::Package(name) => {
                self.nextest(stage, mutants, &format!("package(={name})"), &["--test-threads=3"])
            }
            Stage::Others(part) => {
                self.nextest(stage, mutants, OTHER_TESTS, &[&format!("--partition=hash:{part}/{PARTS}")])
            }
        }
    }

    /// Returns whether `test` fails with these mutants if it runs alone.
    pub fn fails(&self, stage: Stage<'_>, mutants: &[&Mutant], test: &Test) -> Result<bool> {
        Ok(self.nextest(stage, mutants, &test.filter(), &[])?.is_some())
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

    fn nextest(
        &self,
        stage: Stage<'_>,
        mutants: &[&Mutant],
        filter: &str,
        args: &[&str],
    ) -> Result<Option<Test>> {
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
        let filter = self
            .left_out
            .iter()
            .fold(format!("({filter})"), |rest, test| format!("{rest} - {}", test.filter()));
        cargo.args(["nextest", "run", "--profile=mutants", "--filterset", &filter]).args(args);
        cargo.arg("--binaries-metadata").arg(&self.binaries).arg("--cargo-metadata").arg(&self.metadata);
        let ran = self.tree.enter(&mut cargo).output()?;
        let log = String::from_utf8_lossy(&ran.stderr);
        match (ran.status.code(), first_failure(&log)) {
            (Some(0), _) => Ok(None),
            (Some(TEST_FAILED), Some(test)) => Ok(Some(test)),
            _ => Err(format!("{cargo:?}: {}\n{log}", ran.status).into()),
        }
    }
}

/// Finds the first line like `FAIL [ 2.288s] (185/2318) BINARY TEST` in the output of nextest.
fn first_failure(log: &str) -> Option<Test> {
    log.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["FAIL" | "TIMEOUT" | "SIGABRT" | "SIGBUS" | "SIGSEGV" | "SIGKILL", .., binary, name] => {
            Some(Test { binary: binary.to_owned(), name: name.to_owned() })
        }
        _ => None,
    })
}
