//! Finds the keys whose values fail their checksums.
//!
//! An [`Error`] names no key, because it may reach a user who must not see it. The store remembers only revisions, and
//! checks their records again for each report. A value that is compacted or repaired is therefore never reported.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use backend::{Bucket, ReadTx};
use bytes::Bytes;

use crate::key_index::KeyMeta;
use crate::{Error, KvReader, RangeQuery, Revision, key_after, record, select};

/// Number of values that are remembered. A database with more needs a repair or a salvage.
const VALUES_MAX: usize = 32;
/// A search pins the pages of the database for one of these parts at a time.
const SEARCH_PARTS: usize = 256;

/// A value that fails its checksum, in a node whose checksum confirms the key and the revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedValue {
    /// The client's key.
    pub key: Bytes,
    /// The revision that has written the value.
    pub revision: i64,
    /// False if the key has been overwritten or deleted since.
    pub is_current: bool,
}

impl KvReader {
    /// Returns the damaged values that have been found and are still stored.
    pub fn damaged_values(&self) -> Vec<DamagedValue> {
        let revisions = self.shared.damaged_values.lock().clone();
        let tx = self.backend.read();
        revisions.into_iter().filter_map(|revision| self.damaged_value_at(&tx, revision)).collect()
    }

    /// Reads all records for [`KvReader::damaged_values`], until `is_canceled` returns true.
    pub fn search_damaged_values(&self, is_canceled: impl Fn() -> bool) {
        let mut starts = vec![Vec::new()];
        starts.extend(self.backend.read().partition_keys(Bucket::Key, SEARCH_PARTS).unwrap_or_default());

        let mut found = BTreeSet::new();
        for (part, from) in starts.iter().enumerate() {
            if is_canceled() {
                return;
            }
            let tx = self.backend.read();
            for_each_damaged(&tx, from, starts.get(part + 1).map(Vec::as_slice), |revision, _| {
                remember(&mut found, revision);
            });
            tx.advise_dont_need();
        }
        *self.shared.damaged_values.lock() = found;
    }

    /// Returns the first damaged value in the range of a query that has failed, and remembers it.
    pub fn damaged_value_in(&self, query: &RangeQuery) -> Option<DamagedValue> {
        let view = self.view(query.revision).ok()?;
        let query = RangeQuery { skip_count: true, ..query.clone() };
        let mut search = FirstUnreadable { tx: &view.tx, unchecked: Vec::new(), found: None };
        select::walk(&self.shared.index, &query, view.revision(), &mut search).ok()?;

        let revision = search.found?;
        let value = self.damaged_value_at(&view.tx, revision)?;
        remember(&mut self.shared.damaged_values.lock(), revision);
        Some(value)
    }

    fn damaged_value_at(&self, tx: &ReadTx, revision: Revision) -> Option<DamagedValue> {
        let from = revision.to_bytes();
        let mut found = None;
        for_each_damaged(tx, &from, Some(&key_after(&from)), |_, key| {
            found = Some(Bytes::copy_from_slice(key))
        });

        let key = found?;
        let newest = self.shared.index.read().get(&key, i64::MAX);
        let is_current = newest.is_some_and(|meta| meta.modified == revision);
        Some(DamagedValue { key, revision: revision.main, is_current })
    }
}

fn remember(revisions: &mut BTreeSet<Revision>, revision: Revision) {
    if revisions.len() < VALUES_MAX {
        revisions.insert(revision);
    }
}

/// Calls `each` with the revision and the key of each damaged value. A scan returns only the records of intact nodes.
fn for_each_damaged(tx: &ReadTx, from: &[u8], to: Option<&[u8]>, mut each: impl FnMut(Revision, &[u8])) {
    // Errors are ignored, because no key is known for other kinds of damage. Reads and checks report those.
    let _ = tx.scan::<Error>(Bucket::Key, from, to, |scanned| {
        if let Ok((stored_key, stored)) = scanned
            && stored.value().is_err()
        {
            let revision = record::decode_key(stored_key)?.revision;
            each(revision, record::fields(stored.unchecked_value(), revision)?.key);
        }
        Ok(())
    });
}

/// Reads the records of a range up to the first one that fails.
struct FirstUnreadable<'a> {
    tx: &'a ReadTx,
    unchecked: Vec<Revision>,
    found: Option<Revision>,
}

impl select::Sink for FirstUnreadable<'_> {
    fn on_key(&mut self, _: &[u8], meta: KeyMeta, _: Option<i64>) -> ControlFlow<()> {
        if self.found.is_some() {
            return ControlFlow::Break(());
        }
        self.unchecked.push(meta.modified);
        ControlFlow::Continue(())
    }

    fn after_unlock(&mut self) -> Result<(), Error> {
        let is_unreadable = |revision: &Revision| self.tx.get(Bucket::Key, &revision.to_bytes()).is_err();
        self.found = self.found.or(self.unchecked.drain(..).find(is_unreadable));
        Ok(())
    }
}
