//! Help pages, and the headings of the command groups.
pub use cli::help::{flag_list, usage};

use crate::command::Command;

pub const KEY_VALUE: &str = "Key-value commands";
pub const MAINTENANCE: &str = "Cluster maintenance commands";
pub const CONCURRENCY: &str = "Concurrency commands";
pub const AUTHENTICATION: &str = "Authentication commands";
pub const UTILITY: &str = "Utility commands";

/// All headings, in the order of the help page.
pub const HEADINGS: &[&str] = &[KEY_VALUE, MAINTENANCE, CONCURRENCY, AUTHENTICATION, UTILITY];

const GLOBAL_NOTE: &str =
    "Use \"etcdctl options\" for a list of global command-line options (applies to all commands).\n";

/// Returns the output of `--help`.
pub fn page(path: &[&'static Command]) -> String {
    let command = path[path.len() - 1];
    let about = if command.details.is_empty() { command.about } else { command.details };
    format!("{about}\n\n{}{GLOBAL_NOTE}", usage(path))
}
