//! All that a member does while it does not run: finds its cluster, opens its files, waits, repairs and recovers. Each of
//! these is a step of [`lifecycle::Table`].
//!
//! This crate is internal to Balsa. Its API may change in any release.
//!
//! Start reading at `open.rs`. It chooses between `first_start.rs` and `restart.rs`. Both ask the peers in `wait.rs`
//! before they begin a cluster, and [`lifecycle::wait`] judges the answers.
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "internal crate")]

mod blockers;
mod check;
mod discovery;
mod dns;
mod emulation;
mod env;
mod error;
mod files;
mod first_start;
mod initial;
pub mod inspect;
mod join;
mod moved;
mod old_peers;
mod open;
mod registry;
mod repair;
mod rescue;
mod restart;
#[cfg(test)]
mod restart_tests;
#[cfg(test)]
mod tests;
mod unusable;
pub mod wait;

pub use replica::bootstrap::Error as InitialClusterError;

pub use self::check::check;
pub use self::error::Error;
pub use self::files::{data_dir, database, forces};
pub use self::initial::{initial_members, new_cluster};
pub use self::open::open;
pub use self::repair::Repairer;
pub use self::unusable::finish_setting_aside;
