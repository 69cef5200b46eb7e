//! Revisions and responses that exceed the limits of the hub.

use super::*;

fn event_counts(outputs: &[WatchOutput]) -> Vec<usize> {
    let count = |output: &WatchOutput| {
        if let Kind::Events { events, .. } = &output.kind { Some(events.len()) } else { None }
    };
    outputs.iter().filter_map(count).collect()
}

/// Returns a store with 8 values of 400 kB, at revision 9.
fn with_large_values() -> WatchedStore {
    let mut w = WatchedStore::new();
    (0..8).for_each(|n| w.put(&format!("k{n}"), &"v".repeat(400_000)));
    w
}

#[test]
fn large_revision_and_its_successors_reach_all_watchers_despite_a_compaction() {
    let mut w = WatchedStore::with_outbox(4096);
    (0..60).for_each(|_| _ = w.add(all()));
    w.add(WatchSpec { key: "k00100".into(), end: "k00200".into(), ..all() }).unwrap();
    let batch = w.put_many(10_000);
    w.notify(&batch);
    w.put("a", "");
    w.put("b", "");
    w.store.compact(4);
    assert_eq!(event_counts(&w.poll()), [vec![10_000; 60], vec![100], vec![1; 120]].concat());
}

#[test]
fn previous_values_count_for_the_size_of_a_step() {
    let mut w = with_large_values();
    (0..8).for_each(|n| w.delete(&format!("k{n}")));
    w.add(WatchSpec { prev_kv: true, ..from(10) }).unwrap();
    w.catch_up();
    assert_eq!(event_counts(&w.poll()), [2, 2]);
}

#[test]
fn long_response_is_built_only_when_its_memory_is_reserved() {
    let mut w = with_large_values();
    w.store.delete_range("k", "l");
    w.hub.set_unreserved_bytes(1 << 20);
    w.add(WatchSpec { prev_kv: true, ..from(10) }).unwrap();
    w.catch_up();
    assert_eq!(event_counts(&w.poll()), [0_usize; 0]);
    assert!(matches!(w.hub.take_memory_requests()[..], [(STREAM, 3_200_000..3_300_000)]));
    w.hub.serve_reserved(STREAM, &w.store.reader(), 1000).unwrap();
    assert_eq!((event_counts(&w.poll()), w.hub.stats().lagging), (vec![8], 0));
}

#[test]
fn only_the_watcher_whose_previous_values_cannot_fit_is_canceled() {
    let mut w = WatchedStore::new();
    w.put_many(1000);
    w.hub = WatchHub::new(2).with_outboxes_bytes(1000);
    w.add(WatchSpec { prev_kv: true, ..all() }).unwrap();
    w.add(WatchSpec { key: "k00007".into(), prev_kv: true, ..WatchSpec::default() }).unwrap();
    let batch = w.store.delete_range("k", "l").unwrap();
    w.notify(&batch);
    w.catch_up();
    let outputs = w.poll();
    assert_eq!(event_counts(&outputs), [1]);
    assert_eq!((outputs[3].watch_id, &outputs[3].kind), (0, &Kind::TooLong));
}

#[test]
fn unread_previous_values_make_the_next_large_revision_reserve_its_memory() {
    let mut w = WatchedStore::new();
    for key in ["a", "b", "c"].into_iter().flat_map(|prefix| (0..100).map(move |n| format!("{prefix}{n}"))) {
        w.put(&key, &"v".repeat(30_000));
    }
    w.hub = WatchHub::new(301).with_outboxes_bytes(4 << 20);
    w.hub.set_unreserved_bytes(1 << 20);
    w.add(WatchSpec { prev_kv: true, ..all() }).unwrap();
    let delete = |w: &mut WatchedStore, from, to| {
        let batch = w.store.delete_range(from, to).unwrap();
        w.notify(&batch);
    };
    delete(&mut w, "a", "b");
    assert_eq!(event_counts(&w.poll()), [100]);
    delete(&mut w, "b", "c");
    let unread = w.poll();
    assert_eq!(event_counts(&unread), [100]);
    delete(&mut w, "c", "d");
    w.catch_up();
    assert_eq!(event_counts(&w.poll()), [0_usize; 0]);
    assert!(matches!(w.hub.take_memory_requests()[..], [(STREAM, 3_000_000..3_100_000)]));
}

#[test]
fn bursts_outlast_a_compaction_beside_idle_streams_as_far_as_the_budget_goes() {
    let mut w = WatchedStore::new();
    w.hub = WatchHub::new(1).with_outboxes_bytes(8 << 20).with_bursts();
    for idle in 1000..2000 {
        w.hub.add(StreamId(idle), WatchSpec { key: "x".into(), end: "y".into(), ..all() }, 1).unwrap();
    }
    w.add(all()).unwrap();
    for round in 1..=3 {
        (0..60).for_each(|_| w.put("k", &"v".repeat(50_000)));
        w.store.compact(1 + 60 * round);
        assert_eq!(event_counts(&w.poll()), [1; 60]);
    }
    (0..100).for_each(|_| w.put("k", &"v".repeat(50_000)));
    assert_eq!(w.hub.stats().lagging, 1);
}

/// The 50,000 events would take more than the 16 MiB that one revision may always take.
#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn huge_delete_cancels_only_the_watcher_whose_events_cannot_fit() {
    for is_late in [false, true] {
        let mut w = WatchedStore::new();
        w.put_many(50_000);
        w.hub = WatchHub::new(2).with_outboxes_bytes(1000);
        let add_watchers = |w: &mut WatchedStore| {
            w.add(WatchSpec { key: "k00010".into(), end: "k00020".into(), ..from(3) }).unwrap();
            w.add(from(3)).unwrap();
            w.add(WatchSpec { no_delete: true, ..from(3) }).unwrap();
        };
        if !is_late {
            add_watchers(&mut w);
        }
        let batch = w.store.delete_range("k", "l").unwrap();
        w.notify(&batch);
        if is_late {
            add_watchers(&mut w);
        }
        w.catch_up();
        let outputs = w.poll();
        assert_eq!(event_counts(&outputs), [10]);
        let canceled = outputs.iter().filter(|output| output.kind == Kind::TooLong);
        assert_eq!(Vec::from_iter(canceled.map(|output| output.watch_id)), [1]);
    }
}

/// Each of 100 watchers can hold its 500 events, but all events together exceed the 16 MiB of one revision.
#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn huge_delete_reaches_many_watchers_in_few_steps() {
    let key = |n: usize| Bytes::from(format!("k{n:05}"));
    for (resumes, prev_kv) in [(false, false), (true, false), (true, true)] {
        let mut w = WatchedStore::new();
        w.put_many(50_000);
        w.hub = WatchHub::new(2).with_outboxes_bytes(8 << 20);
        let add_watchers = |w: &mut WatchedStore| {
            for group in 0..100 {
                let spec =
                    WatchSpec { key: key(group * 500), end: key(group * 500 + 500), prev_kv, ..from(3) };
                w.hub.add(StreamId(group as u64), spec, w.store.kv.current_revision()).unwrap();
            }
        };
        if !resumes {
            add_watchers(&mut w);
        }

        // The revision has two runs of deletes, and a put between them.
        w.put("other", "");
        let mut txn = w.store.kv.begin(&mut w.store.backend);
        txn.delete_range(key(25_250), "l".into()).unwrap();
        txn.put("k25100+".into(), "new".into(), 0).unwrap();
        txn.delete_range(key(0), key(25_100)).unwrap();
        let batch = txn.finish().unwrap();
        w.notify(&batch);
        if resumes {
            w.store.backend.commit().unwrap();
            add_watchers(&mut w);
        }

        for _ in 0..4 {
            w.hub.catch_up_step(&w.store.reader(), 1000).unwrap();
        }
        assert_eq!(w.hub.stats().lagging, 0);
        for group in 0..100 {
            let outputs = w.hub.poll(StreamId(group as u64), usize::MAX);
            let [_created, WatchOutput { kind: Kind::Events { events, .. }, .. }] = &outputs[..] else {
                panic!("watcher {group} has {} responses", outputs.len());
            };
            let watched = key(group * 500)..key(group * 500 + 500);
            let expected = batch.events().iter().filter(|event| watched.contains(&event.key));
            assert!(events.iter().map(|event| &event.record).eq(expected.map(|event| &event.record)));
            let mut deletes = events.iter().filter(|event| event.kind == EventKind::Delete);
            assert!(deletes.all(|event| event.prev_kv.is_some() == prev_kv));
        }
    }
}

/// The one short key must not hide from the hub that the long ones exceed the 16 MiB of one revision.
#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn too_wide_watchers_are_canceled_without_reading_their_events() {
    let mut w = WatchedStore::new();
    let mut txn = w.store.kv.begin(&mut w.store.backend);
    txn.put("k".into(), "v".into(), 0).unwrap();
    for n in 0..20_000 {
        txn.put(format!("k{n:0500}").into(), "v".into(), 0).unwrap();
    }
    txn.finish().unwrap();
    w.store.delete_range("k", "l");
    w.hub = WatchHub::new(3).with_outboxes_bytes(8 << 20);
    (0..100).for_each(|_| _ = w.add(from(3)));

    w.hub.catch_up_step(&w.store.reader(), 1000).unwrap();
    assert_eq!(w.poll().iter().filter(|output| output.kind == Kind::TooLong).count(), 100);
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn watchers_of_two_large_deletes_are_served_in_one_step_and_share_equal_lists() {
    let mut w = WatchedStore::new();
    w.put_many(40_000);
    w.store.delete_range("k00000", "k20000");
    w.store.delete_range("k20000", "l");
    w.hub = WatchHub::new(4);
    let watchers = [("k00000", "k00100", 3), ("k20000", "k20100", 4), ("k20000", "k20100", 4)];
    for (key, end, start) in watchers {
        w.add(WatchSpec { key: key.into(), end: end.into(), ..from(start) }).unwrap();
    }

    w.hub.catch_up_step(&w.store.reader(), 1000).unwrap();
    let outputs = w.poll();
    assert_eq!(event_counts(&outputs), [100; 3]);
    let [.., Kind::Events { events: one, .. }, Kind::Events { events: other, .. }] =
        &Vec::from_iter(outputs.into_iter().map(|output| output.kind))[..]
    else {
        panic!("the last responses have no events");
    };
    assert!(Arc::ptr_eq(one, other));
}
