//! Attributes each byte of a database file to a part, and each stored version to its prefix.
use std::collections::BTreeMap;

use backend::{Bucket, ReadTx};
use bytes::Bytes;
use mvcc::RecordKey;
use prost::Message;
use proto::mvccpb::KeyValue;
use serde::Serialize;

use crate::key::Key;
use crate::problem::Result;
use crate::usage::{Node, Tree, Usage};

/// The parts of a database in bytes, which add up to `size`.
#[derive(Default, Serialize)]
pub struct Account {
    size: u64,
    live: u64,
    history: u64,
    deleted: u64,
    free: u64,
    /// Unused parts of pages, headers of pages and records, and all buckets except that of the keys.
    overhead: u64,
}

/// Reads all records, and stops if `is_wanted` returns false. Needs memory for the keys, but not for the values.
pub fn measure(tx: &ReadTx, prefix: &Key, is_wanted: impl Fn() -> bool) -> Result<Option<(Account, Node)>> {
    let mut keys: BTreeMap<Bytes, Versions> = BTreeMap::new();
    // Records are in the order of their revisions.
    for record in tx.range(Bucket::Key, &[], None) {
        if !is_wanted() {
            return Ok(None);
        }
        let (revision, value) = record?;
        let kv = KeyValue::decode(value)?;
        let bytes = (kv.key.len() + kv.value.len()) as u64;
        let is_live = RecordKey::from_bytes(&revision).is_some_and(|record| !record.tombstone);
        let versions = keys.entry(Key::copy(&kv.key).0).or_default();
        versions.stored_bytes += bytes;
        versions.live_bytes = if is_live { bytes } else { 0 };
        versions.writes = kv.version.unsigned_abs();
    }

    let mut account = Account { size: tx.size(), free: tx.size() - tx.size_in_use(), ..Account::default() };
    let mut tree = Tree::new(prefix.clone());
    for (key, Versions { live_bytes, stored_bytes, writes }) in keys {
        let usage = Usage::of_key(live_bytes, stored_bytes, writes);
        account.live += usage.bytes;
        account.history += usage.history_bytes;
        account.deleted += usage.deleted_bytes;
        if key.starts_with(&prefix.0) {
            tree.add(&key, usage);
        }
    }

    account.overhead = tx.size_in_use().saturating_sub(account.live + account.history + account.deleted);
    Ok(Some((account, tree.summary())))
}

#[derive(Default)]
struct Versions {
    live_bytes: u64,
    stored_bytes: u64,
    writes: u64,
}
