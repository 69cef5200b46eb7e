//! Record frames and their checksum chain (docs/formats/wal.md). A frame consists of a length field, the record and
//! padding to a multiple of 8 bytes.
//!
//! Records are encoded by hand for speed. Tests compare the result with the generated protobuf code.

use raft::{Entry, HardState};

/// Type of a record, numbered as in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Member and cluster id; the second record of every segment.
    Metadata = 1,
    /// A `raftpb.Entry`.
    Entry = 2,
    /// A `raftpb.HardState`.
    State = 3,
    /// Current value of the checksum chain; the first record of every segment.
    Crc = 4,
    /// A `walpb.Snapshot`.
    Snapshot = 5,
}

impl Kind {
    fn from_number(number: u64) -> Option<Kind> {
        Some(match number {
            1 => Kind::Metadata,
            2 => Kind::Entry,
            3 => Kind::State,
            4 => Kind::Crc,
            5 => Kind::Snapshot,
            _ => return None,
        })
    }
}

/// Size of the length field before each record.
pub(crate) const HEADER_LEN: u64 = 8;

// Protobuf tags (field number << 3 | wire type) of `walpb.Record`, `raftpb.HardState` and `raftpb.Entry`.
const RECORD_TYPE: u8 = 0x08;
const RECORD_CRC: u8 = 0x10;
const RECORD_DATA: u8 = 0x1a;
const STATE_TERM: u8 = 0x08;
const STATE_VOTE: u8 = 0x10;
const STATE_COMMIT: u8 = 0x18;
const ENTRY_TYPE: u8 = 0x08;
const ENTRY_TERM: u8 = 0x10;
const ENTRY_INDEX: u8 = 0x18;
const ENTRY_DATA: u8 = 0x22;

/// A decoded record that borrows its data from the read buffer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) kind: Kind,
    pub(crate) crc: u32,
    pub(crate) data: &'a [u8],
}

/// Returns the number of padding bytes after a record of `len` bytes.
pub(crate) fn padding(len: u64) -> u64 {
    len.wrapping_neg() % 8
}

/// Returns the length field: `len` in the low 56 bits and, if the record is padded, `0x80 | padding` in the top byte.
fn encode_length(len: u64) -> u64 {
    match padding(len) {
        0 => len,
        pad => len | (0x80 | pad) << 56,
    }
}

/// Returns the record length from a length field, or `None` if the field is invalid.
pub(crate) fn decode_length(field: u64) -> Option<u64> {
    let len = field & 0x00ff_ffff_ffff_ffff;
    (encode_length(len) == field).then_some(len)
}

/// Appends frames to a buffer and updates the checksum chain.
pub(crate) struct Encoder {
    /// CRC-32C of the data of all records so far.
    pub(crate) chain: u32,
    pub(crate) out: Vec<u8>,
}

impl Encoder {
    pub(crate) fn new(chain: u32) -> Encoder {
        Encoder { chain, out: Vec::new() }
    }

    /// Writes the first record of a segment.
    pub(crate) fn put_crc(&mut self) {
        self.put_frame(Kind::Crc, None);
    }

    pub(crate) fn put_metadata(&mut self, metadata: &[u8]) {
        self.put(Kind::Metadata, metadata, &[]);
    }

    pub(crate) fn put_state(&mut self, state: &HardState) {
        let mut fields = FieldBuffer::new();
        fields.push_number(STATE_TERM, state.term.0);
        fields.push_number(STATE_VOTE, state.vote.0);
        fields.push_number(STATE_COMMIT, state.commit.0);
        self.put(Kind::State, fields.bytes(), &[]);
    }

    pub(crate) fn put_entry(&mut self, entry: &Entry) {
        self.put(Kind::Entry, entry_head(entry).bytes(), &entry.data);
    }

    pub(crate) fn put_snapshot(&mut self, record: &[u8]) {
        self.put(Kind::Snapshot, record, &[]);
    }

    /// Appends a record whose data is `head` followed by `tail`. Taking two parts saves a copy of an entry's payload.
    fn put(&mut self, kind: Kind, head: &[u8], tail: &[u8]) {
        self.chain = crc32c::crc32c_append(crc32c::crc32c_append(self.chain, head), tail);
        self.put_frame(kind, Some((head, tail)));
    }

    fn put_frame(&mut self, kind: Kind, data: Option<(&[u8], &[u8])>) {
        let mut fields = FieldBuffer::new();
        fields.push(RECORD_TYPE);
        fields.push(kind as u8);
        fields.push(RECORD_CRC);
        fields.push_varint(u64::from(self.chain));
        let (head, tail) = data.unwrap_or_default();
        if data.is_some() {
            fields.push(RECORD_DATA);
            fields.push_varint((head.len() + tail.len()) as u64);
        }

        let len = (fields.len + head.len() + tail.len()) as u64;
        self.out.reserve((HEADER_LEN + len + 8) as usize);
        self.out.extend_from_slice(&encode_length(len).to_le_bytes());
        self.out.extend_from_slice(fields.bytes());
        self.out.extend_from_slice(head);
        self.out.extend_from_slice(tail);
        self.out.extend_from_slice(&[0; 8][..padding(len) as usize]);
    }
}

/// Encodes an entry as `raftpb.Entry` up to its payload. The caller must append `entry.data`.
pub fn entry_head(entry: &Entry) -> FieldBuffer {
    let mut fields = FieldBuffer::new();
    fields.push_number(ENTRY_TYPE, entry.kind as u64);
    fields.push_number(ENTRY_TERM, entry.term.0);
    fields.push_number(ENTRY_INDEX, entry.index.0);
    if !entry.data.is_empty() {
        fields.push(ENTRY_DATA);
        fields.push_varint(entry.data.len() as u64);
    }
    fields
}

/// Holds four fields, each with a tag and a varint of at most ten bytes.
const FIELD_BUFFER_BYTES: usize = 48;

/// Encoded protobuf fields in a buffer on the stack.
pub struct FieldBuffer {
    buf: [u8; FIELD_BUFFER_BYTES],
    len: usize,
}

impl FieldBuffer {
    fn new() -> FieldBuffer {
        FieldBuffer { buf: [0; FIELD_BUFFER_BYTES], len: 0 }
    }

    fn push(&mut self, byte: u8) {
        self.buf[self.len] = byte;
        self.len += 1;
    }

    #[inline]
    fn push_number(&mut self, tag: u8, value: u64) {
        self.push(tag);
        self.push_varint(value);
    }

    fn push_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.push(value as u8);
    }

    /// Returns the encoded fields.
    pub fn bytes(&self) -> &[u8] {
        &self.buf[..self.len]
    }
}

/// Fields of a record before its data. `data_len` is `None` if the record has no data.
struct Fields {
    kind: u64,
    crc: u32,
    data_len: Option<u64>,
}

/// Splits off a varint of at most ten bytes. Unlike `prost`, this ignores bits beyond the 64th: [`is_record_prefix`]
/// could otherwise take a damaged length for a torn write.
fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Reads the fields of a record before its data, in the order in which all etcd versions write them.
fn take_fields(bytes: &mut &[u8]) -> Option<Fields> {
    let mut take = |tag| {
        *bytes = bytes.strip_prefix(&[tag])?;
        take_varint(bytes)
    };
    let kind = take(RECORD_TYPE)?;
    let crc = u32::try_from(take(RECORD_CRC)?).ok()?;
    let data_len = if bytes.is_empty() {
        None
    } else {
        *bytes = bytes.strip_prefix(&[RECORD_DATA])?;
        Some(take_varint(bytes)?)
    };
    Some(Fields { kind, crc, data_len })
}

/// Decodes a record without its frame. Does not verify the checksum. An error describes the problem.
pub(crate) fn parse(mut bytes: &[u8]) -> Result<Record<'_>, String> {
    let fields = take_fields(&mut bytes).ok_or("cannot decode record")?;
    if fields.data_len.unwrap_or(0) != bytes.len() as u64 {
        return Err("record has a wrong data length".into());
    }
    let kind =
        Kind::from_number(fields.kind).ok_or_else(|| format!("unknown record type {}", fields.kind))?;
    Ok(Record { kind, crc: fields.crc, data: bytes })
}

/// Returns whether `bytes` begin with the fields of a record.
pub(crate) fn has_fields(mut bytes: &[u8]) -> bool {
    take_fields(&mut bytes).is_some()
}

/// Returns whether `bytes` can be the beginning of a record of `len` bytes. Used if the file ends within a record.
pub(crate) fn is_record_prefix(mut bytes: &[u8], len: u64) -> bool {
    const FIELDS_BYTES_MAX: usize = 24;
    let available = bytes.len();
    match take_fields(&mut bytes) {
        Some(Fields { data_len: None, .. }) => true, // truncated before the data field
        Some(Fields { data_len, .. }) => len.checked_sub((available - bytes.len()) as u64) == data_len,
        None => available < FIELDS_BYTES_MAX, // the fields themselves may be truncated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_length_that_overflows_is_not_a_record_prefix() {
        let fields = [&[RECORD_TYPE, 2, RECORD_CRC, 0, RECORD_DATA][..], &[0xff; 9], &[1]].concat();
        assert!(!is_record_prefix(&fields, fields.len() as u64 - 1));
    }

    #[test]
    fn length_fields_follow_the_padding_rule() {
        assert_eq!(encode_length(4).to_le_bytes(), [4, 0, 0, 0, 0, 0, 0, 0x84]);
        assert_eq!(encode_length(32).to_le_bytes(), [32, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(encode_length(14).to_le_bytes(), [14, 0, 0, 0, 0, 0, 0, 0x82]);
        for len in 1..100 {
            assert_eq!(decode_length(encode_length(len)), Some(len));
            for bit in 56..64 {
                assert_eq!(decode_length(encode_length(len) ^ (1 << bit)), None);
            }
        }
    }
}
