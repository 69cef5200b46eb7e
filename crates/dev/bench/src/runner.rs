//! The program `balsa-bench`: starts the servers, runs the scenarios on them and prints the results.
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use benchmark::load::Failures;
use benchmark::paired;
use benchmark::report::{FLOOR, Figure, Report, Sample, format_number};
use benchmark::run_info::RunInfo;

use crate::calm::await_calm_disk;
use crate::member::Program;
use crate::options::{self, Mode, Options, Table};
use crate::scenario::{Env, SCENARIOS, STAGES, Scenario};
use crate::{
    Result, calls, certificates, floor, instructions, plot, profile, reference, results, scenario, update,
};

/// The position of Balsa among the servers of a report.
const BALSA: usize = 0;

/// Runs the program with its command line.
pub fn main() -> ExitCode {
    let args = Vec::from_iter(std::env::args_os().skip(1).map(|arg| arg.into_encoded_bytes().into()));
    match Options::parse(&args).and_then(|options| run(&options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<()> {
    match &options.mode {
        Mode::Help => {
            print!("{}", options::help_page());
            Ok(())
        }
        Mode::List => {
            for scenario in SCENARIOS {
                println!("{:18} {}", scenario.name, scenario.description);
            }
            Ok(())
        }
        Mode::Show(file) => {
            let json: serde_json::Value = serde_json::from_slice(&std::fs::read(file)?)?;
            show(options, &Report::read(&json)?)
        }
        Mode::Compare => with_certificates(|| compare(options)),
        Mode::Profile(scenario) => with_certificates(|| profile(options, scenario)),
        Mode::CountCalls(action) => with_certificates(|| calls::run(options, *action)),
        Mode::CountUpdate(action) => with_certificates(|| update::run(options, *action)),
        Mode::CountInstructions(action) => instructions::run(options, *action),
        Mode::LibraryPath { name, times } => instructions::run_library_path(name, *times),
    }
}

/// Creates the certificates for members and clients, and deletes them after `work`.
fn with_certificates(work: impl FnOnce() -> Result<()>) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("balsa-bench-tls-").tempdir()?;
    certificates::prepare(dir.path())?;
    work()
}

/// Runs the selected scenarios on the servers, and prints the results.
fn compare(options: &Options) -> Result<()> {
    let mut servers = vec![("Balsa", options.servers.balsa()?)];
    if let Some(other) = &options.servers.other {
        servers.push((other.name.as_str(), other.binary()?));
    }

    let mut report = Report { info: RunInfo::now(&options.dir), ..Report::default() };
    let mut binaries = Vec::new();
    for (name, binary) in servers {
        report.servers.push(format!("{name} {}", reference::version(&binary)?));
        binaries.push(binary);
    }
    // A file that cannot be written should not cost a measurement.
    save(options, &report)?;

    let mut run = Run { options, binaries, report, failures: Failures::default() };
    run.measure();

    let Run { report, failures, .. } = run;
    show(options, &report)?;
    match failures.first {
        None => Ok(()),
        Some(first) => {
            Err(format!("{} calls or scenarios failed; the first: {first}", failures.count).into())
        }
    }
}

/// Prints a report, and writes the files requested by the options.
fn show(options: &Options, report: &Report) -> Result<()> {
    let table = match options.output.table {
        Table::Text => report.table(),
        Table::Markdown => report.markdown(),
        Table::Results => results::excerpt(report).markdown(),
    };
    print!("{}\n\n{table}", report.info);

    save(options, report)?;
    if let Some(dir) = &options.output.plots {
        plot::write(report, dir)?;
    }
    Ok(())
}

/// Writes the file of `--json`.
fn save(options: &Options, report: &Report) -> Result<()> {
    let Some(file) = &options.output.json else { return Ok(()) };
    Ok(std::fs::write(file, format!("{:#}\n", report.json()))
        .map_err(|e| format!("{}: {e}", file.display()))?)
}

/// Runs one scenario on Balsa and prints a CPU profile.
fn profile(options: &Options, name: &str) -> Result<()> {
    let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name).ok_or("no such scenario")?;
    let binary = options.servers.balsa()?;
    let dir = tempfile::Builder::new().prefix("balsa-bench-").tempdir_in(&options.dir)?;
    let program = program(&binary, &options.servers.balsa_flags, dir.path());
    let mut env = Env::start(options, program, dir.path(), scenario.stage)?;

    let recording = profile::Recording::start(&env.pids())?;
    let figures = (scenario.run)(&mut env)?;
    let profile = recording.stop()?;

    let cpu = figures
        .iter()
        .find(|figure| figure.name == scenario::CPU_MICROS)
        .ok_or("the scenario does not report the CPU per operation")?;
    println!("{}\n\n{}, {} µs:\n", RunInfo::now(&options.dir), cpu.name, format_number(cpu.value));
    println!("{}", profile.markdown(cpu.value));
    env.stop()
}

fn program(binary: &Path, flags: &[String], dir: &Path) -> Program {
    let user_flags = flags.iter().map(|flag| flag.replace("{dir}", &dir.to_string_lossy())).collect();
    Program { binary: binary.to_owned(), user_flags, ..Program::default() }
}

/// A run in progress. It records failures, and continues after them.
struct Run<'a> {
    options: &'a Options,
    binaries: Vec<PathBuf>,
    report: Report,
    failures: Failures,
}

impl Run<'_> {
    /// Runs the scenarios of each stage on the servers alternately, so that other load on the machine affects both.
    fn measure(&mut self) {
        for stage in STAGES {
            let of_stage = SCENARIOS.iter().filter(|scenario| scenario.stage == *stage);
            let chosen: Vec<(&Scenario, Options)> = of_stage
                .filter(|scenario| self.options.is_selected(scenario.name))
                .map(|scenario| (scenario, self.options.for_scenario(scenario.name)))
                .collect();
            for batch in chosen.chunk_by(|_, _| stage.is_shared()) {
                for round in 0..stage.rounds(self.options.scale.rounds) {
                    self.measure_round(batch, round);
                }
            }
        }
    }

    fn measure_round(&mut self, batch: &[(&Scenario, Options)], round: usize) {
        for server in paired::order(round, self.binaries.len()) {
            if let Err(error) = self.measure_server(batch, server, round) {
                self.record(batch[0].0.name, server, round, Err(error));
            }
        }

        if self.options.has_floors {
            self.measure_floors(batch, round);
        }
    }

    fn measure_floors(&mut self, batch: &[(&Scenario, Options)], round: usize) {
        for (scenario, options) in batch {
            let mut samples = self.report.samples.iter();
            let sample = samples.find(|sample| {
                sample.scenario == scenario.name && sample.server == BALSA && sample.round == round
            });
            let of_balsa = sample.map(|sample| sample.figures.clone()).unwrap_or_default();
            if let Some(result) = floor::measure(scenario.name, options, &of_balsa) {
                self.record(scenario.name, FLOOR, round, result);
            }
        }
    }

    /// Runs scenarios of one stage on a new server or cluster, and on another new one after a scenario has failed.
    fn measure_server(&mut self, batch: &[(&Scenario, Options)], server: usize, round: usize) -> Result<()> {
        let Some((first, options)) = batch.first() else { return Ok(()) };
        await_calm_disk(options)?;

        let dir = tempfile::Builder::new().prefix("balsa-bench-").tempdir_in(&options.dir)?;
        let flags = if server == BALSA { &options.servers.balsa_flags[..] } else { &[] };
        let program = program(&self.binaries[server], flags, dir.path());
        let mut env = Env::start(options, program, dir.path(), first.stage)?;

        for (nth, (scenario, options)) in batch.iter().enumerate() {
            env.options = options;
            let result = (scenario.run)(&mut env);
            let has_failed = result.is_err();
            self.record(scenario.name, server, round, result);

            if let Some(first) = &env.failures.first {
                eprintln!("{}: {} calls failed; the first: {first}", scenario.name, env.failures.count);
            }
            self.failures.merge(std::mem::take(&mut env.failures));

            if has_failed {
                drop((env, dir));
                return self.measure_server(&batch[nth + 1..], server, round);
            }
        }

        // Go etcd may wait for seconds to hand over the leadership, and nothing is measured any more.
        if server == BALSA { env.stop() } else { Ok(()) }
    }

    fn record(&mut self, scenario: &'static str, server: usize, round: usize, result: Result<Vec<Figure>>) {
        let name = self.report.servers.get(server).map_or("floor", String::as_str);
        let label = format!("round {} {name} {scenario}", round + 1);

        let saved = result.and_then(|figures| {
            if let Some(figure) = figures.first() {
                eprintln!("{label}: {}: {}", figure.name, format_number(figure.value));
            }
            self.report.samples.push(Sample { scenario, server, round, figures });
            save(self.options, &self.report)
        });
        if let Err(error) = saved {
            eprintln!("{label} failed: {error}");
            self.failures.add(format!("{label}: {error}"));
        }
    }
}
