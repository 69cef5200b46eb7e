//! Encoding and decoding of `raftpb.ConfChange` and `raftpb.ConfChangeV2`, the payloads of conf change entries.
//!
//! `wal::codec` decodes the same payloads to apply them. This minimal codec lets Raft inspect them without a dependency
//! on generated code.

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};

use crate::{ConfChange, ConfChangeKind, ConfChangeV2, MemberId, Transition};

/// The key of a protobuf field has the wire type in its lowest bits, and the field number above them.
const WIRE_TYPE_BITS: u32 = 3;
const WIRE_TYPE_MASK: u64 = (1 << WIRE_TYPE_BITS) - 1;

// The wire types of protobuf.
const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const BYTES: u64 = 2;
const FIXED32: u64 = 5;

impl ConfChangeKind {
    /// Returns the kind with this protobuf enum number.
    #[must_use]
    pub fn from_number(number: u64) -> Option<ConfChangeKind> {
        use ConfChangeKind::{AddLearnerNode, AddNode, RemoveNode, UpdateNode};
        [AddNode, RemoveNode, UpdateNode, AddLearnerNode].get(usize::try_from(number).ok()?).copied()
    }
}

impl ConfChange {
    /// Encodes as `raftpb.ConfChange`: {1: id, 2: type, 3: node_id, 4: context}. Fields with value zero are written
    /// too.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(32 + self.context.len());
        put_number(&mut out, 1, self.id);
        put_number(&mut out, 2, self.kind as u64);
        put_number(&mut out, 3, self.node_id.0);
        put_bytes(&mut out, 4, &self.context);
        out.into()
    }

    /// Decodes `raftpb.ConfChange`. Absent fields are zero, unknown fields are skipped. Returns `None` if the data is
    /// malformed.
    #[must_use]
    pub fn decode(data: &Bytes) -> Option<ConfChange> {
        let mut change = ConfChange {
            id: 0,
            kind: ConfChangeKind::AddNode,
            node_id: MemberId::NONE,
            context: Bytes::new(),
        };
        each_field(data, |field, value| {
            match (field, value) {
                (1, Value::Number(id)) => change.id = id,
                (2, Value::Number(kind)) => change.kind = ConfChangeKind::from_number(kind)?,
                (3, Value::Number(id)) => change.node_id = MemberId(id),
                (4, Value::Bytes(context)) => change.context = data.slice_ref(context),
                _ => {}
            }
            Some(())
        })?;
        Some(change)
    }
}

impl ConfChangeV2 {
    /// Encodes as `raftpb.ConfChangeV2`: {1: transition, 2: changes {1: type, 2: node_id}, 3: context}. Fields with
    /// default values are omitted.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        if self.transition != Transition::Auto {
            put_number(&mut out, 1, self.transition as u64);
        }
        for (kind, id) in &self.changes {
            let mut one = Vec::with_capacity(12);
            put_number(&mut one, 1, *kind as u64);
            put_number(&mut one, 2, id.0);
            put_bytes(&mut out, 2, &one);
        }
        if !self.context.is_empty() {
            put_bytes(&mut out, 3, &self.context);
        }
        out.into()
    }

    /// Decodes `raftpb.ConfChangeV2`. Absent fields are zero, unknown fields are skipped. Returns `None` if the data is
    /// malformed.
    #[must_use]
    pub fn decode(data: &Bytes) -> Option<ConfChangeV2> {
        let mut change = ConfChangeV2::default();
        each_field(data, |field, value| {
            match (field, value) {
                (1, Value::Number(0)) => change.transition = Transition::Auto,
                (1, Value::Number(1)) => change.transition = Transition::JointImplicit,
                (1, Value::Number(2)) => change.transition = Transition::JointExplicit,
                (1, _) => return None,
                (2, Value::Bytes(one)) => change.changes.push(decode_single(one)?),
                (3, Value::Bytes(context)) => change.context = data.slice_ref(context),
                _ => {}
            }
            Some(())
        })?;
        Some(change)
    }
}

fn decode_single(data: &[u8]) -> Option<(ConfChangeKind, MemberId)> {
    let mut kind = ConfChangeKind::AddNode;
    let mut id = MemberId::NONE;
    each_field(data, |field, value| {
        match (field, value) {
            (1, Value::Number(number)) => kind = ConfChangeKind::from_number(number)?,
            (2, Value::Number(number)) => id = MemberId(number),
            _ => {}
        }
        Some(())
    })?;
    Some((kind, id))
}

enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Calls `visit` with the field number and value of each varint and length-delimited field. Returns `None` if the
/// message is malformed or `visit` returns `None`.
fn each_field<'a>(mut data: &'a [u8], mut visit: impl FnMut(u64, Value<'a>) -> Option<()>) -> Option<()> {
    while !data.is_empty() {
        let key = decode_varint(&mut data).ok()?;
        let field = key >> WIRE_TYPE_BITS;
        match key & WIRE_TYPE_MASK {
            VARINT => visit(field, Value::Number(decode_varint(&mut data).ok()?))?,
            BYTES => {
                let length = usize::try_from(decode_varint(&mut data).ok()?).ok()?;
                visit(field, Value::Bytes(data.split_off(..length)?))?;
            }
            FIXED64 => drop(data.split_off(..8)?),
            FIXED32 => drop(data.split_off(..4)?),
            _ => return None,
        }
    }
    Some(())
}

fn put_number(out: &mut Vec<u8>, field: u64, value: u64) {
    encode_varint(field << WIRE_TYPE_BITS | VARINT, out);
    encode_varint(value, out);
}

fn put_bytes(out: &mut Vec<u8>, field: u64, value: &[u8]) {
    encode_varint(field << WIRE_TYPE_BITS | BYTES, out);
    encode_varint(value.len() as u64, out);
    out.extend_from_slice(value);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conf_change_is_encoded_like_raftpb() {
        let change = ConfChange {
            id: 300,
            kind: ConfChangeKind::AddLearnerNode,
            node_id: MemberId(u64::MAX),
            context: Bytes::from_static(b"{}"),
        };
        let bytes = change.encode();
        assert_eq!(bytes[..6], [0x08, 0xac, 0x02, 0x10, 3, 0x18]);
        assert_eq!(ConfChange::decode(&bytes), Some(change));
        for cut in 1..bytes.len() {
            let _ = ConfChange::decode(&bytes.slice(..cut));
        }
        assert_eq!(ConfChange::decode(&Bytes::from_static(&[0x22, 9, 1])), None);
        assert_eq!(ConfChange::decode(&Bytes::from_static(&[0x10, 7])), None, "no such kind");
    }

    #[test]
    fn empty_conf_change_v2_encodes_to_nothing_and_leaves_joint() {
        assert!(ConfChangeV2::default().encode().is_empty());
        assert!(ConfChangeV2::decode(&Bytes::new()).is_some_and(|change| change.leaves_joint()));
        let change = ConfChangeV2 {
            transition: Transition::JointExplicit,
            changes: vec![
                (ConfChangeKind::RemoveNode, MemberId(7)),
                (ConfChangeKind::AddNode, MemberId(0x1234_5678)),
            ],
            context: Bytes::from_static(b"why"),
        };
        assert_eq!(ConfChangeV2::decode(&change.encode()), Some(change));
    }
}
