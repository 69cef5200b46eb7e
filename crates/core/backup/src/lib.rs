//! Continuous backup: its format (docs/formats/backup.md), and the decisions of writers and readers.
//!
//! A backup consists of *timelines*. A timeline is a history without gaps: a chain of log objects with the committed
//! entries, and *bases*, which are copies of the database. [`Shipper`] writes them. [`Catalog`] finds what can be
//! restored, and the crate `pitr` restores it.
//!
//! This crate has no threads, clocks or sockets. It reaches the world through [`Objects`] and [`Source`], which the
//! simulator replaces.
#![allow(missing_docs, reason = "internal crate")]

mod archive;
mod catalog;
mod clock;
mod envelope;
mod error;
mod keys;
mod lineage;
mod marks;
mod name;
mod record;
mod selection;
mod shipper;

#[doc(hidden)]
pub use archive::fuzz;
pub use archive::{Archive, Listed, Objects};
pub use catalog::{Catalog, Span};
pub use clock::Jump;
pub use error::Error;
pub use keys::Keys;
pub use lineage::{History, Relation};
pub use marks::Marks;
pub use name::is_backup_folder;
pub use record::{ApplyOptions, Carryover, Mark, Position};
pub use selection::Target;
pub use shipper::{Deputy, Policy, Problem, Shipper, Source, Status, Warning};

/// The objects of a backup, for those who read them. docs/formats/backup.md describes their fields.
pub mod format {
    pub use crate::archive::Logs;
    pub use crate::clock::{SKEW_MAX_MS, step_back};
    pub use crate::name::Name;
    pub use crate::record::{Base, Link, Log};
}
