//! Readers on other threads while the writer writes, commits and compacts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use fastrand::Rng;
use mvcc::{Error, RangeQuery};

use crate::fixture::{Store, cases, kv_of};

const KEYS: u64 = 40;

/// Each transaction sets all keys to the same value, so a reader must never see different values.
fn write(store: &mut Store, txns: u64) {
    let mut rng = Rng::with_seed(1);
    let committer = store.backend.committer();
    for n in 0..txns {
        let mut txn = store.kv.begin(&mut store.backend);
        for key in 0..KEYS {
            txn.put(format!("{key:03}").into(), n.to_string().into(), 0).unwrap();
        }
        if rng.u64(..5) == 0 {
            txn.delete_range("1".into(), "2".into()).unwrap();
        } else {
            // Outside the range that the readers count, but part of their hashes.
            txn.put("150".into(), "deleted later".into(), 0).unwrap();
        }
        txn.finish();
        if rng.u64(..4) == 0 && store.backend.seal() {
            committer.commit_sealed().unwrap();
        }
        if rng.u64(..20) == 0 {
            let at = store.kv.current_revision() - rng.i64(0..5);
            let _ = store.kv.compact(&mut store.backend, at);
        }
        store.kv.compact_step(&mut store.backend, 50).unwrap();
    }
}

#[test]
fn concurrent_readers_see_only_whole_transactions() {
    let mut store = Store::new();
    write(&mut store, 1);
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        for seed in 0..2 {
            let reader = store.reader();
            let stop = &stop;
            scope.spawn(move || {
                let mut rng = Rng::with_seed(seed);
                let mut newest = 0;
                while !stop.load(Ordering::Relaxed) {
                    let result = reader.range(&RangeQuery::range("000", "100")).unwrap();
                    assert_eq!((result.kvs.len(), result.count), (KEYS as usize, KEYS as i64));
                    assert!(result.revision >= newest, "the current revision decreased");
                    newest = result.revision;
                    for record in &result.kvs {
                        assert_eq!(kv_of(record).mod_revision, newest, "a transaction is partly visible");
                    }
                    let older = (newest - rng.i64(0..10)).max(2);
                    match reader.range(&RangeQuery { revision: older, ..RangeQuery::range("000", "100") }) {
                        Ok(result) => assert!(result.kvs.iter().all(|kv| kv_of(kv).mod_revision == older)),
                        Err(error) => assert!(matches!(error, Error::Compacted), "{error}"),
                    }
                    if rng.u64(..10) == 0 {
                        match reader.hash_kv(older) {
                            // A compaction may happen between the two calls. Hashes are only comparable if they have
                            // the same compact revision.
                            Ok(hash) => match reader.hash_kv(older) {
                                Ok(again) if again.compact_revision == hash.compact_revision => {
                                    assert_eq!(again.hash, hash.hash);
                                }
                                Ok(_) | Err(Error::Compacted) => {}
                                Err(error) => panic!("{error}"),
                            },
                            Err(error) => assert!(matches!(error, Error::Compacted), "{error}"),
                        }
                    }
                }
            });
        }
        write(&mut store, cases(150));
        stop.store(true, Ordering::Relaxed);
    });
}
