//! Selects, sorts and truncates the keys of a range. Only sorting by value needs the records; everything else is
//! decided from the index.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::ControlFlow;

use backend::YieldBudget;
use bytes::Bytes;
use parking_lot::RwLock;
use proto::mvccpb::KeyValue;

use crate::index::{Index, KeyRange};
use crate::key_index::KeyMeta;
use crate::{Error, RangeQuery, RangeResult, Revision, SortOrder, SortTarget, record};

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

/// Collects the keys that a query selects.
struct Selector<'a> {
    query: &'a RangeQuery,
    found: VecDeque<SelectedKey>,
}

impl Sink for Selector<'_> {
    fn on_key(&mut self, key: &[u8], meta: KeyMeta) -> ControlFlow<()> {
        let (query, limit) = (self.query, limit_of(self.query));
        let keeps_last = query.sort_target == SortTarget::Key && query.sort_order == SortOrder::Descend;
        // One key more than the limit is kept, to determine `more`.
        let over_limit = |found: &VecDeque<SelectedKey>| limit.is_some_and(|limit| found.len() > limit);
        if keeps_last && over_limit(&self.found) {
            self.found.pop_front();
        }
        let key = if is_index_only(query) { Bytes::copy_from_slice(key) } else { Bytes::new() };
        self.found.push_back(SelectedKey { key, meta });
        if query.truncates_in_key_order() && over_limit(&self.found) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

/// Selects the keys of `query` as they were at revision `at`.
pub(crate) fn select(index: &RwLock<Index>, query: &RangeQuery, at: i64) -> Result<SelectedKeys, Error> {
    let mut selector = Selector { query, found: VecDeque::new() };
    let count = walk(index, query, at, &mut selector)?;
    let mut found = Vec::from(selector.found);
    sort(&mut found, query, |found| &found.meta);
    Ok(SelectedKeys { found, count })
}

/// Converts a selection into the result of the query. `records` reads stored records.
pub(crate) fn fetch(
    selected: SelectedKeys,
    query: &RangeQuery,
    records: impl FnOnce(&[Revision]) -> Result<Vec<Bytes>, Error>,
) -> Result<RangeResult, Error> {
    let SelectedKeys { mut found, count } = selected;
    let by_value = query.sort_target == SortTarget::Value;
    let limit = limit_of(query).unwrap_or(usize::MAX);
    let more = found.len() > limit;
    if !by_value {
        found.truncate(limit);
    }
    let mut kvs = if is_index_only(query) {
        found.into_iter().map(|SelectedKey { key, meta }| record_from_index(key, meta)).collect()
    } else {
        records(&found.iter().map(|found| found.meta.modified).collect::<Vec<_>>())?
    };
    if by_value {
        kvs = sort_and_truncate_records(kvs, query, limit)?;
    }
    Ok(RangeResult { kvs, count, more, revision: 0 })
}

fn limit_of(query: &RangeQuery) -> Option<usize> {
    (query.limit > 0).then(|| usize::try_from(query.limit).unwrap_or(usize::MAX))
}

/// Whether the query can be answered without reading records.
fn is_index_only(query: &RangeQuery) -> bool {
    query.keys_only && query.sort_target != SortTarget::Value
}

/// Sorts by any target except the value. Ties stay in key order.
fn sort(found: &mut [SelectedKey], query: &RangeQuery, meta: impl Fn(&SelectedKey) -> &KeyMeta) {
    let mut by = |key: fn(&KeyMeta) -> i64| {
        found.sort_by(|a, b| apply_sort_order(query, key(meta(a)).cmp(&key(meta(b)))));
    };
    match query.sort_target {
        SortTarget::Version => by(|meta| meta.version),
        SortTarget::Create => by(|meta| meta.create_revision),
        SortTarget::Mod => by(|meta| meta.modified.main),
        SortTarget::Key if query.sort_order == SortOrder::Descend => found.reverse(),
        SortTarget::Key | SortTarget::Value => {}
    }
}

/// Sorts the selected keys by value. `records` reads stored records.
pub(crate) fn sort_by_stored_value(
    found: &mut Vec<SelectedKey>,
    query: &RangeQuery,
    records: impl FnOnce(&[Revision]) -> Result<Vec<Bytes>, Error>,
) -> Result<(), Error> {
    let records = records(&found.iter().map(|found| found.meta.modified).collect::<Vec<_>>())?;
    let mut by_value = Vec::with_capacity(records.len());
    for (found, stored) in found.drain(..).zip(records) {
        by_value.push((record::decode(&stored, found.meta.modified)?.value, found));
    }
    by_value.sort_by(|a, b| apply_sort_order(query, a.0.cmp(&b.0)));
    found.extend(by_value.into_iter().map(|(_, found)| found));
    Ok(())
}

fn sort_and_truncate_records(kvs: Vec<Bytes>, query: &RangeQuery, limit: usize) -> Result<Vec<Bytes>, Error> {
    let mut decoded = Vec::with_capacity(kvs.len());
    for stored in kvs {
        let kv = record::decode(&stored, Revision::default())?;
        decoded.push((kv, stored));
    }
    decoded.sort_by(|a, b| apply_sort_order(query, a.0.value.cmp(&b.0.value)));
    decoded.truncate(limit);
    let to_record = |(mut kv, stored): (KeyValue, Bytes)| {
        if !query.keys_only {
            return stored;
        }
        kv.value = Bytes::new();
        record::encode_put(&kv)
    };
    Ok(decoded.into_iter().map(to_record).collect())
}

fn apply_sort_order(query: &RangeQuery, ascending: Ordering) -> Ordering {
    if query.sort_order == SortOrder::Descend { ascending.reverse() } else { ascending }
}

/// Builds a record from the index: without value and lease.
fn record_from_index(key: Bytes, meta: KeyMeta) -> Bytes {
    record::encode_put(&KeyValue {
        key,
        create_revision: meta.create_revision,
        mod_revision: meta.modified.main,
        version: meta.version,
        ..KeyValue::default()
    })
}
