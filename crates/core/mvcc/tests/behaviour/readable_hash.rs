//! The hash that needs no index equals the one from the index. The IDs of restored clusters depend on it.

use backend::{Bucket, schema};
use bytes::Bytes;
use fastrand::Rng;
use mvcc::Revision;
use prost::Message;
use proto::mvccpb::KeyValue;

use crate::fixture::{RandomKeys, Store, for_seeds};

/// Compares the hashes before a commit, when new records have no stored checksums, and after it.
fn assert_equal_hashes(store: &mut Store) {
    for _ in 0..2 {
        store.reopen();
        let expected = store.reader().pin_keys().hash(&|| false).unwrap();
        let readable = mvcc::hash_readable_records(&store.backend.read()).unwrap();
        assert_eq!(Some(readable.hash), expected);
        assert_eq!(readable.completeness.is_ok(), mvcc::check_records(&store.backend.read()).is_ok());
        store.backend.commit().unwrap();
    }
}

#[test]
fn hashes_are_equal_at_any_stage_of_a_compaction() {
    for_seeds(30, |seed| {
        let mut random = Rng::with_seed(seed);
        let mut store = Store::new();
        assert_equal_hashes(&mut store);
        for _ in 0..8 {
            for _ in 0..random.usize(..40) {
                let mut txn = store.kv.begin(&mut store.backend);
                for _ in 0..random.usize(1..4) {
                    let key = Bytes::from(random.key());
                    if random.u8(..3) == 0 {
                        txn.delete_range(key, random.end().into()).unwrap();
                    } else {
                        let value = vec![random.u8(..); random.usize(..60_000) >> random.u32(..12)];
                        txn.put(key, value.into(), 0).unwrap();
                    }
                }
                txn.finish();
            }
            assert_equal_hashes(&mut store);

            let revisions = store.kv.compact_revision() + 1..=store.kv.current_revision();
            if !revisions.is_empty() {
                store.kv.compact(&mut store.backend, random.i64(revisions)).unwrap();
            }
            for _ in 0..random.usize(..8) {
                store.kv.compact_step(&mut store.backend, 7).unwrap();
            }
            assert_equal_hashes(&mut store);
        }
    });
}

#[test]
fn keys_with_equal_checksums_are_told_apart() {
    // A message that ends with its own CRC always has the same CRC.
    let key = |text: &[u8]| Bytes::from([text, &crc32c::crc32c(text).to_le_bytes()].concat());
    assert_eq!(crc32c::crc32c(&key(b"a")), crc32c::crc32c(&key(b"b")));
    let mut store = Store::new();
    for text in [b"a", b"b", b"c", b"a", b"c", b"a"] {
        let mut txn = store.kv.begin(&mut store.backend);
        txn.put(key(text), "value".into(), 0).unwrap();
        txn.finish();
    }
    store.kv.compact(&mut store.backend, 7).unwrap();
    assert_equal_hashes(&mut store);
}

#[test]
fn hashes_are_equal_for_records_that_no_member_writes() {
    let put = |main| Revision::new(main, 0).to_bytes().to_vec();
    let delete = |main| Revision::new(main, 0).to_tombstone_bytes().to_vec();
    let mut store = Store::new();
    let add = |store: &mut Store, stored_key: Vec<u8>, key: &'static str| {
        let record = KeyValue { key: key.into(), ..KeyValue::default() };
        store.backend.put(Bucket::Key, stored_key.into(), record.encode_to_vec().into());
    };
    add(&mut store, put(0), "zero");
    assert_equal_hashes(&mut store);

    let shared_revisions = [(put(2), "a"), (delete(2), "b"), (put(3), "a"), (delete(3), "c")];
    let repeated_tombstones = [(delete(4), "c"), (delete(5), "c")];
    // A restore bumps the revision with an empty record.
    for (stored_key, key) in shared_revisions.into_iter().chain(repeated_tombstones).chain([(put(100), "")]) {
        add(&mut store, stored_key, key);
    }
    for compacted in [99, 100] {
        store.backend.put(Bucket::Meta, schema::meta::SCHEDULED_COMPACT.into(), put(compacted).into());
        assert_equal_hashes(&mut store);
    }
}

#[test]
fn missing_record_is_found_in_the_same_pass() {
    let mut store = Store::new();
    for _ in 0..3 {
        store.put("k", "v");
    }
    store.backend.commit().unwrap();
    store.backend.delete(Bucket::Key, &Revision::new(3, 0).to_bytes());
    store.backend.commit().unwrap();

    let readable = mvcc::hash_readable_records(&store.backend.read()).unwrap();
    assert!(readable.completeness.unwrap_err().to_string().contains("between revisions 2 and 4"));
}
