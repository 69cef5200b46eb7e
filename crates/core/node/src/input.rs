//! Input events of a node.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use raft::{ConfChange, Entry, Index, LogRead, MemberId, Message, Term};

/// A request to replicate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Proposal {
    /// Id of the request, returned in [`crate::Output::failed`] if the proposal fails.
    pub id: u64,
    /// Payload of the log entry. Must not be empty.
    pub data: Bytes,
}

/// Condition that must hold when a proposal is appended to the log.
#[derive(Clone, Debug)]
pub struct Precondition {
    /// Term in which this member must be the leader.
    pub term: Term,
    /// The state that the proposal was computed from, if it must not have changed since.
    pub read_set: Option<Arc<dyn ReadSet>>,
}

impl Precondition {
    /// Returns the condition that this member leads in `term`.
    #[must_use]
    pub fn leader_in(term: Term) -> Precondition {
        Precondition { term, read_set: None }
    }
}

/// The part of the state machine that a proposal was computed from, as in optimistic concurrency control.
pub trait ReadSet: Debug + Send + Sync {
    /// Returns an index up to which all entries were applied before the state was read.
    fn applied(&self) -> Index;
    /// Returns whether a later entry may change the state.
    fn conflicts_with(&self, entry: &Entry) -> bool;
}

/// An event. Proposals and reads are batched until the next call of [`crate::Node::take_output`], so pass in all
/// available inputs before that call.
#[derive(Clone, Debug)]
pub enum Input {
    /// One heartbeat interval has passed. Additional ticks at startup make the first election start earlier.
    Tick,
    /// Proposes a request that is only valid on the leader. It is never forwarded, and fails with
    /// [`crate::ProposalError::Dropped`] unless the precondition holds.
    ProposeAsLeader {
        /// Request to propose.
        proposal: Proposal,
        /// Condition for appending the request.
        precondition: Precondition,
    },
    /// Proposes a request. The proposal waits while no leader is known.
    Propose(Proposal),
    /// Proposes a membership change.
    ProposeConfChange {
        /// Id of the request, as in [`Proposal`].
        id: u64,
        /// Change to propose.
        change: ConfChange,
    },
    /// The client of a request has given up. If its proposal still waits, it fails with
    /// [`crate::ProposalError::NoLeader`].
    Cancel {
        /// Id of the request, as in [`Proposal`].
        id: u64,
    },
    /// Requests a read index for a batch of linearizable reads. The result is returned in [`crate::Output::reads`].
    ReadIndex {
        /// Id of the batch.
        id: u64,
    },
    /// Like [`Input::ReadIndex`], but it waits for the rounds in progress or the next tick, so that many share a round.
    ConfirmLeader {
        /// Identifies the request in [`crate::ReadState`].
        id: u64,
    },
    /// Message from a peer.
    Message(Message),
    /// The [`crate::Persist`] with this sequence number and all earlier ones are synced.
    Persisted {
        /// Highest completed sequence number.
        seq: u64,
    },
    /// The store has applied all entries up to this index.
    Applied {
        /// Applied index.
        index: Index,
    },
    /// The store has applied the conf change entry at `index`. Required for every conf change entry in `Output::apply`,
    /// before or together with the `Applied` that covers it.
    ConfChangeApplied {
        /// Index of the entry.
        index: Index,
        /// The accepted change, or `None` if the store rejected it.
        change: Option<ConfChange>,
    },
    /// A snapshot is persisted (`.snap` file and WAL record), so the log may be compacted.
    SnapshotSaved {
        /// Index of the snapshot.
        index: Index,
    },
    /// Requests a sync of the commit index, because neither a further entry nor the database takes it to the disk soon.
    /// `--force-new-cluster` discards the entries after it.
    SyncCommit,
    /// Requests a snapshot regardless of the snapshot count, as needed for a downgrade.
    ForceSnapshot,
    /// Requests a transfer of leadership.
    TransferLeader {
        /// Voter that should become leader.
        to: MemberId,
    },
    /// A message to a peer could not be delivered.
    Unreachable {
        /// The peer.
        peer: MemberId,
    },
    /// The process of a peer seems to be gone. If the peer is the leader, an election starts without waiting for the
    /// timeout.
    PeerDown {
        /// The peer.
        peer: MemberId,
        /// 0 for new evidence. The caller repeats the input with the next turn [`crate::TURNS_PER_TICK`] times a tick,
        /// for an election timeout.
        turn: u32,
    },
    /// The result of a [`crate::Output::check_link`].
    LinkChecked {
        /// The peer.
        peer: MemberId,
        /// Whether a small request has reached it, and a large one has not.
        loses_large: bool,
    },
    /// Reports before a tick whether a long message is arriving.
    Receiving {
        /// A count of the parts of such messages.
        parts: u64,
    },
    /// This member is about to stop. It hands over its leadership, and accepts no other.
    HandOver,
    /// Reports whether the data of this member is damaged or disputed. Such a member does not lead while another can.
    Suspect {
        /// The new state.
        is_suspect: bool,
    },
    /// Reports the state of the commit thread before a tick.
    Committing {
        /// A number that identifies the running commit of the database, or `None` if there is none.
        commit: Option<u64>,
    },
    /// Reports what a snapshot for a follower would cost.
    DatabaseSize {
        /// Size of the database file.
        bytes: u64,
    },
    /// Reports how much log the volumes of this member can take. Until then, its size has no bound.
    LogBounds(crate::LogBounds),
    /// Lets proposals wait at a leader whose log has no room until the backup has uploaded it. Replaces the previous wait.
    WaitForBackup {
        /// The limit of the wait, in case the caller cannot end it in time. 0 ends the wait.
        ticks: u64,
    },
    /// What the old segments of the WAL have, for a follower that cannot take a snapshot. See [`raft::Raft::restore_spilled`].
    OlderEntries(Vec<(Index, Term)>),
    /// The transfer of a snapshot requested in [`crate::Output::send_snapshot`] has ended.
    SnapshotSent {
        /// The peer.
        peer: MemberId,
        /// Whether the peer has received the snapshot.
        ok: bool,
    },
    /// Answers a request in [`crate::Output::read_log`].
    LogRead {
        /// The request.
        read: LogRead,
        /// Its entries, or none if they cannot be read.
        entries: Vec<Entry>,
    },
    /// Rejects further proposals and persists the commit index.
    Stop,
}
