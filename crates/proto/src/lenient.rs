//! Decodes messages from other programs with the tolerance of Go's protobuf library.
//!
//! Go accepts messages that prost rejects: a known field with the wrong wire type is treated as unknown, and unknown
//! groups may be nested 10,000 levels deep. etcd proposes, stores and applies such messages, so Balsa must decode them
//! the same way. [`decode`] uses prost. Only if prost fails, [`canonicalize`] rewrites the message without the fields that
//! Go ignores.

use bytes::{Buf, Bytes};
use prost::encoding::{decode_varint, encode_varint};
use prost::{DecodeError, Message, Name};

/// Type of a field, to the extent that it determines the encoding.
#[derive(Clone, Copy)]
enum Kind {
    Varint,
    /// Repeated, packed or not.
    Varints,
    Bytes,
    /// Must be UTF-8.
    Text,
    /// Index in [`MESSAGES`].
    Message(usize),
}

include!("gen/schema.rs");

const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const START_GROUP: u64 = 3;
const END_GROUP: u64 = 4;
const FIXED32: u64 = 5;

/// Maximum nesting of messages, and of groups within an unknown field, in Go's library.
const DEPTH_MAX: usize = 10_000;
/// Largest field number in a message. Go accepts larger ones within unknown groups.
const NUMBER_MAX: u64 = (1 << 29) - 1;
const NUMBER_IN_GROUP_MAX: u64 = i32::MAX as u64;
/// Bytes reserved for the length of a nested message, which is written afterwards.
const LENGTH_BYTES: usize = 5;

/// Why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// The wire format is invalid.
    WireFormat,
    /// A string is not UTF-8.
    Utf8,
    /// Messages are nested too deeply.
    Depth,
}

impl std::fmt::Display for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Malformed::WireFormat => "proto: cannot parse invalid wire-format data",
            Malformed::Utf8 => "string field contains invalid UTF-8",
            Malformed::Depth => "proto: exceeded maximum recursion depth",
        })
    }
}

impl From<DecodeError> for Malformed {
    fn from(_: DecodeError) -> Malformed {
        Malformed::WireFormat
    }
}

/// How to handle strings that are not valid UTF-8.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidUtf8 {
    /// Reject the message, like etcd 3.7.
    Refuse,
    /// Replace invalid sequences by U+FFFD. etcd up to 3.6 accepts such strings.
    Replace,
}

/// Decodes a message like etcd 3.7. Fields of type `Bytes` reference `bytes` unless the message had to be rewritten.
///
/// # Errors
/// The message is malformed for Go, too, or known messages are nested deeper than prost supports.
pub fn decode<M: Message + Name + Default>(bytes: Bytes) -> Result<M, Malformed> {
    M::decode(bytes.clone()).or_else(|_| Ok(M::decode(canonicalize::<M>(&bytes, InvalidUtf8::Refuse)?)?))
}

/// Like [`decode`], but copies the fields, so that a field kept for long does not keep the whole message.
///
/// # Errors
/// Same as [`decode`].
pub fn decode_copied<M: Message + Name + Default>(bytes: &[u8]) -> Result<M, Malformed> {
    M::decode(CopyingBuf(bytes))
        .or_else(|_| Ok(M::decode(CopyingBuf(&canonicalize::<M>(bytes, InvalidUtf8::Refuse)?))?))
}

/// A buffer from which prost copies the fields of type `Bytes`. Cheaper than a slice, whose `copy_to_bytes` uses a
/// `BytesMut`.
pub struct CopyingBuf<'a>(pub &'a [u8]);

impl Buf for CopyingBuf<'_> {
    fn remaining(&self) -> usize {
        self.0.len()
    }

    fn chunk(&self) -> &[u8] {
        self.0
    }

    fn advance(&mut self, len: usize) {
        self.0 = &self.0[len..];
    }

    fn copy_to_bytes(&mut self, len: usize) -> Bytes {
        let copy = Bytes::copy_from_slice(&self.0[..len]);
        self.advance(len);
        copy
    }
}

/// Re-encodes an `M` without unknown fields and fields of the wrong wire type. Does not recurse.
///
/// # Errors
/// The reason why the message is malformed.
#[cold]
pub fn canonicalize<M: Name>(bytes: &[u8], invalid: InvalidUtf8) -> Result<Bytes, Malformed> {
    canonicalize_named(&M::full_name(), bytes, invalid)
}

/// A message whose fields [`canonicalize`] is copying.
#[derive(Clone, Copy)]
struct OpenMessage {
    /// Index in [`MESSAGES`].
    message: usize,
    /// Number of input bytes after the message.
    bytes_after: usize,
    /// Position of its length in the output. The outermost message has none.
    length_at: Option<usize>,
}

fn canonicalize_named(name: &str, bytes: &[u8], invalid: InvalidUtf8) -> Result<Bytes, Malformed> {
    let root = MESSAGES.binary_search_by(|(known, _)| (*known).cmp(name)).expect("every message is listed");
    let mut out = Vec::with_capacity(bytes.len());
    let mut open = vec![OpenMessage { message: root, bytes_after: 0, length_at: None }];
    let mut rest = bytes;

    while let Some(&OpenMessage { message, bytes_after, length_at }) = open.last() {
        if rest.len() == bytes_after {
            open.pop();
            if let Some(at) = length_at {
                set_length(&mut out, at);
            }
            continue;
        }

        let mut left = &rest[..rest.len() - bytes_after];
        let start = left;
        let (number, wire) = key(&mut left, NUMBER_MAX)?;
        let fields = MESSAGES[message].1;
        let kind =
            fields.binary_search_by_key(&number, |field| u64::from(field.0)).ok().map(|at| fields[at].1);

        match (kind, wire) {
            (Some(Kind::Varint | Kind::Varints), VARINT)
            | (Some(Kind::Varints | Kind::Bytes), LENGTH_DELIMITED) => {
                skip(&mut left, number, wire)?;
                out.extend_from_slice(&start[..start.len() - left.len()]);
            }
            (Some(Kind::Text), LENGTH_DELIMITED) => {
                let text = take_delimited(&mut left)?;
                let text = match invalid {
                    InvalidUtf8::Refuse => std::str::from_utf8(text).map_err(|_| Malformed::Utf8)?.into(),
                    InvalidUtf8::Replace => String::from_utf8_lossy(text),
                };
                encode_varint(number << 3 | wire, &mut out);
                encode_varint(text.len() as u64, &mut out);
                out.extend_from_slice(text.as_bytes());
            }
            (Some(Kind::Message(inner)), LENGTH_DELIMITED) => {
                if open.len() == DEPTH_MAX {
                    return Err(Malformed::Depth);
                }
                let field_start = left;
                let length = take_delimited(&mut left)?.len();
                let head = field_start.len() - left.len() - length;

                encode_varint(number << 3 | wire, &mut out);
                open.push(OpenMessage {
                    message: inner,
                    bytes_after: bytes_after + left.len(),
                    length_at: Some(out.len()),
                });
                out.extend_from_slice(&[0; LENGTH_BYTES]);
                rest = &rest[start.len() - field_start.len() + head..];
                continue;
            }
            _ => skip(&mut left, number, wire)?,
        }
        rest = &rest[start.len() - left.len()..];
    }
    Ok(out.into())
}

/// Writes the length of the message that starts after `at` and ends with the output.
fn set_length(out: &mut [u8], at: usize) {
    let mut length = out.len() - at - LENGTH_BYTES;
    for byte in &mut out[at..at + LENGTH_BYTES] {
        *byte = (length & 0x7f) as u8 | 0x80;
        length >>= 7;
    }
    out[at + LENGTH_BYTES - 1] &= 0x7f;
}

/// Decodes the number and wire type of a field.
fn key(rest: &mut &[u8], number_max: u64) -> Result<(u64, u64), Malformed> {
    let key = decode_varint(rest)?;
    let number = key >> 3;
    if number == 0 || number > number_max { Err(Malformed::WireFormat) } else { Ok((number, key & 7)) }
}

fn take_delimited<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let length = usize::try_from(decode_varint(rest)?).map_err(|_| Malformed::WireFormat)?;
    rest.split_off(..length).ok_or(Malformed::WireFormat)
}

/// Skips the value of a field, including the contents of a group.
fn skip(rest: &mut &[u8], mut number: u64, mut wire: u64) -> Result<(), Malformed> {
    let mut groups = Vec::new();
    loop {
        match wire {
            VARINT => drop(decode_varint(rest)?),
            LENGTH_DELIMITED => drop(take_delimited(rest)?),
            FIXED64 | FIXED32 => {
                let length = if wire == FIXED64 { 8 } else { 4 };
                if rest.len() < length {
                    return Err(Malformed::WireFormat);
                }
                rest.advance(length);
            }
            START_GROUP if groups.len() <= DEPTH_MAX => groups.push(number),
            END_GROUP if groups.pop() == Some(number) => {}
            _ => return Err(Malformed::WireFormat),
        }
        if groups.is_empty() {
            return Ok(());
        }
        (number, wire) = key(rest, NUMBER_IN_GROUP_MAX)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcdserverpb as pb;

    fn groups(depth: usize) -> Vec<u8> {
        let (open, close) = ([0xc3, 0x3e], [0xc4, 0x3e]);
        [open.repeat(depth), close.repeat(depth)].concat()
    }

    fn put() -> pb::PutRequest {
        pb::PutRequest { key: "k".into(), value: "v".into(), lease: -1, ..Default::default() }
    }

    fn decode_parts<M: Message + Name + Default>(parts: &[&[u8]]) -> Option<M> {
        decode(parts.concat().into()).ok()
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn unknown_groups_are_skipped_up_to_the_depth_of_go() {
        for depth in [1, 99, 100, 101, 10_001] {
            assert_eq!(decode_parts(&[&put().encode_to_vec(), &groups(depth)]), Some(put()), "{depth}");
        }
        assert_eq!(decode_parts::<pb::PutRequest>(&[&groups(10_002)]), None);
        assert_eq!(
            decode_parts::<pb::PutRequest>(&[&[0xc3, 0x3e, 0xcc, 0x3e]]),
            None,
            "closed with another number"
        );
        assert_eq!(decode_parts::<pb::PutRequest>(&[&[0xc4, 0x3e]]), None, "closed but not opened");
    }

    #[test]
    fn known_fields_with_the_wrong_wire_type_are_ignored() {
        let wrong: [&[u8]; 5] =
            [&[8, 5], &[0x1a, 1, 7], &[0x0d, 1, 2, 3, 4], &[0x21, 1, 2, 3, 4, 5, 6, 7, 8], &[0x0b, 0x0c]];
        for wrong in wrong {
            assert!(pb::PutRequest::decode(wrong).is_err(), "{wrong:?}");
            assert_eq!(decode_parts(&[wrong, &put().encode_to_vec(), wrong]), Some(put()), "{wrong:?}");
        }
    }

    #[test]
    fn nested_messages_keep_their_known_fields() {
        let op = |put| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
        let txn = |put| pb::TxnRequest { success: vec![op(put)], ..Default::default() };
        let mut put_and_more = put().encode_to_vec();
        put_and_more.extend(groups(200));
        let framed = |field: u8, inner: Vec<u8>| {
            let mut out = vec![field << 3 | 2];
            encode_varint(inner.len() as u64, &mut out);
            [out, inner].concat()
        };
        let bytes = framed(2, framed(2, put_and_more));
        assert_eq!(
            decode_parts(&[&bytes, &groups(101), &bytes]),
            Some(pb::TxnRequest { success: vec![op(put()), op(put())], ..txn(put()) })
        );
    }

    #[test]
    fn invalid_utf8_is_rejected_or_replaced() {
        let name: &[u8] = &[0x0a, 2, b'a', 0xff];
        assert_eq!(canonicalize::<pb::AuthRoleAddRequest>(name, InvalidUtf8::Refuse), Err(Malformed::Utf8));
        let replaced = canonicalize::<pb::AuthRoleAddRequest>(name, InvalidUtf8::Replace).unwrap();
        assert_eq!(pb::AuthRoleAddRequest::decode(replaced).unwrap().name, "a\u{fffd}");
    }

    #[test]
    fn truncated_messages_decode_like_prost() {
        let compare = pb::Compare { key: "key".into(), ..Default::default() };
        let txn = pb::TxnRequest { compare: vec![compare], ..Default::default() };
        let bytes = Bytes::from(txn.encode_to_vec());
        for end in 0..bytes.len() {
            let (ours, theirs) =
                (decode::<pb::TxnRequest>(bytes.slice(..end)), pb::TxnRequest::decode(bytes.slice(..end)));
            assert_eq!(ours.ok(), theirs.ok());
        }
    }
}
