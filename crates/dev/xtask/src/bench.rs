//! `cargo xtask bench`: builds the server, etcdctl and the benchmark with the profile `shipped`, and runs
//! the benchmark.
use std::process::Command;

use crate::{Result, Subcommand, Task};

pub static COMMAND: Subcommand = Subcommand {
    usage: "bench",
    about: "Builds and runs the benchmarks",
    run: Some(Task::Forward(run)),
    ..Subcommand::DEFAULTS
};

/// Passes `args` to the benchmark; see docs/performance.md.
fn run(args: &[String]) -> Result<()> {
    let counts_instructions = args.iter().any(|arg| arg == "--instructions");
    let times_commands = args.iter().any(|arg| arg.starts_with("commands"));
    // The commands are timed as the README builds them.
    let profile = if times_commands { "release" } else { "shipped" };

    // One command builds all packages, so that they share dependencies with the same features.
    let mut build = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    build.args(["build", "--profile", profile, "--quiet", "--package=balsa-server", "--package=balsa-bench"]);
    if !counts_instructions {
        build.arg("--package=balsa-etcdctl");
    }
    if times_commands {
        build.arg("--package=balsa-etcdutl");
    }
    run_checked(&mut build)?;

    let this = std::env::current_exe()?;
    let target = this.ancestors().nth(2).ok_or("this program is not in a target directory")?;
    run_checked(Command::new(target.join(profile).join("balsa-bench")).args(args))
}

pub(crate) fn run_checked(command: &mut Command) -> Result<()> {
    let status = command.status()?;
    if status.success() { Ok(()) } else { Err(format!("{status}").into()) }
}
