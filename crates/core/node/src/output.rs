//! Output of a node: work for the caller and status information.

use raft::{
    ConfState, Entry, Event, Index, LogRead, MemberId, Message, MessageKind, Persist, Raft, Role, Snapshot,
    SoftState, Term,
};

use crate::{LogHold, Resignation, SuspiciousMessage};

/// Result of a read index request. The batch `id` may be served once `index` is applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadState {
    /// Id from [`crate::Input::ReadIndex`].
    pub id: u64,
    /// Index that must be applied before the reads.
    pub index: Index,
}

/// Reason why a proposal or read failed. A proposal that is not reported as failed can still be lost when the leader
/// changes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ProposalError {
    /// A leadership transfer is in progress, this member was removed, or the [`crate::Precondition`] does not hold.
    Dropped,
    /// No leader was elected before the timeout.
    NoLeader,
    /// Too many requests are pending.
    TooManyRequests,
    /// Another conf change is not applied yet.
    ConfChangePending,
    /// The term in which the request was proposed has ended. Unless the request has its result by now, it will never be
    /// applied, and can be proposed again.
    Lost,
    /// Like [`ProposalError::Lost`], but unlike all other errors, this leaves the outcome open.
    LeaderLost,
    /// This member has fallen sick before the proposal has left it, and another member serves.
    Sick,
    /// The node is stopping.
    Stopped,
}

/// Work for the caller. `persist` must be passed to the WAL before `apply` and `restore` are passed to the store, and
/// `restore` comes before `apply`.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Output {
    /// Write to the WAL.
    pub persist: Option<Persist>,
    /// Messages to send immediately.
    pub send: Vec<Message>,
    /// Committed entries to apply, in order. This member may not have persisted them yet.
    pub apply: Vec<Entry>,
    /// Confirmed read requests.
    pub reads: Vec<ReadState>,
    /// Failed proposals and reads.
    pub failed: Vec<(u64, ProposalError)>,
    /// Whether this member has given up its leader before the election timeout ([`crate::Input::PeerDown`]).
    pub elects_early: bool,
    /// Set if this member must end.
    pub contradiction: Option<crate::Contradiction>,
    /// Set if this member tries to give up its leadership.
    pub resignation: Option<Resignation>,
    /// A peer to send a large request to, beside the streams. Acknowledged with [`crate::Input::LinkChecked`].
    pub check_link: Option<MemberId>,
    /// Set if leader, role or term changed.
    pub leadership: Option<SoftState>,
    /// New membership after an [`crate::Input::ConfChangeApplied`] or a restored snapshot.
    pub conf_state: Option<ConfState>,
    /// Persisted snapshot that replaces the store.
    pub restore: Option<Snapshot>,
    /// Snapshots to send. The caller adds the data of a snapshot at least as recent as the described one, keeps `to`,
    /// `from` and `term`, and reports the outcome with [`crate::Input::SnapshotSent`].
    pub send_snapshot: Vec<Message>,
    /// Set with `send_snapshot` if no quorum has committed the newest entries within an election timeout.
    pub lacks_quorum: bool,
    /// What to keep of the WAL for followers. Replaces the previous hold.
    pub hold_log: Option<LogHold>,
    /// Entries to read from the WAL. Each request must be answered with [`crate::Input::LogRead`].
    pub read_log: Vec<LogRead>,
    /// Set if a snapshot is to be taken once all entries up to this index are applied. These are in `apply`, or were
    /// applied before. Acknowledged with [`crate::Input::SnapshotSaved`].
    pub snapshot_due: Option<Index>,
    /// Events to write to the log output.
    pub events: Vec<Event>,
    /// An invalid message to be logged; at most one per election timeout.
    pub suspicious: Option<SuspiciousMessage>,
}

impl Output {
    /// Returns whether there is nothing to do except logging (`events` and `suspicious`).
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let events = self.events.clone();
        let suspicious = self.suspicious.clone();
        *self == Output { events, suspicious, ..Output::default() }
    }

    /// Panics if this work would break a guarantee of Raft.
    pub(crate) fn assert_safe(&self, raft: &Raft) {
        if let Some(persist) = &self.persist {
            let changes_log = !persist.entries.is_empty() || persist.snapshot.is_some();
            assert!(persist.must_sync || !changes_log, "the log would be acknowledged without a sync");
        }
        if let Some(Entry { index, .. }) = self.apply.last() {
            assert!(*index <= raft.committed(), "entry {index} would be applied before it is committed");
        }
        if let (Some(snapshot), Some(Entry { index, .. })) = (&self.restore, self.apply.first()) {
            assert!(*index > snapshot.index, "entry {index} would be applied after a snapshot that has it");
        }
        if let Some(index) = self.snapshot_due {
            assert!(index <= raft.committed(), "a snapshot would include the uncommitted entry {index}");
        }

        debug_assert!(
            self.apply.windows(2).all(|pair| pair[1].index == pair[0].index.next()),
            "the entries to apply are not consecutive"
        );
        if cfg!(debug_assertions) {
            let after_sync = self.persist.iter().flat_map(|persist| &persist.send);
            for Message { kind, term, .. } in self.send.iter().chain(after_sync) {
                let is_pre_vote = matches!(kind, MessageKind::PreVote | MessageKind::PreVoteResp);
                debug_assert!(!kind.is_local(), "the local message {kind:?} would be sent to a peer");
                debug_assert!(*kind != MessageKind::Snap, "a snapshot would be sent without its data");
                debug_assert!(
                    is_pre_vote || *term <= raft.soft_state().term,
                    "{kind:?} would be sent in the future term {term}"
                );
            }
        }
    }
}

/// Replication status of a member, as seen by the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    /// Id of the member.
    pub id: MemberId,
    /// Highest index known to be persisted on the member.
    pub matched: Index,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// Whether the member has responded since the last quorum check.
    pub recent_active: bool,
}

/// Status of a node.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Status {
    /// Id of this member.
    pub id: MemberId,
    /// Current term.
    pub term: Term,
    /// Current leader, or [`MemberId::NONE`].
    pub leader: MemberId,
    /// Role of this member.
    pub role: Role,
    /// Commit index.
    pub committed: Index,
    /// Applied index.
    pub applied: Index,
    /// Index of the first entry in memory.
    pub first_index: Index,
    /// Index of the last entry.
    pub last_index: Index,
    /// Term of the last entry.
    pub last_term: Term,
    /// The terms of the last compacted entry and of all later ones, each with its first index among them.
    pub terms: Vec<(Term, Index)>,
    /// Current membership.
    pub conf_state: ConfState,
    /// Status of all members, ordered by id. Empty unless this member is the leader.
    pub peers: Vec<PeerStatus>,
    /// Target of the leadership transfer in progress, or [`MemberId::NONE`].
    pub transferee: MemberId,
    /// Index of the latest snapshot on disk.
    pub snapshot_index: Index,
}
