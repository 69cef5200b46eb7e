//! Estimates how long it takes to decode a request. A request of permitted size can contain a million fields.

use prost::encoding::{self, DecodeContext, WireType};

/// Messages up to this length are always quick to decode.
const BYTES_MAX: usize = 32 * 1024;
/// Longer messages are quick to decode if they have at most this many fields.
const FIELDS_MAX: usize = 2048;

/// Kind of a message. It determines which fields are nested messages, whose own fields are also counted.
#[derive(Clone, Copy)]
pub enum Part {
    /// A `TxnRequest`.
    Txn,
    /// An operation of a transaction, or another message that contains one request.
    Operation,
    /// Any other request. Its fields contain no long lists of messages.
    Plain,
}

/// Returns whether decoding `message` takes well below a millisecond, so that an event loop can do it.
pub fn is_quick_to_decode(part: Part, message: &[u8]) -> bool {
    message.len() <= BYTES_MAX || has_few_fields(part, message)
}

fn has_few_fields(part: Part, message: &[u8]) -> bool {
    count_fields(part, message, FIELDS_MAX).is_some()
}

/// Subtracts the number of fields of `message` from `left`. Returns `None` if `message` has more than `left`
/// fields, or a field that cannot be skipped.
fn count_fields(part: Part, mut message: &[u8], mut left: usize) -> Option<usize> {
    while !message.is_empty() {
        left = left.checked_sub(1)?;
        // Decoding stops at malformed data, too.
        let Ok((tag, wire_type)) = encoding::decode_key(&mut message) else { return Some(left) };
        if wire_type != WireType::LengthDelimited {
            // Groups only occur as unknown fields. They can nest deeply, so they never count as quick to decode.
            let is_skipped = wire_type != WireType::StartGroup
                && encoding::skip_field(wire_type, tag, &mut message, DecodeContext::default()).is_ok();
            if !is_skipped {
                return None;
            }
            continue;
        }

        let len = encoding::decode_varint(&mut message).ok().and_then(|len| usize::try_from(len).ok());
        let Some((inner, rest)) = len.and_then(|len| message.split_at_checked(len)) else {
            return Some(left);
        };
        message = rest;

        let inner_part = match (part, tag) {
            // Comparisons, and the range, put or delete of an operation.
            (Part::Txn, 1) | (Part::Operation, 1..=3) => Part::Plain,
            // The operations of the two branches.
            (Part::Txn, 2 | 3) => Part::Operation,
            // A nested txn.
            (Part::Operation, 4) => Part::Txn,
            _ => continue,
        };
        left = count_fields(inner_part, inner, left)?;
    }
    Some(left)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use proto::etcdserverpb as pb;
    use proto::etcdserverpb::request_op::Request as Op;

    use super::*;

    #[test]
    fn size_of_values_does_not_count() {
        let put = pb::PutRequest { key: "k".into(), value: vec![0; 1 << 20].into(), ..Default::default() };
        assert!(is_quick_to_decode(Part::Plain, &put.encode_to_vec()));
        let operation = pb::RequestOp { request: Some(Op::RequestPut(put)) };
        let txn = pb::TxnRequest { success: vec![operation; 2], ..Default::default() };
        assert!(is_quick_to_decode(Part::Txn, &txn.encode_to_vec()));
    }

    #[test]
    fn fields_of_nested_txns_count() {
        let txn = |success| pb::TxnRequest { success, ..Default::default() };
        let empty = txn(vec![pb::RequestOp::default(); FIELDS_MAX]);
        assert!(has_few_fields(Part::Txn, &empty.encode_to_vec()));
        let nested = txn(vec![pb::RequestOp { request: Some(Op::RequestTxn(empty)) }]);
        assert!(!has_few_fields(Part::Txn, &nested.encode_to_vec()));
    }

    #[test]
    fn unknown_and_repeated_fields_count() {
        for field in [[0x12, 0], [0x18, 1]] {
            assert!(!is_quick_to_decode(Part::Txn, &field.repeat(1 << 20)));
            assert!(!is_quick_to_decode(Part::Plain, &field.repeat(1 << 20)));
        }
    }
}
