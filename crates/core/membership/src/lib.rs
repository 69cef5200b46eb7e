//! Decides how a cluster follows its `--members-file` (docs/members.md).
//!
//! This crate is internal to Balsa. Its API may change in any release.
//!
//! Each member reads a [`List`], and gives a [`Report`] to whoever asks. From these, the leader's [`Reconciler`] chooses
//! one change at a time. A member that does not serve yet follows the crate `lifecycle`. Without a quorum, [`rescue`]
//! only makes offers.

pub mod checks;
mod history;
mod list;
pub mod rejoin;
mod report;
pub mod rescue;
mod table;
#[cfg(test)]
mod tests;
mod view;
mod wait;

pub use self::history::{History, Relation};
pub use self::list::{List, Listed};
pub use self::report::{Answer, Answers, Bootstrap, Data, Report, Running, State};
pub use self::table::{HOLD_MS, Reconciler, Removal, Step};
pub use self::view::View;
pub use self::wait::{Cause, Wait};
