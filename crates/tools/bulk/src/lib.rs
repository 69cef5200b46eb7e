//! Operations on many keys of a running cluster, for `etcdctl` and the console: `revert`, `import`, `export`, and
//! `transfer`, which copies or renames keys.
//!
//! This crate is internal to Balsa. Its API may change in any release.
//!
//! `read` opens a [`State`] of the keys, present or past. Each operation that writes makes a [`Plan`], which `objects`
//! adapts to Kubernetes and `apply` writes.

mod apply;
mod error;
pub mod export;
mod import;
mod neighbours;
mod objects;
mod plan;
mod read;
pub mod revert;
mod rights;
mod selection;
mod spool;
mod transfer;

pub use apply::Outcome;
pub use error::{Error, Result};
pub use import::{Dump, DumpError, DumpOptions};
pub use neighbours::Neighbours;
pub use plan::{Action, Options, Plan, Skip, Step};
pub use read::{Backup, Coverage, Exported, KeyRange, Scan, SnapshotFile, State};
pub use rights::{KeySet, Rights};
pub use selection::{Keys, Selection, fits_shell, shell_word};
pub use transfer::Transfer;

/// Returns a number of keys in words.
pub fn count_keys(count: usize) -> String {
    format!("{count} key{}", if count == 1 { "" } else { "s" })
}
