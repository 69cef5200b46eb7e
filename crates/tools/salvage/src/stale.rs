//! Finds keys that a tree has lost although it passes all checks.
//!
//! If a disk drops a write, the page keeps an older leaf with valid checksums. Below the compact revision, only another
//! source reveals the records that this leaf lacks.
use std::collections::{BTreeMap, BTreeSet};

use backend::Bucket;
use backend::bolt::raw::Integrity;
use bytes::Bytes;
use mvcc::Revision;
use proto::etcdserverpb::request_op::Request;
use store::Store;

use crate::keys::{Keys, Place, Version, hash};
use crate::replay::Replayed;
use crate::requests::{self, Condition};
use crate::tables::Gate;
use crate::{Evidence, Finding, Report, Result, history};

/// Adds the keys of the older snapshot of which the result has neither a value nor a tombstone.
pub fn fill_from_snapshot<'a>(
    evidence: &'a Evidence,
    replayed: Option<&Replayed>,
    keys: &mut Keys<'a>,
    report: &mut Report,
) {
    let Some(tree) = &evidence.snapshot else { return };
    let own_trees = evidence.trees.iter().chain(replayed.map(|replayed| &replayed.tree));
    let compacted = own_trees.map(|tree| tree.compacted).max().unwrap_or(0);
    let lost_keys = BTreeSet::from_iter(replayed.into_iter().flat_map(|replayed| &replayed.lost_keys));

    let mut older = Keys::default();
    let mut revision = 0;
    let holes = tree.file.walk(&tree.root, Bucket::Key, &mut |record| {
        revision = revision.max(older.add(&tree.file, &record, None).map_or(0, |added| added.main));
    });
    // A compaction after the snapshot may have removed the tombstone of any key.
    let has_all_tombstones = holes.is_empty() && compacted <= revision;

    for (key, version) in older.newest {
        let is_known = keys.newest.contains_key(&key) || lost_keys.contains(&key);
        if is_known || version.value.is_none() || version.revision.main > compacted {
            continue;
        }
        if has_all_tombstones {
            report.add(&key, Finding::MayBeDeleted);
            keys.newest.insert(key, version);
        } else if evidence.is_known_wrong() {
            report.add(&key, Finding::Missing);
        }
    }
}

/// Adds the keys that are absent although their last operation in the log is a put that has certainly succeeded.
pub fn fill_from_log(
    evidence: &Evidence,
    tables: &Store,
    keys: &mut Keys<'_>,
    report: &mut Report,
) -> Result<()> {
    let log = &evidence.log;
    let mut last_puts = BTreeMap::new();
    for (entry, request) in requests::after(log, history::last_gap(evidence)) {
        let operations = requests::operations(request);
        // Another operation can fail the whole transaction.
        let is_single = operations.len() == 1;
        for (operation, condition) in operations {
            match operation {
                Request::RequestPut(put) if !keys.newest.contains_key(&put.key) => {
                    let is_plain = put.lease == 0 && !put.ignore_value && !put.ignore_lease;
                    if is_single && is_plain && condition == Condition::Always {
                        let value = hash(&put.key, &put.value);
                        last_puts.insert(Bytes::copy_from_slice(&put.key), (entry.index.0, value));
                    } else {
                        last_puts.remove(&put.key);
                    }
                }
                Request::RequestDeleteRange(delete) => {
                    let deleted = last_puts.range(requests::bounds(&delete)).map(|(key, _)| key.clone());
                    for key in Vec::from_iter(deleted) {
                        last_puts.remove(&key);
                    }
                }
                _ => {}
            }
        }
    }

    if last_puts.is_empty() || evidence.last_log_index() < evidence.last_index() {
        return Ok(());
    }

    let mut gate = Gate::new(evidence, tables)?;
    let mut last_puts = Vec::from_iter(last_puts);
    last_puts.sort_by_key(|(_, (index, _))| *index);
    for (key, (index, value)) in last_puts {
        if evidence.entry(index).is_some_and(|entry| gate.admits(&entry)) {
            let version = Version {
                revision: Revision::new(i64::MAX, index as i64),
                value: Some(value),
                lease: 0,
                place: Place::Log(index),
                integrity: Integrity::Verified,
                doubt: None,
            };
            report.add(&key, Finding::FromLog);
            keys.newest.insert(key, version);
        }
    }
    Ok(())
}
