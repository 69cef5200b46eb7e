//! Runs the long search: `search [SCENARIO|all [DEVIATIONS]]`.

use std::io::{self, Write};
use std::process::ExitCode;

use search::{SCENARIOS, Search};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> io::Result<ExitCode> {
    let Some(searches) = parse(std::env::args().skip(1)) else {
        let names: Vec<_> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
        writeln!(io::stderr(), "usage: search [SCENARIO|all [DEVIATIONS]]\nscenarios: {}", names.join(", "))?;
        return Ok(ExitCode::from(2));
    };
    let mut is_ok = true;
    for report in searches.into_iter().map(Search::run) {
        writeln!(io::stdout(), "{report}")?;
        is_ok &= report.is_ok();
    }
    Ok(if is_ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Option<Vec<Search>> {
    let name = arguments.next().filter(|name| name != "all");
    let deviations = arguments.next().map(|number| number.parse::<u8>()).transpose().ok()?;
    let searches: Vec<_> = SCENARIOS
        .iter()
        .filter(|scenario| name.as_deref().is_none_or(|name| name == scenario.name))
        .map(|scenario| Search::new(scenario, deviations.unwrap_or(scenario.long_deviations)))
        .collect();
    (!searches.is_empty() && arguments.next().is_none()).then_some(searches)
}
