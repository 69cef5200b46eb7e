//! Runs real products on this build, the last release and Go etcd, and compares how they fare (docs/testing.md).
//!
//! For each of the `events`, a `trial` of each server runs the scripts in `products/`. `judge` compares the outcomes.
mod events;
mod judge;
mod trial;

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{self, Child, Stdio};

use cli::Flags;
use cli::Kind::{List, Uint};
use cli::flag::flag;
use cluster::reference::Release;
use parking_lot::Mutex;

use self::events::{EVENTS, Event};
use self::judge::{Outcome, Run, SERVERS, Verdict};
use crate::options::{self, Options, Requirements};
use crate::{Command, Mode, Result, sandbox};

const INSTALLER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../.ci/products");

#[derive(Clone, Copy)]
pub struct Product {
    /// Also the directory in which [`INSTALLER`] puts the product.
    pub name: &'static str,
    script: &'static str,
}

const PRODUCTS: [Product; 4] = [
    Product { name: "milvus", script: "run_milvus.py" },
    Product { name: "vault", script: "run_vault.py" },
    Product { name: "patroni-4.0.5", script: "run_patroni.py" },
    Product { name: "patroni", script: "run_patroni.py" },
];

pub static COMMAND: Command = Command {
    usage: "products",
    about: "Compares real products on this build, the last release and Go etcd 3.7",
    flags: &[
        flag("product", List, "", "only these products"),
        flag("events", List, "", "only these events"),
        flag("jobs", Uint, "2", "events that run side by side"),
    ],
    run: Some(Mode { run, print_names }),
    ..Command::DEFAULTS
};

fn print_names() {
    println!("\nProducts:\n  {}\n\nEvents:", PRODUCTS.map(|product| product.name).join(", "));
    for event in &EVENTS {
        println!("  {:15}{}", event.name, event.text);
    }
}

/// Prints the table, and returns whether all cells were measured and have passed.
fn run(flags: &Flags) -> Result<bool> {
    let products = options::select(&PRODUCTS, &flags.list("product"), |product| product.name)?;
    let events = options::select(&EVENTS, &flags.list("events"), |event| event.name)?;
    let jobs = options::count(flags, "jobs")?;
    let options = &Options::new(flags, Vec::new(), Requirements::DEFAULT)?;
    if sandbox::is_inside() {
        return trial::run(options, events[0], &products).map(|()| true);
    }
    sandbox::check_requirements()?;
    let find = |release: Release| release.find().map_err(|reason| format!("the comparison {reason}"));
    let programs = [options.programs[0].path.clone(), find(Release::Balsa)?.etcd, find(Release::Go(7))?.etcd];
    if !process::Command::new("bash").arg(INSTALLER).arg(packages_dir()?).status()?.success() {
        return Err("the products could not be installed; see the message above".into());
    }
    let comparison = Comparison { programs, out: options.create_out_dir()?, start_lock: Mutex::new(()) };
    eprintln!("results are in {}", comparison.out.display());

    let mut cells = Vec::new();
    for &event in &events {
        cells.extend(products.iter().map(|&product| Cell { event, product, runs: Vec::new() }));
    }
    let queue = Mutex::new(cells.chunks_mut(products.len()));
    std::thread::scope(|scope| {
        for _ in 0..jobs.min(events.len()) {
            scope.spawn(|| {
                std::iter::from_fn(|| queue.lock().next()).for_each(|cells| comparison.decide(cells))
            });
        }
    });

    let mut table =
        format!("| event | product | {} | verdict |\n|---|---|---|---|---|---|\n", SERVERS.join(" | "));
    table.extend(cells.iter().map(Cell::row));
    print!("{table}");
    std::fs::write(comparison.out.join("report.md"), table)?;
    Ok(cells.iter().all(|cell| judge::verdict(&cell.runs) == Verdict::Passed))
}

fn packages_dir() -> Result<PathBuf> {
    let this = std::env::current_exe()?;
    Ok(this.ancestors().nth(2).ok_or("this program is not in a target directory")?.join("products"))
}

struct Cell {
    event: Event,
    product: Product,
    runs: Vec<Run>,
}

impl Cell {
    fn row(&self) -> String {
        let column =
            |server: usize| Vec::from_iter(self.runs.iter().map(|run| run[server].to_string())).join("; ");
        let columns = Vec::from_iter((0..SERVERS.len()).map(column)).join(" | ");
        let verdict = match judge::verdict(&self.runs) {
            Verdict::Passed => "ok".into(),
            Verdict::WorseThan(server) => format!("WORSE than {server}"),
            Verdict::Undecided => "NOT MEASURED".into(),
        };
        format!("| {} | {} | {columns} | {verdict} |\n", self.event.name, self.product.name)
    }
}

struct Comparison {
    /// In the order of [`SERVERS`].
    programs: [PathBuf; 3],
    out: PathBuf,
    /// The start of the products takes the most CPU time, so only one event starts them at a time.
    start_lock: Mutex<()>,
}

impl Comparison {
    /// Runs the cells of one event until each has a verdict, or a trial fails.
    fn decide(&self, cells: &mut [Cell]) {
        let mut undecided = Vec::from_iter(cells);
        while let Some(first) = undecided.first() {
            let event = first.event.name;
            let number = first.runs.len() + 1;
            let products = Vec::from_iter(undecided.iter().map(|cell| cell.product.name));
            let runs = match self.run_trials(event, &products, number) {
                Ok(runs) => runs,
                Err(error) => return eprintln!("{error}"),
            };
            for (cell, run) in undecided.iter_mut().zip(runs) {
                let outcomes = run.map(|outcome| outcome.to_string()).join(" | ");
                eprintln!("{event}, {}, run {number}: {outcomes}", cell.product.name);
                cell.runs.push(run);
            }
            undecided.retain(|cell| judge::verdict(&cell.runs) == Verdict::Undecided);
        }
    }

    /// Runs all servers at the same time, so that they meet the same load. Returns a run for each product.
    fn run_trials(&self, event: &str, products: &[&str], number: usize) -> Result<Vec<Run>> {
        let starting = self.start_lock.lock();
        let mut trials = Vec::new();
        for (server, program) in SERVERS.iter().zip(&self.programs) {
            let dir = self.out.join(format!("{event}/{number}/{}", server.to_lowercase().replace(' ', "-")));
            std::fs::create_dir_all(&dir)?;
            let mut command = sandbox::command()?;
            command.args(["products", "--events", event, "--product", &products.join(",")]);
            command.arg("--etcd").arg(program).arg("--out").arg(&dir);
            trials.push((
                command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?,
                dir,
            ));
        }
        for output in trials.iter_mut().filter_map(|(child, _)| child.stdout.take()) {
            // A trial that fails prints no line, and its error is read below.
            BufReader::new(output).read_line(&mut String::new())?;
        }
        trials.iter_mut().for_each(|(child, _)| child.stdin = None);
        drop(starting);

        // All trials must end, also after an error, so that none disturbs the next event.
        let results = Vec::from_iter(trials.into_iter().map(|(child, dir)| await_trial(child, &dir)));
        let outcomes = results.into_iter().collect::<Result<Vec<_>>>()?;
        Ok((0..products.len())
            .map(|product| std::array::from_fn(|server| outcomes[server][product]))
            .collect())
    }
}

fn await_trial(child: Child, dir: &Path) -> Result<Vec<Outcome>> {
    let output = child.wait_with_output()?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{}: {} ({})", dir.display(), error.trim(), output.status).into());
    }
    Ok(serde_json::from_slice(&std::fs::read(dir.join(trial::OUTCOMES_FILE))?)?)
}
