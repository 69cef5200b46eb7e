//! Encoding and decoding of stored records: one `mvccpb.KeyValue` per revision.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{
    DecodeContext, WireType, decode_key as decode_key_of_field, decode_varint,
    encode_key as encode_key_of_field, encode_varint, skip_field,
};
use proto::mvccpb::KeyValue;

use crate::revision::REVISION_LEN;
use crate::{Error, Event, EventKind, RecordKey, Revision};

/// The field numbers of `mvccpb.KeyValue`.
mod field {
    pub const KEY: u32 = 1;
    pub const CREATE_REVISION: u32 = 2;
    pub const MOD_REVISION: u32 = 3;
    pub const VERSION: u32 = 4;
    pub const VALUE: u32 = 5;
    pub const LEASE: u32 = 6;
}

/// Decodes a key of bucket `key`.
pub(crate) fn decode_key(key: &[u8]) -> Result<RecordKey, Error> {
    RecordKey::from_bytes(key)
        .ok_or_else(|| Error::Damaged(format!("bucket key holds a malformed revision {key:02x?}")))
}

/// Returns a record's length as the index stores it; 0 (unknown) if it does not fit.
pub(crate) fn len(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(0)
}

pub(crate) fn encode_put(kv: &KeyValue) -> Bytes {
    kv.encode_to_vec().into()
}

/// Returns the key and the value of a put in bucket `key`. They share one allocation.
pub(crate) fn encode_stored(kv: &KeyValue, revision: Revision) -> (Bytes, Bytes) {
    let mut all = Vec::with_capacity(REVISION_LEN + kv.encoded_len());
    all.extend_from_slice(&revision.to_bytes());
    kv.encode_raw(&mut all);
    let mut all = Bytes::from(all);
    (all.split_to(REVISION_LEN), all)
}

/// Approximate size of a delete's record without the key: bucket key, field tag and length.
pub(crate) const TOMBSTONE_OVERHEAD: usize = REVISION_LEN + 3;

/// A delete in all its encodings. They share one allocation, because a transaction may delete very many keys.
pub(crate) struct Delete {
    /// The key in bucket `key`.
    pub stored_key: Bytes,
    /// The value in bucket `key`: a `KeyValue` with only the key.
    pub stored: Bytes,
    /// The `KeyValue` that watchers receive: key and modification revision.
    pub event: Bytes,
    pub key: Bytes,
}

impl Delete {
    /// Returns the event for watchers.
    pub fn event(self, mod_revision: i64) -> Event {
        Event {
            kind: EventKind::Delete,
            key: self.key,
            record: self.event,
            create_revision: 0,
            mod_revision,
            prev_revision: 0,
            prev_kv: None,
        }
    }
}

pub(crate) fn encode_delete(key: &[u8], revision: Revision) -> Delete {
    const HEADERS: usize = 32;
    let mut all = Vec::with_capacity(HEADERS + REVISION_LEN + key.len());
    all.extend_from_slice(&revision.to_tombstone_bytes());

    let record = all.len();
    if !key.is_empty() {
        encode_key_of_field(field::KEY, WireType::LengthDelimited, &mut all);
        encode_varint(key.len() as u64, &mut all);
        all.extend_from_slice(key);
    }

    let stored_end = all.len();
    encode_key_of_field(field::MOD_REVISION, WireType::Varint, &mut all);
    encode_varint(revision.main as u64, &mut all);

    let all = Bytes::from(all);
    Delete {
        stored_key: all.slice(..record),
        stored: all.slice(record..stored_end),
        event: all.slice(record..),
        key: all.slice(stored_end - key.len()..stored_end),
    }
}

/// Encodes the `KeyValue` that watchers receive for a delete.
pub(crate) fn encode_delete_event(key: Bytes, mod_revision: i64) -> Bytes {
    encode_put(&KeyValue { key, mod_revision, ..KeyValue::default() })
}

/// Returns the least key greater than `key`: the start of the next page of a range.
pub fn key_after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The fields of a stored record that the index and events need.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Fields<'a> {
    pub key: &'a [u8],
    pub create_revision: i64,
    pub version: i64,
    pub lease: i64,
    pub value: &'a [u8],
}

/// Decodes the fields of a stored record without copying, and checks that it belongs to `revision`.
pub(crate) fn fields(record: &[u8], revision: Revision) -> Result<Fields<'_>, Error> {
    match read_fields(record) {
        // Tombstones, summaries and the record of `--bump-revision` have no revision.
        Some((fields, modified)) if modified == 0 || modified == revision.main => Ok(fields),
        Some(_) => Err(Error::Damaged(format!("record of revision {revision} has another revision"))),
        None => Err(Error::Damaged(format!("record of revision {revision} does not decode"))),
    }
}

/// Appends a record with only the fields that are needed to build the index. Implements [`backend::Summarize`].
pub fn summarize(record: &[u8], out: &mut Vec<u8>) -> bool {
    let Some((Fields { key, create_revision, version, lease, .. }, _)) = read_fields(record) else {
        return false;
    };

    encode_key_of_field(field::KEY, WireType::LengthDelimited, out);
    encode_varint(key.len() as u64, out);
    out.extend_from_slice(key);
    let numbers =
        [(field::CREATE_REVISION, create_revision), (field::VERSION, version), (field::LEASE, lease)];
    for (tag, number) in numbers {
        if number != 0 {
            prost::encoding::int64::encode(tag, &number, out);
        }
    }
    true
}

/// Decodes the fields of a record and its modification revision. Returns `None` if the record is malformed.
fn read_fields(mut rest: &[u8]) -> Option<(Fields<'_>, i64)> {
    // Members write the fields in this order. Expecting it is much faster than the loop, which reads whatever is left.
    let key = take_bytes_field(&mut rest, field::KEY)?;
    let create_revision = take_number_field(&mut rest, field::CREATE_REVISION)?;
    let mut modified = take_number_field(&mut rest, field::MOD_REVISION)?;
    let version = take_number_field(&mut rest, field::VERSION)?;
    let value = take_bytes_field(&mut rest, field::VALUE)?;
    let lease = take_number_field(&mut rest, field::LEASE)?;

    let mut fields = Fields { key, create_revision, version, lease, value };
    while !rest.is_empty() {
        let (tag, wire_type) = decode_key_of_field(&mut rest).ok()?;
        match (tag, wire_type) {
            (field::KEY | field::VALUE, WireType::LengthDelimited) => {
                let len = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                let (bytes, remaining) = rest.split_at_checked(len)?;
                rest = remaining;
                if tag == field::KEY {
                    fields.key = bytes;
                } else {
                    fields.value = bytes;
                }
            }
            (
                field::CREATE_REVISION | field::MOD_REVISION | field::VERSION | field::LEASE,
                WireType::Varint,
            ) => {
                let number = decode_varint(&mut rest).ok()? as i64;
                match tag {
                    field::CREATE_REVISION => fields.create_revision = number,
                    field::VERSION => fields.version = number,
                    field::LEASE => fields.lease = number,
                    _ => modified = number,
                }
            }
            (field::KEY..=field::LEASE, _) => return None,
            _ => skip_field(wire_type, tag, &mut rest, DecodeContext::default()).ok()?,
        }
    }
    Some((fields, modified))
}

/// Splits off the field `tag` if it comes next, and otherwise returns 0. Returns `None` if the field is malformed.
#[inline(always)]
fn take_number_field(rest: &mut &[u8], tag: u32) -> Option<i64> {
    take_varint_after(rest, (tag as u8) << 3 | WireType::Varint as u8).map(u64::cast_signed)
}

/// Like [`take_number_field`], for a field of bytes.
#[inline(always)]
fn take_bytes_field<'a>(rest: &mut &'a [u8], tag: u32) -> Option<&'a [u8]> {
    let len = take_varint_after(rest, (tag as u8) << 3 | WireType::LengthDelimited as u8)?;
    rest.split_off(..usize::try_from(len).ok()?)
}

#[inline(always)]
fn take_varint_after(rest: &mut &[u8], field_key: u8) -> Option<u64> {
    let Some(after_key) = rest.strip_prefix(&[field_key]) else { return Some(0) };
    *rest = after_key;
    decode_varint(rest).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delete_encodes_like_the_protobuf_message() {
        for (key, main) in [(&b"key"[..], 300), (&[b'k'; 200], 1 << 40), (b"", 1)] {
            let revision = Revision::new(main, 7);
            let delete = encode_delete(key, revision);
            let bytes = Bytes::copy_from_slice(key);
            assert_eq!(delete.stored, encode_put(&KeyValue { key: bytes.clone(), ..KeyValue::default() }));
            assert_eq!(delete.event, encode_delete_event(bytes.clone(), main));
            assert_eq!((delete.key, &delete.stored_key[..]), (bytes, &revision.to_tombstone_bytes()[..]));
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn fields_match_the_protobuf_decoder() {
        let whole = KeyValue {
            key: Bytes::from_static(b"key"),
            create_revision: 300,
            mod_revision: 400,
            version: -1,
            value: Bytes::from(vec![7; 200]),
            lease: i64::MAX,
        };
        let mut record = whole.encode_to_vec();
        // An unknown field, and a field that occurs twice.
        record.extend([0x5a, 2, 1, 2, 0x20, 9]);
        for len in 0..=record.len() {
            let truncated = Bytes::copy_from_slice(&record[..len]);
            let decoded = KeyValue::decode(truncated.clone()).ok();
            let read = fields(&truncated, Revision::new(400, 0)).ok();
            let expected = decoded.as_ref().map(|kv| Fields {
                key: &kv.key,
                create_revision: kv.create_revision,
                version: kv.version,
                lease: kv.lease,
                value: &kv.value,
            });
            assert_eq!(read, expected, "the first {len} bytes");
        }
        assert!(fields(&record, Revision::new(401, 0)).is_err(), "record of another revision");
        assert!(fields(&[0x0a, 1], Revision::default()).is_err());
        assert!(fields(&[0x08, 1], Revision::default()).is_err(), "key with a varint wire type");
    }
}
