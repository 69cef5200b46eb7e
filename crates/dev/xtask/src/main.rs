//! Project tasks: `cargo xtask <task>`; one file per task.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "only developers use this program")]
mod bench;
mod cluster;
mod dist;
#[cfg(feature = "generate")]
mod generate;
#[cfg(feature = "generate")]
mod kubernetes_schema;
mod mutants;
mod pgo;
mod sim;
mod tidy;
mod torture;

use std::process::ExitCode;

use bytes::Bytes;
use cli::command::{find, full_name};
use cli::{Flags, Parsed};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

type Subcommand = cli::Command<Task>;

/// The function that executes a subcommand.
#[derive(Clone, Copy)]
enum Task {
    /// Gets the flags that the subcommand declares, and the remaining arguments.
    Own(fn(&Flags, &[String]) -> Result<()>),
    /// Gets all arguments unparsed, even `--help`, and passes them on to another program.
    Forward(fn(&[String]) -> Result<()>),
}

static ROOT: Subcommand = Subcommand {
    usage: "xtask",
    about: "Tasks of the project. `cargo generate` and `cargo kubernetes-schema` run two further ones.",
    subcommands: &[
        &bench::COMMAND,
        &cluster::COMMAND,
        &dist::COMMAND,
        &dist::NOTICES,
        #[cfg(feature = "generate")]
        &GENERATE,
        #[cfg(feature = "generate")]
        &KUBERNETES_SCHEMA,
        &mutants::COMMAND,
        &pgo::COMMAND,
        &sim::SIM,
        &sim::SOAK,
        &TIDY,
        &torture::COMMAND,
        &torture::QUICK,
    ],
    ..Subcommand::DEFAULTS
};

#[cfg(feature = "generate")]
static GENERATE: Subcommand = Subcommand {
    usage: "generate",
    about: "Compiles the .proto files of the API",
    check: no_arguments,
    run: Some(Task::Own(|_, _| generate::run())),
    ..Subcommand::DEFAULTS
};

#[cfg(feature = "generate")]
static KUBERNETES_SCHEMA: Subcommand = Subcommand {
    usage: "kubernetes-schema",
    about: "Compiles the schema of Kubernetes' built-in kinds",
    check: no_arguments,
    run: Some(Task::Own(|_, _| kubernetes_schema::run())),
    ..Subcommand::DEFAULTS
};

static TIDY: Subcommand = Subcommand {
    usage: "tidy",
    about: "Checks the conventions of CONTRIBUTING.md",
    check: no_arguments,
    run: Some(Task::Own(|_, _| tidy::run())),
    ..Subcommand::DEFAULTS
};

fn main() -> ExitCode {
    let args: Vec<Bytes> = std::env::args_os().skip(1).map(|arg| arg.into_encoded_bytes().into()).collect();
    let (path, rest) = match find(&ROOT, &args) {
        Ok(found) => found,
        Err(error) => {
            eprintln!("xtask: {}\n{}", error.invalid, error.hint);
            return ExitCode::FAILURE;
        }
    };

    // The parser would refuse the flags of another program.
    let result = match path[path.len() - 1].run {
        Some(Task::Forward(forward)) => forward(&to_strings(&rest)),
        _ => parse_and_run(&args),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{}: {error}", full_name(&path));
            ExitCode::FAILURE
        }
    }
}

fn parse_and_run(args: &[Bytes]) -> Result<()> {
    match cli::parse(&ROOT, args).map_err(|error| format!("{}\n{}", error.invalid, error.hint))? {
        Parsed::Run(Task::Own(run), flags, rest) => return run(&flags, &to_strings(&rest)),
        Parsed::Run(Task::Forward(_), ..) => unreachable!("`main` runs these tasks without parsing"),
        Parsed::Help(path) => {
            let command = path[path.len() - 1];
            let description = if command.details.is_empty() { command.about } else { command.details };
            print!("{description}\n\n{}", cli::help::usage(&path));
        }
        Parsed::Words(words) => print!("{words}"),
    }
    Ok(())
}

fn to_strings(args: &[Bytes]) -> Vec<String> {
    args.iter().map(|arg| String::from_utf8_lossy(arg).into_owned()).collect()
}

/// The `check` of a subcommand that accepts only flags.
fn no_arguments(args: &[Bytes]) -> std::result::Result<(), String> {
    match args.first() {
        None => Ok(()),
        Some(first) => Err(format!("unexpected argument {:?}", String::from_utf8_lossy(first))),
    }
}
