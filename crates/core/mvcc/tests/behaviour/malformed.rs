//! Malformed and inconsistent records are rejected with an error, never a panic.

use backend::Bucket;
use bytes::{Bytes, BytesMut};
use fastrand::Rng;
use mvcc::{Error, Kv, RangeQuery, Revision};
use prost::Message;
use proto::mvccpb::KeyValue;

use crate::fixture::{RandomKeys, Store, for_seeds, records_of};

fn open_with_records(records: Vec<(Vec<u8>, Vec<u8>)>) -> (Store, Result<(), Error>) {
    let mut store = Store::new();
    for (key, value) in records {
        store.backend.put(Bucket::Key, key.into(), value.into());
    }
    let result = Kv::open(&mut store.backend).map(|kv| store.kv = kv);
    let hash = mvcc::hash_readable_records(&store.backend.read());
    assert_eq!(hash.err().map(|error| error.to_string()), result.as_ref().err().map(ToString::to_string));
    (store, result)
}

fn record(key: &str) -> Vec<u8> {
    let key = Bytes::from(key.to_owned());
    KeyValue { key, create_revision: 2, mod_revision: 2, version: 1, ..Default::default() }.encode_to_vec()
}

fn at(main: i64, sub: i64) -> Vec<u8> {
    Revision::new(main, sub).to_bytes().to_vec()
}

fn tombstone(main: i64, sub: i64) -> Vec<u8> {
    Revision::new(main, sub).to_tombstone_bytes().to_vec()
}

#[test]
fn malformed_records_are_rejected() {
    let bad_separator = [&at(2, 0)[..8], b"-", &at(2, 0)[9..]].concat();
    let bad = [
        (at(2, 0)[..16].to_vec(), record("a")),
        ([at(2, 0), vec![b'x']].concat(), record("a")),
        ([tombstone(2, 0), vec![b't']].concat(), record("a")),
        (bad_separator, record("a")),
        (at(2, 0), b"\x0a\xffnot a record".to_vec()),
        (at(i64::MAX, 0), record("a")),
    ];
    for (key, value) in bad {
        let (_, result) = open_with_records(vec![(key.clone(), value)]);
        assert!(matches!(result, Err(Error::Damaged(_))), "{key:02x?}: {result:?}");
    }
}

#[test]
fn put_and_tombstone_of_one_key_at_one_revision_are_rejected() {
    let (_, result) = open_with_records(vec![(at(2, 0), record("a")), (tombstone(2, 0), record("a"))]);
    assert!(matches!(result, Err(Error::Damaged(_))));
    let (_, result) = open_with_records(vec![(at(2, 0), record("a")), (tombstone(2, 0), record("b"))]);
    assert!(result.is_ok(), "records of different keys may share a revision");
}

#[test]
fn tombstones_of_missing_keys_are_accepted() {
    let (store, result) = open_with_records(vec![
        (tombstone(2, 0), record("a")),
        (tombstone(2, 1), record("a")),
        (at(2, 2), record("a")),
    ]);
    result.unwrap();
    assert_eq!(store.kv.current_revision(), 2);
    let kv = store.reader().range(&RangeQuery { keys_only: true, ..RangeQuery::key("a") }).unwrap();
    let kv = KeyValue::decode(kv.kvs[0].clone()).unwrap();
    assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (2, 2, 1));
}

#[test]
fn lazy_range_ends_with_an_error_if_a_record_is_missing_or_has_another_length() {
    for changed in [None, Some("a"), Some("abc")] {
        let mut store = Store::new();
        (0..1000).for_each(|n| drop(store.put(&format!("{n:03}"), "ab")));
        store.backend.commit().unwrap();
        let stored = at(502, 0);
        match changed {
            None => store.backend.delete(Bucket::Key, &stored),
            Some(value) => {
                let kv = KeyValue { value: value.into(), ..store.get("500").unwrap() };
                store.backend.put(Bucket::Key, stored.into(), kv.encode_to_vec().into());
            }
        }
        store.backend.commit().unwrap();
        let lazy = store.reader().lazy_range(&RangeQuery::range("0", "\0")).unwrap();
        let (announced, mut sent) = (lazy.encoded_len(), BytesMut::new());
        let mut lazy = lazy;
        let error = loop {
            let until = sent.len() + 100;
            if let Err(error) = lazy.read(&mut sent, until) {
                break error;
            }
            assert!(!lazy.is_empty(), "{changed:?}: expected an error");
        };
        assert!(matches!(error, Error::Damaged(_)), "{changed:?}: {error:?}");
        assert!(lazy.is_empty(), "{changed:?}");
        assert!(!sent.is_empty() && sent.len() < announced, "{changed:?}: {}", sent.len());
    }
}

#[test]
fn empty_record_that_bumps_the_revision_is_accepted() {
    // Written by `etcdutl snapshot restore --bump-revision`.
    let (mut store, result) =
        open_with_records(vec![(at(2, 0), record("a")), (at(1_000_000_000, 0), Vec::new())]);
    result.unwrap();
    assert_eq!(store.kv.current_revision(), 1_000_000_000);
    store.put("b", "1");
    assert_eq!(store.get("b").unwrap().mod_revision, 1_000_000_001);
    assert_eq!(store.reader().range(&RangeQuery::range("\0", "\0")).unwrap().count, 2);
    store.reader().hash_kv(0).unwrap();
    store.compact(1_000_000_001);
}

#[test]
fn malformed_compaction_marks_are_rejected() {
    for value in [&b""[..], b"short", &tombstone(3, 0), &[0xff; 17]] {
        for key in ["scheduledCompactRev", "finishedCompactRev"] {
            let mut store = Store::new();
            store.backend.put(Bucket::Meta, key.into(), Bytes::copy_from_slice(value));
            assert!(matches!(Kv::open(&mut store.backend), Err(Error::Damaged(_))), "{key} {value:02x?}");
        }
    }
}

#[test]
fn compaction_mark_above_all_records_raises_the_current_revision() {
    let mut store = Store::new();
    store.backend.put(Bucket::Meta, "scheduledCompactRev".into(), at(40, 0).into());
    store.reopen();
    assert_eq!((store.kv.current_revision(), store.kv.compact_revision()), (40, 40));
    store.finish_compactions();
    store.put("a", "1");
    assert_eq!(store.get("a").unwrap().mod_revision, 41);
}

#[test]
fn random_records_never_panic() {
    for_seeds(400, |seed| {
        let mut rng = Rng::with_seed(seed);
        let mut store = Store::new();
        for _ in 0..1 + rng.u64(..12) {
            let mut key = at(rng.i64(0..6), rng.i64(0..3));
            if rng.u64(..3) == 0 {
                key.push(b't');
            }
            let mut value = record(&rng.key());
            let edits = if rng.u64(..3) == 0 { 1 + rng.u64(..3) } else { 0 };
            for _ in 0..edits {
                let target = if rng.bool() { &mut key } else { &mut value };
                let place = rng.usize(..target.len());
                match rng.u64(..3) {
                    0 => target[place] = rng.u8(..),
                    1 => target.truncate(place.max(1)),
                    _ => target.insert(place, rng.u8(..)),
                }
            }
            store.backend.put(Bucket::Key, key.into(), value.into());
        }
        if rng.u64(..3) == 0 {
            store.backend.put(Bucket::Meta, "scheduledCompactRev".into(), at(rng.i64(0..8), 0).into());
        }
        let Ok(kv) = Kv::open(&mut store.backend) else { return };
        store.kv = kv;
        use_everything(&mut store, &mut rng);
    });
}

/// Calls the whole API on the store. Errors are fine, panics are not.
fn use_everything(store: &mut Store, rng: &mut Rng) {
    let reader = store.reader();
    for revision in 0..8 {
        let query = RangeQuery { revision, ..RangeQuery::range("\0", "\0") };
        if let Ok(result) = reader.range(&query) {
            let lazy = reader.lazy_range(&query).unwrap();
            let as_field = |record: &Bytes| 1 + prost::length_delimiter_len(record.len()) + record.len();
            assert_eq!(lazy.encoded_len(), result.kvs.iter().map(as_field).sum::<usize>());
            assert_eq!(records_of(lazy, BytesMut::new()).unwrap(), result.kvs);
        }
        let _ = reader.range(&RangeQuery { sort_target: mvcc::SortTarget::Value, ..query });
        let _ = reader.hash_kv(revision);
    }
    let _ = reader.hash();
    let mut hub = mvcc::watch::WatchHub::new(store.kv.current_revision());
    let spec =
        mvcc::watch::WatchSpec { end: "\0".into(), start_revision: 1, prev_kv: true, ..Default::default() };
    let _ = hub.add(mvcc::watch::StreamId(1), spec, store.kv.current_revision());
    let _ = hub.catch_up_step(&reader, 100);
    let mut txn = store.kv.begin(&mut store.backend);
    let _ = txn.put(rng.key().into(), "v".into(), 1);
    let _ = txn.delete_range(rng.key().into(), rng.end().into());
    txn.finish();
    let at = rng.u64(..store.kv.current_revision() as u64 + 1) as i64;
    let _ = store.kv.compact(&mut store.backend, at);
    for _ in 0..100 {
        if store.kv.compact_step(&mut store.backend, 3).is_err() {
            break;
        }
    }
}

#[test]
fn check_finds_a_missing_record_within_and_between_its_parts() {
    const LAST: i64 = 40;
    let deleted =
        Bytes::from(KeyValue { key: "k".repeat(1000).into(), ..Default::default() }.encode_to_vec());
    let check_without = |missing| {
        let mut store = Store::new();
        for main in (2..=LAST).filter(|main| *main != missing) {
            store.backend.put(Bucket::Key, tombstone(main, 0).into(), deleted.clone());
        }
        store.backend.commit().unwrap();
        let tx = store.backend.read();
        assert!(!tx.partition_keys(Bucket::Key, 32).unwrap().is_empty());
        mvcc::check_records(&tx)
    };
    check_without(0).unwrap();
    for missing in 2..LAST {
        let expected = format!("records are missing between revisions {} and {}", missing - 1, missing + 1);
        assert!(matches!(check_without(missing), Err(Error::Damaged(text)) if text == expected), "{missing}");
    }
}
