//! Watchers that catch up across damaged records.

use super::*;

/// Writes `key-2` to `key-7` at the revisions of their names, and damages `texts` in the file.
fn damaged(texts: &[&str]) -> WatchedStore {
    let mut w = WatchedStore::new();
    for n in 2..8 {
        w.put(&format!("key-{n}"), &format!("value-{n}{}", ".".repeat(500)));
    }
    w.store.backend.commit().unwrap();
    texts.iter().for_each(|text| w.store.damage(text));
    w
}

fn key_from_start(key: &'static str) -> WatchSpec {
    WatchSpec { key: key.into(), start_revision: 2, ..WatchSpec::default() }
}

#[test]
fn damaged_value_cancels_only_the_watchers_that_need_it() {
    let mut w = damaged(&["value-2", "value-4", "value-5"]);
    for spec in [key_from_start("key-3"), key_from_start("key-6"), from(6), key_from_start("key-5")] {
        w.add(spec).unwrap();
    }
    w.poll();
    w.catch_up();

    let mut responses = w.take_responses();
    responses.sort();
    assert!(responses.pop().unwrap().contains("revoked"));
    assert_eq!(responses, ["0@7:+key-33", "1@7:+key-66", "2@7:+key-66 +key-77"]);
}

#[test]
fn damaged_value_is_reported_even_if_no_watcher_needs_it() {
    let mut w = damaged(&["value-4"]);
    w.add(key_from_start("key-6")).unwrap();
    w.catch_up();
    assert_eq!(w.take_responses(), ["0@7:created", "0@7:+key-66"]);
    assert!(w.store.reader().has_met_damage());
}

#[test]
fn damaged_key_cancels_each_watcher_that_reads_past_it() {
    let mut w = damaged(&["key-4"]);
    w.add(key_from_start("key-6")).unwrap();
    w.catch_up();
    assert!(w.take_responses()[1].contains("revoked"));
}
