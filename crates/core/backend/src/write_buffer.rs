//! A write buffer: puts and deletes since the last seal, which all threads can read.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;

use crate::bolt::Direction;
use crate::pruning::Pruning;
use crate::schema::Bucket;

/// Key and value.
pub(crate) type Record = (Bytes, Bytes);
/// Key and new value, or `None` if the record was deleted.
pub(crate) type Change = (Bytes, Option<Bytes>);

/// Records of the `key` bucket in a compact form chosen by their owner. Avoids one allocation per record if a single
/// request changes many keys.
pub trait Records: Send + Sync {
    /// Returns the number of records.
    fn count(&self) -> usize;

    /// Returns the approximate size of all keys and values.
    fn bytes(&self) -> usize;

    /// Returns the key of the `nth` record. Keys are in ascending order.
    fn key(&self, nth: usize) -> Bytes;

    /// Returns key and value of the `nth` record.
    fn record(&self, nth: usize) -> (Bytes, Bytes);
}

/// Uncommitted changes. One thread writes, any number of threads read. A sealed write buffer no longer changes.
#[derive(Default)]
pub(crate) struct WriteBuffer {
    /// See [`crate::Backend::set_position`].
    pub(crate) position: std::sync::atomic::AtomicU64,
    revisions: RwLock<Revisions>,
    others: RwLock<[BTreeMap<Bytes, Option<Bytes>>; Bucket::ALL.len()]>,
    ops: AtomicUsize,
    bytes: AtomicUsize,
    batched_bytes: AtomicUsize,
    scanned_bytes: AtomicUsize,
    prune_cost: AtomicUsize,
}

/// Changes of the `key` bucket. Revisions only increase, so a put appends and a lookup is a binary search.
#[derive(Default)]
struct Revisions {
    puts: Vec<Put>,
    /// Deletes only affect the file, as compacted revisions are never read.
    deletes: BTreeSet<Bytes>,
}

enum Put {
    One(Record),
    Many(Box<PutBatch>),
}

struct PutBatch {
    first: Bytes,
    last: Bytes,
    records: Arc<dyn Records>,
}

/// A reference to a record. Allows callers to create the record after they have released the lock.
enum RecordRef {
    One(Record),
    Many(Arc<dyn Records>, usize),
}

impl From<RecordRef> for Record {
    fn from(reference: RecordRef) -> Record {
        match reference {
            RecordRef::One(record) => record,
            RecordRef::Many(records, nth) => records.record(nth),
        }
    }
}

impl Put {
    fn first(&self) -> &Bytes {
        match self {
            Put::One((key, _)) => key,
            Put::Many(many) => &many.first,
        }
    }

    fn last(&self) -> &Bytes {
        match self {
            Put::One((key, _)) => key,
            Put::Many(many) => &many.last,
        }
    }

    fn count(&self) -> usize {
        match self {
            Put::One(_) => 1,
            Put::Many(many) => many.records.count(),
        }
    }

    fn record_ref(&self, nth: usize) -> RecordRef {
        debug_assert!(nth < self.count());
        match self {
            Put::One(record) => RecordRef::One(record.clone()),
            Put::Many(many) => RecordRef::Many(many.records.clone(), nth),
        }
    }

    /// Returns the number of records with a key below `to`.
    fn count_below(&self, to: &[u8]) -> usize {
        match self {
            Put::Many(many) if many.first[..] < *to && *to <= many.last[..] => {
                let mut low = 0;
                let mut high = many.records.count();
                while low < high {
                    let middle = low.midpoint(high);
                    if many.records.key(middle)[..] < *to { low = middle + 1 } else { high = middle }
                }
                low
            }
            _ if self.last()[..] < *to => self.count(),
            _ => 0,
        }
    }

    fn get(&self, key: &[u8]) -> Option<Bytes> {
        match self {
            Put::One((own, value)) => (own[..] == *key).then(|| value.clone()),
            Put::Many(many) => {
                let nth = self.count_below(key);
                let found = nth < many.records.count() && many.records.key(nth)[..] == *key;
                found.then(|| many.records.record(nth).1)
            }
        }
    }
}

impl Revisions {
    fn put(&mut self, key: Bytes, value: Bytes) {
        // A commit applies the deletes after the puts, so an earlier delete would remove the new record.
        if !self.deletes.is_empty() {
            self.deletes.remove(&key);
        }
        if self.puts.last().is_none_or(|last| *last.last() < key) {
            self.puts.push(Put::One((key, value)));
            return;
        }

        let at = self.puts.partition_point(|put| *put.last() < key);
        match &mut self.puts[at] {
            Put::One((own, old)) if *own == key => *old = value,
            Put::Many(many) if many.first <= key => {
                // A batch cannot change, and a put within its range would break the order that all searches rely on.
                let many = self.puts.remove(at);
                self.puts.splice(at..at, (0..many.count()).map(|nth| Put::One(many.record_ref(nth).into())));
                self.put(key, value);
            }
            _ => {
                debug_assert!(key < *self.puts[at].first(), "the puts would be out of order");
                self.puts.insert(at, Put::One((key, value)));
            }
        }
    }

    fn put_many(&mut self, records: Arc<dyn Records>) {
        let Some(last_nth) = records.count().checked_sub(1) else { return };
        let first = records.key(0);
        let last = records.key(last_nth);
        debug_assert!(first <= last, "the keys of a batch are not in ascending order");
        // Lookups search by `key`, but a commit writes what `record` returns.
        debug_assert_eq!(records.record(0).0, first);

        let is_ascending = self.puts.last().is_none_or(|put| *put.last() < first);
        if is_ascending && self.deletes.range::<Bytes, _>(&first..=&last).next().is_none() {
            self.puts.push(Put::Many(Box::new(PutBatch { first, last, records })));
        } else {
            for nth in 0..records.count() {
                let (key, value) = records.record(nth);
                self.put(key, value);
            }
        }
    }

    fn get(&self, key: &[u8]) -> Option<Bytes> {
        let at = self.puts.partition_point(|put| put.last()[..] < *key);
        self.puts.get(at)?.get(key)
    }

    fn range<'a>(
        &'a self,
        from: &'a [u8],
        to: Option<&'a [u8]>,
    ) -> impl DoubleEndedIterator<Item = RecordRef> {
        let start = self.puts.partition_point(|put| put.last()[..] < *from);
        let end = to.map_or(self.puts.len(), |to| self.puts.partition_point(|put| put.first()[..] < *to));
        debug_assert!(start <= end, "the range is reversed, or the puts are out of order");
        let puts = self.puts.get(start..end).unwrap_or_default();
        let records = move |put: &'a Put| {
            let nths = put.count_below(from)..to.map_or(put.count(), |to| put.count_below(to));
            nths.map(|nth| put.record_ref(nth))
        };
        puts.iter().flat_map(records)
    }
}

impl WriteBuffer {
    /// Copies the changes of all buckets but `key`.
    pub(crate) fn copy_without_keys(&self) -> WriteBuffer {
        let others = self.others.read().clone();
        let ops = AtomicUsize::new(others.iter().map(BTreeMap::len).sum());
        WriteBuffer { others: RwLock::new(others), ops, ..WriteBuffer::default() }
    }

    pub(crate) fn put(&self, bucket: Bucket, key: Bytes, value: Bytes) {
        self.ops.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(key.len() + value.len(), Ordering::Relaxed);
        match bucket {
            Bucket::Key => self.revisions.write().put(key, value),
            _ => drop(self.others.write()[bucket.slot()].insert(key, Some(value))),
        }
    }

    /// Puts records into the `key` bucket.
    pub(crate) fn put_many(&self, records: Arc<dyn Records>) {
        self.ops.fetch_add(records.count(), Ordering::Relaxed);
        self.bytes.fetch_add(records.bytes(), Ordering::Relaxed);
        self.batched_bytes.fetch_add(records.bytes(), Ordering::Relaxed);
        self.revisions.write().put_many(records);
    }

    pub(crate) fn delete(&self, bucket: Bucket, key: &[u8]) {
        self.ops.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(key.len(), Ordering::Relaxed);
        let key = Bytes::copy_from_slice(key);
        match bucket {
            Bucket::Key => drop(self.revisions.write().deletes.insert(key)),
            _ => drop(self.others.write()[bucket.slot()].insert(key, None)),
        }
    }

    pub(crate) fn prune(&self, pruning: Pruning) {
        self.ops.fetch_add(pruning.keys.len(), Ordering::Relaxed);
        self.bytes.fetch_add(pruning.keys.iter().map(Bytes::len).sum(), Ordering::Relaxed);
        self.scanned_bytes.fetch_add(pruning.scanned_bytes(), Ordering::Relaxed);
        self.prune_cost.fetch_add(pruning.cost(), Ordering::Relaxed);
        self.revisions.write().deletes.extend(pruning.keys);
    }

    /// Returns the sum of [`Pruning::scanned_bytes`].
    pub(crate) fn scanned_bytes(&self) -> usize {
        self.scanned_bytes.load(Ordering::Relaxed)
    }

    /// Returns the sum of [`Pruning::cost`].
    pub(crate) fn prune_cost(&self) -> usize {
        self.prune_cost.load(Ordering::Relaxed)
    }

    /// Returns `None` if this write buffer has no change of the key, and `Some(None)` if the key was deleted.
    pub(crate) fn get(&self, bucket: Bucket, key: &[u8]) -> Option<Option<Bytes>> {
        match bucket {
            Bucket::Key => self.revisions.read().get(key).map(Some),
            _ => self.others.read()[bucket.slot()].get(key).cloned(),
        }
    }

    /// Returns the lowest changed key of a bucket. In the bucket `key`, only puts are considered.
    pub(crate) fn lowest(&self, bucket: Bucket) -> Option<Bytes> {
        match bucket {
            Bucket::Key => self.revisions.read().puts.first().map(|put| put.first().clone()),
            _ => self.others.read()[bucket.slot()].first_key_value().map(|(key, _)| key.clone()),
        }
    }

    /// Returns the first `max` changes with `from <= key < to` in ascending or descending order. `max` should be small,
    /// because the writer is blocked.
    pub(crate) fn range(
        &self,
        bucket: Bucket,
        (from, to): (&[u8], Option<&[u8]>),
        direction: Direction,
        max: usize,
    ) -> Vec<Change> {
        if to.is_some_and(|to| to <= from) {
            return Vec::new();
        }
        if bucket == Bucket::Key {
            // The lock is released before the records of a batch are created. Otherwise the writer would wait for that.
            let refs = first(self.revisions.read().range(from, to), direction, max);
            let records = refs.into_iter().map(Record::from);
            return records.map(|(key, value)| (key, Some(value))).collect();
        }

        let upper = to.map_or(Bound::Unbounded, Bound::Excluded);
        let others = self.others.read();
        let range = others[bucket.slot()].range::<[u8], _>((Bound::Included(from), upper));
        first(range.map(|(k, v)| (k.clone(), v.clone())), direction, max)
    }

    /// Returns the number of puts and deletes.
    pub(crate) fn ops(&self) -> usize {
        self.ops.load(Ordering::Relaxed)
    }

    /// Returns the size of the keys and values of all puts and deletes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the part of [`WriteBuffer::bytes`] that is kept in a compact form.
    pub(crate) fn batched_bytes(&self) -> usize {
        self.batched_bytes.load(Ordering::Relaxed)
    }

    /// Calls `consume` with the puts of the bucket `key` that no delete removes, in key order.
    pub(crate) fn with_kept_puts<T>(&self, consume: impl FnOnce(&mut dyn Iterator<Item = Record>) -> T) -> T {
        let revisions = self.revisions.read();
        let puts = revisions.range(b"", None).map(Record::from);
        consume(&mut puts.filter(|(key, _)| !revisions.deletes.contains(key)))
    }

    /// Calls `visit` with the deletes of the bucket `key` in key order.
    pub(crate) fn for_each_delete<E>(&self, visit: impl FnMut(&Bytes) -> Result<(), E>) -> Result<(), E> {
        self.revisions.read().deletes.iter().try_for_each(visit)
    }

    /// Calls `visit` with all changes of a bucket in key order. In the bucket `key`, all puts come before the deletes.
    pub(crate) fn for_each_change<E>(
        &self,
        bucket: Bucket,
        mut visit: impl FnMut(&Bytes, Option<&Bytes>) -> Result<(), E>,
    ) -> Result<(), E> {
        if bucket == Bucket::Key {
            let revisions = self.revisions.read();
            for put in &revisions.puts {
                match put {
                    Put::One((key, value)) => visit(key, Some(value))?,
                    Put::Many(many) => {
                        for nth in 0..many.records.count() {
                            let (key, value) = many.records.record(nth);
                            visit(&key, Some(&value))?;
                        }
                    }
                }
            }
            return revisions.deletes.iter().try_for_each(|k| visit(k, None));
        }
        self.others.read()[bucket.slot()].iter().try_for_each(|(k, v)| visit(k, v.as_ref()))
    }
}

/// Returns the first `max` items in a direction.
fn first<T>(all: impl DoubleEndedIterator<Item = T>, direction: Direction, max: usize) -> Vec<T> {
    match direction {
        Direction::Ascending => all.take(max).collect(),
        Direction::Descending => all.rev().take(max).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `.1` records with the keys `.0`, `.0 + 2`, `.0 + 4` and so on.
    struct EvenKeyRecords(u8, usize);

    impl Records for EvenKeyRecords {
        fn count(&self) -> usize {
            self.1
        }

        fn bytes(&self) -> usize {
            3 * self.1
        }

        fn key(&self, nth: usize) -> Bytes {
            vec![self.0 + 2 * nth as u8].into()
        }

        fn record(&self, nth: usize) -> Record {
            (self.key(nth), vec![nth as u8; 2].into())
        }
    }

    #[test]
    fn put_many_is_equivalent_to_single_puts() {
        // Cases: `put_many` alone, between other records, with keys that are not in ascending order, and with a deleted
        // key.
        for case in 0..8 {
            let (many, single) = (WriteBuffer::default(), WriteBuffer::default());
            let put = |n: u8| {
                for buffer in [&many, &single] {
                    buffer.put(Bucket::Key, vec![n].into(), vec![n].into());
                }
            };
            let put_even = |from: u8, count: usize| {
                let even = EvenKeyRecords(from, count);
                for (key, value) in (0..count).map(|nth| even.record(nth)) {
                    single.put(Bucket::Key, key, value);
                }
                many.put_many(Arc::new(even));
            };
            (case > 0).then(|| put(3));
            put_even(10, 5);
            (case > 1).then(|| put(30));
            (case > 2).then(|| put_even(40, 1));
            (case > 3).then(|| put(12));
            (case > 3).then(|| put(15));
            if case > 4 {
                for (buffer, n) in [(&many, 5), (&single, 5), (&many, 62), (&single, 62)] {
                    buffer.delete(Bucket::Key, &[n]);
                }
                put_even(50, 9);
            }
            if case > 5 {
                // Delete one of the records after `put_many`.
                put_even(100, 3);
                for buffer in [&many, &single] {
                    buffer.delete(Bucket::Key, &[102]);
                }
            }
            (case > 6).then(|| put(100));
            assert_eq!((many.ops(), many.bytes()), (single.ops(), single.bytes()));
            assert_eq!(many.lowest(Bucket::Key), single.lowest(Bucket::Key));
            for n in 0..110 {
                assert_eq!(many.get(Bucket::Key, &[n]), single.get(Bucket::Key, &[n]), "{n}");
                for to in (0..110).map(Some).chain([None]) {
                    let to = to.map(|to| [to]);
                    let range = (&[n][..], to.as_ref().map(|to| &to[..]));
                    let directions = [Direction::Ascending, Direction::Descending];
                    for (direction, max) in
                        [100, 3].into_iter().flat_map(|max| directions.map(|one| (one, max)))
                    {
                        let read = |buffer: &WriteBuffer| buffer.range(Bucket::Key, range, direction, max);
                        assert_eq!(read(&many), read(&single), "{case}: {range:?} {direction:?}");
                    }
                }
            }
            let changes = |buffer: &WriteBuffer| {
                let mut all = Vec::new();
                let visit = |key: &Bytes, value: Option<&Bytes>| {
                    all.push((key.clone(), value.cloned()));
                    Ok::<(), ()>(())
                };
                buffer.for_each_change(Bucket::Key, visit).unwrap();
                all
            };
            assert_eq!(changes(&many), changes(&single));
        }
    }
}
