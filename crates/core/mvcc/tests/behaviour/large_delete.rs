//! Large deletes are stored and published in a different form than small ones. The difference must not be observable.

use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::Bucket;
use bytes::Bytes;
use mvcc::watch::{Kind, StreamId, WatchHub, WatchSpec};
use mvcc::{DeletedKeys, Event, EventBatch, RangeQuery, WriteTxn};

use crate::fixture::{Store, long_tests_enabled};

/// Number and length of the keys.
#[derive(Clone, Copy)]
struct Size {
    keys: usize,
    bytes: usize,
}

impl Size {
    fn key(self, nth: usize) -> Bytes {
        format!("{nth:04}-{}", "x".repeat(self.bytes)).into()
    }

    /// Returns the index of the key after `percent` of all keys.
    fn at(self, percent: usize) -> usize {
        self.keys * percent / 100
    }
}

fn filled_store(size: Size) -> Store {
    let mut store = Store::new();
    let mut txn = store.kv.begin(&mut store.backend);
    for nth in 0..size.keys {
        txn.put(size.key(nth), format!("{nth}").into(), 0).unwrap();
    }
    txn.finish().unwrap();
    for nth in (0..size.keys).step_by(size.keys / 20) {
        store.put(std::str::from_utf8(&size.key(nth)).unwrap(), "again");
    }
    store.backend.commit().unwrap();
    store
}

type Delete = fn(&mut WriteTxn<'_>, Size, usize, usize) -> Vec<DeletedKeys>;

/// Deletes several ranges, with puts before, between and after them.
fn change(store: &mut Store, size: Size, delete: Delete) -> Arc<EventBatch> {
    let mut txn = store.kv.begin(&mut store.backend);
    let [low, middle, high, end] = [2, 40, 75, 99].map(|percent| size.at(percent));
    let mut deleted = Vec::new();
    txn.put(size.key(low + 1), "before".into(), 0).unwrap();
    deleted.extend(delete(&mut txn, size, low, high));
    txn.put(size.key(middle), "between".into(), 0).unwrap();
    deleted.extend(delete(&mut txn, size, middle - 10, middle + 10));
    deleted.extend(delete(&mut txn, size, high - 10, end));
    txn.put(size.key(high + 3), "after".into(), 0).unwrap();
    let keys = (low..high).chain([middle]).chain(high..end).map(|nth| size.key(nth));
    assert!(deleted.iter().flat_map(DeletedKeys::keys).eq(keys));
    assert_eq!(deleted.iter().map(DeletedKeys::len).sum::<usize>(), end - low + 1);
    assert_eq!(txn.changes(), 3 + end - low + 1);
    assert!(txn.get(&size.key(low + 1)).unwrap().is_none());
    txn.finish().unwrap()
}

fn by_range(txn: &mut WriteTxn<'_>, size: Size, from: usize, to: usize) -> Vec<DeletedKeys> {
    vec![txn.delete_range(size.key(from), size.key(to)).unwrap()]
}

fn by_keys(txn: &mut WriteTxn<'_>, size: Size, from: usize, to: usize) -> Vec<DeletedKeys> {
    let keys: Vec<Bytes> = (from..to).map(|nth| size.key(nth)).collect();
    vec![txn.delete_keys(&keys).unwrap()]
}

fn one_by_one(txn: &mut WriteTxn<'_>, size: Size, from: usize, to: usize) -> Vec<DeletedKeys> {
    (from..to).map(|nth| txn.delete_range(size.key(nth), Bytes::new()).unwrap()).collect()
}

fn records(store: &Store) -> Vec<(Bytes, Bytes)> {
    let tx = store.backend.read();
    let all: Vec<_> = tx.range(Bucket::Key, b"", None).map(Result::unwrap).collect();
    let mut descending: Vec<_> = tx.range_rev(Bucket::Key, b"", None).map(Result::unwrap).collect();
    descending.reverse();
    let mut visited = Vec::new();
    tx.for_each(Bucket::Key, b"", None, |key, value| {
        visited.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        Ok::<(), backend::Error>(())
    })
    .unwrap();
    assert!(descending == all && visited == all);
    all
}

/// Returns everything that can be read: the records, and the ranges and hashes at every revision that is not compacted.
fn contents(store: &Store) -> Vec<(Bytes, Bytes)> {
    let mut all = records(store);
    for (record, value) in &all {
        assert_eq!(store.backend.get(Bucket::Key, record).unwrap().as_ref(), Some(value));
    }
    for at in store.kv.compact_revision().max(2)..=store.kv.current_revision() {
        let query = RangeQuery { revision: at, ..RangeQuery::range("0", "\0") };
        let list = store.reader().range(&query).unwrap();
        let count = RangeQuery { count_only: true, ..query };
        assert_eq!(store.reader().range(&count).unwrap().count, list.kvs.len() as i64);
        let at_bytes = Bytes::copy_from_slice(&at.to_be_bytes());
        all.extend(list.kvs.into_iter().map(|kv| (at_bytes.clone(), kv)));
        // The hash stored by a compaction is lost when the store is reopened.
        if at > store.kv.compact_revision() {
            all.push((at_bytes, format!("{:?}", store.hash(at)).into()));
        }
    }
    all
}

/// Returns the events that a watcher from revision `start` on receives: from `batch` if it starts there, otherwise from
/// the store.
fn watch_events(store: &Store, start: i64, batch: &Arc<EventBatch>) -> Vec<Event> {
    let (reader, stream) = (store.reader(), StreamId(1));
    let mut hub = WatchHub::new(batch.revision - 1);
    let (first, end) = ("0".into(), "\0".into());
    let spec = WatchSpec { key: first, end, start_revision: start, prev_kv: true, ..WatchSpec::default() };
    hub.add(stream, spec, batch.revision - 1).unwrap();
    hub.notify(batch, &reader).unwrap();
    let mut events = Vec::new();
    loop {
        while hub.has_lagging() {
            hub.catch_up_step(&reader, 13).unwrap();
        }
        let outputs = hub.poll(stream, usize::MAX);
        if outputs.is_empty() {
            return events;
        }
        for output in outputs {
            if let Kind::Events { events: some, .. } = output.kind {
                events.extend(some.iter().cloned());
            }
        }
    }
}

fn compare(size: Size) {
    let mut all = Vec::new();
    for delete in [by_range as Delete, by_keys, one_by_one] {
        let mut store = filled_store(size);
        let batch = change(&mut store, size, delete);
        assert_eq!(batch.events().len(), batch.len());
        assert_eq!(batch.puts().count(), 3);
        let before = contents(&store);
        let (live, history) = (watch_events(&store, 0, &batch), watch_events(&store, 2, &batch));
        assert!(store.backend.seal());
        assert!(contents(&store) == before, "after sealing");
        store.backend.commit().unwrap();
        assert!(contents(&store) == before, "after the commit");
        all.push((batch.events().to_vec(), before, live, history));
    }
    assert!(all[0] == all[2], "by range");
    assert!(all[1] == all[2], "by keys");
    let (events, _, live, history) = &all[0];
    assert_eq!(live.len(), events.len());
    assert!(
        live.iter()
            .zip(events)
            .all(|(got, expected)| (&got.key, &got.record) == (&expected.key, &expected.record))
    );
    let deleted = size.key(size.at(50));
    assert!(live.iter().filter(|event| event.key == deleted).all(|event| event.prev_kv.is_some()));
    assert!(history.ends_with(live) && history.len() > live.len() + size.keys);
}

#[test]
fn large_delete_reads_and_watches_like_many_small_ones() {
    compare(Size { keys: 1600, bytes: 4 });
}

#[test]
fn large_delete_of_long_keys_is_stored_in_several_parts() {
    compare(Size { keys: 300, bytes: 1000 });
    compare(Size { keys: 60, bytes: 20_000 });
}

#[test]
fn large_delete_is_compacted_like_many_small_ones() {
    let (short, long) = (Size { keys: 1600, bytes: 4 }, Size { keys: 300, bytes: 1000 });
    // Compactions below, at and above the delete, with and without later puts of deleted keys.
    for (size, revisions_back, puts) in [
        (short, 1, 0),
        (short, 0, 0),
        (short, -1, 1),
        (short, 0, 1),
        (short, 1, 1),
        (long, 0, 1),
        (long, 1, 0),
    ] {
        let mut all = Vec::new();
        for delete in [by_range as Delete, one_by_one] {
            let mut store = filled_store(size);
            let batch = change(&mut store, size, delete);
            for nth in 0..puts {
                store.put(std::str::from_utf8(&size.key(size.at(50) + nth)).unwrap(), "new");
            }
            store.compact(batch.revision - revisions_back);
            let live = contents(&store);
            store.reopen();
            assert!(contents(&store) == live, "after reopening");
            store.put("after", "");
            store.backend.commit().unwrap();
            let store = store.crash(1);
            all.push((live, contents(&store)));
        }
        assert!(all[0] == all[1], "{revisions_back} {puts}");
    }
}

#[test]
fn cost_of_recreating_a_key_does_not_grow() {
    let mut store = Store::new();
    let mut recreate = |count| {
        let start = Instant::now();
        for _ in 0..count {
            store.put("key", "");
            store.delete("key").unwrap();
        }
        start.elapsed()
    };
    let count = if long_tests_enabled() { 5000 } else { 500 };
    let first = recreate(count);
    recreate(4 * count);
    // If each delete copied the previous generations, this would take eleven times as long.
    let last = recreate(count);
    assert!(!long_tests_enabled() || last < 3 * first + Duration::from_secs(1), "{first:?}, then {last:?}");
    store.put("key", "");
    let kv = store.get("key").unwrap();
    assert_eq!((kv.version, kv.create_revision), (1, store.kv.current_revision()));
}

#[test]
fn deleted_keys_are_empty_only_if_no_key_was_deleted() {
    let mut store = Store::new();
    store.put("a", "1");
    let mut txn = store.kv.begin(&mut store.backend);
    assert!(txn.delete_range("b".into(), Bytes::new()).unwrap().is_empty());
    assert!(!txn.delete_range("a".into(), Bytes::new()).unwrap().is_empty());
    txn.finish().unwrap();
}

#[test]
fn future_tombstones_are_those_of_all_existing_keys() {
    let size = Size { keys: 2000, bytes: 30 };
    let mut store = filled_store(size);
    assert_eq!(store.reader().future_tombstone_bytes(), 2000 * 81);
    change(&mut store, size, by_range);
    let walked = store.reader().tombstone_bytes(&RangeQuery::range("\0", "\0"));
    assert_eq!((store.reader().future_tombstone_bytes(), walked), (61 * 81, 61 * 81));
    store.backend.commit().unwrap();
    let reopened = mvcc::Kv::open(&mut store.backend).unwrap();
    assert_eq!(reopened.reader(&store.backend).future_tombstone_bytes(), walked);
}
