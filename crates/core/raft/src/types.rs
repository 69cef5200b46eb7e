//! Basic types: terms, indexes, ids, log entries, membership and persistent state.

use std::fmt;

use bytes::Bytes;

/// Raft term. Each term has at most one leader. 0 before the first election.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Term(pub u64);

/// Position of an entry in the log. The first entry has index 1; 0 is the position before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Index(pub u64);

/// Id of a member. 0 means "none".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct MemberId(pub u64);

impl Index {
    /// Highest index accepted in a message. No log reaches it, and adding to it does not overflow.
    pub const MAX: Index = Index(1 << 62);

    /// Returns the following index.
    #[must_use]
    pub fn next(self) -> Index {
        Index(self.0.saturating_add(1))
    }

    /// Returns the preceding index; 0 stays 0.
    #[must_use]
    pub fn prev(self) -> Index {
        Index(self.0.saturating_sub(1))
    }
}

impl MemberId {
    /// No member: no vote, no known leader, or a conf change without effect.
    pub const NONE: MemberId = MemberId(0);

    /// Returns whether this is [`MemberId::NONE`].
    #[must_use]
    pub fn is_none(self) -> bool {
        self.0 == 0
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Formats the id as lower-case hexadecimal without leading zeros, like etcd.
impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

/// Type of an [`Entry`]'s payload, numbered as in `raftpb.EntryType`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub enum EntryKind {
    /// A request to the state machine. The payload is empty in the entry that a leader appends when it is elected.
    #[default]
    Normal = 0,
    /// An encoded `raftpb.ConfChange`.
    ConfChange = 1,
    /// An encoded `raftpb.ConfChangeV2`. An empty payload leaves a joint configuration.
    ConfChangeV2 = 2,
}

/// A log entry.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Entry {
    /// Term of the leader that appended the entry.
    pub term: Term,
    /// Position in the log.
    pub index: Index,
    /// Type of the payload.
    pub kind: EntryKind,
    /// Payload. Reference-counted, so that the log, the WAL and the peer connections share one copy.
    pub data: Bytes,
}

/// Approximate encoded size of an entry without its payload.
const ENTRY_OVERHEAD_BYTES: usize = 24;

impl Entry {
    /// Returns the approximate encoded size in bytes, used for all size limits of this crate.
    #[must_use]
    pub fn size(&self) -> usize {
        self.data.len() + ENTRY_OVERHEAD_BYTES
    }

    /// Returns whether the entry is a conf change.
    #[must_use]
    pub fn changes_members(&self) -> bool {
        self.kind != EntryKind::Normal
    }
}

/// Persistent state of a member besides the log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct HardState {
    /// Current term.
    pub term: Term,
    /// Member that this member voted for in `term`, or [`MemberId::NONE`].
    pub vote: MemberId,
    /// Commit index. The persisted value may be outdated, as a change of the commit index alone is not synced.
    pub commit: Index,
}

/// Membership of the cluster. All lists are sorted by id.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct ConfState {
    /// Voters; in a joint configuration the incoming ones.
    pub voters: Vec<MemberId>,
    /// Members that receive the log but do not vote.
    pub learners: Vec<MemberId>,
    /// Outgoing voters of a joint configuration, otherwise empty.
    pub voters_outgoing: Vec<MemberId>,
    /// Outgoing voters that become learners when the joint configuration is left.
    pub learners_next: Vec<MemberId>,
    /// Whether the leader leaves the joint configuration automatically.
    pub auto_leave: bool,
}

impl ConfState {
    /// Returns whether `id` is a voter, an outgoing voter or a learner.
    #[must_use]
    pub fn contains(&self, id: MemberId) -> bool {
        [&self.voters, &self.learners, &self.voters_outgoing].iter().any(|part| part.contains(&id))
    }
}

/// Snapshot of the state machine, which replaces the log up to its index.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Snapshot {
    /// Index of the last included entry.
    pub index: Index,
    /// Term of the last included entry.
    pub term: Term,
    /// Membership as of that entry.
    pub conf_state: ConfState,
    /// Data of the state machine, not interpreted by this crate.
    pub data: Bytes,
}

/// Type of a membership change, numbered as in `raftpb.ConfChangeType`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ConfChangeKind {
    /// Adds a voter or promotes a learner.
    AddNode = 0,
    /// Removes the member.
    RemoveNode = 1,
    /// Changes attributes of the member that consensus does not use.
    UpdateNode = 2,
    /// Adds a learner or demotes a voter.
    AddLearnerNode = 3,
}

/// Change of a single member, the only form that etcd proposes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfChange {
    /// Id that the proposer uses to find its request.
    pub id: u64,
    /// Type of the change.
    pub kind: ConfChangeKind,
    /// Member to change. A change of [`MemberId::NONE`] has no effect.
    pub node_id: MemberId,
    /// Data of the application. In etcd, this is the member as JSON.
    pub context: Bytes,
}

/// Whether a [`ConfChangeV2`] uses a joint configuration, and how the joint configuration is left.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Transition {
    /// Joint if more than one member changes; left automatically.
    #[default]
    Auto = 0,
    /// Always joint; left automatically.
    JointImplicit = 1,
    /// Always joint; left by an explicit proposal.
    JointExplicit = 2,
}

/// Change of several members in one step. Without changes and with [`Transition::Auto`], it leaves a joint
/// configuration.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ConfChangeV2 {
    /// Use of a joint configuration.
    pub transition: Transition,
    /// Changes in the order of their application.
    pub changes: Vec<(ConfChangeKind, MemberId)>,
    /// Data of the application.
    pub context: Bytes,
}

impl From<&ConfChange> for ConfChangeV2 {
    fn from(change: &ConfChange) -> Self {
        ConfChangeV2 {
            transition: Transition::Auto,
            changes: vec![(change.kind, change.node_id)],
            context: change.context.clone(),
        }
    }
}

/// Role of a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub enum Role {
    /// Replicates the log of the leader.
    #[default]
    Follower,
    /// Runs a pre-vote, which finds out whether an election would succeed, without raising the term.
    PreCandidate,
    /// Requests votes in a new term.
    Candidate,
    /// Accepts proposals and replicates them.
    Leader,
}

/// Volatile state of a member.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SoftState {
    /// Leader of `term`, or [`MemberId::NONE`] if unknown.
    pub leader: MemberId,
    /// Role of this member.
    pub role: Role,
    /// Current term.
    pub term: Term,
}

/// Result of a read index request. A read is linearizable if it is served after `index` is applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadState {
    /// Index that must be applied before the read.
    pub index: Index,
    /// Context of the request.
    pub context: Bytes,
}

/// Persisted state of a member at startup. The default is that of a new member.
#[derive(Clone, Default, Debug)]
pub struct RestoredState {
    /// Last hard state in the WAL.
    pub hard_state: HardState,
    /// Membership as of `applied`, which may be newer than the snapshot.
    pub conf_state: ConfState,
    /// Index of the snapshot, directly before the first of `entries`. 0 if there is none.
    pub snapshot_index: Index,
    /// Term of the snapshot.
    pub snapshot_term: Term,
    /// Log entries after the snapshot, without gaps.
    pub entries: Vec<Entry>,
    /// Applied index of the store; at least `snapshot_index`.
    pub applied: Index,
}

/// A leader's proof that this member has lost entries that it had acknowledged.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
pub struct Loss {
    /// The term of the leader.
    pub term: Term,
    /// The leader.
    pub leader: MemberId,
    /// The member had acknowledged this entry, and perhaps later ones.
    pub index: Index,
}
