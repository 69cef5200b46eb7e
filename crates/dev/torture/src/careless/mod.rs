//! A careless operator chains mistakes on a supervised cluster, and then removes their cause (docs/testing.md).
mod mistakes;
mod site;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use cluster::reference::Release;
use parking_lot::Mutex;

use self::mistakes::MISTAKES;
use self::site::Site;
use crate::options::Options;
use crate::{Result, sandbox};

/// Chains mostly wait, so several run at a time.
const JOBS: usize = 3;

/// Returns whether all chains have passed.
pub fn run(options: &Options) -> Result<bool> {
    if sandbox::is_inside() {
        return run_chain(options);
    }
    sandbox::check_requirements()?;
    options.report_omitted_traits();
    for missing in (4..=7).filter_map(|minor| Release::Go(minor).find().err()) {
        println!("not tested: restores and switches with a release that is missing: {missing}");
    }
    let (next, failed) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    let work = || {
        for number in std::iter::repeat_with(|| next.fetch_add(1, Relaxed))
            .take_while(|number| *number < options.chains)
        {
            let seed = options.seed.wrapping_add(number);
            let status = sandbox::command().and_then(|mut command| {
                command.args(std::env::args_os().skip(1)).arg(format!("--seed={seed}"));
                Ok(command.arg(format!("--lived={}", options.lived_for(seed))).status()?)
            });
            failed.lock().extend((!status.is_ok_and(|status| status.success())).then_some(seed));
        }
    };
    std::thread::scope(|scope| (0..JOBS).for_each(|_| drop(scope.spawn(work))));
    let failed = failed.into_inner();
    println!("chains passed: {}; seeds that failed: {failed:?}", options.chains - failed.len() as u64);
    Ok(failed.is_empty())
}

fn run_chain(options: &Options) -> Result<bool> {
    let mut site = Site::start(options)?;
    let mut story = Vec::new();
    let mut play = || {
        for _ in 0..site.rng.usize(2..=4) {
            let (name, mistake) = MISTAKES[site.rng.usize(..MISTAKES.len())];
            let at = site.rng.usize(..site.machines.len());
            story.push(format!("{name} m{}", at + 1));
            if !mistake(&mut site, at)? {
                story.pop();
            }
            site.check_one_history()?;
        }
        site.check_quorum_serves()
    };
    let outcome = play();
    let verdict = match &outcome {
        Ok(true) => "passed".into(),
        Ok(false) => "passed; no quorum was left intact".into(),
        Err(problem) => format!("FAILED: {problem}; logs: {}", site.out.display()),
    };
    println!("seed {} ({}): {}: {verdict}", options.seed, options.lived(), story.join(", "));
    Ok(outcome.is_ok())
}
