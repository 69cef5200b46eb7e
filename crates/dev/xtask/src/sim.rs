//! `cargo xtask sim --seed N`: runs one simulation of a cluster. `cargo xtask soak --minutes N`: runs simulations with
//! new seeds for some time. A failed run prints its timeline and how to repeat it.
use std::process::Command;

/// Passes `args` to the simulator. They must include one of `needed`.
pub fn run(args: impl Iterator<Item = String>, needed: &[&str]) -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = args.collect();
    if !args.iter().any(|arg| needed.contains(&arg.as_str())) {
        return Err(format!("missing argument: {} N", needed.join(" or ")).into());
    }
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    crate::bench::run_checked(
        cargo
            .args([
                "run",
                "--quiet",
                "--package",
                "balsa-sim",
                "--features",
                "mutations",
                "--bin",
                "sim",
                "--",
            ])
            .args(args),
    )
}
