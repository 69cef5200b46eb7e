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
    /// Empty without `keys_only`, because the record supplies the key.
    key: Bytes,
    /// `None` if only the record has the lease.
    lease: Option<i64>,
    pub(crate) meta: KeyMeta,
}

/// Receives the keys found by [`walk`].
pub(crate) trait Sink {
    /// Called for each key that passes the filters. Returns `Break` to end the walk.
    fn on_key(&mut self, key: &[u8], meta: KeyMeta, lease: Option<i64>) -> ControlFlow<()>;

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
    let mut count = 0;
    let mut enough = query.count_only;
    let mut yields = YieldBudget::default();

    // Pass keys to the sink until it has enough.
    while let Some(range) = rest.take_if(|_| !enough) {
        yields.consume(YIELD_UNITS_PER_LOCK);
        let last = index.read().visit_with_leases(&range, at, KEYS_PER_LOCK, |key, meta, lease| {
            count += 1;
            if !query.matches_filters(meta.create_revision, meta.modified.main) {
                return ControlFlow::Continue(());
            }
            let flow = sink.on_key(key, meta, lease);
            enough = flow.is_break();
            flow
        });
        sink.after_unlock()?;
        rest = last.and_then(|last| range.after(&last));
    }

    // The remaining keys are only counted.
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
    fn of<'k>(self, keys: impl IntoIterator<Item = &'k SelectedKey>) -> Result<Vec<ValueRef<'a>>, Error> {
        let revisions = Vec::from_iter(keys.into_iter().map(|found| found.meta.modified));
        let mut records = Vec::from_iter(revisions.iter().map(|_| ValueRef::Pending(Bytes::new())));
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
    fn on_key(&mut self, key: &[u8], meta: KeyMeta, lease: Option<i64>) -> ControlFlow<()> {
        let key = if self.query.keys_only { Bytes::copy_from_slice(key) } else { Bytes::new() };
        self.found.push(SelectedKey { key, lease, meta });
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

    let needs_record = |found: &&SelectedKey| !query.keys_only || found.lease.is_none();
    let wanted = found.iter().filter(needs_record);
    let stored = match records.filter(|_| found.len() > 1) {
        Some(records) => records.of(wanted)?,
        None => wanted
            .map(|found| single(found.meta.modified).map(ValueRef::Pending))
            .collect::<Result<_, _>>()?,
    };

    let exceeds = |max| stored.iter().map(|record| record.len()).sum::<usize>() > max;
    let kvs = if query.keys_only {
        without_values(found, &stored)?
    } else if found.len() > 1 && query.bytes_max.is_some_and(exceeds) {
        return Err(Error::TooLong);
    } else {
        stored.into_iter().map(Bytes::from).collect()
    };
    Ok(RangeResult { kvs, count, more, revision: 0 })
}

pub(crate) fn limit_of(query: &RangeQuery) -> Option<usize> {
    (query.limit > 0).then(|| usize::try_from(query.limit).unwrap_or(usize::MAX))
}

fn sort_by_value(
    found: &mut Vec<SelectedKey>,
    query: &RangeQuery,
    records: Records<'_>,
) -> Result<(), Error> {
    let records = records.of(&*found)?;
    let mut by_value = Vec::with_capacity(records.len());
    for (found, stored) in found.drain(..).zip(&records) {
        by_value.push((record::fields(stored, found.meta.modified)?.value, found));
    }
    by_value.sort_by(|a, b| apply_sort_order(query, a.0.cmp(b.0)));
    found.extend(by_value.into_iter().map(|(_, found)| found));
    Ok(())
}

fn apply_sort_order(query: &RangeQuery, ascending: Ordering) -> Ordering {
    if query.sort_order == SortOrder::Descend { ascending.reverse() } else { ascending }
}

/// Builds records without values. `stored` has the records of the keys whose lease is unknown.
fn without_values(found: Vec<SelectedKey>, stored: &[ValueRef<'_>]) -> Result<Vec<Bytes>, Error> {
    let mut stored = stored.iter();
    let build = |SelectedKey { key, lease, meta }| {
        let KeyMeta { modified, create_revision, version, .. } = meta;
        let lease = match lease {
            Some(lease) => lease,
            None => record::fields(stored.next().ok_or_else(|| Error::missing(modified))?, modified)?.lease,
        };
        let kv = KeyValue {
            key,
            lease,
            create_revision,
            mod_revision: modified.main,
            version,
            value: Bytes::new(),
        };
        Ok(record::encode_put(&kv))
    };
    found.into_iter().map(build).collect()
}
