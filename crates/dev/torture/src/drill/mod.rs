//! Stages incidents under a real control plane of Kubernetes, and follows what the tools print (docs/testing.md).
mod bystanders;
mod disasters;
mod incidents;
mod kubernetes;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use self::incidents::{INCIDENTS, Incident, PAIRS};
use self::kubernetes::Kubernetes;
use crate::options::Options;
use crate::{Result, VIOLATION, sandbox};

/// Returns whether all acts have passed. An *act* is one incident, or several at once, joined by `+`.
pub fn run(options: &Options, acts: &[String]) -> Result<bool> {
    let alone = |is_outage| {
        INCIDENTS.iter().filter(move |incident| incident.is_outage == is_outage).map(|incident| incident.name)
    };
    let all = alone(false).chain(PAIRS).chain(alone(true)).map(String::from);
    let names = if acts.is_empty() { all.collect() } else { acts.to_vec() };
    let acts: Vec<Vec<&Incident>> =
        names.iter().map(|act| act.split('+').map(incidents::find).collect()).collect::<Result<_>>()?;
    if !sandbox::is_inside() {
        sandbox::check_requirements()?;
        for program in ["kube-apiserver", "kube-controller-manager", "kubectl"] {
            sandbox::require(program, "kubernetes of conda-forge")?;
        }
        options.report_omitted_traits();
        println!("seed {}: {}", options.seed, options.lived());
        let mut command = sandbox::command()?;
        command.args(std::env::args_os().skip(1)).arg(format!("--seed={}", options.seed));
        command.arg(format!("--lived={}", options.lived()));
        return match command.status()?.code() {
            Some(code) if code == 0 || code == i32::from(VIOLATION) => Ok(code == 0),
            _ => Err("the drill could not run; see the message above".into()),
        };
    }
    let (kubernetes, mut failed) = (Kubernetes::start(options)?, Vec::new());
    for (number, (name, act)) in names.iter().zip(acts).enumerate() {
        let problems = stage(&kubernetes, &act, number);
        println!("{name}: {}", if problems.is_empty() { "passed".into() } else { problems.join("\n  ") });
        failed.extend((!problems.is_empty()).then_some(name));
    }
    kubernetes.verify_backup()?;
    println!(
        "passed: {} of {}; logs and transcripts: {}",
        names.len() - failed.len(),
        names.len(),
        kubernetes.out.display()
    );
    Ok(failed.is_empty())
}

/// Returns what went wrong for the operator, or for those who had nothing to do with the incidents.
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
