//! `cargo xtask torture`: builds what a run needs, and runs real members under faults.
use std::process::Command;

use crate::bench::run_checked;

/// Passes `args` to the program `torture`; see docs/torture.md.
pub fn run(args: impl Iterator<Item = String>) -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = args.collect();
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // With --workspace, dependencies have the same features as in the tests, and are not built again.
    cargo.args(["build", "--workspace", "--bin", "torture"]);
    if !args.iter().any(|arg| arg.starts_with("--etcd") || arg == "--help" || arg == "-h") {
        cargo.args(["--bin", "etcd", "--bin", "etcdctl", "--bin", "etcdutl"]);
    }
    run_checked(&mut cargo)?;
    run_checked(Command::new(std::env::current_exe()?.with_file_name("torture")).args(args))
}
