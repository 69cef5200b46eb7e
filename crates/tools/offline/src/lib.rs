//! The commands that `etcdutl` shares with `etcdctl`, as in etcd 3.5, and their access to files and output.
//!
//! This crate must not depend on `objects`: the clients of buckets would slow down each start of `etcdctl`.
// The macros of `cli` replace std's `print!`, `println!`, `eprint!` and `eprintln!`.
#[macro_use]
extern crate cli;

pub mod backup_defaults;
/// One module per command.
pub mod cmd {
    pub mod defrag;
    pub mod restore;
    pub mod snapshot;
}
pub mod file;
pub mod hints;
pub mod log;
pub mod print;
pub mod settings;
mod snapshot_hash;

use bytes::Bytes;
use cli::flag::{Flag, flag};
use cli::{Failure, Flags, Kind};
use terminal::progress;

pub use restore::{Writer, try_lock};
pub use snapshot_hash::SnapshotHash;

/// Executes a command with its flags and arguments.
pub type Run = fn(&Flags, &[Bytes]) -> Result<(), Failure>;

/// A command of etcdutl.
pub type Command = cli::Command<Run>;

/// How long commands wait for a database that is in use.
pub const TIMEOUT: Flag =
    flag("timeout", Kind::Duration, "10s", "maximum wait for the lock of the database, 0 for no limit");
