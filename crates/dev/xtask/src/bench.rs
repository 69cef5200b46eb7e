//! `cargo xtask bench`: builds the server, etcdctl and the benchmark with the profile `shipped`, and runs
//! the benchmark.
use std::process::Command;

/// Passes `args` to the benchmark; see docs/performance.md.
pub fn run(args: impl Iterator<Item = String>) -> Result<(), Box<dyn std::error::Error>> {
    // Built in one command, so that they share dependencies with the same features.
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let packages = ["--package", "balsa-server", "--package", "balsa-bench"];
    let args: Vec<String> = args.collect();
    let tools = (!args.iter().any(|arg| arg == "--instructions")).then_some("--package=balsa-etcdctl");
    run_checked(
        Command::new(cargo).args(["build", "--profile=shipped", "--quiet"]).args(packages).args(tools),
    )?;
    let this = std::env::current_exe()?;
    let target = this.ancestors().nth(2).ok_or("this program is not in a target directory")?;
    run_checked(Command::new(target.join("shipped/balsa-bench")).args(args))
}

pub(crate) fn run_checked(command: &mut Command) -> Result<(), Box<dyn std::error::Error>> {
    let status = command.status()?;
    if status.success() { Ok(()) } else { Err(format!("{status}").into()) }
}
