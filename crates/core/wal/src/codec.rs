//! Conversion between the types of `raft` and `raftpb`.
//!
//! All scalars of proto2 messages are written, including zeros, like etcd up to 3.6 does. All versions can read that.
//! Absent fields are read as zero, because etcd 3.7 omits zeros.

use bytes::Bytes;
use prost::Message as _;
use proto::lenient::{self, Malformed};
use proto::{etcdserverpb, raftpb, walpb};
use raft::{
    ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, HardState, Index, MemberId, Message,
    MessageKind, Snapshot, Term,
};

use crate::SnapshotRecord;
pub use crate::record::{FieldBuffer, entry_head};

/// Error while decoding a message or record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Not valid protobuf, or fields of the wrong type.
    #[error("{0}")]
    Malformed(Malformed),
    /// The number of an enum value is unknown.
    #[error("unknown {what} {number}")]
    Unknown {
        /// Name of the enum.
        what: &'static str,
        /// The unknown number.
        number: i32,
    },
}

impl From<Malformed> for DecodeError {
    fn from(malformed: Malformed) -> DecodeError {
        DecodeError::Malformed(malformed)
    }
}

fn id(id: Option<u64>) -> MemberId {
    MemberId(id.unwrap_or(0))
}

fn non_empty_bytes(bytes: &Bytes) -> Option<Bytes> {
    (!bytes.is_empty()).then(|| bytes.clone())
}

/// Encodes the metadata record (`etcdserverpb.Metadata`).
pub fn encode_metadata(member_id: MemberId, cluster_id: u64) -> Vec<u8> {
    etcdserverpb::Metadata { node_id: Some(member_id.0), cluster_id: Some(cluster_id) }.encode_to_vec()
}

/// Decodes member and cluster id from the metadata record.
pub fn decode_metadata(bytes: &[u8]) -> Result<(MemberId, u64), DecodeError> {
    let metadata = etcdserverpb::Metadata::decode(bytes).map_err(Malformed::from)?;
    Ok((id(metadata.node_id), metadata.cluster_id.unwrap_or(0)))
}

/// Converts an entry to `raftpb`. Shares the payload; an empty payload is omitted.
pub fn entry_to_proto(entry: &Entry) -> raftpb::Entry {
    raftpb::Entry {
        r#type: Some(entry.kind as i32),
        term: Some(entry.term.0),
        index: Some(entry.index.0),
        data: non_empty_bytes(&entry.data),
    }
}

/// Converts an entry from `raftpb`.
pub fn entry_from_proto(entry: raftpb::Entry) -> Entry {
    let kind = match (entry.r#type.unwrap_or(0), &entry.data) {
        (0, _) => EntryKind::Normal,
        (1, Some(data)) if !data.is_empty() => EntryKind::ConfChange,
        // etcd's Raft also commits entries of unknown types and empty conf changes, but its server cannot apply them.
        // They are mapped to `ConfChangeV2`, which is not applied either.
        _ => EntryKind::ConfChangeV2,
    };
    Entry {
        term: Term(entry.term.unwrap_or(0)),
        index: Index(entry.index.unwrap_or(0)),
        kind,
        data: entry.data.unwrap_or_default(),
    }
}

/// Decodes an entry. The payload is a slice of `bytes`.
pub fn decode_entry(bytes: Bytes) -> Result<Entry, DecodeError> {
    Ok(entry_from_proto(lenient::decode(bytes)?))
}

/// Converts a hard state from `raftpb`.
pub fn hard_state_from_proto(state: &raftpb::HardState) -> HardState {
    HardState {
        term: Term(state.term.unwrap_or(0)),
        vote: id(state.vote),
        commit: Index(state.commit.unwrap_or(0)),
    }
}

/// Converts a membership to `raftpb`.
pub fn conf_state_to_proto(state: &ConfState) -> raftpb::ConfState {
    let numbers = |ids: &[MemberId]| ids.iter().map(|id| id.0).collect();
    raftpb::ConfState {
        voters: numbers(&state.voters),
        learners: numbers(&state.learners),
        voters_outgoing: numbers(&state.voters_outgoing),
        learners_next: numbers(&state.learners_next),
        auto_leave: Some(state.auto_leave),
    }
}

/// Converts a membership from `raftpb`, with sorted ids as `raft` requires.
pub fn conf_state_from_proto(state: &raftpb::ConfState) -> ConfState {
    let ids = |numbers: &[u64]| {
        let mut ids: Vec<_> = numbers.iter().copied().map(MemberId).collect();
        ids.sort_unstable();
        ids
    };
    ConfState {
        voters: ids(&state.voters),
        learners: ids(&state.learners),
        voters_outgoing: ids(&state.voters_outgoing),
        learners_next: ids(&state.learners_next),
        auto_leave: state.auto_leave.unwrap_or(false),
    }
}

/// Converts a snapshot to `raftpb`.
pub fn snapshot_to_proto(snapshot: &Snapshot) -> raftpb::Snapshot {
    raftpb::Snapshot {
        data: non_empty_bytes(&snapshot.data),
        metadata: Some(raftpb::SnapshotMetadata {
            conf_state: Some(conf_state_to_proto(&snapshot.conf_state)),
            index: Some(snapshot.index.0),
            term: Some(snapshot.term.0),
        }),
    }
}

/// Converts a snapshot from `raftpb`.
pub fn snapshot_from_proto(snapshot: raftpb::Snapshot) -> Snapshot {
    let metadata = snapshot.metadata.unwrap_or_default();
    Snapshot {
        index: Index(metadata.index.unwrap_or(0)),
        term: Term(metadata.term.unwrap_or(0)),
        conf_state: conf_state_from_proto(&metadata.conf_state.unwrap_or_default()),
        data: snapshot.data.unwrap_or_default(),
    }
}

pub(crate) fn snapshot_record_to_proto(record: &SnapshotRecord) -> walpb::Snapshot {
    walpb::Snapshot {
        index: Some(record.index.0),
        term: Some(record.term.0),
        conf_state: record.conf_state.as_ref().map(conf_state_to_proto),
    }
}

/// Converts a message to `raftpb`. Shares the payloads.
pub fn message_to_proto(message: &Message) -> raftpb::Message {
    raftpb::Message {
        r#type: Some(message.kind as i32),
        to: Some(message.to.0),
        from: Some(message.from.0),
        term: Some(message.term.0),
        log_term: Some(message.log_term.0),
        index: Some(message.index.0),
        entries: message.entries.iter().map(entry_to_proto).collect(),
        commit: Some(message.commit.0),
        vote: None,
        snapshot: message.snapshot.as_deref().map(snapshot_to_proto),
        reject: Some(message.reject),
        reject_hint: Some(message.reject_hint.0),
        context: non_empty_bytes(&message.context),
        responses: Vec::new(),
    }
}

/// Converts a message from `raftpb`. The empty snapshot that etcd 3.5 puts into every message is ignored.
pub fn message_from_proto(message: raftpb::Message) -> Result<Message, DecodeError> {
    let number = message.r#type.unwrap_or(0);
    let kind =
        MessageKind::from_number(number).ok_or(DecodeError::Unknown { what: "message type", number })?;
    let snapshot = message.snapshot.map(snapshot_from_proto).filter(|snapshot| snapshot.index != Index(0));
    Ok(Message {
        kind,
        to: id(message.to),
        from: id(message.from),
        term: Term(message.term.unwrap_or(0)),
        log_term: Term(message.log_term.unwrap_or(0)),
        index: Index(message.index.unwrap_or(0)),
        entries: message.entries.into_iter().map(entry_from_proto).collect(),
        commit: Index(message.commit.unwrap_or(0)),
        snapshot: snapshot.map(Box::new),
        reject: message.reject.unwrap_or(false),
        reject_hint: Index(message.reject_hint.unwrap_or(0)),
        context: message.context.unwrap_or_default(),
    })
}

/// Encodes a message for a peer.
pub fn encode_message(message: &Message) -> Vec<u8> {
    message_to_proto(message).encode_to_vec()
}

/// Decodes a message from a peer. The payloads are slices of `bytes`.
pub fn decode_message(bytes: Bytes) -> Result<Message, DecodeError> {
    message_from_proto(lenient::decode(bytes)?)
}

fn conf_change_kind(number: Option<i32>) -> Result<ConfChangeKind, DecodeError> {
    let number = number.unwrap_or(0);
    let kind = u64::try_from(number).ok().and_then(ConfChangeKind::from_number);
    kind.ok_or(DecodeError::Unknown { what: "conf change type", number })
}

/// Encodes the payload of an [`EntryKind::ConfChange`] entry.
pub fn encode_conf_change(change: &ConfChange) -> Bytes {
    let change = raftpb::ConfChange {
        id: Some(change.id),
        r#type: Some(change.kind as i32),
        node_id: Some(change.node_id.0),
        context: non_empty_bytes(&change.context),
    };
    change.encode_to_vec().into()
}

/// Decodes the payload of an [`EntryKind::ConfChange`] entry.
pub fn decode_conf_change(bytes: Bytes) -> Result<ConfChange, DecodeError> {
    conf_change_from_proto(&lenient::decode(bytes)?)
}

/// Converts a conf change from `raftpb`.
pub fn conf_change_from_proto(change: &raftpb::ConfChange) -> Result<ConfChange, DecodeError> {
    Ok(ConfChange {
        id: change.id.unwrap_or(0),
        kind: conf_change_kind(change.r#type)?,
        node_id: id(change.node_id),
        context: change.context.clone().unwrap_or_default(),
    })
}

/// Decodes the conf change in an entry and returns it in both representations.
///
/// # Errors
/// Returns an error if the entry has no conf change that etcd would apply. Such an entry does not change the
/// membership.
pub fn conf_change_of(entry: &Entry) -> Result<(ConfChange, raftpb::ConfChange), DecodeError> {
    if entry.kind != EntryKind::ConfChange {
        return Err(DecodeError::Unknown { what: "entry type", number: entry.kind as i32 });
    }
    let change = lenient::decode(entry.data.clone())?;
    Ok((conf_change_from_proto(&change)?, change))
}
