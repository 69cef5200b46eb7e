//! The steps of scenarios with a database of many gigabytes.
//!
//! A run is long, so each figure is printed when it is known, and a failed step does not end the run.
use std::time::Duration;

use benchmark::report::{Figure, format_number};

use super::Env;
use super::stalls::{self, BackgroundOp, Timing};
use crate::options::Length;
use crate::{Result, files};

/// The default quota of the benchmarks is too low.
pub const FLAGS: &[&str] = &["--quota-backend-bytes=68719476736"];

pub const STEP_TIMEOUT: Duration = Duration::from_secs(600);

pub type Step<'a> = &'a dyn Fn(&mut Env<'_>) -> Result<Vec<Figure>>;

/// Runs steps in order, and restarts the server after one that has failed.
pub fn run_steps(env: &mut Env<'_>, steps: &[(&str, Step<'_>)]) -> Vec<Figure> {
    let mut figures = Vec::new();
    for (name, step) in steps {
        match attempt(env, name, step) {
            Some(measured) => figures.extend(measured),
            None if attempt(env, "recovery", recover).is_some() => {}
            None => break,
        }
    }
    figures
}

/// Runs a step and prints its figures. Counts an error as a failure.
pub fn attempt(
    env: &mut Env<'_>,
    name: &str,
    step: impl FnOnce(&mut Env<'_>) -> Result<Vec<Figure>>,
) -> Option<Vec<Figure>> {
    eprintln!("{name} …");
    let result = step(env);
    match &result {
        Ok(figures) => figures.iter().for_each(|f| eprintln!("  {}: {}", f.name, format_number(f.value))),
        Err(error) => {
            eprintln!("  failed: {error}");
            env.failures.add(format!("{name}: {error}"));
        }
    }
    result.ok()
}

/// Restarts a server that may have crashed, or may still work on a step that has timed out.
fn recover(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    env.member.kill()?;
    env.member.restart()?;
    env.member.wait_healthy_within(STEP_TIMEOUT).map(|()| Vec::new())
}

pub fn file_size(env: &Env<'_>, name: &'static str) -> Result<Figure> {
    Ok(Figure::less(name, env.member.status()?.db_size as f64 / 1e9))
}

pub fn timing(env: &Env<'_>) -> Timing {
    if env.options.scale.length == Length::Short { Timing::SHORT } else { Timing::FULL }
}

fn maintain(env: &mut Env<'_>, work: &BackgroundOp, failed_puts: &'static str) -> Result<Vec<Figure>> {
    let latencies = stalls::measure_during(env, work, timing(env))?;
    let mut figures = latencies.figures(work);
    figures.push(Figure::neither(failed_puts, latencies.puts.failures.count as f64));
    env.failures.merge(latencies.puts.failures);
    Ok(figures)
}

pub fn defragment(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    if !has_space(env, env.member.status()?.db_size_in_use as u64 / 10 * 11)? {
        return Ok(Vec::new());
    }
    maintain(env, &stalls::DEFRAGMENTATION, "failed puts during a defragmentation")
}

/// Returns whether the disk has `bytes` of free space. If not, prints that the step is skipped.
pub fn has_space(env: &Env<'_>, bytes: u64) -> Result<bool> {
    let free = files::free_bytes(&env.options.dir)?;
    if free < bytes {
        let dir = env.options.dir.display();
        let free = golang::size(free);
        let needed = golang::size(bytes);
        eprintln!("  skipped: needs {needed}, but {dir} has {free} free; use --dir or --gigabytes");
    }
    Ok(free >= bytes)
}
