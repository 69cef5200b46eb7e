//! The outline: two files beside a large database that list its nodes, and summarize its records without their values.
//! A start reads them instead of the tree (docs/formats/outline.md).
//!
//! Each commit first appends its changes to the outline. Its meta page then gets a stamp with the checksum of the
//! outline. No other writer of bolt files keeps the stamp.
//!
//! - [`format`]: stamps, frames and entries
//! - [`survey`]: entries for the nodes of the tree
//! - [`load`]: the free pages and the summaries at a start
//! - [`journal`]: the files, and the removal of obsolete entries
//! - [`keeper`]: when a database has an outline

mod format;
mod journal;
mod keeper;
mod load;
mod survey;

use std::path::PathBuf;

pub(super) use format::Stamp;
pub(super) use keeper::Keeper;
pub use load::{Outline, Summary};

/// Appends what a start needs of a value in the bucket `key`. Returns false if the value is malformed.
pub type Summarize = fn(value: &[u8], out: &mut Vec<u8>) -> bool;

/// Where and when a database has an outline.
#[derive(Clone, Debug)]
pub struct OutlineOptions {
    /// Directory of the files.
    pub dir: PathBuf,
    /// Creates the summaries.
    pub summarize: Summarize,
    /// Size in use from which the database gets an outline. Half as much disk space must stay free.
    pub database_bytes_min: u64,
    /// The records must be this many times as large as their summaries.
    pub ratio_min: u64,
    /// Size at which a frame ends, and the least that a commit copies from the older file.
    pub frame_bytes: usize,
    /// Disables the syncs of the files.
    pub unsafe_no_sync: bool,
}

impl OutlineOptions {
    /// Returns the options of a member.
    pub fn new(dir: PathBuf, summarize: Summarize) -> OutlineOptions {
        OutlineOptions {
            dir,
            summarize,
            database_bytes_min: 128 << 20,
            ratio_min: 8,
            frame_bytes: 256 << 10,
            unsafe_no_sync: false,
        }
    }

    fn paths(&self) -> [PathBuf; 2] {
        ["outline.0", "outline.1"].map(|name| self.dir.join(name))
    }
}

/// Whether a database was opened from its outline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum OutlineUse {
    /// The last commit had no outline, so all pages were read.
    #[default]
    Absent,
    /// The tree was not read.
    Used,
    /// The outline was unusable for this reason, so all pages were read.
    Refused(String),
}

fn invalid(what: &'static str) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, what)
}
