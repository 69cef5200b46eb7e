//! Command lines of the tools, by the rules of etcd's tools: the tree of commands, flags, help pages, exit codes
//! and output. Also what all programs inherit: standard streams, signals and limits.
//!
//! A tool defines its commands as a static tree of [`Command`] and passes its arguments to [`parse`].

// This module comes first, because the others use its macros instead of those of std.
#[macro_use]
pub mod output;

pub mod command;
mod completion;
pub mod failure;
pub mod file_limit;
pub mod flag;
mod format;
pub mod help;
mod printable;
pub mod seccomp;
pub mod signals;
pub mod stdio;

pub use command::{Command, Parsed, parse};
pub use failure::Failure;
pub use flag::{Flag, Flags, Kind};
pub use format::{FORMAT_HINT, Format};
pub use printable::printable;

/// Prepares the process of a tool. Must be called before any thread starts.
pub fn init() {
    signals::end_process_one();
    signals::reset();
    file_limit::raise();
    // Libraries panic if basic system calls are refused.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        output::explain_refusal(&panic.to_string());
    }));
}
