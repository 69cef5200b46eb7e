//! # mvcc: the multi-version key-value store
//!
//! Revisions, the key index, write transactions, ranges at any revision that is not compacted, compaction, the hashes
//! that members compare, and (in [`watch`]) the hub that turns written revisions into watch responses.
//!
//! The crate uses the public API of `backend` and no other I/O, clock or randomness. It starts threads only to scan the
//! records in parallel when a store is opened or checked. It does not check permissions, which is the task of `store`,
//! and does not depend on raft. Reads hold locks only for short index operations.
//!
//! The main types are [`Kv`] (write access), [`KvReader`] (read access) and [`watch::WatchHub`]. With `BALSA_LONG=1`,
//! the randomized tests run more cases.

mod block;
mod compact;
mod damage;
mod deletes;
mod error;
mod estimate;
mod event;
mod hash;
mod histories;
mod history;
mod index;
mod key_index;
mod key_set;
mod kv;
mod lazy_range;
mod lease_ids;
mod pinned;
pub mod prefix_quota;
mod query;
mod read_view;
mod readable_hash;
mod record;
mod restore;
mod revision;
mod revision_set;
mod run;
mod select;
mod sequence;
mod slots;
mod usage;
pub mod watch;
mod write_txn;

pub use backend::ValueRef;
pub use compact::{CompactProgress, CompactionRead, NextStep};
pub use damage::DamagedValue;
pub use error::{DAMAGE_REMEDY, Error};
pub use event::{Event, EventBatch, EventKind};
pub use hash::HashKv;
pub use key_set::KeySet;
pub use kv::Kv;
pub use lazy_range::{LazyRange, MaybeLazyRange};
pub use pinned::PinnedKeys;
pub use query::{RangeQuery, RangeResult, SortOrder, SortTarget};
pub use read_view::{KvReader, View};
pub use readable_hash::{ReadableHash, hash_readable_records};
pub use record::{key_after, summarize};
pub use restore::{check_records, outline_matches_records};
pub use revision::{RecordKey, Revision};
pub use write_txn::{DeletedKeys, PutOutcome, WriteTxn};
