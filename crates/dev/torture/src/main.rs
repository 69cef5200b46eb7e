//! Runs real members under faults of disks, links and processes, and checks what clients observe (docs/testing.md).
//!
//! Each mode is a subcommand, which starts the program again in the namespaces of a `sandbox`. In the main mode,
//! `round` injects the faults of a `plan` while `load` fills a `record`, which is checked and then written by `report`.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "only developers use this program")]
mod careless;
mod clients;
mod disk;
mod drill;
mod drive;
mod load;
mod machines;
mod members;
mod meter;
mod network;
mod options;
mod plan;
mod products;
mod program;
mod record;
mod report;
mod round;
mod rounds;
mod sandbox;
mod seccomp;
mod shaper;
mod site;
mod sweep;
mod upgrade;
mod year;

use std::process::ExitCode;

use cli::{Flags, Parsed};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

type Command = cli::Command<Mode>;

/// The functions of a subcommand.
#[derive(Clone, Copy)]
struct Mode {
    /// Returns whether all checks have passed.
    run: fn(&Flags) -> Result<bool>,
    /// Ends the help page with the names that the flags accept.
    print_names: fn(),
}

static ROOT: Command = Command {
    usage: "torture",
    about: "Runs real members under faults, and checks what clients observe. Needs Linux and root.",
    shared: &[options::ETCD, options::OUT],
    subcommands: &[
        &careless::COMMAND,
        &drill::COMMAND,
        &products::COMMAND,
        &rounds::RANDOM,
        &rounds::TOUR,
        &sweep::COMMAND,
        &upgrade::COMMAND,
        &year::COMMAND,
    ],
    ..Command::DEFAULTS
};

/// Exit code of a round that found a violation. Other failures concern the setup, and end the run.
const VIOLATION: u8 = 3;

fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(VIOLATION),
        Err(error) => {
            eprintln!("torture: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<bool> {
    #[cfg(target_os = "linux")]
    if let Ok(image) = std::env::var(drive::IMAGE_VARIABLE) {
        return drive::server::run(&image);
    }
    let args = Vec::from_iter(std::env::args_os().skip(1).map(|arg| arg.into_encoded_bytes().into()));
    match cli::parse(&ROOT, &args).map_err(|error| format!("{}\n{}", error.invalid, error.hint))? {
        Parsed::Run(mode, flags, rest) if rest.is_empty() => return (mode.run)(&flags),
        Parsed::Run(..) => return Err("a mode accepts only flags; see --help".into()),
        Parsed::Help(path) => print_help(&path),
        Parsed::Words(words) => print!("{words}"),
    }
    Ok(true)
}

fn print_help(path: &[&'static Command]) {
    let command = path[path.len() - 1];
    print!("{}\n\n{}", command.about, cli::help::usage(path));
    if let Some(mode) = command.run {
        (mode.print_names)();
    }
    if command.flags.iter().any(|flag| flag.name == options::LIVED.name) {
        options::print_traits();
    }
}
