//! A write transaction. Its changes share a revision and become visible together.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use backend::{Backend, Bucket};
use bytes::Bytes;
use prost::Message;
use proto::mvccpb::KeyValue;

use crate::deletes::Deletes;
use crate::estimate::tombstone_bytes;
use crate::event::Events;
use crate::index::{Found, Index, KeyRange, LONG_KEY};
use crate::key_index::KeyMeta;
use crate::kv::Shared;
use crate::lease_ids::LeaseIds;
use crate::{Error, Event, EventBatch, EventKind, RangeQuery, RangeResult, Revision, record, select};

/// Keys deleted per acquisition of the index lock. Readers are blocked during this time.
const KEYS_PER_LOCK: usize = 512;
/// Shorter lists of deletes are converted to records and events immediately, unless their keys fill a [`Deletes`].
const BATCH_MIN: usize = 8;
/// Maximum total length of the keys in a [`Deletes`].
const BATCH_BYTES_MAX: usize = 64 << 10;

/// Result of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PutOutcome {
    /// Revision of the transaction.
    pub revision: i64,
    /// Revision that created the key.
    pub create_revision: i64,
    /// New version of the key.
    pub version: i64,
    /// The lease that the key had before, or 0.
    pub previous_lease: i64,
}

/// The keys removed by a delete.
#[derive(Debug, Default)]
pub struct DeletedKeys {
    parts: Vec<Arc<Deletes>>,
    leases: LeaseIds,
}

impl DeletedKeys {
    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.parts.iter().map(|part| part.len()).sum()
    }

    /// Whether no key was deleted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns the keys that had a lease, each with its id.
    pub fn leased(&self) -> impl Iterator<Item = (&[u8], i64)> {
        self.keys().zip(self.leases.iter()).filter(|(_, lease)| *lease != 0)
    }

    /// Returns the keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().flat_map(|part| part.keys())
    }
}

/// A write transaction in progress. It cannot be rolled back: callers check everything beforehand, must call
/// [`WriteTxn::finish`] once it has changed something, and must stop the member after a failed change.
pub struct WriteTxn<'a> {
    shared: &'a Arc<Shared>,
    backend: &'a mut Backend,
    begin: i64,
    events: Events,
    /// Long lists of deletes, each with the position in `events` that it precedes.
    deletes: Vec<(usize, Arc<Deletes>)>,
    /// Total number of changes.
    changes: usize,
    /// The key of the last [`WriteTxn::get_indexed`]. A guarded update puts the key that it has compared.
    compared: Cell<Option<(Bytes, Found)>>,
}

impl<'a> WriteTxn<'a> {
    pub(crate) fn new(shared: &'a Arc<Shared>, backend: &'a mut Backend) -> WriteTxn<'a> {
        WriteTxn {
            begin: shared.current(),
            shared,
            backend,
            events: Events::new(),
            deletes: Vec::new(),
            changes: 0,
            compared: Cell::new(None),
        }
    }

    /// Writes `key`. The lease ID (0 for none) is only stored; attaching the key to the lease is up to the caller.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the index has a newer revision of the key.
    pub fn put(&mut self, key: Bytes, value: Bytes, lease: i64) -> Result<PutOutcome, Error> {
        let revision = self.next();
        let mut kv = KeyValue { key, mod_revision: revision.main, value, lease, ..KeyValue::default() };
        let bare_len = kv.encoded_len();
        let record_len = |create_revision, version| {
            let generation = KeyValue { create_revision, version, ..KeyValue::default() };
            record::len(bare_len + generation.encoded_len())
        };

        let mut index = self.shared.index.write();
        let found = match self.compared.take() {
            Some((compared, found)) if self.changes == 0 && compared == kv.key => found,
            _ => index.find(&kv.key),
        };
        let old = index.get_found(found, i64::MAX);
        let done = index.put_found(found, &kv.key, revision, lease, record_len);
        drop(index);

        let (KeyMeta { create_revision, version, .. }, previous_lease) =
            done.ok_or_else(|| revision_order_error(revision))?;
        if let Some(ledger) = &self.shared.ledger {
            ledger.put(&kv.key, old, revision.main, record_len(create_revision, version) as usize);
        }
        if old.is_none() {
            self.shared.tombstone_bytes.fetch_add(tombstone_bytes(kv.key.len()), Ordering::Relaxed);
        }

        kv.create_revision = create_revision;
        kv.version = version;
        let (stored_key, stored) = record::encode_stored(&kv, revision);
        self.backend.put(Bucket::Key, stored_key, stored.clone());

        // Watchers get the record from before the transaction, also if that has already put the key.
        let before = old.map(|old| old.modified).filter(|old| old.main < revision.main);
        self.events.push(Event {
            kind: EventKind::Put,
            key: kv.key,
            record: stored,
            create_revision,
            mod_revision: revision.main,
            prev_revision: before.filter(|before| before.sub == 0).map_or(0, |before| before.main),
            prev_kv: None,
        });
        self.changes += 1;
        Ok(PutOutcome { revision: revision.main, create_revision, version, previous_lease })
    }

    /// Deletes all existing keys of the range in key order, including those put by this transaction.
    ///
    /// # Errors
    /// As [`WriteTxn::put`].
    pub fn delete_range(&mut self, key: Bytes, end: Bytes) -> Result<DeletedKeys, Error> {
        let mut deleting = PendingDeletes::new(self.next());
        let range = KeyRange::new(key, end);
        if let Some(ledger) = &self.shared.ledger {
            ledger.delete(&self.shared.index.read(), &range, self.begin + 1);
        }
        let mut rest = Some(range);
        while let Some(range) = rest {
            let last = deleting.delete(&mut self.shared.index.write(), &range)?;
            rest = last.and_then(|last| range.after(&last));
        }
        Ok(self.store(deleting))
    }

    /// Deletes those of `keys` that exist. `keys` must be sorted.
    ///
    /// # Errors
    /// As [`WriteTxn::put`].
    pub fn delete_keys(&mut self, keys: &[Bytes]) -> Result<DeletedKeys, Error> {
        let mut deleting = PendingDeletes::new(self.next());
        let mut keys = keys.iter().peekable();
        while keys.peek().is_some() {
            let mut index = self.shared.index.write();
            let mut count = 0;
            while count < KEYS_PER_LOCK
                && let Some(key) = keys.next()
            {
                let range = KeyRange::One(key.clone());
                if let Some(ledger) = &self.shared.ledger {
                    ledger.delete(&index, &range, self.begin + 1);
                }
                deleting.delete(&mut index, &range)?;
                count += 1 + key.len() / LONG_KEY;
            }
        }
        Ok(self.store(deleting))
    }

    /// Writes deletes that are already in the index to the backend, and creates their events.
    fn store(&mut self, mut deleting: PendingDeletes) -> DeletedKeys {
        deleting.close();
        let written_bytes = deleting.done.keys().map(|key| tombstone_bytes(key.len())).sum();
        self.shared.tombstone_bytes.fetch_sub(written_bytes, Ordering::Relaxed);
        for part in &deleting.done.parts {
            self.changes += part.len();
            if part.len() < BATCH_MIN && part.keys_bytes() < BATCH_BYTES_MAX {
                for delete in part.all() {
                    self.backend.put(Bucket::Key, delete.stored_key.clone(), delete.stored.clone());
                    self.events.push(delete.event(self.begin + 1));
                }
            } else {
                self.backend.put_many(part.clone());
                self.deletes.push((self.events.len(), part.clone()));
            }
        }
        deleting.done
    }

    /// Reads a range. If the query has no revision, the result includes the changes of this transaction.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::FutureRevision`]; [`Error::Damaged`] if a record is missing.
    pub fn range(&self, query: &RangeQuery) -> Result<RangeResult, Error> {
        let current = self.revision();
        let at = if query.revision <= 0 { current } else { query.revision };
        if at > current {
            return Err(Error::FutureRevision);
        }
        if at < self.shared.compacted() {
            return Err(Error::Compacted);
        }

        let tx = (!query.end.is_empty()).then(|| self.backend.read());
        let records = tx.as_ref().map(|tx| select::Records { tx, missing: &Error::missing });
        let mut result = select::select(&self.shared.index, query, at, records)
            .and_then(|selected| select::fetch(selected, query, records, |revision| self.record(revision)))
            .inspect_err(|error| self.shared.record_damage(error))?;
        result.revision = current;
        Ok(result)
    }

    fn record(&self, revision: Revision) -> Result<Bytes, Error> {
        let record = self.backend.get(Bucket::Key, &revision.to_bytes())?;
        record.ok_or_else(|| Error::missing(revision))
    }

    /// Returns the newest record of `key`, including changes of this transaction, or `None` if the key does not exist.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the record is missing.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let meta = self.shared.index.read().get(key, self.revision());
        meta.map(|meta| self.record(meta.modified))
            .transpose()
            .inspect_err(|error| self.shared.record_damage(error))
    }

    /// Like [`WriteTxn::get`], but returns only the revisions and the version, for which no record is read.
    pub fn get_indexed(&self, key: &Bytes) -> Option<KeyValue> {
        let index = self.shared.index.read();
        let found = index.find(key);
        self.compared.set(Some((key.clone(), found)));
        let KeyMeta { modified, create_revision, version, .. } = index.get_found(found, self.revision())?;
        Some(KeyValue { create_revision, mod_revision: modified.main, version, ..KeyValue::default() })
    }

    /// Returns the number of changes so far.
    pub fn changes(&self) -> usize {
        self.changes
    }

    /// Returns the revision that reads within the transaction see: the next one as soon as there are changes.
    pub fn revision(&self) -> i64 {
        if self.changes == 0 { self.begin } else { self.begin + 1 }
    }

    /// Ends the transaction and makes its changes visible to readers. Returns `None`, and uses no revision, if there
    /// are no changes.
    pub fn finish(self) -> Option<Arc<EventBatch>> {
        if self.changes == 0 {
            return None;
        }
        let revision = self.begin + 1;
        assert_eq!(self.shared.current(), self.begin, "two transactions have written revision {revision}");
        self.shared.current.store(revision, Ordering::Release);
        Some(Arc::new(EventBatch::new(revision, self.events, self.deletes)))
    }

    fn next(&self) -> Revision {
        Revision::new(self.begin + 1, self.changes as i64)
    }
}

/// Deletes that are in the index, but not yet in the backend.
struct PendingDeletes {
    open: Deletes,
    done: DeletedKeys,
    count: usize,
}

impl PendingDeletes {
    fn new(first: Revision) -> PendingDeletes {
        PendingDeletes { open: Deletes::new(first), done: DeletedKeys::default(), count: 0 }
    }

    /// Deletes some keys of the range. Returns the last key visited if there may be more.
    fn delete(&mut self, index: &mut Index, range: &KeyRange) -> Result<Option<Bytes>, Error> {
        let first = self.open.next();
        let each = |start: &[u8], rest: &[u8], lease| {
            self.done.leases.replace(self.count, lease);
            self.count += 1;
            self.open.push(start, rest);
            if self.open.keys_bytes() >= BATCH_BYTES_MAX {
                self.close();
            }
        };
        index.delete(range, KEYS_PER_LOCK, first, each).map_err(revision_order_error)
    }

    fn close(&mut self) {
        if self.open.len() > 0 {
            let next = Deletes::new(self.open.next());
            self.done.parts.push(Arc::new(std::mem::replace(&mut self.open, next)));
        }
    }
}

fn revision_order_error(revision: Revision) -> Error {
    Error::Damaged(format!("the index has a revision that is not older than {revision}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_index::len_of;

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn long_deletes_are_split_into_parts_with_consecutive_revisions() {
        let mut index = Index::default();
        let long = |n: u8| [&[n; 2], &[b'k'; 30_000][..]].concat();
        (0..20).for_each(|n| assert!(index.put(&long(n), Revision::new(2, n.into()), 0, len_of).is_some()));
        let mut deleting = PendingDeletes::new(Revision::new(3, 5));
        let mut rest = Some(KeyRange::From(Bytes::new()));
        while let Some(range) = rest {
            let last = deleting.delete(&mut index, &range).unwrap();
            rest = last.and_then(|last| range.after(&last));
        }
        deleting.close();
        let parts = deleting.done.parts;
        assert_eq!(parts.iter().map(|part| part.len()).collect::<Vec<_>>(), [3, 3, 3, 3, 3, 3, 2]);
        let mut next = Revision::new(3, 5);
        for part in &parts {
            for (nth, key) in part.keys().enumerate() {
                assert!(index.contains_revision(key, Revision::new(3, next.sub + nth as i64)));
            }
            next = part.next();
        }
        assert_eq!(next, Revision::new(3, 25));
    }
}
