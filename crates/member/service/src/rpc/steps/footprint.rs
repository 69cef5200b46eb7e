//! The keys that requests touch, for their counts and their share of the member.

use bytes::Bytes;
use mvcc::{KvReader, RangeQuery};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;

/// A range with more keys delays the writes that are applied after it.
const SHORT_KEYS_MAX: usize = 2048;

fn operations(txn: &pb::TxnRequest) -> impl Iterator<Item = &Request> {
    txn.success.iter().chain(&txn.failure).filter_map(|operation| operation.request.as_ref())
}

/// Returns the key that stands for a txn: the key of its first operation, or else of its first comparison.
pub fn main_key(txn: &pb::TxnRequest) -> &[u8] {
    match operations(txn).next() {
        Some(Request::RequestRange(range)) => &range.key,
        Some(Request::RequestPut(put)) => &put.key,
        Some(Request::RequestDeleteRange(delete)) => &delete.key,
        Some(Request::RequestTxn(txn)) => main_key(txn),
        None => txn.compare.first().map_or(&[], |compare| &compare.key),
    }
}

pub fn is_long(kv: &KvReader, key: &Bytes, end: &Bytes) -> bool {
    !end.is_empty() && !kv.is_short(&RangeQuery::range(key.clone(), end.clone()), SHORT_KEYS_MAX)
}

/// Returns how many comparisons and operations of a txn can visit many keys.
pub fn long_ranges(kv: &KvReader, txn: &pb::TxnRequest) -> u64 {
    let compares = txn.compare.iter().map(|compare| u64::from(is_long(kv, &compare.key, &compare.range_end)));
    let operations = operations(txn).map(|operation| match operation {
        // Counting takes whole blocks of the index at a time.
        Request::RequestRange(range) if range.range_end.is_empty() || range.count_only => 0,
        Request::RequestRange(range) => (!kv.is_short(&store::range::query(range), SHORT_KEYS_MAX)).into(),
        Request::RequestDeleteRange(delete) => is_long(kv, &delete.key, &delete.range_end).into(),
        Request::RequestTxn(txn) => long_ranges(kv, txn),
        Request::RequestPut(_) => 0,
    });
    compares.chain(operations).sum()
}

/// Returns the number of keys in the ranges and writes of a txn.
pub fn keys(txn: &pb::TxnResponse) -> u64 {
    let keys = |response: &Response| match response {
        Response::ResponseRange(range) => range.count.unsigned_abs(),
        Response::ResponsePut(_) => 1,
        Response::ResponseDeleteRange(delete) => delete.deleted.unsigned_abs(),
        Response::ResponseTxn(txn) => keys(txn),
    };
    txn.responses.iter().filter_map(|operation| operation.response.as_ref()).map(keys).sum()
}
