//! The notifications that follow a progress request.

use super::*;

fn quiet() -> WatchSpec {
    WatchSpec { key: "quiet".into(), progress_notify: true, ..WatchSpec::default() }
}

impl WatchedStore {
    /// Runs a round at `now_ms`. Returns the watch id and revision of each notification since the last call.
    fn progress_at(&mut self, now_ms: u64) -> Vec<(i64, i64)> {
        self.hub.send_extra_progress(Duration::from_millis(now_ms));
        let notifications = self.poll().into_iter().filter(|output| output.kind == Kind::Progress);
        notifications.map(|output| (output.watch_id, output.revision)).collect()
    }

    fn request_at(&mut self, now_ms: u64) {
        self.hub.progress(STREAM, self.store.kv.current_revision());
        self.hub.request_extra_progress(STREAM, Duration::from_millis(now_ms));
    }
}

#[test]
fn new_revisions_are_told_in_paced_rounds_for_a_short_time_after_a_request() {
    let mut w = WatchedStore::new();
    w.add(quiet()).unwrap();
    w.add(WatchSpec { progress_notify: false, ..quiet() }).unwrap();
    w.put("other", "");
    assert_eq!(w.progress_at(0), []);

    w.request_at(0);
    assert_eq!(w.progress_at(0), [(-1, 2)]);
    assert_eq!(w.progress_at(5), []);

    w.put("other", "");
    assert_eq!(w.progress_at(10), [(0, 3)]);
    w.put("other", "");
    w.put("other", "");
    assert_eq!(w.progress_at(11), []);
    assert!(w.hub.owes_extra_progress());
    assert_eq!(w.progress_at(12), [(0, 5)]);

    w.put("quiet", "");
    assert_eq!(w.progress_at(20), [], "the event has told the revision");
    w.request_at(30);
    assert_eq!(w.progress_at(30), [(-1, 6)]);

    w.put("other", "");
    assert_eq!(w.progress_at(179), [(0, 7)]);
    w.put("other", "");
    assert_eq!(w.progress_at(190), []);
    assert!(!w.hub.owes_extra_progress());
}

#[test]
fn watcher_is_told_only_after_its_start_and_its_old_events() {
    let mut w = WatchedStore::new();
    w.put("quiet", "");
    w.put("other", "");
    w.add(WatchSpec { start_revision: 2, ..quiet() }).unwrap();
    w.add(WatchSpec { start_revision: 5, ..quiet() }).unwrap();

    // This request gets no answer, as after the restart of a member.
    w.request_at(0);
    assert_eq!(w.progress_at(0), []);
    w.catch_up();
    assert_eq!(w.progress_at(10), [(0, 3)]);

    w.put("other", "");
    assert_eq!(w.progress_at(20), [(0, 4)]);
    w.put("other", "");
    assert_eq!(w.progress_at(30), [(0, 5), (1, 5)]);
}

#[test]
fn watchers_without_notifications_do_not_slow_their_stream() {
    let mut w = WatchedStore::with_outbox(2000);
    w.add(quiet()).unwrap();
    for _ in 0..1000 {
        w.add(WatchSpec { progress_notify: false, ..quiet() }).unwrap();
    }
    w.request_at(0);
    w.progress_at(0);

    for (now_ms, revision) in [(2, 2), (4, 3)] {
        w.put("other", "");
        assert_eq!(w.progress_at(now_ms), [(0, revision)]);
    }
}
