//! The counts behind the quotas of prefixes, and the admission of writes.
use mvcc::Kv;
use mvcc::prefix_quota::{Decision, InFlight, Rules};
use proto::etcdserverpb::PutRequest;

use crate::fixture::Store;

fn reopen_with_quota(store: &mut Store) {
    store.backend.commit().unwrap();
    let rules = Rules::parse(&["app/=100kB".into()], None).unwrap();
    store.kv = Kv::open_with_quotas(&mut store.backend, &rules).unwrap();
}

/// Returns a store with about 60 kB of the prefix, of which 20 kB are live.
fn partly_filled() -> Store {
    let mut store = Store::new();
    reopen_with_quota(&mut store);
    for key in ["app/a", "app/a", "app/b", "other"] {
        store.put(key, &"v".repeat(20_000));
    }
    store.delete("app/b");
    store
}

#[test]
fn restart_counts_what_the_writes_have_counted() {
    let mut store = partly_filled();
    let counts = |store: &Store| {
        let fullest = store.reader().fullest_prefixes(1).remove(0);
        (fullest.used_bytes, fullest.live_bytes)
    };
    let (used_bytes, live_bytes) = counts(&store);
    assert_eq!((used_bytes / 1000, live_bytes / 1000), (60, 20));
    reopen_with_quota(&mut store);
    assert_eq!(counts(&store), (used_bytes, live_bytes));
}

#[test]
fn write_waits_only_while_those_in_flight_take_much_of_the_room() {
    let (store, in_flight) = (partly_filled(), InFlight::default());
    let decide = |len| {
        let put = PutRequest { key: "app/c".into(), value: vec![0; len].into(), ..Default::default() };
        in_flight.decide(&store.reader(), &[&put], |_| false)
    };
    let admitted = [decide(1000), decide(2000)];
    assert!(matches!(admitted, [Decision::Admit(_), Decision::Admit(_)]));
    assert!(matches!(decide(1), Decision::Wait));
    drop(admitted);
    assert!(matches!(decide(39_000), Decision::Admit(_)));
    assert!(matches!(decide(41_000), Decision::Refuse(_)));
}
