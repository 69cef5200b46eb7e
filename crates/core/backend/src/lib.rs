//! Storage backend: a bbolt-compatible database file ([`bolt`]) below a write buffer, and the list of its buckets and
//! keys ([`schema`]). A put is visible immediately, and is written to the file in the background.
//!
//! [`Backend`] is the only writer. [`Committer`] writes the buffered changes to the file, usually on a thread of its
//! own. [`Reader`] and [`ReadTx`] can be used by any thread.
//!
//! The crate reads no clock, starts no threads and decodes records only for their checksums. It never overwrites
//! pages that a reader can access, and treats the content of the file as untrusted.
//!
//! Tests: `BALSA_LONG=1` runs more cases. `tests/go.rs` exchanges files with Go etcd. `cargo fuzz run bolt_page` in
//! `fuzz/` tests damaged files.

mod backend;
pub mod bolt;
mod error;
mod progress;
mod pruning;
mod revocable;
pub mod schema;
mod sectors;
mod view;
mod write_buffer;
mod yield_budget;

pub use backend::{Backend, Committer, Options, Phase};
pub use bolt::{
    KEY_BYTES_MAX, Outline, OutlineOptions, OutlineUse, Scanned, SnapshotSource, Stored, Summarize, Summary,
    ValueLocation,
};
pub use error::{DefragmentError, Error};
pub use progress::scanned_bytes;
pub use pruning::Pruning;
pub use revocable::RevocableTx;
pub use schema::Bucket;
pub use sectors::check_sectors;
pub use view::{Committed, Lookup, Range, ReadTx, Reader, ValueRef};
pub use write_buffer::Records;
pub use yield_budget::YieldBudget;
