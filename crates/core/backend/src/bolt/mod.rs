//! Storage engine for the file format of bbolt, with one writer, any number of readers, copy-on-write pages and two
//! meta pages.
//!
//! The format is described in docs/formats/bolt.md. Modules:
//!
//! - [`page`], [`meta`]: parsing of pages
//! - [`snapshot`]: a committed state, read with [`cursor`], [`scan`] and [`seek`] and verified with [`check`]
//! - [`checksum`]: the checksums of a node; [`coverage`]: how many nodes have them; [`source`]: a checked copy
//! - [`tx`]: a write transaction, with the changed [`node`]s, the [`image`]s of new pages and the [`freelist`]
//! - [`packing`]: the sizes of leaves; [`max_tree`]: the search for free pages
//! - [`db`]: the open file and its commits, which limit the [`residency`] of mapped pages
//! - [`defragmentation`]: defragmentation in steps, as far as the [`disk_space`] permits
//! - [`fingerprint`]: checksums in the meta page, which reveal lost writes of the last commit
//! - [`outline`]: files from which a large database is opened without reading its tree
//!
//! Commits are atomic, also after a power failure. Pages that a reader can access are never overwritten. Invalid files
//! cause errors, never panics or endless loops.

mod check;
mod checksum;
mod coverage;
mod cursor;
mod db;
mod defragmentation;
mod disk_space;
mod fingerprint;
mod freelist;
mod image;
mod max_tree;
mod meta;
mod node;
mod outline;
mod packing;
mod page;
pub mod raw;
mod reseal;
mod residency;
mod scan;
mod seek;
mod snapshot;
mod source;
mod tx;

pub use checksum::Stored;
pub(crate) use cursor::Direction;
pub use cursor::Range;
pub(crate) use db::{Checks, open_read_only};
pub use db::{Db, Options};
pub use defragmentation::DefragmentRequest;
pub use outline::{Outline, OutlineOptions, OutlineUse, Summarize, Summary};
#[doc(hidden)]
pub use reseal::reseal;
pub use scan::Scanned;
pub(crate) use seek::Seeker;
pub(crate) use snapshot::{Pages, Readers};
pub use snapshot::{Snapshot, ValueLocation};
pub use source::SnapshotSource;
pub use tx::{KEY_BYTES_MAX, Phase};
