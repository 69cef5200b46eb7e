//! Continuous backup: its format (docs/formats/backup.md), and the decisions of writers and readers.
//!
//! A backup consists of *timelines*. A timeline is a history without gaps: a chain of log objects with the committed
//! entries, and *bases*, which are copies of the database. [`Shipper`] writes them. [`Catalog`] finds what can be
//! restored, [`Replay`] restores it, and [`verify`] checks it.
//!
//! This crate has no threads, clocks or sockets. It reaches the world through [`Objects`], [`Source`] and
//! [`disk::Disk`], which the simulator replaces.

mod archive;
mod catalog;
mod clock;
mod cross_check;
mod envelope;
mod error;
mod keys;
mod lineage;
mod marks;
mod name;
mod record;
mod replay;
mod selection;
mod shipper;
mod verify;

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
pub use replay::{Event, Replay, Scratch};
pub use selection::Target;
pub use shipper::{Deputy, Policy, Problem, Shipper, Source, Status, Warning};
pub use verify::{Report, verify};
