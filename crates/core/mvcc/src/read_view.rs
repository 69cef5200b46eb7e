//! Read access from any thread. Readers never wait for the writer, except for short index operations.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use backend::{Bucket, ReadTx};
use bytes::Bytes;

use crate::index::KeyRange;
use crate::key_index::KeyMeta;
use crate::kv::Shared;
use crate::prefix_quota::Rules;
use crate::{Error, Event, RangeQuery, RangeResult, Revision, SortOrder, SortTarget, lazy_range, select};

/// Reads the store while it is being written.
#[derive(Clone)]
pub struct KvReader {
    pub(crate) shared: Arc<Shared>,
    pub(crate) backend: backend::Reader,
}

/// The store pinned at one revision. Later writes are not visible. Records stay readable until a compaction above the
/// revision is accepted.
#[derive(Clone)]
pub struct View {
    pub(crate) shared: Arc<Shared>,
    pub(crate) tx: ReadTx,
    revision: i64,
    current: i64,
}

impl KvReader {
    pub(crate) fn new(shared: Arc<Shared>, backend: backend::Reader) -> KvReader {
        KvReader { shared, backend }
    }

    /// Returns how many blocks of the key index were split since it was loaded. Tests check their coverage with it.
    #[must_use]
    pub fn index_splits(&self) -> u64 {
        self.shared.index.read().splits
    }

    /// Opens the store in a file that is not being written, for tools.
    ///
    /// # Errors
    /// See [`crate::Kv::open`].
    pub fn open(backend: backend::Reader) -> Result<KvReader, Error> {
        let kv = crate::restore::open(&backend.read(), None, &Rules::default())?;
        Ok(KvReader::new(kv.shared, backend))
    }

    /// Returns the newest revision visible to readers.
    pub fn current_revision(&self) -> i64 {
        self.shared.current()
    }

    /// Returns the newest accepted compaction; -1 if there was none.
    pub fn compact_revision(&self) -> i64 {
        self.shared.compacted()
    }

    /// Returns whether [`KvReader::take_damage`] has a result.
    pub fn has_met_damage(&self) -> bool {
        self.shared.has_damage.load(Ordering::Acquire)
    }

    /// Like [`KvReader::take_damage`], but keeps the damage known.
    pub fn peek_damage(&self) -> Option<Error> {
        self.shared.damage.lock().clone()
    }

    /// Returns the first damage that a read has met since the last call.
    pub fn take_damage(&self) -> Option<Error> {
        self.shared.take_damage()
    }

    /// Pins the store at `revision`, or at the current revision if it is 0 or less.
    ///
    /// # Errors
    /// [`Error::FutureRevision`], [`Error::Compacted`].
    pub fn view(&self, revision: i64) -> Result<View, Error> {
        loop {
            let current = self.shared.current();
            let tx = self.backend.read();
            let at = if revision <= 0 { current } else { revision };
            let view = View { shared: self.shared.clone(), tx, revision: at, current };
            if at > current {
                return Err(Error::FutureRevision);
            }
            match view.check() {
                // A read at the current revision must not fail because of a concurrent compaction, so retry.
                Err(_) if revision <= 0 => {}
                checked => return checked.map(|()| view),
            }
        }
    }

    /// Whether a query visits at most `max` keys one by one.
    pub fn is_short(&self, query: &RangeQuery, max: usize) -> bool {
        if query.keys_visited() <= max {
            return true;
        }
        let reads_values = query.sort_target == SortTarget::Value && query.sort_order != SortOrder::None;
        if reads_values {
            return false;
        }

        let range = KeyRange::new(query.key.clone(), query.end.clone());
        self.shared.index.read().has_at_most(&range, max)
    }

    /// Reads a range at the query's revision.
    ///
    /// # Errors
    /// [`Error::FutureRevision`], [`Error::Compacted`]; [`Error::Damaged`] if a record is missing or malformed.
    pub fn range(&self, query: &RangeQuery) -> Result<RangeResult, Error> {
        loop {
            match self.view(query.revision).and_then(|view| view.range(query)) {
                // The revision was compacted during the read: retry, as in `view`.
                Err(Error::Compacted) if query.revision <= 0 => {}
                result => return result,
            }
        }
    }
}

impl View {
    /// Returns the revision of this view.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the revision that was current when the view was created.
    pub fn current_revision(&self) -> i64 {
        self.current
    }

    /// Reads a range at this view's revision, ignoring the revision of the query. To read the next page, start from
    /// the key after the last one (see [`crate::key_after`]).
    ///
    /// # Errors
    /// [`Error::Compacted`] if the view's revision has been compacted since; [`Error::Damaged`].
    pub fn range(&self, query: &RangeQuery) -> Result<RangeResult, Error> {
        self.fetch(self.select(query)?, query)
    }

    pub(crate) fn select(&self, query: &RangeQuery) -> Result<select::SelectedKeys, Error> {
        let records = select::Records { tx: &self.tx, missing: &|revision| self.missing(revision) };
        let selected = select::select(&self.shared.index, query, self.revision, Some(records));
        let selected = selected.inspect_err(|error| self.shared.record_damage(error))?;
        self.check()?;
        Ok(selected)
    }

    pub(crate) fn fetch(
        &self,
        selected: select::SelectedKeys,
        query: &RangeQuery,
    ) -> Result<RangeResult, Error> {
        let records = select::Records { tx: &self.tx, missing: &|revision| self.missing(revision) };
        let fetched = select::fetch(selected, query, Some(records), |revision| self.record(revision));
        let mut result = fetched.inspect_err(|error| self.shared.record_damage(error))?;
        result.revision = self.current;
        Ok(result)
    }

    /// Sets `prev_kv` of `event` to the record of the key before the change. Leaves it empty if the key was created by
    /// the change or if the record has been compacted.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the record is missing.
    pub(crate) fn fill_prev(&self, event: &mut Event) -> Result<(), Error> {
        let revision = match std::mem::take(&mut event.prev_revision) {
            known @ 1.. if event.mod_revision > self.shared.compacted() => Some(Revision::new(known, 0)),
            _ => self.previous(event).map(|meta| meta.modified),
        };
        event.prev_kv = revision.map(|revision| self.record(revision)).transpose()?;
        Ok(())
    }

    /// Returns the length of the record that [`View::fill_prev`] would add.
    pub(crate) fn prev_len(&self, event: &Event) -> usize {
        self.previous(event).map_or(0, |meta| self.record_len(&meta))
    }

    fn previous(&self, event: &Event) -> Option<KeyMeta> {
        if event.create_revision == event.mod_revision {
            return None;
        }
        let before = event.mod_revision - 1;
        let meta = self.shared.index.read().get(&event.key, before);
        meta.filter(|_| before >= self.shared.compacted())
    }

    /// Returns the length of a record, or 0 if it is unreadable. Reading it then reports the error.
    pub(crate) fn record_len(&self, meta: &KeyMeta) -> usize {
        let mut len = meta.record_len as usize;
        if len == 0 {
            let _ = lazy_range::find(
                self.tx.lookup(Bucket::Key).without_values(),
                &[meta.modified],
                Error::missing,
                |_, record| len = record.len(),
            );
        }
        len
    }

    fn record(&self, revision: Revision) -> Result<Bytes, Error> {
        match self.tx.get(Bucket::Key, &revision.to_bytes())? {
            Some(record) => Ok(record),
            None => Err(self.missing(revision)),
        }
    }

    /// Returns the error for a record that is in the index but not in the backend.
    pub(crate) fn missing(&self, revision: Revision) -> Error {
        self.check().err().unwrap_or_else(|| Error::missing(revision))
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.revision < self.shared.compacted() { Err(Error::Compacted) } else { Ok(()) }
    }
}
