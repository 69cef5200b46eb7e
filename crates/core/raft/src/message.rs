//! Messages between members and local events.

use bytes::Bytes;

use crate::{Entry, Index, MemberId, Snapshot, Term};

/// Context of a vote request that is part of a leadership transfer. Such a request overrides the leader lease.
pub const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// Message kinds, numbered as in `raftpb.MessageType`.
#[allow(missing_docs)] // the names are those of raftpb
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub enum MessageKind {
    #[default]
    Hup = 0,
    Beat = 1,
    Prop = 2,
    App = 3,
    AppResp = 4,
    Vote = 5,
    VoteResp = 6,
    Snap = 7,
    Heartbeat = 8,
    HeartbeatResp = 9,
    Unreachable = 10,
    SnapStatus = 11,
    CheckQuorum = 12,
    TransferLeader = 13,
    TimeoutNow = 14,
    ReadIndex = 15,
    ReadIndexResp = 16,
    PreVote = 17,
    PreVoteResp = 18,
    StorageAppend = 19,
    StorageAppendResp = 20,
    StorageApply = 21,
    StorageApplyResp = 22,
    ForgetLeader = 23,
}

impl MessageKind {
    /// All kinds, ordered by number.
    pub const ALL: [MessageKind; 24] = {
        use MessageKind::*;
        [
            Hup,
            Beat,
            Prop,
            App,
            AppResp,
            Vote,
            VoteResp,
            Snap,
            Heartbeat,
            HeartbeatResp,
            Unreachable,
            SnapStatus,
            CheckQuorum,
            TransferLeader,
            TimeoutNow,
            ReadIndex,
            ReadIndexResp,
            PreVote,
            PreVoteResp,
            StorageAppend,
            StorageAppendResp,
            StorageApply,
            StorageApplyResp,
            ForgetLeader,
        ]
    };

    /// Returns the kind with this protobuf enum number.
    #[must_use]
    pub fn from_number(number: i32) -> Option<MessageKind> {
        usize::try_from(number).ok().and_then(|n| Self::ALL.get(n)).copied()
    }

    /// Returns whether messages of this kind are only sent by a member to itself.
    #[must_use]
    pub fn is_local(self) -> bool {
        use MessageKind::*;
        matches!(
            self,
            Hup | Beat
                | Unreachable
                | SnapStatus
                | CheckQuorum
                | StorageAppend
                | StorageAppendResp
                | StorageApply
                | StorageApplyResp
                | ForgetLeader
        )
    }

    /// Returns whether this is a response. Responses from unknown members are ignored.
    #[must_use]
    pub fn is_response(self) -> bool {
        use MessageKind::*;
        matches!(self, AppResp | VoteResp | HeartbeatResp | PreVoteResp | ReadIndexResp)
    }
}

/// A message between members. The fields in use depend on `kind`; the others are zero.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Message {
    /// Kind of the message.
    pub kind: MessageKind,
    /// Receiver.
    pub to: MemberId,
    /// Sender.
    pub from: MemberId,
    /// Term of the sender; 0 for unbound proposals, read requests and local messages.
    pub term: Term,
    /// App and votes: term of the entry at `index`. Rejecting AppResp: term of the hint.
    pub log_term: Term,
    /// App: index before the first entry. AppResp: last matching index, or the rejected one. Votes: last index.
    /// HeartbeatResp with `log_term`: a receipt for the entries in the sender's memory, which etcd ignores.
    pub index: Index,
    /// App: entries to append. Prop and ReadIndex: payload of the request. Vote requests, and rejections unless
    /// the request had an older term: the sender's last committed entry, without data. etcd neither sends nor reads it.
    pub entries: Vec<Entry>,
    /// Commit index for the receiver.
    pub commit: Index,
    /// Snap: the snapshot to install. The empty snapshot that etcd 3.5 puts into every message is `None`.
    pub snapshot: Option<Box<Snapshot>>,
    /// Responses: the request was rejected.
    pub reject: bool,
    /// Rejecting AppResp: highest index that may match the leader's log.
    pub reject_hint: Index,
    /// Vote: reason of the election. Heartbeat: position in the read queue, returned unchanged in the response.
    pub context: Bytes,
}
