//! Decoder for deeply nested txns.
//!
//! prost decodes at most about 48 levels. etcd accepts requests with up to `--max-txn-ops` levels (128 by default) and
//! applies entries with up to about 5,000 levels. The decoder in this module is not recursive. All other code that
//! handles such a txn is recursive, so it must run in [`on_large_stack`].

use std::sync::OnceLock;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{decode_key, decode_varint};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use proto::lenient::{self, InvalidUtf8, Malformed};
use thiserror::Error;

/// Maximum number of levels in a client's txn, regardless of `--max-txn-ops`. A response with this many levels fits the
/// stack of any thread.
pub const CLIENT_LEVELS_MAX: usize = 256;
/// Minimum stack size in [`on_large_stack`].
const STACK_BYTES: usize = 4 << 20;
/// Stack size per level.
const LEVEL_STACK_BYTES: usize = 52 << 10;
/// Upper bound of the levels in an entry: `lenient` accepts 10,000 nested messages, and each level consists of two.
const LEVELS_MAX: usize = 5_000;
/// Pause between attempts to create a thread with a large stack.
const THREAD_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Number of failed attempts between two reports. They take ten seconds.
const ATTEMPTS_PER_REPORT: u64 = 500;
/// Minimum size of an encoded level.
const LEVEL_BYTES: usize = 4;

static REPORT_STALL: OnceLock<fn(&str)> = OnceLock::new();

/// Error of decoding a txn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum DecodeTxnError {
    /// The txn has too many levels.
    #[error("txns are nested too deep")]
    TooDeep,
    /// The data is malformed.
    #[error("{0}")]
    Malformed(Malformed),
}

impl From<Malformed> for DecodeTxnError {
    fn from(malformed: Malformed) -> DecodeTxnError {
        DecodeTxnError::Malformed(malformed)
    }
}

impl From<prost::DecodeError> for DecodeTxnError {
    fn from(error: prost::DecodeError) -> DecodeTxnError {
        DecodeTxnError::Malformed(error.into())
    }
}

/// Decodes a client's txn of at most [`CLIENT_LEVELS_MAX`] levels. The fields share one copy of `data`.
///
/// # Errors
/// Returns an error if the txn is malformed or has too many levels.
pub fn decode_txn(data: &[u8]) -> Result<pb::TxnRequest, DecodeTxnError> {
    pb::TxnRequest::decode(Bytes::copy_from_slice(data)).or_else(|_| {
        decode_levels(lenient::canonicalize::<pb::TxnRequest>(data, InvalidUtf8::Refuse)?, CLIENT_LEVELS_MAX)
    })
}

/// Decodes a canonical `InternalRaftRequest` with a txn that is nested too deeply for prost.
pub(crate) fn decode_internal(mut rest: Bytes) -> Result<pb::InternalRaftRequest, DecodeTxnError> {
    const TXN: u32 = 6;

    let mut txn = BytesMut::new();
    let mut others = BytesMut::new();
    while rest.has_remaining() {
        let field = rest.clone();
        let (number, wire) = decode_key(&mut rest)?;
        if number == TXN {
            // Concatenated encodings decode to the merged message.
            txn.extend_from_slice(&delimited(&mut rest).ok_or(Malformed::WireFormat)?);
        } else {
            prost::encoding::skip_field(wire, number, &mut rest, Default::default())?;
            others.extend_from_slice(&field[..field.len() - rest.len()]);
        }
    }

    let txn = Some(decode_levels(txn.freeze(), usize::MAX)?);
    Ok(pb::InternalRaftRequest { txn, ..pb::InternalRaftRequest::decode(others)? })
}

/// A txn that is being decoded.
#[derive(Default)]
struct Level {
    txn: pb::TxnRequest,
    rest: Bytes,
    /// The current operation, its remaining bytes, and whether it belongs to the success branch.
    op: Option<(pb::RequestOp, Bytes, bool)>,
}

/// Decodes a canonical txn of at most `levels_max` levels.
fn decode_levels(rest: Bytes, levels_max: usize) -> Result<pb::TxnRequest, DecodeTxnError> {
    const COMPARE: u32 = 1;
    const SUCCESS: u32 = 2;
    const TXN: u32 = 4;

    let mut parents: Vec<Level> = Vec::new();
    let mut level = Level { rest, ..Level::default() };
    loop {
        if let Some((op, rest, _)) = &mut level.op
            && rest.has_remaining()
        {
            // Decode the next field of the current operation. A nested txn opens a new level.
            let field = rest.clone();
            let (number, _) = decode_key(rest)?;
            let body = delimited(rest).ok_or(Malformed::WireFormat)?;
            if number != TXN {
                op.merge(&field[..field.len() - rest.len()])?;
                continue;
            }
            if parents.len() + 1 == levels_max {
                return Err(DecodeTxnError::TooDeep);
            }
            // A txn that is encoded in several parts is merged.
            let txn = match op.request.take() {
                Some(Op::RequestTxn(txn)) => txn,
                _ => pb::TxnRequest::default(),
            };
            parents.push(std::mem::replace(&mut level, Level { txn, rest: body, op: None }));
        } else if let Some((op, _, succeeds)) = level.op.take() {
            // The current operation is complete.
            let branch = if succeeds { &mut level.txn.success } else { &mut level.txn.failure };
            branch.push(op);
        } else if level.rest.has_remaining() {
            // Decode the next field of this txn.
            let (number, _) = decode_key(&mut level.rest)?;
            let body = delimited(&mut level.rest).ok_or(Malformed::WireFormat)?;
            match number {
                COMPARE => level.txn.compare.push(pb::Compare::decode(body)?),
                _ => level.op = Some((pb::RequestOp::default(), body, number == SUCCESS)),
            }
        } else {
            // This txn is complete. It becomes the current operation of its parent.
            let txn = level.txn;
            let Some(parent) = parents.pop() else { return Ok(txn) };
            level = parent;
            if let Some((op, ..)) = &mut level.op {
                op.request = Some(Op::RequestTxn(txn));
            }
        }
    }
}

/// Returns whether a txn has more than `max` levels. Recurses at most `max` levels deep.
pub(crate) fn levels_exceed(txn: &pb::TxnRequest, max: usize) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Op::RequestTxn(nested)) => max <= 1 || levels_exceed(nested, max - 1),
        _ => false,
    })
}

/// Splits off the value of a length-delimited field.
fn delimited(rest: &mut Bytes) -> Option<Bytes> {
    let len = usize::try_from(decode_varint(rest).ok()?).ok()?;
    (len <= rest.len()).then(|| rest.split_to(len))
}

/// Sets the function that receives the reason while an entry waits for a thread. Only the first call in a process has an
/// effect.
pub fn report_stalls_to(report: fn(&str)) {
    REPORT_STALL.get_or_init(|| report);
}

/// Like [`try_on_large_stack`], but waits until the thread can be created: all members apply the entry, so a lack of
/// threads or memory must not end a member.
pub(crate) fn on_large_stack<T: Send>(len: usize, work: impl FnOnce() -> T + Send) -> T {
    let mut work = Some(work);
    let mut failures = 0u64;
    loop {
        match try_on_large_stack(len, || work.take().map(|work| work())) {
            Ok(result) => return result.expect("only one thread runs it"),
            Err(reason) if failures.is_multiple_of(ATTEMPTS_PER_REPORT) => {
                if let Some(report) = REPORT_STALL.get() {
                    report(&reason);
                }
            }
            Err(_) => {}
        }
        failures += 1;
        std::thread::sleep(THREAD_RETRY_INTERVAL);
    }
}

/// Runs `work` in a thread whose stack suffices for a txn of `len` encoded bytes.
pub(crate) fn try_on_large_stack<T: Send>(len: usize, work: impl FnOnce() -> T + Send) -> Result<T, String> {
    let stack_bytes = STACK_BYTES + (len / LEVEL_BYTES).min(LEVELS_MAX) * LEVEL_STACK_BYTES;
    let thread = std::thread::Builder::new().name("nested".to_owned()).stack_size(stack_bytes);
    std::thread::scope(|scope| match thread.spawn_scoped(scope, work) {
        Ok(running) => Ok(running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))),
        Err(error) => Err(format!("cannot start a thread ({error}); raise the limits of the process")),
    })
}

#[cfg(test)]
mod tests {
    use prost::encoding::{WireType, encode_key, encode_varint};

    use super::*;

    /// Returns a put within `depth` nested txns.
    fn nested(depth: usize) -> pb::TxnRequest {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        let mut txn = pb::TxnRequest {
            success: vec![pb::RequestOp { request: Some(Op::RequestPut(put)) }],
            ..Default::default()
        };
        for level in 1..depth {
            let ops = vec![pb::RequestOp { request: Some(Op::RequestTxn(txn)) }];
            txn = match level % 2 {
                0 => pb::TxnRequest { success: ops, ..Default::default() },
                _ => pb::TxnRequest { failure: ops, compare: vec![Default::default()], ..Default::default() },
            };
        }
        txn
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn client_txns_are_decoded_up_to_the_level_limit() {
        for depth in [1, 48, 49, 128, CLIENT_LEVELS_MAX] {
            let txn = nested(depth);
            assert_eq!(decode_txn(&txn.encode_to_vec()), Ok(txn), "{depth}");
        }
        let bytes = nested(CLIENT_LEVELS_MAX + 1).encode_to_vec();
        assert_eq!(decode_txn(&bytes), Err(DecodeTxnError::TooDeep));
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn nested_txn_encoded_in_parts_is_merged() {
        let (a, b) = (nested(60), nested(70));
        let merged = pb::TxnRequest {
            compare: [&a.compare[..], &b.compare].concat(),
            success: [&a.success[..], &b.success].concat(),
            failure: [&a.failure[..], &b.failure].concat(),
        };
        let (a, b) = (a.encode_to_vec(), b.encode_to_vec());
        let parts = [&a[..], &b].concat();
        assert_eq!(decode_txn(&parts), Ok(merged.clone()));
        // The same parts as fields of an operation and of an entry.
        let fields = |number, parts: &[&[u8]]| {
            let mut out = Vec::new();
            for part in parts {
                encode_key(number, WireType::LengthDelimited, &mut out);
                encode_varint(part.len() as u64, &mut out);
                out.extend_from_slice(part);
            }
            out
        };
        let parts = [&a[..], &b];
        let op = pb::RequestOp { request: Some(Op::RequestTxn(merged.clone())) };
        let outer = pb::TxnRequest { success: vec![op], ..Default::default() };
        assert_eq!(decode_txn(&fields(2, &[&fields(4, &parts)])), Ok(outer));
        assert_eq!(decode_internal(fields(6, &parts).into()).map(|entry| entry.txn), Ok(Some(merged)));
    }
}
