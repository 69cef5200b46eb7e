//! The Raft consensus algorithm: log replication, elections, quorums, membership changes and read index, with the
//! message format and semantics of etcd's raft v3.7.
//!
//! The crate is a deterministic state machine. The caller passes in ticks, messages and a seed for the election
//! timeouts, and gets the resulting writes, messages and committed entries from [`Raft::ready`]. The crate does no I/O,
//! reads no clock, uses no other source of randomness and iterates no map with a random order. A message that depends
//! on a write is returned with that write ([`Persist::send`]), and the caller sends it once the write is synced.
//!
//! Tests: `testdata/*.txt` (scripts), `tests/cluster` (random clusters with faults), `search/tests/differential`
//! (comparison with raft-rs).

mod confchange;
mod config;
mod invariants;
mod log;
mod message;
mod mutation;
mod quorum;
mod raft;
mod read_index;
mod ready;
mod restart;
mod role;
mod search;
mod spill;
mod tracker;
mod types;
mod unstable;

pub use config::Config;
pub use message::{CAMPAIGN_TRANSFER, Message, MessageKind};
#[doc(hidden)]
pub use mutation::Mutation;
pub use raft::{PeerProgress, ProposeError, Raft};
pub use ready::{Event, Persist, Ready};
#[doc(hidden)]
pub use search::Timeout;
pub use spill::LogRead;
pub use types::{
    ConfChange, ConfChangeKind, ConfChangeV2, ConfState, Entry, EntryKind, HardState, Index, Loss, MemberId,
    ReadState, RestoredState, Role, Snapshot, SoftState, Term, Transition,
};

/// Inconsistent persisted state, or an invalid membership change.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// The entry at this index does not follow its predecessor.
    #[error("the log has a gap at index {0}")]
    LogGap(Index),
    /// The applied index is beyond the end of the log: entries were lost.
    #[error("applied index {applied} is beyond the last log index {last}: log entries were lost")]
    AppliedBeyondLog {
        /// Applied index of the store.
        applied: Index,
        /// Index of the last log entry.
        last: Index,
    },
    /// The commit index is beyond the end of the log: entries were lost.
    #[error("commit index {0} is beyond the log: log entries were lost")]
    CommitBeyondLog(Index),
    /// The applied index is below the start of the log: the entries in between were compacted.
    #[error("applied index {applied} is below the start of the log {start}: log entries are missing")]
    AppliedBeforeLog {
        /// Applied index of the store.
        applied: Index,
        /// Index before the first log entry.
        start: Index,
    },
    /// The configuration is invalid, or cannot be reached in one step.
    #[error("invalid conf change: {0}")]
    BadConfChange(&'static str),
}
