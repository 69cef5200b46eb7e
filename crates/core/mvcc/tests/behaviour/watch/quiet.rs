//! Watchers whose keys have not changed read no history.

use super::*;

#[test]
fn quiet_watchers_catch_up_in_one_step_but_a_deleted_key_is_no_quiet_one() {
    let mut store = WatchedStore::new();
    store.put("quiet", "v");
    store.put("deleted", "v");
    store.delete("deleted");
    (0..100).for_each(|_| store.put("busy", "v"));

    for key in ["quiet", "absent", "deleted"] {
        store.add(WatchSpec { key: key.into(), start_revision: 4, ..WatchSpec::default() }).unwrap();
    }
    store.poll();
    store.hub.catch_up_step(&store.store.reader(), 1).unwrap();
    assert_eq!(store.hub.stats().lagging, 1);

    store.put("quiet", "new");
    let revisions = store.poll().into_iter().map(|output| match output.kind {
        Kind::Events { events, .. } => (output.watch_id, events[0].mod_revision),
        other => panic!("{other:?}"),
    });
    assert_eq!(Vec::from_iter(revisions), [(2, 4), (0, 105)]);
}
