//! `cargo xtask sim --seed N`: runs one simulation of a cluster. `cargo xtask soak --minutes N`: runs simulations with
//! new seeds for some time. A failed run prints its timeline and how to repeat it.
use std::process::Command;

use crate::bench::run_checked;
use crate::{Result, Subcommand, Task};

pub static SIM: Subcommand = Subcommand {
    usage: "sim --seed N",
    about: "Runs one simulation of a cluster",
    run: Some(Task::Forward(|args| run(args, "--seed"))),
    ..Subcommand::DEFAULTS
};

pub static SOAK: Subcommand = Subcommand {
    usage: "soak --minutes N",
    about: "Runs simulations with new seeds for some time",
    run: Some(Task::Forward(|args| run(args, "--minutes"))),
    ..Subcommand::DEFAULTS
};

/// Passes `args` to the simulator. They must include the flag `required`, or ask for help.
fn run(args: &[String], required: &str) -> Result<()> {
    let has_flag = |flag| args.iter().any(|arg| arg.split('=').next() == Some(flag));
    if ![required, "--help", "-h"].into_iter().any(has_flag) {
        return Err(format!("missing argument: {required} N").into());
    }

    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["run", "--quiet", "--package=balsa-sim", "--features=mutations", "--bin=sim", "--"]);
    run_checked(cargo.args(args))
}
