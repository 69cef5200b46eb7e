//! `cargo xtask mutants --seed N`: measures how many bugs the tests notice, with a sample from `cargo-mutants`.
//!
//! Building the server for each mutant would take hours. A copy of the workspace is therefore built once, with each
//! mutant behind a switch.
mod sample;
mod suite;
mod tree;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use cli::Flags;
use cli::Kind::{List, Uint};
use cli::flag::{flag, required};
use sample::Mutant;
use suite::{PARTS, Stage, Suite, Test};
use tree::Tree;

use crate::dist::tools::{cargo, output, write};
use crate::{Result, Subcommand, Task, no_arguments};

const DETAILS: &str = "\
Plants random bugs in a copy of the core, and prints which test catches each. Ignored tests do not take part. The results
and the changes of the survivors are also written to target/mutants/seed-N.txt. Needs Linux with pkill, and
`cargo install --locked cargo-mutants cargo-nextest`.";

pub static COMMAND: Subcommand = Subcommand {
    usage: "mutants --seed N",
    about: "Measures how many random bugs the tests catch",
    details: DETAILS,
    flags: &[
        required(flag("seed", Uint, "0", "selects the sample")),
        flag("count", Uint, "60", "the size of the sample"),
        flag(
            "only",
            List,
            "",
            "draws from the mutants whose names contain such a text, such as a file or a function",
        ),
    ],
    check: no_arguments,
    run: Some(Task::Own(|flags, _| run(flags))),
    ..Subcommand::DEFAULTS
};

/// Draws a sample, tests it, and prints the results.
fn run(flags: &Flags) -> Result<()> {
    let seed = flags.uint("seed");
    let count = usize::try_from(flags.uint("count"))?;

    for tool in ["mutants", "nextest"] {
        output(cargo().args([tool, "--version"]))
            .map_err(|_| format!("cargo-{tool} is missing; run `cargo install --locked cargo-{tool}`"))?;
    }

    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").canonicalize()?;
    let work = source.join("target/mutants");
    let tree = Tree::copy(&source, &work)?;

    eprintln!("== drawing mutants that compile");
    let mut mutants = sample::draw(&source, seed, &flags.list("only"))?;
    // About a quarter does not compile.
    mutants.truncate(2 * count);
    tree.retain_compiling(&mut mutants)?;
    mutants.truncate(count);
    tree.plant(&mutants)?;

    eprintln!("== building the tests with {} mutants", mutants.len());
    let mut trial = Trial { suite: Suite::build(&tree)?, report: String::new() };
    let survivors = trial.run(&mutants)?;

    for mutant in &survivors {
        trial.record(&format!("survived  {}", mutant.name));
    }
    let caught = mutants.len() - survivors.len();
    trial.record(&format!("seed {seed}: {caught} caught, {} survived", survivors.len()));
    let diffs: Vec<&str> = survivors.iter().map(|mutant| mutant.diff.as_str()).collect();
    write(work.join(format!("seed-{seed}.txt")), format!("{}\n{}", trial.report, diffs.join("\n")))
}

/// Gives the mutants to more and more tests.
struct Trial<'a> {
    suite: Suite<'a>,
    report: String,
}

impl Trial<'_> {
    /// Returns the mutants that no test catches.
    fn run<'m>(&mut self, mutants: &'m [Mutant]) -> Result<Vec<&'m Mutant>> {
        eprintln!("== the tests of each mutant's crate, and the simulator");
        let mut waiting = Vec::new();
        for mutant in mutants {
            let survivor = self.survivors(Stage::Package(&mutant.package), vec![mutant])?;
            waiting.extend(self.survivors(Stage::Package("balsa-sim"), survivor)?);
        }

        // The other tests take long, so they get many mutants at once. A function can only run one of its mutants.
        let mut survivors = Vec::new();
        while !waiting.is_empty() {
            let mut functions = BTreeSet::new();
            let mut round: Vec<&Mutant> = waiting
                .extract_if(.., |mutant| functions.insert((&mutant.file, mutant.body_offset)))
                .collect();
            for part in 1..=PARTS {
                eprintln!("== the other tests, part {part} of {PARTS}, with {} mutants", round.len());
                round = self.survivors(Stage::Others(part), round)?;
            }
            survivors.extend(round);
        }
        Ok(survivors)
    }

    /// Runs `stage` with all `mutants` at once, and returns those that make no test fail.
    fn survivors<'m>(&mut self, stage: Stage<'_>, mut mutants: Vec<&'m Mutant>) -> Result<Vec<&'m Mutant>> {
        let mut passed = Vec::new();
        while !mutants.is_empty()
            && let Some(test) = self.suite.run(stage, &mutants, &mut passed)?
        {
            if let Some((at, how)) = self.culprit(stage, &mutants, &test)? {
                let caught = mutants.remove(at);
                self.record(&format!("caught    {}\n            by {test}, {how}", caught.name));
            } else {
                self.record(&format!("left out  {test}, whose failure no single mutant explains"));
                self.suite.leave_out(test);
            }
        }
        Ok(mutants)
    }

    /// Returns the position of a mutant with which `test` fails again, and how, provided that it passes without mutants.
    fn culprit(
        &mut self,
        stage: Stage<'_>,
        mutants: &[&Mutant],
        test: &Test,
    ) -> Result<Option<(usize, String)>> {
        let Some(usual) = self.suite.usual_time(stage, test)? else { return Ok(None) };
        // Many tests fail only after they have waited for minutes.
        let failure = |mutants: &[&Mutant]| {
            self.suite.failure(stage, mutants, test, 3 * usual + Duration::from_secs(5))
        };
        let at = bisect(mutants, |half| Ok(failure(half)?.is_some()))?;
        Ok(failure(&mutants[at..=at])?.map(|how| (at, how)))
    }

    fn record(&mut self, line: &str) {
        println!("{line}");
        self.report += &format!("{line}\n");
    }
}

/// Returns the position of a suspect that `fails` on its own, provided that there is one.
fn bisect<T>(suspects: &[T], mut fails: impl FnMut(&[T]) -> Result<bool>) -> Result<usize> {
    let mut start = 0;
    let mut end = suspects.len();
    while end - start > 1 {
        let middle = start.midpoint(end);
        if fails(&suspects[start..middle])? {
            end = middle;
        } else {
            start = middle;
        }
    }
    Ok(start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bisection_finds_the_culprit_at_each_position() {
        let suspects = [0, 1, 2, 3, 4, 5, 6];
        for culprit in suspects {
            assert_eq!(bisect(&suspects, |half| Ok(half.contains(&culprit))).unwrap(), culprit);
        }
    }
}
