//! Stages incidents under a real control plane of Kubernetes, and follows what the tools print (docs/testing.md).
mod bystanders;
mod disasters;
mod incidents;
mod kubernetes;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use cli::Flags;
use cli::Kind::List;
use cli::flag::flag;
use cluster::lived::Trait;

use self::incidents::{INCIDENTS, Incident, PAIRS};
use self::kubernetes::Kubernetes;
use crate::options::{LIVED, MEMBER_FLAGS, Options, Requirements, SEED};
use crate::{Command, Mode, Result, sandbox};

/// Kubernetes reaches the members with a certificate.
const REQUIREMENTS: Requirements = Requirements { sizes: &[3], traits: &[Trait::Tls], excluded: &[] };

pub static COMMAND: Command = Command {
    usage: "drill",
    about: "Stages incidents under Kubernetes, whose binaries must be in PATH",
    flags: &[
        flag("incidents", List, "", "only these, such as runaway,bad-apply+lost-share"),
        SEED,
        LIVED,
        MEMBER_FLAGS,
    ],
    run: Some(Mode { run, print_names }),
    ..Command::DEFAULTS
};

fn print_names() {
    let names = Vec::from_iter(INCIDENTS.iter().map(|incident| incident.name));
    println!("\nIncidents:\n  {}", names.join(", "));
}

/// Returns whether all acts have passed. An *act* is one incident, or several at once, joined by `+`.
fn run(flags: &Flags) -> Result<bool> {
    let acts = flags.list("incidents");
    let alone = |is_outage| {
        INCIDENTS.iter().filter(move |incident| incident.is_outage == is_outage).map(|incident| incident.name)
    };
    let all = alone(false).chain(PAIRS).chain(alone(true)).map(String::from);
    let names = if acts.is_empty() { all.collect() } else { acts };
    let acts: Vec<Vec<&Incident>> =
        names.iter().map(|act| act.split('+').map(incidents::find).collect()).collect::<Result<_>>()?;
    let options = &Options::new(flags, Vec::new(), REQUIREMENTS)?;

    if !sandbox::is_inside() {
        return run_in_sandbox(options);
    }

    let kubernetes = Kubernetes::start(options)?;
    let mut failed = Vec::new();
    for (number, (name, act)) in names.iter().zip(acts).enumerate() {
        let problems = stage(&kubernetes, &act, number);
        println!("{name}: {}", if problems.is_empty() { "passed".into() } else { problems.join("\n  ") });
        if !problems.is_empty() {
            failed.push(name);
        }
    }
    kubernetes.verify_backup()?;

    println!(
        "passed: {} of {}; logs and transcripts: {}",
        names.len() - failed.len(),
        names.len(),
        kubernetes.site.out.display()
    );
    Ok(failed.is_empty())
}

/// Starts this program again in a sandbox, with the same arguments and with the seed and the traits of this process.
fn run_in_sandbox(options: &Options) -> Result<bool> {
    sandbox::check_requirements()?;
    for program in ["kube-apiserver", "kube-controller-manager", "kubectl"] {
        sandbox::require(program, "kubernetes of conda-forge")?;
    }

    options.report_omitted_traits();
    println!("seed {}: {}", options.seed, options.lived());

    let mut command = sandbox::command()?;
    command.args(std::env::args_os().skip(1)).arg(format!("--seed={}", options.seed));
    command.arg(format!("--lived={}", options.lived()));
    sandbox::passes(&mut command)
}

/// Returns what went wrong for the operator, or for the clients that have nothing to do with the incidents.
fn stage(kubernetes: &Kubernetes, act: &[&Incident], number: usize) -> Vec<String> {
    let is_done = AtomicBool::new(act.iter().any(|incident| incident.is_outage));
    let mut results = std::thread::scope(|scope| {
        let watching = scope.spawn(|| bystanders::work_until(&is_done));
        let running = Vec::from_iter(act.iter().map(|incident| {
            scope.spawn(move || (incident.stage)(&kubernetes.shell(&format!("{}-{number}", incident.name))))
        }));
        let mut results = Vec::from_iter(running.into_iter().map(|thread| thread.join()));
        is_done.store(true, Relaxed);
        results.push(watching.join());
        Vec::from_iter(
            results.into_iter().map(|result| result.unwrap_or(Err("a thread has panicked".into()))),
        )
    });

    results.push(kubernetes.check());
    results.push(kubernetes.check_exits(act.iter().any(|incident| incident.is_outage)));
    results.into_iter().filter_map(Result::err).map(|error| error.to_string()).collect()
}
