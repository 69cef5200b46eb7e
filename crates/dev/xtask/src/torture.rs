//! `cargo xtask quick`: builds optimized programs in `target/quick`. `cargo xtask torture`: runs real members of that
//! build under faults.
use std::path::PathBuf;
use std::process::Command;

use crate::bench::run_checked;
use crate::{Result, Subcommand, Task, no_arguments};

pub static COMMAND: Subcommand = Subcommand {
    usage: "torture",
    about: "Runs real members under faults",
    run: Some(Task::Forward(run)),
    ..Subcommand::DEFAULTS
};

pub static QUICK: Subcommand = Subcommand {
    usage: "quick",
    about: "Builds optimized programs quickly, and prints their directory",
    check: no_arguments,
    run: Some(Task::Own(|_, _| {
        println!("{}", build()?.display());
        Ok(())
    })),
    ..Subcommand::DEFAULTS
};

/// Builds the programs with the profile `quick`, which keeps the debug assertions, and returns their directory.
pub fn build() -> Result<PathBuf> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // Always the same packages, so that their dependencies keep their features and are not built again.
    let packages =
        ["server", "etcdctl", "etcdutl", "torture", "clock"].map(|name| format!("--package=balsa-{name}"));
    run_checked(cargo.args(["build", "--profile=quick"]).args(packages))?;

    let this = std::env::current_exe()?;
    Ok(this.ancestors().nth(2).ok_or("this program is not in a target directory")?.join("quick"))
}

/// Passes `args` to the program `torture`; see docs/testing.md.
fn run(args: &[String]) -> Result<()> {
    run_checked(Command::new(build()?.join("torture")).args(args))
}
