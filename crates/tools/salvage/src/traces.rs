//! The newest record of each key on any page of a file, free or not. It shows what a tree that looks whole has lost.
//!
//! A page that a disk has not written keeps an older node. At the root of the keys, that node passes for a whole tree.
use std::collections::{BTreeMap, BTreeSet};

use backend::Bucket;
use backend::bolt::raw::{Integrity, Record};
use bytes::Bytes;
use mvcc::{RecordKey, Revision};
use proto::etcdserverpb::request_op::Request;

use crate::evidence::Tree;
use crate::{keys, requests};

/// A tree counts as whole if it has more than this many keys for each one that has vanished.
const KEPT_PER_LEFTOVER: usize = 16;

#[derive(Default)]
pub struct Traces(BTreeMap<Bytes, Trace>);

struct Trace {
    record: RecordKey,
    lease: i64,
    /// Whether the log has a request that would delete the key.
    may_be_deleted: bool,
}

impl Traces {
    /// Returns the revision of the record, or 0.
    pub fn add(&mut self, record: &Record<'_>) -> i64 {
        if record.integrity == Integrity::Damaged {
            // A put has its revision twice, so even a damaged one is a trace of a write.
            return keys::decode_untrusted(record)
                .filter(|(key, _)| !key.tombstone)
                .map_or(0, |(_, kv)| kv.mod_revision);
        }
        let Some((record, kv)) = keys::decode(record) else { return 0 };
        if !kv.key.is_empty()
            && self.0.get(&kv.key).is_none_or(|known| known.record.revision < record.revision)
        {
            self.0.insert(kv.key, Trace { record, lease: kv.lease, may_be_deleted: false });
        }
        record.revision.main
    }

    pub fn add_deletions(&mut self, log: &wal::LogScan) {
        let mut revoked = BTreeSet::new();
        for (_, request) in requests::after(log, 0) {
            revoked.extend(request.lease_revoke.map(|revoke| revoke.id).filter(|id| *id != 0));
            for (operation, _) in requests::operations(request) {
                if let Request::RequestDeleteRange(delete) = operation {
                    for (_, trace) in self.0.range_mut(requests::bounds(&delete)) {
                        trace.may_be_deleted = true;
                    }
                }
            }
        }
        for trace in self.0.values_mut() {
            trace.may_be_deleted |= revoked.contains(&trace.lease);
        }
    }

    /// Returns whether a later record of the key than `revision` exists.
    pub fn has_later(&self, key: &Bytes, revision: Revision) -> bool {
        self.0.get(key).is_some_and(|trace| trace.record.revision > revision)
    }

    /// Marks the trees that begin after keys which nobody has deleted. Two roots that agree on their beginning are right.
    pub fn mark_cut_trees(&self, trees: &mut [Tree]) {
        let tops = Vec::from_iter(
            trees.iter().map(|tree| (tree.file.top(&tree.root, Bucket::Key), tree.root.is_stored)),
        );

        for (tree, (top, _)) in trees.iter_mut().zip(&tops) {
            let Some(top) = top else { continue };
            let is_confirmed = tops.iter().any(|(other, is_stored)| {
                other.as_ref().is_some_and(|other| {
                    let are_both_stored = *is_stored && tree.root.is_stored;
                    let are_both_branches = other.is_branch && top.is_branch;
                    other.page != top.page
                        && other.first == top.first
                        && (are_both_stored || are_both_branches)
                })
            });

            let first = RecordKey::from_bytes(&top.first).map(|first| first.revision);
            let living = self.0.values().filter(|trace| !trace.record.tombstone);
            let (vanished, kept): (Vec<_>, Vec<_>) =
                living.partition(|trace| first.is_none_or(|first| trace.record.revision < first));
            // A request may have been refused, so it explains only a minority.
            let is_explained =
                vanished.iter().all(|trace| trace.may_be_deleted) && vanished.len() <= kept.len();
            // Free pages keep a few keys whose deletion has left no trace. A former subtree lacks far more.
            let are_leftovers = top.is_branch && vanished.len() * KEPT_PER_LEFTOVER < kept.len();
            tree.is_cut = !is_confirmed && !is_explained && !are_leftovers;
        }
    }
}
