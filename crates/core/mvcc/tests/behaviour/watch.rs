//! The watch hub: compares the events that each watcher receives with the list of all changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use mvcc::watch::{CatchUp, Kind, OutboxMax, Refusal, StreamId, WatchHub, WatchOutput, WatchSpec, split};
use mvcc::{Event, EventBatch, EventKind};

use crate::fixture::{RandomKeys, Store, for_seeds, kv_of, long_tests_enabled};
use crate::model::{Model, random_txn, within};

mod damage;
mod extra_progress;
mod large;
mod merge;
mod quiet;

const STREAM: StreamId = StreamId(7);

/// A store whose writes are passed to a hub.
struct WatchedStore {
    store: Store,
    hub: WatchHub,
}

impl WatchedStore {
    fn new() -> WatchedStore {
        // Small, so that tests can fill it.
        WatchedStore::with_outbox(128)
    }

    fn with_outbox(responses: usize) -> WatchedStore {
        let store = Store::new();
        let outbox_max = OutboxMax { responses, ..OutboxMax::default() };
        let hub = WatchHub::with_outbox_max(store.kv.current_revision(), outbox_max);
        WatchedStore { store, hub }
    }

    fn add(&mut self, spec: WatchSpec) -> Result<i64, Refusal> {
        self.hub.add(STREAM, spec, self.store.kv.current_revision())
    }

    fn notify(&mut self, batch: &Arc<EventBatch>) {
        self.hub.notify(batch, &self.store.reader()).unwrap();
    }

    fn put(&mut self, key: &str, value: &str) {
        let batch = self.store.put(key, value);
        self.notify(&batch);
    }

    /// Writes keys from k00000 on in one revision, without notifying the hub of the events.
    fn put_many(&mut self, keys: usize) -> Arc<EventBatch> {
        let mut txn = self.store.kv.begin(&mut self.store.backend);
        for n in 0..keys {
            txn.put(format!("k{n:05}").into(), "v".into(), 0).unwrap();
        }
        txn.finish().unwrap()
    }

    fn delete(&mut self, key: &str) {
        let batch = self.store.delete(key).unwrap();
        self.notify(&batch);
    }

    fn catch_up(&mut self) {
        while self.hub.catch_up_step(&self.store.reader(), 1000).unwrap() == CatchUp::More {}
    }

    fn poll(&mut self) -> Vec<WatchOutput> {
        self.hub.poll(STREAM, usize::MAX).into_iter().flat_map(split_by_watcher).collect()
    }

    /// Takes all responses, formatted as "id@header:contents".
    fn take_responses(&mut self) -> Vec<String> {
        self.poll().iter().map(format_output).collect()
    }
}

/// Splits an output into one for each watcher.
fn split_by_watcher(output: WatchOutput) -> impl Iterator<Item = WatchOutput> {
    let ids = std::iter::once(output.watch_id).chain(output.others);
    ids.map(move |watch_id| WatchOutput { watch_id, others: Vec::new(), kind: output.kind.clone(), ..output })
}

fn all() -> WatchSpec {
    WatchSpec { end: "\0".into(), ..WatchSpec::default() }
}

fn from(start_revision: i64) -> WatchSpec {
    WatchSpec { start_revision, ..all() }
}

fn format_output(output: &WatchOutput) -> String {
    let what = match &output.kind {
        Kind::Created => "created".to_owned(),
        Kind::Refused(refusal) => format!("refused: {}", refusal.reason()),
        Kind::Events { events, .. } => events.iter().map(format_event).collect::<Vec<_>>().join(" "),
        Kind::Progress => "progress".to_owned(),
        Kind::Canceled => "canceled".to_owned(),
        Kind::Revoked(reason) => format!("revoked: {}", reason.text),
        Kind::TooLong => "too long".to_owned(),
        Kind::Compacted { compact_revision } => format!("compacted {compact_revision}"),
    };
    format!("{}@{}:{what}", output.watch_id, output.revision)
}

fn format_event(event: &Event) -> String {
    let sign = if event.kind == EventKind::Put { '+' } else { '-' };
    let prev = event
        .prev_kv
        .as_ref()
        .map_or(String::new(), |prev| format!("<{}", String::from_utf8(kv_of(prev).value.to_vec()).unwrap()));
    format!("{sign}{}{}{prev}", String::from_utf8(event.key.to_vec()).unwrap(), event.mod_revision)
}

/// Checks a time with `BALSA_LONG=1`. Other load on the machine can delay any step.
#[track_caller]
fn assert_faster(time: Duration, limit: Duration) {
    assert!(!long_tests_enabled() || time < limit, "{time:?} exceeds {limit:?}");
}

#[test]
fn watcher_without_start_revision_receives_new_events() {
    let mut w = WatchedStore::new();
    w.put("a", "1");
    w.add(all()).unwrap();
    w.put("b", "1");
    w.delete("b");
    assert_eq!(w.take_responses(), ["0@2:created", "0@3:+b3", "0@4:-b4"]);
    assert!(!w.hub.has_lagging());
}

#[test]
fn watcher_with_old_start_revision_reads_history_first() {
    let mut w = WatchedStore::new();
    for key in ["a", "b", "c"] {
        w.put(key, "1");
    }
    w.add(from(3)).unwrap();
    w.put("d", "1");
    assert_eq!(w.take_responses(), ["0@4:created"]);
    w.catch_up();
    assert_eq!(w.take_responses(), ["0@5:+b3 +c4 +d5"], "the header has the current revision");
    w.put("e", "1");
    assert_eq!(w.take_responses(), ["0@6:+e6"]);
}

#[test]
fn revoked_watcher_receives_the_reason_and_no_pending_events() {
    let mut w = WatchedStore::new();
    let on = |key: &'static str| WatchSpec { key: key.into(), ..WatchSpec::default() };
    w.add(on("a")).unwrap();
    w.add(on("b")).unwrap();
    w.add(all()).unwrap();
    w.put("a", "1");
    w.put("b", "1");
    w.hub.revoke(STREAM, |key, _| (key == b"a").then(|| "no".into()));
    w.put("a", "2");
    w.put("b", "2");
    let sent = w.take_responses();
    assert_eq!(sent[..3], ["0@1:created", "1@1:created", "2@1:created"]);
    assert_eq!(sent[3..7], ["2@2:+a2", "1@3:+b3", "2@3:+b3", "0@3:revoked: no"]);
    assert_eq!(sent[7..], ["2@4:+a4", "1@5:+b5", "2@5:+b5"]);
    assert_eq!(w.hub.stats().watchers, 2);
    assert_eq!(w.hub.outbox_len(STREAM), 0);
}

#[test]
fn watcher_with_future_start_revision_skips_earlier_events() {
    let mut w = WatchedStore::new();
    w.add(from(4)).unwrap();
    for key in ["a", "b", "c", "d"] {
        w.put(key, "1");
    }
    assert_eq!(w.take_responses(), ["0@1:created", "0@4:+c4", "0@5:+d5"]);
}

#[test]
fn automatic_watch_ids_skip_ids_in_use() {
    let mut w = WatchedStore::new();
    let mut add = |id| w.add(WatchSpec { id, ..all() });
    assert_eq!(add(1), Ok(1));
    assert_eq!(add(0), Ok(0));
    assert_eq!(add(0), Ok(2), "1 is in use");
    assert_eq!(add(1), Err(Refusal::DuplicateId));
    w.hub.cancel(STREAM, 0);
    assert_eq!(w.add(all()), Ok(3), "IDs are not reused");
    assert_eq!(w.hub.add(StreamId(8), all(), 1), Ok(0), "each stream has its own IDs");
}

#[test]
fn refused_watchers_have_id_minus_one_and_a_reason() {
    let mut w = WatchedStore::new();
    let empty = WatchSpec { key: "b".into(), end: "a".into(), ..WatchSpec::default() };
    w.add(empty.clone()).unwrap_err();
    w.add(WatchSpec { end: "b".into(), ..empty }).unwrap_err();
    w.add(from(-1)).unwrap_err();
    w.add(WatchSpec { id: 5, ..all() }).unwrap();
    w.add(WatchSpec { id: 5, ..all() }).unwrap_err();
    w.hub.refuse(STREAM, Refusal::Other("denied".into()), 1);
    let expected = [
        "-1@1:refused: mvcc: watcher range is empty",
        "-1@1:refused: mvcc: watcher range is empty",
        "-1@1:refused: etcdserver: mvcc: required revision has been compacted",
        "5@1:created",
        "-1@1:refused: mvcc: duplicate watch ID provided on the WatchStream",
        "-1@1:refused: denied",
    ];
    assert_eq!(w.take_responses(), expected);
}

#[test]
fn cancel_is_confirmed_once_and_removes_the_watcher() {
    let mut w = WatchedStore::new();
    w.add(all()).unwrap();
    w.put("a", "1");
    w.hub.cancel(STREAM, 0);
    w.hub.cancel(STREAM, 0);
    w.hub.cancel(STREAM, 9);
    w.put("b", "1");
    assert_eq!(w.take_responses(), ["0@1:created", "0@2:+a2", "0@2:canceled"]);
    assert_eq!(w.hub.stats().watchers, 0);
}

#[test]
fn filters_omit_events_and_empty_responses() {
    let mut w = WatchedStore::new();
    w.add(WatchSpec { no_put: true, ..from(1) }).unwrap();
    w.add(WatchSpec { no_delete: true, ..from(1) }).unwrap();
    w.catch_up();
    w.put("a", "1");
    w.delete("a");
    assert_eq!(w.take_responses(), ["0@1:created", "1@1:created", "1@2:+a2", "0@3:-a3"]);
    w.add(WatchSpec { no_put: true, ..from(2) }).unwrap();
    w.catch_up();
    assert_eq!(w.take_responses(), ["2@3:created", "2@3:-a3"]);
}

#[test]
fn prev_kv_is_from_before_the_revision_and_never_compacted() {
    let mut w = WatchedStore::new();
    w.put("a", "1");
    w.add(WatchSpec { prev_kv: true, ..all() }).unwrap();
    let mut txn = w.store.kv.begin(&mut w.store.backend);
    for value in ["2", "3"] {
        txn.put("a".into(), value.into(), 0).unwrap();
    }
    let twice = txn.finish().unwrap();
    w.notify(&twice);
    assert_eq!(w.take_responses(), ["0@2:created", "0@3:+a3<1 +a3<1"]);

    let late = w.store.put("a", "4");
    w.store.compact(4);
    w.notify(&late);
    assert_eq!(w.take_responses(), ["0@4:+a4"]);
}

#[test]
fn prev_kv_is_set_unless_the_key_was_created_or_the_record_compacted() {
    let mut w = WatchedStore::new();
    w.add(WatchSpec { prev_kv: true, ..all() }).unwrap();
    for value in ["1", "2"] {
        w.put("a", value);
    }
    w.delete("a");
    w.put("a", "3");
    assert_eq!(w.take_responses(), ["0@1:created", "0@2:+a2", "0@3:+a3<1", "0@4:-a4<2", "0@5:+a5"]);
    w.add(WatchSpec { prev_kv: true, ..from(2) }).unwrap();
    w.catch_up();
    assert_eq!(w.take_responses(), ["1@5:created", "1@5:+a2 +a3<1 -a4<2 +a5"]);
    w.store.compact(4);
    w.add(WatchSpec { prev_kv: true, ..from(4) }).unwrap();
    w.catch_up();
    assert_eq!(w.take_responses(), ["2@5:created", "2@5:-a4 +a5"]);
}

#[test]
fn watch_below_the_compact_revision_is_canceled() {
    let mut w = WatchedStore::new();
    for key in ["a", "b", "c", "d"] {
        w.put(key, "1");
    }
    w.store.compact(4);
    w.add(from(3)).unwrap();
    w.add(from(4)).unwrap();
    w.catch_up();
    assert_eq!(w.take_responses(), ["0@5:created", "1@5:created", "0@0:compacted 4", "1@5:+c4 +d5"]);
    assert_eq!(w.hub.stats().watchers, 1);
}

#[test]
fn full_outbox_makes_watchers_lag_without_losing_events() {
    let mut w = WatchedStore::new();
    w.add(all()).unwrap();
    for n in 0..300 {
        w.put("a", &n.to_string());
    }
    assert_eq!(w.hub.outbox_len(STREAM), 128);
    assert_eq!(w.hub.stats().lagging, 1);
    assert!(!w.hub.has_lagging(), "no catch-up is possible before the stream is drained");
    assert_eq!(w.hub.catch_up_step(&w.store.reader(), 1000).unwrap(), CatchUp::Idle);
    let first = w.poll();
    assert!(w.hub.has_lagging());
    w.catch_up();
    let second = w.poll();
    assert_eq!(second.len(), 1, "events read from the store are combined into one response");
    let revisions: Vec<i64> = first.iter().chain(&second).flat_map(revisions).collect();
    assert_eq!(revisions, (2..302).collect::<Vec<_>>());
    w.put("a", "last");
    assert_eq!(w.take_responses(), ["0@302:+a302"]);
}

#[test]
fn outbox_limit_shrinks_while_there_are_many_streams() {
    let mut w = WatchedStore::new();
    w.add(all()).unwrap();
    w.put("a", &"v".repeat(100_000));
    assert!(!w.hub.is_full(STREAM));
    let others = || (0..1 << 14).map(|n| StreamId(100 + n));
    for other in others() {
        w.hub.add(other, WatchSpec { key: "b".into(), ..WatchSpec::default() }, 0).unwrap();
    }
    assert!(w.hub.is_full(STREAM));
    others().for_each(|other| w.hub.drop_stream(other));
    assert!(!w.hub.is_full(STREAM));
}

#[test]
fn outbox_is_bounded_in_bytes() {
    let big = "x".repeat(300 << 10);
    let mut w = WatchedStore::new();
    w.add(all()).unwrap();
    for _ in 0..50 {
        w.put("a", &big);
    }
    assert_eq!(w.hub.outbox_len(STREAM), 5, "the created response and four events exceed 1 MiB");
    assert_eq!(w.hub.poll(STREAM, 1).len(), 1);
    assert_eq!(w.hub.poll(STREAM, 1).len(), 1);
    let (mut got, mut longest) = (1, 0);
    while w.hub.has_lagging() || w.hub.outbox_len(STREAM) > 0 {
        w.hub.catch_up_step(&w.store.reader(), 1000).unwrap();
        longest = longest.max(w.hub.outbox_len(STREAM));
        got += w.hub.poll(STREAM, 1).iter().map(|output| revisions(output).len()).sum::<usize>();
    }
    assert_eq!(got, 50);
    assert!(longest <= 5, "{longest} responses at once");
}

fn revisions(output: &WatchOutput) -> Vec<i64> {
    match &output.kind {
        Kind::Events { events, .. } => events.iter().map(|event| event.mod_revision).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn watchers_share_an_output_only_if_their_responses_are_equal() {
    let mut w = WatchedStore::new();
    let with_prev = || WatchSpec { prev_kv: true, ..all() };
    let fragmented = || WatchSpec { fragment: true, ..all() };
    let no_put = || WatchSpec { no_put: true, ..all() };
    for spec in [all(), all(), with_prev(), all(), fragmented(), fragmented(), no_put(), fragmented()] {
        w.add(spec).unwrap();
    }
    w.poll();
    w.put("a", "1");
    w.put("a", "2");
    assert_eq!(w.hub.outbox_len(STREAM), 14, "the length counts responses, not shared outputs");
    let outputs = w.hub.poll(STREAM, usize::MAX);
    assert_eq!(w.hub.outbox_len(STREAM), 0);
    let ids_by_output: Vec<Vec<i64>> =
        outputs.iter().map(|output| [&[output.watch_id], &output.others[..]].concat()).collect();
    let ids_per_put: [&[i64]; 4] = [&[0, 1], &[2], &[3], &[4, 5, 7]];
    assert_eq!(ids_by_output, [ids_per_put, ids_per_put].concat());
    let second: Vec<String> =
        outputs.into_iter().flat_map(split_by_watcher).skip(7).map(|o| format_output(&o)).collect();
    let prev = |id| if id == 2 { "<1" } else { "" };
    assert_eq!(second, [0, 1, 2, 3, 4, 5, 7].map(|id| format!("{id}@3:+a3{}", prev(id))));
}

#[test]
fn poll_is_bounded_if_many_watchers_share_an_output() {
    let mut w = WatchedStore::new();
    for _ in 0..100 {
        w.add(all()).unwrap();
    }
    w.poll();
    w.put("a", &"x".repeat(1000));
    let polls = std::iter::from_fn(|| Some(w.hub.poll(STREAM, 1)).filter(|taken| !taken.is_empty()));
    let polls: Vec<usize> =
        polls.map(|taken| taken.iter().map(WatchOutput::response_count).sum::<usize>()).collect();
    assert_eq!(polls.iter().sum::<usize>(), 100);
    assert!(polls.len() > 5 && polls.iter().all(|taken| *taken < 20), "{polls:?}");
}

#[test]
fn history_response_has_at_most_1000_revisions() {
    let mut w = WatchedStore::new();
    for n in 0..2500 {
        w.put("a", &n.to_string());
    }
    w.add(from(1)).unwrap();
    while w.hub.catch_up_step(&w.store.reader(), usize::MAX).unwrap() == CatchUp::More {}
    let lengths: Vec<usize> = w.poll().iter().map(|output| revisions(output).len()).collect();
    assert_eq!(lengths, [0, 999, 1000, 501]);
}

#[test]
fn revision_is_not_split_by_a_small_budget() {
    let mut w = WatchedStore::new();
    for _ in 0..3 {
        let mut txn = w.store.kv.begin(&mut w.store.backend);
        for n in 0..50 {
            txn.put(format!("{n}").into(), "v".into(), 0).unwrap();
        }
        let batch = txn.finish().unwrap();
        w.notify(&batch);
    }
    w.add(from(2)).unwrap();
    while w.hub.catch_up_step(&w.store.reader(), 1).unwrap() == CatchUp::More {}
    let lengths: Vec<usize> = w.poll().iter().map(|output| revisions(output).len()).collect();
    assert_eq!(lengths, [0, 50, 50, 50]);
}

#[test]
fn missed_batches_are_read_from_the_store() {
    let mut w = WatchedStore::new();
    w.add(all()).unwrap();
    w.add(from(5)).unwrap();
    w.put("a", "1");
    w.store.put("b", "1");
    w.store.put("c", "1");
    let last = w.store.put("d", "1");
    w.notify(&last);
    assert_eq!(
        w.take_responses(),
        ["0@1:created", "1@1:created", "0@2:+a2"],
        "the batch after a gap is not delivered"
    );
    w.catch_up();
    assert_eq!(w.take_responses(), ["0@5:+b3 +c4 +d5", "1@5:+d5"]);
    w.store.put("e", "1");
    w.hub.report_missed(6);
    w.catch_up();
    assert_eq!(w.take_responses(), ["0@6:+e6", "1@6:+e6"]);
}

#[test]
fn batch_already_read_from_history_is_not_sent_again() {
    let mut w = WatchedStore::new();
    w.put("a", "1");
    w.add(from(2)).unwrap();
    let late = w.store.put("b", "1");
    w.catch_up();
    w.notify(&late);
    w.notify(&late);
    assert_eq!(w.take_responses(), ["0@2:created", "0@3:+a2 +b3"]);
}

#[test]
fn progress_request_is_answered_when_all_watchers_are_synced() {
    let mut w = WatchedStore::new();
    w.hub.progress(STREAM, 1);
    w.put("a", "1");
    w.add(all()).unwrap();
    w.hub.progress(STREAM, 2);
    assert_eq!(w.take_responses(), ["0@2:created", "-1@2:progress"]);
    w.add(from(2)).unwrap();
    w.hub.progress(STREAM, 2);
    assert_eq!(w.take_responses(), ["1@2:created"], "ignored while a watcher lags");
    w.catch_up();
    assert_eq!(w.take_responses(), ["1@2:+a2"]);
    // Written, but not yet distributed: the response is delayed.
    let batch = w.store.put("b", "1");
    w.hub.progress(STREAM, 3);
    assert_eq!(w.take_responses(), [""; 0]);
    w.notify(&batch);
    assert_eq!(w.take_responses(), ["0@3:+b3", "1@3:+b3", "-1@3:progress"]);
    w.add(from(9)).unwrap();
    w.hub.progress(STREAM, 3);
    assert_eq!(w.take_responses(), ["2@3:created"], "ignored while a watcher starts at a future revision");
}

#[test]
fn progress_request_does_not_visit_all_watchers() {
    let mut w = WatchedStore::new();
    let start = Instant::now();
    for _ in 0..20_000 {
        w.add(all()).unwrap();
    }
    let creation = start.elapsed();
    let start = Instant::now();
    for _ in 0..2000 {
        w.hub.progress(STREAM, 1);
    }
    let requests = start.elapsed();
    // The response waits until the outbox has space.
    let responses = std::iter::repeat_with(|| w.take_responses()).take_while(|taken| !taken.is_empty());
    assert_eq!(responses.flatten().last().unwrap(), "-1@1:progress");
    assert_faster(requests, creation * 20);
}

#[test]
fn periodic_progress_is_sent_to_idle_synced_watchers_that_requested_it() {
    let mut w = WatchedStore::new();
    w.put("a", "1");
    w.add(WatchSpec { progress_notify: true, ..all() }).unwrap();
    w.add(all()).unwrap();
    w.add(WatchSpec { progress_notify: true, ..from(2) }).unwrap();
    w.add(WatchSpec { progress_notify: true, ..from(99) }).unwrap();
    w.poll();
    w.hub.periodic_progress(STREAM);
    assert_eq!(w.take_responses(), ["0@2:progress"]);
    w.catch_up();
    w.put("a", "2");
    w.poll();
    w.hub.periodic_progress(STREAM);
    assert_eq!(w.take_responses(), [""; 0], "both have received events since the last interval");
    w.hub.periodic_progress(STREAM);
    assert_eq!(w.take_responses(), ["0@3:progress", "2@3:progress"]);
}

#[test]
fn dropping_a_stream_removes_its_watchers() {
    let mut w = WatchedStore::new();
    w.put("a", "1");
    w.add(all()).unwrap();
    w.add(from(1)).unwrap();
    w.hub.drop_stream(STREAM);
    w.put("a", "2");
    w.catch_up();
    assert_eq!(w.hub.stats(), mvcc::watch::HubStats::default());
    assert_eq!(w.hub.take_ready(), []);
}

#[test]
fn take_ready_returns_each_stream_once() {
    let mut w = WatchedStore::new();
    w.add(all()).unwrap();
    w.hub.add(StreamId(3), WatchSpec { key: "b".into(), ..WatchSpec::default() }, 1).unwrap();
    assert_eq!(w.hub.take_ready(), [STREAM, StreamId(3)]);
    w.put("a", "1");
    assert_eq!(w.hub.take_ready(), [STREAM]);
    assert_eq!(w.hub.take_ready(), []);
}

#[test]
fn all_lagging_watchers_make_progress() {
    let mut w = WatchedStore::new();
    for n in 0..40 {
        w.put("a", &n.to_string());
    }
    // One watcher has much to read, the others little, and there are more than one step can serve.
    w.add(from(2)).unwrap();
    for _ in 0..1500 {
        w.hub.add(StreamId(8), from(41), w.store.kv.current_revision()).unwrap();
    }
    let mut steps = 0;
    while w.hub.has_lagging() {
        w.hub.catch_up_step(&w.store.reader(), 10).unwrap();
        w.hub.poll(StreamId(8), usize::MAX);
        steps += 1;
        assert!(steps < 50, "{:?}", w.hub.stats());
    }
    assert_eq!(w.hub.stats().lagging, 0);
}

#[test]
fn watchers_that_start_at_different_times_share_windows() {
    const WINDOWS: usize = 50;
    // The last number is the minimum of steps per window, which follows from the limits of a step.
    for (streams, watchers, minimum) in [(20, 500, 1), (100, 2000, 1), (100, 6000, 3), (1000, 1000, 2)] {
        let mut w = WatchedStore::new();
        (0..WINDOWS).for_each(|_| w.put("a", "1"));
        let (mut rng, mut steps) = (Rng::with_seed(1), 0);
        while steps < 10 || w.hub.has_lagging() {
            // A tenth of the watchers arrives before each of the first ten steps.
            for _ in 0..if steps < 10 { watchers / 10 } else { 0 } {
                let stream = StreamId(rng.u64(..streams));
                let spec = WatchSpec { key: "b".into(), start_revision: 2, ..WatchSpec::default() };
                w.hub.add(stream, spec, w.store.kv.current_revision()).unwrap();
                w.hub.poll(stream, usize::MAX);
            }
            w.hub.catch_up_step(&w.store.reader(), 1).unwrap();
            steps += 1;
        }
        assert_eq!(w.hub.stats().lagging, 0);
        assert!(steps <= 3 * minimum * WINDOWS, "{steps} steps for {watchers} watchers on {streams} streams");
    }
}

#[test]
fn watchers_that_fill_their_outbox_share_windows() {
    const WINDOWS: usize = 20;
    let mut w = WatchedStore::with_outbox(2);
    (0..WINDOWS).for_each(|_| w.put("a", "1"));
    for _ in 0..100 {
        w.add(from(2)).unwrap();
    }
    let mut responses = Vec::new();
    while w.hub.has_lagging() {
        w.hub.catch_up_step(&w.store.reader(), 1).unwrap();
        for output in w.poll() {
            if let Kind::Events { events, .. } = output.kind {
                responses.push(events);
            }
        }
    }
    assert_eq!(responses.len(), 100 * WINDOWS);
    // Responses from the same read share their events.
    let reads = responses.chunk_by(Arc::ptr_eq).count();
    assert!(reads <= 3 * WINDOWS, "{reads} reads");
}

#[test]
fn watchers_with_a_long_history_do_not_starve_a_recent_one() {
    let other = StreamId(1);
    // The clients read after every step, or after every second one.
    for (interval, offset) in [(1, 0), (2, 0), (2, 1)] {
        for other_watchers in 0..3 {
            let mut w = WatchedStore::with_outbox(1);
            (0..100).for_each(|_| w.put("a", "1"));
            for _ in 0..other_watchers {
                w.hub.add(other, from(2), 101).unwrap();
            }
            w.add(from(2)).unwrap();
            let recent = w.add(from(101)).unwrap();
            let mut received = Vec::new();
            for step in 0..20 {
                if step % interval == offset {
                    received.extend(w.take_responses());
                    w.hub.poll(other, usize::MAX);
                }
                w.hub.catch_up_step(&w.store.reader(), 1).unwrap();
            }
            assert!(received.contains(&format!("{recent}@101:+a101")), "{received:?}");
        }
    }
}

#[test]
fn catch_up_copies_no_events_for_a_full_outbox() {
    const KEYS: usize = 20_000;
    let mut w = WatchedStore::new();
    let batch = w.put_many(KEYS);
    let mut step_time = |stream: StreamId, watchers: usize| {
        for _ in 0..watchers {
            // Without the first key, so that the watchers cannot share a copy of all events.
            let spec = WatchSpec { key: "k00001".into(), ..from(batch.revision) };
            w.hub.add(stream, spec, batch.revision).unwrap();
            w.hub.poll(stream, usize::MAX);
        }
        let start = Instant::now();
        w.hub.catch_up_step(&w.store.reader(), 1000).unwrap();
        let time = start.elapsed();
        assert_eq!(w.hub.poll(stream, usize::MAX).len(), 1, "one response fills the outbox");
        w.hub.drop_stream(stream);
        time
    };
    let one = step_time(STREAM, 1);
    // The fastest of several runs, because other processes may delay one.
    let many = (0..4).map(|_| step_time(StreamId(8), 500)).min().unwrap();
    assert_faster(many, one * 8);
}

#[test]
fn many_watchers_of_a_large_revision_read_it_only_once() {
    let mut w = WatchedStore::new();
    let batch = w.put_many(40_000);
    for n in 0..3000 {
        let spec = WatchSpec { key: format!("k{n:05}").into(), ..WatchSpec::default() };
        w.add(WatchSpec { start_revision: batch.revision, ..spec }).unwrap();
    }
    let mut responses = 0;
    let mut step_time = || {
        w.poll();
        let start = Instant::now();
        // One step in each order.
        for _ in 0..2 {
            w.hub.catch_up_step(&w.store.reader(), 1000).unwrap();
            responses += w.poll().iter().filter(|output| matches!(output.kind, Kind::Events { .. })).count();
        }
        start.elapsed()
    };
    let first = step_time();
    // The fastest of several runs, because other processes may delay one.
    let next = (0..4).map(|_| step_time()).min().unwrap();
    assert!(responses > 1, "the steps serve several watchers");
    assert_faster(next, first / 4);
}

#[test]
fn stream_with_many_lagging_watchers_does_not_delay_others() {
    let mut w = WatchedStore::new();
    w.put("a", "1");
    for _ in 0..5000 {
        w.add(from(2)).unwrap();
        w.poll();
    }
    let other = StreamId(8);
    w.hub.add(other, from(2), 2).unwrap();
    w.hub.catch_up_step(&w.store.reader(), 1000).unwrap();
    assert_eq!(w.hub.poll(other, usize::MAX).len(), 2, "the event arrives in the first step");
}

/// Returns a stream with 40,000 lagging watchers, and the time that their creation took.
fn many_lagging_watchers() -> (WatchedStore, Duration) {
    let mut w = WatchedStore::new();
    let start = Instant::now();
    for _ in 0..40_000 {
        w.add(all()).unwrap();
    }
    w.put("a", "1");
    let creation = start.elapsed();
    assert_eq!(w.hub.stats().lagging, 40_000);
    (w, creation)
}

#[test]
fn events_cause_no_work_for_lagging_watchers() {
    let (mut w, creation) = many_lagging_watchers();
    let start = Instant::now();
    for _ in 0..2000 {
        w.put("a", "1");
    }
    let puts = start.elapsed();
    assert_eq!(w.hub.stats().lagging, 40_000);
    assert_faster(puts, creation * 20);
}

#[test]
fn dropping_a_stream_takes_linear_time() {
    let (mut w, creation) = many_lagging_watchers();
    let start = Instant::now();
    w.hub.drop_stream(STREAM);
    let removal = start.elapsed();
    assert_eq!(w.hub.stats().watchers, 0);
    assert_faster(removal, creation * 5);
}

#[test]
fn revoking_many_watchers_takes_linear_time() {
    let (mut w, creation) = many_lagging_watchers();
    let start = Instant::now();
    w.hub.revoke(STREAM, |_, _| Some("no".into()));
    let revocation = start.elapsed();
    assert_eq!(w.hub.stats().watchers, 0);
    assert_faster(revocation, creation * 20);
}

#[test]
fn catch_up_cancels_the_watcher_instead_of_skipping_missing_revisions() {
    let mut store = Store::new();
    let bump = mvcc::Revision::new(1_000_000_000, 0).to_bytes();
    store.put("a", "1");
    store.backend.put(backend::Bucket::Key, Bytes::copy_from_slice(&bump), Bytes::new());
    store.reopen();
    let mut w = WatchedStore { hub: WatchHub::new(store.kv.current_revision()), store };
    w.put("b", "1");
    w.add(from(2)).unwrap();
    for _ in 0..3 {
        w.hub.catch_up_step(&w.store.reader(), 1000).unwrap();
    }
    assert!(!w.hub.has_lagging());
    let canceled = &format!(
        "0@0:revoked: damaged key-value store: records are missing after revision 2; {}",
        mvcc::DAMAGE_REMEDY
    );
    assert_eq!(w.take_responses(), ["0@1000000001:created", canceled]);
}

#[test]
fn response_is_split_into_fragments_below_the_limit() {
    let event = |length: usize| Event {
        kind: EventKind::Put,
        key: "k".into(),
        record: vec![0; length].into(),
        create_revision: 1,
        mod_revision: 1,
        prev_revision: 0,
        prev_kv: None,
    };
    // A record of 90 bytes takes 94 bytes in the response.
    let events: Vec<Event> = [90, 90, 90, 500, 90].into_iter().map(event).collect();
    assert_eq!(split(&events, 12, 10_000).len(), 1);
    assert_eq!(split(&events, 12, 201), [0..2, 2..3, 3..4, 4..5]);
    assert_eq!(split(&events, 12, 200), [0..1, 1..2, 2..3, 3..4, 4..5]);
    assert_eq!(split(&events[..1], 12, 10).len(), 1);
}

/// What a watcher should receive and has received.
struct WatcherModel {
    spec: WatchSpec,
    first: i64,
    /// Events received so far.
    events: Vec<Event>,
    compacted: Option<i64>,
    /// Newest header revision received.
    header: i64,
}

impl WatcherModel {
    fn expected(&self, model: &Model) -> Vec<(i64, String, bool)> {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let (key, end) = (text(&self.spec.key), text(&self.spec.end));
        let wanted = |put: bool| if put { !self.spec.no_put } else { !self.spec.no_delete };
        let changes = model.changes.iter().map(|(revision, key, kv)| (*revision, key.clone(), kv.is_some()));
        changes.filter(|c| c.0 >= self.first && within(&c.1, &key, &end) && wanted(c.2)).collect()
    }

    fn received(&self) -> Vec<(i64, String, bool)> {
        let event = |e: &Event| {
            (e.mod_revision, String::from_utf8(e.key.to_vec()).unwrap(), e.kind == EventKind::Put)
        };
        self.events.iter().map(event).collect()
    }

    /// Checks a response.
    fn receive(&mut self, output: WatchOutput, model: &Model) {
        assert!(self.compacted.is_none(), "a response after the cancellation");
        match output.kind {
            Kind::Events { events, .. } => {
                let last = self.events.last().map_or(0, |event| event.mod_revision);
                assert!(events[0].mod_revision > last, "a revision was split across responses");
                assert!(events.last().unwrap().mod_revision <= output.revision);
                events.iter().for_each(|event| self.check_prev(event, model));
                self.events.extend(events.iter().cloned());
                self.check_complete(output.revision, model);
                // A replay begins below the header of `created`.
                self.header = self.header.max(output.revision);
                return;
            }
            Kind::Compacted { compact_revision } => return self.compacted = Some(compact_revision),
            Kind::Progress => self.check_progress(output.revision, model),
            _ => {}
        }
        assert!(output.revision >= self.header, "header revision decreased from {}", self.header);
        self.header = output.revision;
    }

    fn check_progress(&self, revision: i64, model: &Model) {
        assert!(revision >= self.header);
        self.check_complete(revision, model);
    }

    /// Checks that a client may resume after `revision`.
    fn check_complete(&self, revision: i64, model: &Model) {
        if self.compacted.is_none() {
            let expected = self.expected(model).into_iter().filter(|change| change.0 <= revision);
            assert_eq!(
                self.received(),
                expected.collect::<Vec<_>>(),
                "a header covers an event that is still to come"
            );
        }
    }

    fn check_prev(&self, event: &Event, model: &Model) {
        let mut before = model.at(event.mod_revision - 1);
        let before = before.remove(std::str::from_utf8(&event.key).unwrap());
        match &event.prev_kv {
            Some(prev) => assert_eq!((self.spec.prev_kv, Some(kv_of(prev))), (true, before)),
            None if self.spec.prev_kv && event.mod_revision > model.compacted => {
                assert!(
                    before.is_none() || event.create_revision == event.mod_revision,
                    "no previous record"
                );
            }
            None => {}
        }
    }
}

type WatcherModels = BTreeMap<(StreamId, i64), WatcherModel>;

fn receive(w: &mut WatchedStore, stream: StreamId, max: usize, watchers: &mut WatcherModels, model: &Model) {
    for output in w.hub.poll(stream, max).into_iter().flat_map(split_by_watcher) {
        if output.watch_id == -1 && output.kind == Kind::Progress {
            let of_stream = watchers.iter().filter(|((of, _), watcher)| *of == stream && watcher.header > 0);
            of_stream.for_each(|(_, watcher)| watcher.check_progress(output.revision, model));
        } else if let Some(watcher) = watchers.get_mut(&(stream, output.watch_id)) {
            watcher.receive(output, model);
        }
    }
}

fn random_spec(rng: &mut Rng, model: &Model) -> WatchSpec {
    WatchSpec {
        is_of_lost_history: false,
        id: 0,
        key: rng.key().into(),
        end: rng.end().into(),
        start_revision: if rng.bool() { 0 } else { rng.u64(..model.current as u64 + 4) as i64 },
        no_put: rng.u64(..6) == 0,
        no_delete: rng.u64(..6) == 0,
        prev_kv: rng.bool(),
        fragment: false,
        progress_notify: rng.bool(),
    }
}

#[test]
fn every_watcher_receives_its_events_once_and_in_order() {
    for_seeds(10, |seed| {
        let mut rng = Rng::with_seed(seed);
        let (mut w, mut model) = (WatchedStore::new(), Model::new());
        let streams = [StreamId(1), StreamId(2), StreamId(3)];
        let mut watchers = WatcherModels::new();
        // Batches not yet distributed by the hub.
        let mut queue: Vec<Arc<EventBatch>> = Vec::new();
        for _ in 0..600 {
            let stream = streams[rng.usize(..3)];
            let reader = w.store.reader();
            match rng.u64(..40) {
                0..=2 => {
                    let spec = random_spec(&mut rng, &model);
                    let current = model.current;
                    if let Ok(id) = w.hub.add(stream, spec.clone(), current) {
                        let first = if spec.start_revision == 0 { current + 1 } else { spec.start_revision };
                        watchers.insert(
                            (stream, id),
                            WatcherModel { spec, first, events: Vec::new(), compacted: None, header: 0 },
                        );
                    }
                }
                3 if model.current > 60 && rng.u64(..3) == 0 => {
                    let at = model.current - rng.i64(0..60);
                    if w.store.kv.compact(&mut w.store.backend, at).is_ok() {
                        model.compacted = at;
                    }
                }
                4 => w.store.backend.commit().unwrap(),
                5 => drop(w.store.kv.compact_step(&mut w.store.backend, 5).unwrap()),
                6..=9 => drop(w.hub.catch_up_step(&reader, 1 + rng.usize(..20)).unwrap()),
                10 => w.hub.progress(stream, model.current),
                11 => w.hub.periodic_progress(stream),
                12 => {
                    // Stream 3 is read so slowly that its outbox fills up.
                    let max = if stream == streams[2] { rng.usize(..3) } else { usize::MAX };
                    receive(&mut w, stream, max, &mut watchers, &model);
                }
                13 if rng.u64(..20) == 0 => {
                    // A full queue drops its contents.
                    queue.clear();
                    w.hub.report_missed(model.current);
                }
                14 if rng.u64(..8) == 0 => {
                    w.hub.drop_stream(stream);
                    watchers.retain(|(of, _), _| *of != stream);
                }
                15..=30 => queue.extend(random_txn(&mut rng, &mut w.store, &mut model)),
                _ if !queue.is_empty() => w.notify(&queue.remove(0)),
                _ => {}
            }
        }
        for batch in queue {
            w.notify(&batch);
        }
        loop {
            for stream in streams {
                receive(&mut w, stream, usize::MAX, &mut watchers, &model);
            }
            if !w.hub.has_lagging() {
                break;
            }
            w.catch_up();
        }
        assert_eq!(w.hub.stats().lagging, 0);
        for ((stream, id), watcher) in &watchers {
            let received = watcher.received();
            let mut expected = watcher.expected(&model);
            if watcher.compacted.is_some() {
                expected.truncate(received.len());
            }
            assert_eq!(received, expected, "watcher {id} of {stream:?}: {:?}", watcher.spec);
        }
    });
}

#[test]
fn stream_for_finds_only_synced_watchers_of_a_changed_key() {
    let mut w = WatchedStore::new();
    let watched = w.put_many(3);
    w.notify(&watched);
    let other = w.store.put("other", "v");
    w.notify(&other);

    let id = w.add(WatchSpec { key: "k00001".into(), start_revision: 2, ..WatchSpec::default() }).unwrap();
    assert_eq!(w.hub.stream_for(&watched), None, "the watcher lags");
    w.catch_up();
    assert_eq!(w.hub.stream_for(&watched), Some(STREAM));
    assert_eq!(w.hub.stream_for(&other), None);
    w.hub.cancel(STREAM, id);
    assert_eq!(w.hub.stream_for(&watched), None);
}
