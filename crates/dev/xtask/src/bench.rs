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
    // The commands are timed as the README builds them.
    let times_commands = args.iter().any(|arg| arg.starts_with("commands"));
    let profile = if times_commands { "release" } else { "shipped" };
    let mut build = Command::new(cargo);
    build.args(["build", "--profile", profile, "--quiet"]).args(packages).args(tools);
    run_checked(build.args(times_commands.then_some("--package=balsa-etcdutl")))?;

    let this = std::env::current_exe()?;
    let target = this.ancestors().nth(2).ok_or("this program is not in a target directory")?;
    run_checked(Command::new(target.join(profile).join("balsa-bench")).args(args))
}

pub(crate) fn run_checked(command: &mut Command) -> Result<(), Box<dyn std::error::Error>> {
    let status = command.status()?;
    if status.success() { Ok(()) } else { Err(format!("{status}").into()) }
}
