//! Runs the same faults on the tested server and on Go etcd, and compares what clients observe (docs/testing.md).
//!
//! For each cell of the `grid`, a `trial` of each server follows the `schedule` while the program in `goclient/`
//! records events. `measure` reduces the events to figures, `judge` compares those, and `map` prints the verdicts.
mod aftermath;
mod grid;
mod judge;
mod map;
mod measure;
mod schedule;
mod trial;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{self, Child, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;

use cli::Flags;
use cli::Kind::{List, Text, Uint};
use cli::flag::flag;
use cluster::Lived;
use cluster::lived::Trait;
use cluster::reference::Reference;
use grid::Cell;
use judge::{Outcome, Run, Verdict};
use measure::Figures;
use parking_lot::Mutex;

use crate::options::{self, LIVED, MEMBER_FLAGS, Options, Requirements, SEED};
use crate::program::Program;
use crate::{Command, Mode, Result, sandbox};

const REQUIREMENTS: Requirements = Requirements {
    sizes: &[schedule::MEMBERS],
    excluded: &[(Trait::Supervised, "would hide an exit")],
    ..Requirements::DEFAULT
};

pub static COMMAND: Command = Command {
    usage: "sweep",
    about: "Runs a sample of a grid of faults beside Go etcd, and prints a map",
    flags: &[
        flag("other", Text, "", "path of the server to compare with (default: ETCD_GO)"),
        flag("cells", Uint, "200", "size of the sample"),
        flag("cell", List, "", "only the cells with these names"),
        flag("jobs", Uint, "5", "cells that run side by side"),
        flag("runs", Uint, "4", "runs in which a figure must differ to count, for better or worse"),
        SEED,
        LIVED,
        MEMBER_FLAGS,
    ],
    run: Some(Mode { run, print_names }),
    ..Command::DEFAULTS
};

struct Settings {
    /// Never empty.
    cells: Vec<Cell>,
    jobs: usize,
    runs_max: usize,
    keeps_all_logs: bool,
}

impl Settings {
    fn new(flags: &Flags, seed: u64) -> Result<Settings> {
        let names = flags.list("cell");
        let mut cells =
            if names.is_empty() { grid::sample(seed, options::count(flags, "cells")?) } else { Vec::new() };
        for name in &names {
            let cell = grid::find(name).ok_or_else(|| format!("unknown cell {name:?}; see --help"))?;
            if !cells.contains(&cell) {
                cells.push(cell);
            }
        }

        // Long cells go first, so that the sweep does not wait for one at its end.
        cells.sort_by_key(|cell| std::cmp::Reverse(cell.duration_ms()));
        Ok(Settings {
            cells,
            jobs: options::count(flags, "jobs")?,
            runs_max: options::count(flags, "runs")?,
            keeps_all_logs: !names.is_empty(),
        })
    }
}

fn print_names() {
    println!("\nCells are named FAULT-STRENGTH-TARGET-SITUATION, as in sync-1200ms-all-kill:");
    for &impairment in grid::Impairment::ALL {
        let (steps, unit) = impairment.steps();
        let strengths = steps.map(|step| format!("{step}{unit}")).join(", ");
        let targets = Vec::from_iter(impairment.targets().map(grid::Target::name)).join(", ");
        println!("  {:13}{strengths}; on {targets}", impairment.name());
    }
    let situations = Vec::from_iter(grid::Situation::ALL.iter().map(|situation| situation.name()));
    println!("  situations:  {}", situations.join(", "));
}

struct Sweep<'a> {
    options: &'a Options,
    settings: &'a Settings,
    reference: &'a Program,
    client: PathBuf,
    out: PathBuf,
    /// Giving a cluster its history takes the most CPU time, so only one cell does that at a time.
    start_lock: Mutex<()>,
}

/// Prints the map, and returns whether all cells pass. Fails if no cell has failed, but one could not run.
fn run(flags: &Flags) -> Result<bool> {
    let other = match flags.text("other") {
        "" => &Reference::from_env().ok_or("the sweep needs Go etcd; name it with --other or ETCD_GO")?.etcd,
        path => Path::new(path),
    };
    let options = &Options::new(flags, vec![options::identify(other, "other")?], REQUIREMENTS)?;
    let settings = &Settings::new(flags, options.seed)?;
    let reference = &options.programs[1];

    if sandbox::is_inside() {
        return trial::run(options, settings.cells[0], reference).map(|()| true);
    }

    sandbox::check_requirements()?;
    let client = build_client()?;
    let out = options.create_out_dir()?;
    eprintln!("seed {}; results are in {}", options.seed, out.display());
    options.report_omitted_traits();

    let sweep = Sweep { options, settings, reference, client, out, start_lock: Mutex::new(()) };
    let (verdicts, faults) = sweep.run_cells()?;

    print!("{}", map::draw(&verdicts));
    eprintln!("\ndetails: {}", sweep.out.join("report.md").display());

    let not_run = verdicts.iter().filter(|(_, verdict)| **verdict == Verdict::NotRun);
    let not_run = Vec::from_iter(not_run.map(|(cell, _)| cell.to_string()));
    let cluster = match &options.lived {
        Some(lived) => format!("--lived={lived}"),
        None => format!("--seed={}", options.seed),
    };
    for (label, names) in [("faults", &faults), ("could not run", &not_run)] {
        if !names.is_empty() {
            eprintln!("{label}; repeat them with sweep {cluster} --cell={}", names.join(","));
        }
    }

    if faults.is_empty() && !not_run.is_empty() {
        return Err("some cells could not run".into());
    }
    Ok(faults.is_empty())
}

/// Builds the program in `goclient/` beside this one, unless it is up to date.
fn build_client() -> Result<PathBuf> {
    let program = std::env::current_exe()?.with_file_name("torture-goclient");
    let mut go = process::Command::new("go");
    go.args(["build", "-C", concat!(env!("CARGO_MANIFEST_DIR"), "/goclient"), "-buildvcs=false", "-o"]);
    match go.arg(&program).env("CGO_ENABLED", "0").status() {
        Ok(status) if status.success() => Ok(program),
        Ok(_) => Err("the Go client could not be built; see the message above".into()),
        Err(error) => Err(format!("go: {error}; the sweep needs Go 1.27 or later").into()),
    }
}

impl Sweep<'_> {
    /// Runs all cells, and also returns the names of those that fail. The report is written after each, so that an
    /// interrupted sweep leaves its results.
    fn run_cells(&self) -> Result<(BTreeMap<Cell, Verdict>, Vec<String>)> {
        let cells = &self.settings.cells;
        let next = &AtomicUsize::new(0);
        std::thread::scope(|scope| {
            let (sender, results) = channel();
            for sender in std::iter::repeat_n(sender, self.settings.jobs.min(cells.len())) {
                let queue = std::iter::from_fn(move || cells.get(next.fetch_add(1, Ordering::Relaxed)));
                scope.spawn(move || {
                    queue.map(|cell| self.run_cell(*cell)).all(|result| sender.send(result).is_ok())
                });
            }

            let mut verdicts = BTreeMap::new();
            let mut faults = Vec::new();
            let mut details = String::new();
            for (outcome, verdict) in results {
                verdicts.insert(outcome.cell, verdict);
                if outcome.fails(verdict) {
                    faults.push(outcome.cell.to_string());
                }

                let Outcome { cell, lived, .. } = &outcome;
                let kernel = if cell.has_old_kernel() { "; old kernel" } else { "" };
                eprintln!(
                    "{}/{} {cell} ({lived}{kernel}): {}",
                    verdicts.len(),
                    cells.len(),
                    map::name(verdict)
                );

                let dir = self.out.join(outcome.cell.to_string());
                std::fs::write(dir.join("figures.md"), map::all_figures(&outcome))?;
                if verdict != Verdict::Equal || outcome.fails(verdict) || !outcome.errors.is_empty() {
                    details += &map::details(&outcome, verdict);
                } else if !self.settings.keeps_all_logs {
                    std::fs::remove_dir_all(dir.join("1"))?;
                }

                let report = format!(
                    "{}{}\nCells that fail: {faults:?}\n{details}",
                    self.heading(),
                    map::draw(&verdicts)
                );
                std::fs::write(self.out.join("report.md"), report)?;
            }
            Ok((verdicts, faults))
        })
    }

    fn heading(&self) -> String {
        let tested = self.options.programs[0].path.display();
        let reference = self.reference.path.display();
        let count = self.settings.cells.len();
        let seed = self.options.seed;
        format!("# Sweep of {count} cells, seed {seed}\n\nTested: {tested}. Reference: {reference}.\n\n")
    }

    fn run_cell(&self, cell: Cell) -> (Outcome, Verdict) {
        let mut outcome = Outcome::new(cell, self.options.lived_for(cell.seed(self.options.seed)));
        loop {
            let number = outcome.runs.len() + outcome.errors.len() + 1;
            match self.run_both(cell, &outcome.lived, number) {
                Ok(run) => outcome.runs.push(run),
                Err(error) => {
                    eprintln!("{error}");
                    outcome.errors.push(error.to_string());
                }
            }

            if let Some(verdict) = outcome.verdict(self.settings.runs_max) {
                return (outcome, verdict);
            }
        }
    }

    /// Runs both servers at the same time, so that they meet the same load of the machine.
    fn run_both(&self, cell: Cell, lived: &Lived, number: usize) -> Result<Run> {
        let dir = self.out.join(format!("{cell}/{number}"));
        let mut sides =
            [(dir.join("tested"), &self.options.programs[0]), (dir.join("reference"), self.reference)];
        // The servers take turns at starting first.
        let turn = number % 2;
        sides.rotate_left(turn);

        let starting = self.start_lock.lock();
        let mut trials = sides.map(|(dir, program)| (self.spawn_trial(cell, lived, program, &dir), dir));
        for child in trials.iter_mut().filter_map(|(child, _)| child.as_mut().ok()) {
            // A trial that fails prints no line, and its error is read below.
            let _ = child.stdout.take().map(|output| BufReader::new(output).read_line(&mut String::new()));
        }
        // The end of its input lets a trial go on.
        for child in trials.iter_mut().filter_map(|(child, _)| child.as_mut().ok()) {
            child.stdin = None;
        }
        drop(starting);

        trials.rotate_right(turn);
        let [tested, reference] = trials.map(|(child, dir)| {
            child
                .and_then(|child| await_trial(child, cell, &dir))
                .map_err(|e| format!("{}: {e}", dir.display()))
        });
        Ok(Run { tested: tested?, reference: reference? })
    }

    fn spawn_trial(&self, cell: Cell, lived: &Lived, program: &Program, dir: &Path) -> Result<Child> {
        std::fs::create_dir_all(dir)?;
        let mut command = sandbox::command()?;
        command
            .arg("sweep")
            .arg(format!("--cell={cell}"))
            .arg(format!("--flags={}", self.options.member_flags.join(",")));
        command
            .arg(format!("--lived={lived}"))
            .arg("--etcd")
            .arg(&program.path)
            .arg("--other")
            .arg(&self.reference.path)
            .arg("--out")
            .arg(dir);
        command.env(trial::CLIENT_VARIABLE, &self.client);
        Ok(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }
}

fn await_trial(child: Child, cell: Cell, dir: &Path) -> Result<Figures> {
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(format!("{} ({})", String::from_utf8_lossy(&output.stderr).trim(), output.status).into());
    }
    Figures::parse(&std::fs::read_to_string(dir.join(trial::EVENTS_FILE))?, cell)
}
