//! The namespaces of a round. They have no route to the machine, and their processes and mounts end with the round.
use std::process::Command;

use cluster::process;

use crate::{Result, VIOLATION};

/// Directory for the files of a round. It is in memory, and invisible from outside.
pub const DIR: &str = "/run/torture";
const MARKER: &str = "BALSA_TORTURE_ROUND";

pub fn check_requirements() -> Result {
    if !cfg!(target_os = "linux") || !rustix::process::geteuid().is_root() {
        return Err("namespaces and mounts are needed; run this as root on Linux".into());
    }
    for (program, package) in [
        ("ip", "iproute2"),
        ("nft", "nftables"),
        ("kill", "procps"),
        ("openssl", "openssl"),
        ("setpriv", "util-linux"),
    ] {
        require(program, package)?;
    }
    Ok(())
}

pub fn require(program: &str, package: &str) -> Result {
    if !process::is_installed(program) {
        return Err(format!("{program} is missing; install the package {package}").into());
    }
    Ok(())
}

/// Returns a command that runs this program in new namespaces, which end at the latest with this process.
pub fn command() -> Result<Command> {
    let mut command = process::command("setpriv");
    command.args([
        "--pdeathsig=KILL",
        "unshare",
        "--net",
        "--mount",
        "--pid",
        "--mount-proc",
        "--kill-child",
    ]);
    // Linux shares CPU time between sessions, so other work cannot starve the threads with low priority.
    command.arg("setsid").arg(std::env::current_exe()?).env(MARKER, "1");
    for name in ["ETCD_GO", "ETCD_RELEASES"] {
        if let Some(path) = std::env::var_os(name) {
            command.env(name, path);
        }
    }
    Ok(command)
}

/// Runs a [`command`], and returns false if it has found a violation. Fails if it could not run.
pub fn passes(command: &mut Command) -> Result<bool> {
    let status = command.status()?;
    if status.success() || status.code() == Some(VIOLATION.into()) {
        return Ok(status.success());
    }
    Err(format!("the sandbox has ended with {status}; see the message above").into())
}

pub fn is_inside() -> bool {
    std::process::id() == 1 && std::env::var_os(MARKER).is_some()
}

/// Creates [`DIR`], and hides the machine's `/run`, where `ip` keeps named namespaces.
pub fn mount() -> Result {
    run("mount -t tmpfs torture /run")?;
    Ok(std::fs::create_dir(DIR)?)
}

/// Runs a command whose words are separated by spaces.
pub fn run(line: &str) -> Result {
    let mut words = line.split(' ');
    output(process::command(words.next().unwrap_or_default()).args(words), "").map(drop)
}

/// Runs a command that must succeed, and returns what it printed.
pub fn output(command: &mut Command, input: &str) -> Result<String> {
    Ok(process::run_with_input(command, input)?)
}
