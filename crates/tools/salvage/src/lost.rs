//! Takes a replay past damaged values of which there is no copy.
//!
//! The rest of such a record is intact, and decides the outcome of later transactions. It therefore takes part in the
//! replay without its value, and is removed afterwards.
use std::collections::BTreeMap;

use backend::bolt::raw::Record;
use backend::schema::meta;
use backend::{Backend, Bucket};
use bytes::Bytes;
use mvcc::{RecordKey, Revision};
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, RangeRequest};
use proto::mvccpb::KeyValue;
use store::Store;

use crate::{Result, keys, replay, requests};

/// For each key, the last revision whose value is lost.
#[derive(Default)]
pub struct LostValues(BTreeMap<Bytes, Revision>);

impl LostValues {
    /// Returns the record without its client's value. Records must be added in their order.
    pub fn add(&mut self, record: &Record<'_>) -> Result<Vec<u8>> {
        let (key, kv) = keys::decode(record).ok_or(replay::UNSTABLE)?;
        self.0.insert(kv.key.clone(), key.revision);
        Ok(KeyValue { value: Bytes::new(), ..kv }.encode_to_vec())
    }

    /// Returns the keys whose current value is lost.
    pub fn current(&self, store: &Store) -> Result<Vec<Bytes>> {
        let mut current = Vec::new();
        for (key, revision) in &self.0 {
            if is_current(store, key, *revision)? {
                current.push(key.clone());
            }
        }
        Ok(current)
    }

    /// Returns whether the outcome of the next entry may depend on a lost value.
    pub fn are_needed_by(&self, entry: &raft::Entry, store: &Store) -> Result<bool> {
        if self.0.is_empty() || entry.changes_members() {
            return Ok(false);
        }
        let request = InternalRaftRequest::decode(entry.data.clone()).unwrap_or_default();
        for (key, revision) in
            requests::needed_values(request).into_iter().flat_map(|keys| self.0.range(keys))
        {
            if is_current(store, key, *revision)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Removes the records, and the earlier ones of their keys, which would otherwise take their place. The history then
    /// has gaps, so it is marked as compacted at the latest `revision`.
    pub fn remove(&self, backend: &mut Backend, revision: i64) -> Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }

        for record in backend.range(Bucket::Key, b"", None) {
            let (key, value) = record?;
            if let Some(lost) = self.0.get(&KeyValue::decode(value)?.key)
                && RecordKey::from_bytes(&key).is_some_and(|key| key.revision <= *lost)
            {
                backend.delete(Bucket::Key, &key);
            }
        }

        replay::put(backend, Bucket::Meta, meta::SCHEDULED_COMPACT, &Revision::new(revision, 0).to_bytes())?;
        backend.commit()?;
        // On a free page, a record without its value would pass for true history.
        backend.defragment()?;
        match backend.defragment_error() {
            Some(error) => Err(format!("cannot defragment the result: {error}").into()),
            None => Ok(()),
        }
    }
}

fn is_current(store: &Store, key: &Bytes, revision: Revision) -> Result<bool> {
    let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let response = store::range::response(store.reader().kv().range(&store::range::query(&get))?)?;
    Ok(response.kvs.first().is_some_and(|kv| kv.mod_revision == revision.main))
}
