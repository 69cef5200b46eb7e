//! Responses that wait for a stream are merged.

use super::*;

#[test]
fn many_queued_responses_of_a_watcher_become_one() {
    let mut store = Store::new();
    let ids = [[1; 7], [2, 2, 1, 1, 1, 1, 1]].concat();
    let outputs = ids.into_iter().map(|watch_id| {
        let batch = store.put("key", "value");
        let events = mvcc::watch::EventList::new(batch.events().to_vec()).into();
        WatchOutput {
            watch_id,
            others: vec![],
            revision: batch.revision,
            kind: Kind::Events { events, fragment: false },
        }
    });
    let outputs = Vec::from_iter(outputs);
    let merged = mvcc::watch::merge(outputs.clone());
    let Kind::Events { events, .. } = &merged[0].kind else { panic!("{merged:?}") };
    assert!(events.iter().map(|event| event.mod_revision).eq(2..=8));
    assert_eq!((merged[0].revision, &merged[1..]), (8, &outputs[7..]));
}

#[test]
fn backlog_of_alternating_watchers_is_merged_but_not_across_a_progress_notification() {
    let mut store = WatchedStore::with_outbox(1000);
    for key in ["a", "b"] {
        store.add(WatchSpec { key: key.into(), ..WatchSpec::default() }).unwrap();
    }
    store.poll();
    for writes in [200, 4] {
        ["a", "b"].iter().cycle().take(writes).for_each(|key| store.put(key, "v"));
        store.hub.progress(STREAM, store.store.kv.current_revision());
    }

    let merged = mvcc::watch::merge(store.poll());
    let headers = Vec::from_iter(merged.iter().map(|output| (output.watch_id, output.revision)));
    assert_eq!(headers, [(0, 200), (1, 201), (-1, 201), (0, 202), (1, 203), (0, 204), (1, 205), (-1, 205)]);
    let Kind::Events { events, .. } = &merged[1].kind else { panic!("{merged:?}") };
    assert!(events.iter().map(|event| event.mod_revision).eq((3..=201).step_by(2)));
}
