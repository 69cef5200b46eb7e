//! Runs the long search: `search [SCENARIO|all [DEVIATIONS]]`.

// The macros of `cli` replace std's `println!` and related macros.
#[macro_use]
extern crate cli;

use std::error::Error;
use std::process::ExitCode;

use cli::Flags;
use cli::flag::HELP;
use search::{SCENARIOS, Scenario, Search};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Exit code for an invalid command line.
const EXIT_USAGE: u8 = 2;

/// What the command line asks for.
enum Request {
    Help,
    Run(Vec<Search>),
}

fn main() -> ExitCode {
    let has_passed = match parse_command_line() {
        Ok(Request::Run(searches)) => run(searches),
        Ok(Request::Help) => {
            println!("{}", usage());
            true
        }
        Err(error) => {
            eprintln!("search: {error}\n{}", usage());
            return EXIT_USAGE.into();
        }
    };
    if has_passed && cli::output::check().is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints the report of each search, and returns whether all have passed.
fn run(searches: Vec<Search>) -> bool {
    let mut has_passed = true;
    for search in searches {
        let report = search.run();
        println!("{report}");
        has_passed &= report.is_ok();
    }
    has_passed
}

fn usage() -> String {
    let names: Vec<_> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
    format!("usage: search [SCENARIO|all [DEVIATIONS]]\nscenarios: {}", names.join(", "))
}

fn parse_command_line() -> Result<Request, Box<dyn Error>> {
    let args = Vec::from_iter(std::env::args_os().skip(1).map(|arg| arg.into_encoded_bytes().into()));
    let mut flags = Flags::new(vec![&HELP]);
    let words = flags.parse(&args)?;
    if flags.is_on("help") {
        return Ok(Request::Help);
    }

    let words = Vec::from_iter(words.iter().map(|word| String::from_utf8_lossy(word)));
    let (name, deviations) = match &words[..] {
        [] => ("all", None),
        [name] => (&**name, None),
        [name, number] => {
            let deviations =
                number.parse::<u8>().map_err(|_| format!("invalid number of deviations: {number}"))?;
            (&**name, Some(deviations))
        }
        _ => return Err("too many arguments".into()),
    };

    let is_selected = |scenario: &&Scenario| name == "all" || name == scenario.name;
    let searches: Vec<_> = SCENARIOS
        .iter()
        .filter(is_selected)
        .map(|scenario| Search::new(scenario, deviations.unwrap_or(scenario.long_deviations)))
        .collect();
    if searches.is_empty() {
        return Err(format!("no such scenario: {name}").into());
    }
    Ok(Request::Run(searches))
}
