//! Names and attributes of the spans of requests, as in etcd. They contain keys, but never values.

use opentelemetry::KeyValue;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

use super::text;

/// A request that has a span of its own.
pub trait Traced {
    /// Returns the name of the span.
    fn name(&self) -> &'static str;
    /// Returns the attributes of the span.
    fn attributes(&self) -> Vec<KeyValue>;
}

/// The request of a RangeStream.
pub struct StreamedRange<'a>(pub &'a pb::RangeRequest);

/// Implements [`Traced`]. Each row has a request type, the name of its span, and the attributes.
macro_rules! traced {
    ($($request:ty => $name:literal |$this:ident| $($key:ident: $value:expr),*;)*) => {$(
        impl Traced for $request {
            fn name(&self) -> &'static str {
                $name
            }

            fn attributes(&self) -> Vec<KeyValue> {
                let $this = self;
                vec![$(KeyValue::new(stringify!($key), $value)),*]
            }
        }
    )*};
}

traced! {
    pb::RangeRequest => "range" |r| range_begin: text(&r.key), range_end: text(&r.range_end), rev: r.revision,
        limit: r.limit, count_only: r.count_only, keys_only: r.keys_only;
    StreamedRange<'_> => "range_streaming" |r| range_begin: text(&r.0.key), range_end: text(&r.0.range_end),
        rev: r.0.revision, limit: r.0.limit, count_only: r.0.count_only;
    pb::PutRequest => "put" |r| key: text(&r.key);
    pb::DeleteRangeRequest => "delete_range" |r| range_begin: text(&r.key), range_end: text(&r.range_end);
    pb::TxnRequest => "txn" |r|
        compare_first_key: first_key(r.compare.iter().map(|compare| &compare.key[..])),
        success_first_key: first_key(successes(r).map(key)),
        success_first_type: successes(r).next().map_or("", kind),
        success_first_lease: successes(r).find_map(lease).unwrap_or(-1),
        compare_len: r.compare.len() as i64, success_len: r.success.len() as i64,
        failure_len: r.failure.len() as i64, read_only: store::check::is_txn_read_only(r);
    pb::CompactionRequest => "compact" |r| is_physical: r.physical, rev: r.revision;
    pb::LeaseGrantRequest => "lease_grant" |r| id: r.id, ttl: r.ttl;
    pb::LeaseRevokeRequest => "lease_revoke" |r| id: r.id;
    pb::LeaseKeepAliveRequest => "lease_renew" |r| id: r.id;
    // Etcd records the range in the form that its store uses.
    pb::WatchCreateRequest => "watch" |r| key: text(if r.key.is_empty() { b"\0" } else { &r.key }),
        range_end: text(if r.range_end == "\0" { b"" } else { &r.range_end }), start_rev: r.start_revision,
        progress_notify: r.progress_notify, prev_kv: r.prev_kv, fragment: r.fragment;
}

fn successes(txn: &pb::TxnRequest) -> impl Iterator<Item = &Op> {
    txn.success.iter().filter_map(|operation| operation.request.as_ref())
}

fn first_key<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> String {
    keys.find(|key| !key.is_empty()).map(text).unwrap_or_default()
}

fn key(operation: &Op) -> &[u8] {
    match operation {
        Op::RequestRange(range) => &range.key,
        Op::RequestPut(put) => &put.key,
        Op::RequestDeleteRange(delete) => &delete.key,
        Op::RequestTxn(_) => &[],
    }
}

fn kind(operation: &Op) -> &'static str {
    match operation {
        Op::RequestRange(_) => "range",
        Op::RequestPut(_) => "put",
        Op::RequestDeleteRange(_) => "delete_range",
        Op::RequestTxn(_) => "txn",
    }
}

fn lease(operation: &Op) -> Option<i64> {
    match operation {
        Op::RequestPut(put) => Some(put.lease),
        _ => None,
    }
}
