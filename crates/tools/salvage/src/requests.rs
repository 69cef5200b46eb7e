//! What the entries of a log ask for. The log does not show whether they have succeeded.
use std::ops::Bound;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use raft::Entry;

use crate::evidence::Tree;
use crate::keys::{decode, hash};

/// When an operation takes effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Always,
    /// If its key has this revision, or does not exist for 0.
    Revision(i64),
    Unknown,
}

/// Returns the puts and deletions of a request.
pub fn operations(request: InternalRaftRequest) -> Vec<(Request, Condition)> {
    let own = request.put.map(Request::RequestPut).or(request.delete_range.map(Request::RequestDeleteRange));
    let own = own.or(request.txn.map(Request::RequestTxn));
    let mut rest = Vec::from_iter(own.map(|own| (own, Condition::Always)));
    let mut found = Vec::new();

    while let Some((operation, outer)) = rest.pop() {
        let Request::RequestTxn(txn) = operation else {
            found.push((operation, outer));
            continue;
        };
        rest.extend(txn.failure.into_iter().filter_map(|op| Some((op.request?, Condition::Unknown))));
        for operation in txn.success.into_iter().rev().filter_map(|op| op.request) {
            let inner = if outer == Condition::Always {
                condition(&txn.compare, &operation)
            } else {
                Condition::Unknown
            };
            rest.push((operation, inner));
        }
    }
    found
}

/// Returns whether the log has the last puts of a tree, before the entry that the tree claims to have reached.
pub fn leads_to(log: &wal::LogScan, tree: &Tree) -> bool {
    const COMPARED_PUTS: usize = 4;
    let mut last = Vec::new();
    tree.file.walk(&tree.root, backend::Bucket::Key, &mut |record| {
        last.extend(decode(&record).filter(|(_, kv)| kv.version > 0).map(|(_, kv)| hash(&kv.key, &kv.value)));
        last.drain(..last.len().saturating_sub(COMPARED_PUTS));
    });

    let has_puts = !last.is_empty();
    let entries = log.entries_after(0).take_while(|entry| entry.index.0 <= tree.index);
    for (operation, _) in
        entries.flat_map(|entry| InternalRaftRequest::decode(entry.data)).flat_map(operations)
    {
        if let Request::RequestPut(put) = operation
            && last.first() == Some(&hash(&put.key, &put.value))
        {
            last.remove(0);
        }
    }
    has_puts && last.is_empty()
}

fn condition(compares: &[pb::Compare], operation: &Request) -> Condition {
    let key = match operation {
        Request::RequestPut(put) => Some(&put.key),
        Request::RequestDeleteRange(delete) if delete.range_end.is_empty() => Some(&delete.key),
        _ => None,
    };
    match compares {
        [] => Condition::Always,
        [only]
            if Some(&only.key) == key
                && only.range_end.is_empty()
                && only.result() == CompareResult::Equal =>
        {
            match only.target_union {
                Some(TargetUnion::ModRevision(revision)) => Condition::Revision(revision),
                Some(TargetUnion::CreateRevision(0) | TargetUnion::Version(0)) => Condition::Revision(0),
                _ => Condition::Unknown,
            }
        }
        _ => Condition::Unknown,
    }
}

/// Returns the readable entries after `index` that are requests.
pub fn after(log: &wal::LogScan, index: u64) -> impl Iterator<Item = (Entry, InternalRaftRequest)> {
    let entries = log.entries_after(index).filter(|entry| !entry.changes_members());
    entries
        .filter_map(|entry| InternalRaftRequest::decode(&entry.data[..]).ok().map(|request| (entry, request)))
}

/// A range of keys.
pub type Bounds = (Bound<Bytes>, Bound<Bytes>);

/// Returns the keys whose values a request compares or keeps.
pub fn needed_values(request: InternalRaftRequest) -> Vec<Bounds> {
    let mut rest =
        Vec::from_iter(request.put.map(Request::RequestPut).or(request.txn.map(Request::RequestTxn)));
    let mut needed = Vec::new();
    while let Some(operation) = rest.pop() {
        match operation {
            Request::RequestPut(put) if put.ignore_value => needed.push(range(&put.key, &Bytes::new())),
            Request::RequestTxn(txn) => {
                let compares = txn.compare.iter().filter(|compare| compare.target() == CompareTarget::Value);
                needed.extend(compares.map(|compare| range(&compare.key, &compare.range_end)));
                rest.extend(txn.success.into_iter().chain(txn.failure).filter_map(|op| op.request));
            }
            _ => {}
        }
    }
    needed
}

/// Returns the keys that a deletion covers.
pub fn bounds(delete: &pb::DeleteRangeRequest) -> Bounds {
    range(&delete.key, &delete.range_end)
}

fn range(key: &Bytes, range_end: &Bytes) -> Bounds {
    let end = match range_end[..] {
        [] => Bound::Included(key.clone()),
        [0] => Bound::Unbounded,
        _ => Bound::Excluded(range_end.clone().max(key.clone())),
    };
    (Bound::Included(key.clone()), end)
}
