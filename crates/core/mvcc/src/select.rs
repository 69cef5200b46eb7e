//! Selects, sorts and truncates the keys of a range. Only sorting by value needs the records; everything else is
//! decided from the index. Records are compared where they are stored, and only those of the result are copied.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use backend::{Bucket, ReadTx, ValueRef, YieldBudget};
use bytes::Bytes;
use parking_lot::RwLock;
use proto::mvccpb::KeyValue;

use crate::index::{Index, KeyRange};
use crate::key_index::KeyMeta;
use crate::{Error, RangeQuery, RangeResult, Revision, SortOrder, SortTarget, lazy_range, record};

/// Keys visited per acquisition of the index lock, so that a long range does not block the writer.
const KEYS_PER_LOCK: usize = 256;
/// Cost of visiting [`KEYS_PER_LOCK`] keys, as counted by [`YieldBudget`].
const YIELD_UNITS_PER_LOCK: usize = 32;

/// Result of a query on the index.
pub(crate) struct SelectedKeys {
    pub(crate) found: Vec<SelectedKey>,
    pub(crate) count: i64,
}

pub(crate) struct SelectedKey {
    /// Empty unless the query is answered from the index alone. Otherwise the record supplies the key.
    key: Bytes,
    pub(crate) meta: KeyMeta,
}

/// Receives the keys found by [`walk`].
pub(crate) trait Sink {
    /// Called for each key that passes the filters. Returns `Break` to end the walk.
    fn on_key(&mut self, key: &[u8], meta: KeyMeta) -> ControlFlow<()>;

    /// Called after each batch of keys, with the index unlocked. Slow work belongs here.
    ///
    /// # Errors
    /// An error ends the walk.
    fn after_unlock(&mut self) -> Result<(), Error> {
        Ok(())
    }
}

/// Visits the keys of a query in order, as they were at revision `at`. Returns the number of keys in the range,
/// regardless of filters, or 0 if `query.skip_count` is set.
///
/// The index lock is released every [`KEYS_PER_LOCK`] keys. The result is still consistent: later puts have revisions
/// above `at`, and the caller checks that the store was not compacted beyond `at`.
pub(crate) fn walk(
    index: &RwLock<Index>,
    query: &RangeQuery,
    at: i64,
    sink: &mut impl Sink,
) -> Result<i64, Error> {
    let mut rest = Some(KeyRange::new(query.key.clone(), query.end.clone()));
    let (mut count, mut enough, mut yields) = (0, query.count_only, YieldBudget::default());
    while let Some(range) = rest.take_if(|_| !enough) {
        yields.consume(YIELD_UNITS_PER_LOCK);
        let last = index.read().visit(&range, at, KEYS_PER_LOCK, |key, meta| {
            count += 1;
            if !query.matches_filters(meta.create_revision, meta.modified.main) {
                return ControlFlow::Continue(());
            }
            let flow = sink.on_key(key, meta);
            enough = flow.is_break();
            flow
        });
        sink.after_unlock()?;
        rest = last.and_then(|last| range.after(&last));
    }
    while let Some(range) = rest.take_if(|_| !query.skip_count) {
        yields.consume(1);
        let (part, last) = index.read().count(&range, at, KEYS_PER_LOCK);
        count += part;
        rest = last.and_then(|last| range.after(&last));
    }
    Ok(if query.skip_count { 0 } else { i64::try_from(count).unwrap_or(i64::MAX) })
}

/// Where the records of selected keys are read.
#[derive(Clone, Copy)]
pub(crate) struct Records<'a> {
    pub tx: &'a ReadTx,
    /// Returns the error for a record that `tx` lacks.
    pub missing: &'a dyn Fn(Revision) -> Error,
}

impl<'a> Records<'a> {
    /// Returns the records of `keys` in the same order, without copying them.
    fn of(self, keys: &[SelectedKey]) -> Result<Vec<ValueRef<'a>>, Error> {
        let revisions = Vec::from_iter(keys.iter().map(|found| found.meta.modified));
        let mut records = Vec::from_iter(keys.iter().map(|_| ValueRef::Pending(Bytes::new())));
        lazy_range::find(self.tx.lookup(Bucket::Key), &revisions, self.missing, |nth, record| {
            records[nth] = record
        })?;
        Ok(records)
    }
}

/// Collects the keys that a query selects. With a limit, it holds about twice that many at a time.
struct Selector<'a> {
    query: &'a RangeQuery,
    /// Needed to sort by value.
    records: Option<Records<'a>>,
    /// One key more than the limit is kept, to determine `more`.
    kept_max: usize,
    found: Vec<SelectedKey>,
}

impl Sink for Selector<'_> {
    fn on_key(&mut self, key: &[u8], meta: KeyMeta) -> ControlFlow<()> {
        let key = if is_index_only(self.query) { Bytes::copy_from_slice(key) } else { Bytes::new() };
        self.found.push(SelectedKey { key, meta });
        if self.found.len() >= self.kept_max && self.query.truncates_in_key_order() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    fn after_unlock(&mut self) -> Result<(), Error> {
        if self.found.len() / 2 >= self.kept_max { self.keep_best() } else { Ok(()) }
    }
}

impl Selector<'_> {
    /// Sorts the keys, and drops those beyond the limit. Ties stay in key order, and so does a sort by key.
    fn keep_best(&mut self) -> Result<(), Error> {
        let Selector { query, found, .. } = self;
        let mut sort_by = |key: fn(&KeyMeta) -> i64| {
            found.sort_by(|a, b| apply_sort_order(query, key(&a.meta).cmp(&key(&b.meta))));
        };
        match (query.sort_target, self.records) {
            (SortTarget::Version, _) => sort_by(|meta| meta.version),
            (SortTarget::Create, _) => sort_by(|meta| meta.create_revision),
            (SortTarget::Mod, _) => sort_by(|meta| meta.modified.main),
            (SortTarget::Value, Some(records)) => sort_by_value(found, query, records)?,
            (SortTarget::Value, None) => {}
            // An ascending walk ends at the limit, so only a descending one has too many keys.
            (SortTarget::Key, _) => drop(found.drain(..found.len().saturating_sub(self.kept_max))),
        }
        found.truncate(self.kept_max);
        Ok(())
    }
}

/// Selects the keys of `query` as they were at revision `at`. A query for a single key needs no `records`.
pub(crate) fn select(
    index: &RwLock<Index>,
    query: &RangeQuery,
    at: i64,
    records: Option<Records<'_>>,
) -> Result<SelectedKeys, Error> {
    let kept_max = limit_of(query).map_or(usize::MAX, |limit| limit.saturating_add(1));
    let mut selector = Selector { query, records, kept_max, found: Vec::new() };
    let count = walk(index, query, at, &mut selector)?;
    if selector.found.len() > 1 {
        selector.keep_best()?;
    }
    if query.sort_target == SortTarget::Key && query.sort_order == SortOrder::Descend {
        selector.found.reverse();
    }
    Ok(SelectedKeys { found: selector.found, count })
}

/// Converts a selection into the result of the query. Several records are read from `records`, and one with `single`.
pub(crate) fn fetch(
    selected: SelectedKeys,
    query: &RangeQuery,
    records: Option<Records<'_>>,
    single: impl Fn(Revision) -> Result<Bytes, Error>,
) -> Result<RangeResult, Error> {
    let SelectedKeys { mut found, count } = selected;
    let limit = limit_of(query).unwrap_or(usize::MAX);
    let more = found.len() > limit;
    found.truncate(limit);

    let copy = |stored: ValueRef<'_>, found: &SelectedKey| match query.keys_only {
        true => without_value(&stored, found.meta),
        false => Ok(stored.into()),
    };
    let kvs = if is_index_only(query) {
        found.into_iter().map(|SelectedKey { key, meta }| record_from_index(key, meta, 0)).collect()
    } else if let Some(records) = records.filter(|_| found.len() > 1) {
        let stored = records.of(&found)?;
        let exceeds = |max| stored.iter().map(|record| record.len()).sum::<usize>() > max;
        if !query.keys_only && query.bytes_max.is_some_and(exceeds) {
            return Err(Error::TooLong);
        }
        stored.into_iter().zip(&found).map(|(stored, found)| copy(stored, found)).collect::<Result<_, _>>()?
    } else {
        let read = |found: &SelectedKey| copy(ValueRef::Pending(single(found.meta.modified)?), found);
        found.iter().map(read).collect::<Result<_, _>>()?
    };
    Ok(RangeResult { kvs, count, more, revision: 0 })
}

pub(crate) fn limit_of(query: &RangeQuery) -> Option<usize> {
    (query.limit > 0).then(|| usize::try_from(query.limit).unwrap_or(usize::MAX))
}

/// Whether the query can be answered without reading records.
fn is_index_only(query: &RangeQuery) -> bool {
    query.keys_only && !query.keeps_lease && query.sort_target != SortTarget::Value
}

fn sort_by_value(
    found: &mut Vec<SelectedKey>,
    query: &RangeQuery,
    records: Records<'_>,
) -> Result<(), Error> {
    let records = records.of(found)?;
    let mut by_value = Vec::with_capacity(records.len());
    for (found, stored) in found.drain(..).zip(&records) {
        by_value.push((record::fields(stored, found.meta.modified)?.value, found));
    }
    by_value.sort_by(|a, b| apply_sort_order(query, a.0.cmp(b.0)));
    found.extend(by_value.into_iter().map(|(_, found)| found));
    Ok(())
}

fn without_value(stored: &[u8], meta: KeyMeta) -> Result<Bytes, Error> {
    let fields = record::fields(stored, meta.modified)?;
    Ok(record_from_index(Bytes::copy_from_slice(fields.key), meta, fields.lease))
}

fn apply_sort_order(query: &RangeQuery, ascending: Ordering) -> Ordering {
    if query.sort_order == SortOrder::Descend { ascending.reverse() } else { ascending }
}

/// Builds a record without a value.
fn record_from_index(key: Bytes, meta: KeyMeta, lease: i64) -> Bytes {
    record::encode_put(&KeyValue {
        key,
        lease,
        create_revision: meta.create_revision,
        mod_revision: meta.modified.main,
        version: meta.version,
        ..KeyValue::default()
    })
}
