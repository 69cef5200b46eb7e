//! The program `balsa-bench`: starts the servers, runs the scenarios on them and prints the results.
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::load::Failures;
use crate::member::Program;
use crate::options::{Options, USAGE};
use crate::report::{Report, Sample, format_number};
use crate::run_info::RunInfo;
use crate::scenario::{Env, SCENARIOS, STAGES, Scenario, Stage};
use crate::{Result, certificates, instructions, paired, plot, profile, reference, report, scenario};

/// Runs the program with its command line.
pub fn main() -> ExitCode {
    match Options::parse(std::env::args().skip(1)).and_then(|options| run(&options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<()> {
    if options.help {
        println!("{USAGE}");
        return Ok(());
    }
    if let Some(path) = &options.path {
        return instructions::run_library_path(path, options.times);
    }
    if options.instructions {
        return instructions::run(options.balsa.clone(), options.bless);
    }
    if options.list {
        for scenario in SCENARIOS {
            println!("{:18} {}", scenario.name, scenario.description);
        }
        return Ok(());
    }

    let tls_dir = tempfile::Builder::new().prefix("balsa-bench-tls-").tempdir()?;
    certificates::prepare(tls_dir.path())?;
    if let Some(scenario) = &options.profile {
        return profile(options, scenario);
    }
    if let Some(file) = &options.from {
        return show(options, &Report::read(&serde_json::from_slice(&std::fs::read(file)?)?)?);
    }

    let binaries = binaries(options)?;
    let mut report = Report { info: RunInfo::now(&options.dir), ..Report::default() };
    for (nth, binary) in binaries.iter().enumerate() {
        let name = if nth == 0 { "Balsa" } else { &options.name };
        report.servers.push(format!("{name} {}", reference::version(binary)?));
    }
    let mut failures = Failures::default();
    let measured = measure(options, &binaries, &mut report, &mut failures);
    show(options, &report)?;
    measured?;
    match failures.first {
        None => Ok(()),
        Some(first) => Err(format!("{} calls failed; the first: {first}", failures.count).into()),
    }
}

/// Prints a report, and writes the files requested by the options.
fn show(options: &Options, report: &Report) -> Result<()> {
    println!("{}\n", report.info);
    print!("{}", if options.markdown { report.markdown() } else { report.table() });
    if let Some(file) = &options.json {
        std::fs::write(file, format!("{:#}\n", report.json()))?;
    }
    options.plots.as_deref().map_or(Ok(()), |dir| plot::write(report, dir))
}

/// Runs one scenario on Balsa and prints a CPU profile.
fn profile(options: &Options, name: &str) -> Result<()> {
    let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name).ok_or("no such scenario")?;
    let binary = options.balsa.clone().map_or_else(reference::balsa, Ok)?;
    let dir = tempfile::Builder::new().prefix("balsa-bench-").tempdir_in(&options.dir)?;
    let program = program(&binary, &options.flags, dir.path());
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

/// Returns the binaries to measure, Balsa first.
fn binaries(options: &Options) -> Result<Vec<PathBuf>> {
    let mut binaries = vec![options.balsa.clone().map_or_else(reference::balsa, Ok)?];
    if !options.alone {
        binaries.push(options.other.clone().map_or_else(reference::other, Ok)?);
    }
    Ok(binaries)
}

/// Runs the scenarios of each stage on the servers alternately, so that other load on the machine affects both.
fn measure(
    options: &Options,
    binaries: &[PathBuf],
    report: &mut Report,
    failures: &mut Failures,
) -> Result<()> {
    for stage in STAGES {
        let of_stage = SCENARIOS.iter().filter(|scenario| scenario.stage == *stage);
        let chosen: Vec<&Scenario> = of_stage.filter(|scenario| options.is_selected(scenario.name)).collect();
        let batches = chosen.chunk_by(|_, _| stage.is_shared());
        let rounds = 0..stage.rounds(options.rounds);
        for (batch, round) in batches.flat_map(|batch| rounds.clone().map(move |round| (batch, round))) {
            for server in paired::order(round, binaries.len()) {
                let flags = if server == 0 { &options.flags[..] } else { &[] };
                run_stage(
                    options,
                    &binaries[server],
                    flags,
                    *stage,
                    batch,
                    failures,
                    |scenario, figures| {
                        if let Some(figure) = figures.first() {
                            let name = &report.servers[server];
                            let (figure, value) = (figure.name, format_number(figure.value));
                            eprintln!("round {} {name} {scenario}: {figure}: {value}", round + 1);
                        }
                        report.samples.push(Sample { scenario, server, round, figures });
                    },
                )?;
            }
        }
    }
    Ok(())
}

fn program(binary: &Path, flags: &[String], dir: &Path) -> Program {
    let user_flags = flags.iter().map(|flag| flag.replace("{dir}", &dir.to_string_lossy())).collect();
    Program { binary: binary.to_owned(), user_flags, ..Program::default() }
}

/// Runs the scenarios of a stage on a new server or cluster.
fn run_stage(
    options: &Options,
    binary: &Path,
    flags: &[String],
    stage: Stage,
    scenarios: &[&Scenario],
    failures: &mut Failures,
    mut on_figures: impl FnMut(&'static str, Vec<report::Figure>),
) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("balsa-bench-").tempdir_in(&options.dir)?;
    let program = program(binary, flags, dir.path());
    let mut env = Env::start(options, program, dir.path(), stage)?;
    for scenario in scenarios {
        let figures = (scenario.run)(&mut env).map_err(|e| format!("{}: {e}", scenario.name))?;
        on_figures(scenario.name, figures);
        if let Some(first) = &env.failures.first {
            eprintln!("{}: {} calls failed; the first: {first}", scenario.name, env.failures.count);
        }
        failures.merge(std::mem::take(&mut env.failures));
    }
    env.stop()
}
