//! Write-ahead log and `.snap` files in the format of etcd (docs/formats/wal.md): segments, record frames, checksum
//! chain, repair of a torn write at the end, and conversion between the types of `raft` and `raftpb`.
//!
//! Appended records are durable once [`Wal::sync`] has returned `Ok`. After a crash, [`Wal::open`] removes an
//! incomplete write at the end of the log; [`Unopened`] lets the caller judge it first. After a failed write or sync the
//! log accepts no more writes, and a damaged record is an error, never skipped.
//!
//! Tests: expected bytes, random logs, a crash at every write, every single-bit error, and the exchange of logs with Go
//! etcd.

pub mod codec;
mod error;
pub mod origin;
mod reader;
mod record;
mod remains;
mod repair;
mod scan;
mod segment;
pub mod snap;
mod tail;
mod wal;

pub use error::Error;
pub use reader::{
    Content, Incomplete, RecordAt, Replay, highest_snapshot_index, metadata, recent_snapshot_records,
    records, snapshot_records,
};
pub use record::Kind;
pub use remains::Remains;
pub use scan::LogScan;
pub use tail::{Tail, survey};
pub use wal::{Unopened, Wal};

use raft::{ConfState, HardState, Index, MemberId, Snapshot, Term};

/// Permissions of segments and of their copies.
const SEGMENT_PERMISSIONS: u32 = 0o600;

/// Options of a [`Wal`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// A new segment is started once the current one has reached this size. Files are preallocated with this size.
    /// A small volume has [shorter segments](disk::Volume::segment_bytes).
    pub segment_bytes: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options { segment_bytes: disk::SEGMENT_BYTES_MAX }
    }
}

impl Options {
    fn segment_bytes_in(self, disk: &dyn disk::Disk, dir: &std::path::Path) -> u64 {
        self.segment_bytes.min(disk.volume(dir).segment_bytes())
    }
}

/// WAL record of a snapshot (`walpb.Snapshot`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotRecord {
    /// Index of the last entry in the snapshot; 0 in the first snapshot record of every log.
    pub index: Index,
    /// Term of the last entry in the snapshot.
    pub term: Term,
    /// Membership as of that entry. Missing in logs written by etcd before 3.5. Required for writing if `index` is
    /// above 0.
    pub conf_state: Option<ConfState>,
}

impl SnapshotRecord {
    /// Returns the WAL record of a snapshot.
    pub fn from_snapshot(snapshot: &Snapshot) -> SnapshotRecord {
        let Snapshot { index, term, ref conf_state, .. } = *snapshot;
        SnapshotRecord { index, term, conf_state: Some(conf_state.clone()) }
    }

    /// Returns `state` advanced to the term and the index of the snapshot. The entries in a snapshot are committed. The
    /// vote is cleared if the term changes.
    fn advance(&self, state: HardState) -> HardState {
        let vote = if self.term > state.term { MemberId::NONE } else { state.vote };
        HardState { term: state.term.max(self.term), vote, commit: state.commit.max(self.index) }
    }
}

/// The name of a directory that a tool puts among the segments while it exchanges the files of a member. Go etcd takes it
/// for an unreadable segment, so it does not start either.
pub const FENCE: &str = "ffffffffffffffff-0000000000000000.wal";
