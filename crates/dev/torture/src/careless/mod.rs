//! A careless operator chains mistakes on a supervised cluster, and removes their cause. A disaster and its rescue
//! follow (docs/testing.md).
mod backup;
mod chain;
mod disasters;
mod mistakes;
mod rescue;
mod restore_drill;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use cli::Flags;
use cli::Kind::{List, Uint};
use cli::flag::flag;
use cluster::reference::Release;
use parking_lot::Mutex;

use self::chain::Chain;
use self::disasters::{DISASTERS, Disaster};
use self::mistakes::{MISTAKES, Mistake};
use crate::options::{self, LIVED, MEMBER_FLAGS, MEMBERS, Options, Requirements, SEED};
use crate::{Command, Mode, Result, sandbox};

pub static COMMAND: Command = Command {
    usage: "careless",
    about: "Makes chains of an operator's mistakes, each ended by a disaster and its rescue",
    flags: &[
        flag("chains", Uint, "1", "number of chains"),
        flag("jobs", Uint, "5", "chains that run side by side"),
        flag("mistakes", List, "", "these mistakes in order, and a disaster (default: drawn from the seed)"),
        SEED,
        MEMBERS,
        LIVED,
        MEMBER_FLAGS,
    ],
    run: Some(Mode { run, print_names }),
    ..Command::DEFAULTS
};

struct Settings {
    chains: u64,
    /// Chains mostly wait, so several run at a time.
    jobs: usize,
    /// `None` if the seed decides.
    mistakes: Option<Vec<(&'static str, Mistake)>>,
    /// `None` if the seed decides.
    disaster: Option<(&'static str, Disaster)>,
}

impl Settings {
    fn new(flags: &Flags) -> Result<Settings> {
        let chains = options::count(flags, "chains")?.try_into()?;
        let jobs = options::count(flags, "jobs")?;

        // The last name may be that of a disaster.
        let names = flags.list("mistakes");
        let disaster =
            DISASTERS.into_iter().find(|(known, _)| names.last().is_some_and(|name| name == known));
        let mut mistakes = Vec::new();
        for name in &names[..names.len() - usize::from(disaster.is_some())] {
            let mistake = MISTAKES.into_iter().find(|(known, _)| known == name);
            mistakes.push(mistake.ok_or_else(|| format!("unknown mistake {name:?}; see --help"))?);
        }
        Ok(Settings { chains, jobs, mistakes: (!names.is_empty()).then_some(mistakes), disaster })
    }
}

fn print_names() {
    println!("\nMistakes:\n  {}", MISTAKES.map(|(name, _)| name).join(", "));
    println!("\nDisasters:\n  {}", DISASTERS.map(|(name, _)| name).join(", "));
}

fn run(flags: &Flags) -> Result<bool> {
    let settings = &Settings::new(flags)?;
    let options = &Options::new(flags, Vec::new(), Requirements::DEFAULT)?;
    if sandbox::is_inside() {
        return run_chain(options, settings);
    }

    sandbox::check_requirements()?;
    options.report_omitted_traits();
    for missing in (4..=7).filter_map(|minor| Release::Go(minor).find().err()) {
        println!("not tested: restores and switches with a release that is missing: {missing}");
    }

    let next = AtomicU64::new(0);
    let failed = Mutex::new(Vec::new());
    let work = || loop {
        let number = next.fetch_add(1, Relaxed);
        if number >= settings.chains {
            break;
        }
        let seed = options.seed.wrapping_add(number);
        if !run_in_sandbox(options, seed).unwrap_or(false) {
            failed.lock().push(seed);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..settings.jobs {
            scope.spawn(work);
        }
    });

    let failed = failed.into_inner();
    println!("chains passed: {}; seeds that failed: {failed:?}", settings.chains - failed.len() as u64);
    Ok(failed.is_empty())
}

/// Starts this program again in a sandbox, for the chain of `seed`. Returns whether the chain has passed.
fn run_in_sandbox(options: &Options, seed: u64) -> Result<bool> {
    let mut command = sandbox::command()?;
    // The last value of a repeated flag counts.
    command.args(std::env::args_os().skip(1)).arg(format!("--seed={seed}"));
    command.arg(format!("--lived={}", options.lived_for(seed)));
    Ok(command.status()?.success())
}

fn run_chain(options: &Options, settings: &Settings) -> Result<bool> {
    let start = Instant::now();
    let mut chain = Chain::start(options)?;
    let mut story = Vec::new();
    let outcome = play(&mut chain, settings, &mut story);

    let verdict = match &outcome {
        Ok(true) => "passed".into(),
        Ok(false) => "passed; no quorum was left intact".into(),
        Err(problem) => format!("FAILED: {problem}; logs: {}", chain.site.out.display()),
    };
    let seconds = start.elapsed().as_secs();
    println!("seed {} ({}), {seconds} s: {}: {verdict}", options.seed, options.lived(), story.join(", "));
    Ok(outcome.is_ok())
}

/// Adds each step to `story`. Returns false if the mistakes leave no intact quorum.
fn play(chain: &mut Chain, settings: &Settings, story: &mut Vec<String>) -> Result<bool> {
    // The plan has its own generator, because timing decides how many numbers a mistake draws.
    let mut rng = chain.rng.fork();
    let drawn = Vec::from_iter((0..rng.usize(2..=4)).map(|_| MISTAKES[rng.usize(..MISTAKES.len())]));
    for (name, mistake) in settings.mistakes.as_ref().unwrap_or(&drawn) {
        let at = rng.usize(..chain.machines.len());
        story.push(format!("{name} m{}", at + 1));
        if !mistake(chain, at)? {
            story.pop();
        }
        chain.check_one_history()?;
    }
    let Some(mut hosts) = chain.check_quorum_serves()? else { return Ok(false) };

    let (name, disaster) = settings.disaster.unwrap_or(DISASTERS[rng.usize(..DISASTERS.len())]);
    story.push(name.into());
    rng.shuffle(&mut hosts);
    chain.switch_to_balsa(&hosts)?;
    chain.write(hosts[0])?;
    disaster(chain, &hosts)?;
    chain.check_no_panic()?;
    Ok(true)
}
