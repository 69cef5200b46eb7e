//! Tests of the hub with a model of a member.

use prost::Message;
use proto::mvccpb::KeyValue;

use super::*;
use crate::grpc_proxy::budget::Budget;
use crate::grpc_proxy::watch::outbox::OUTBOX_BYTES;

const FRAGMENT_BYTES: usize = 1000;

/// A hub, a member whose revisions each change one key, and the bytes that clients have received.
struct World {
    hub: Hub,
    budgets: Arc<Budgets>,
    /// The key that each revision has changed, from revision 1 on.
    history: Vec<&'static str>,
    value: Bytes,
    compacted: i64,
    is_token_valid: bool,
    /// Key and next revision of the watchers on the member.
    watches: BTreeMap<FeedId, (Bytes, i64)>,
    in_flight: VecDeque<WatchResponse>,
    received: BTreeMap<StreamId, Vec<u8>>,
}

impl World {
    fn new() -> World {
        World::with(Budgets::default())
    }

    fn with(budgets: Budgets) -> World {
        let budgets = Arc::new(budgets);
        World {
            hub: Hub::new(budgets.clone(), FRAGMENT_BYTES),
            budgets,
            history: vec![""],
            value: Bytes::new(),
            compacted: 0,
            is_token_valid: true,
            watches: BTreeMap::new(),
            in_flight: VecDeque::new(),
            received: BTreeMap::new(),
        }
    }

    fn revision(&self) -> i64 {
        self.history.len() as i64
    }

    fn response(&self, watch_id: WatchId) -> WatchResponse {
        response(ResponseHeader { revision: self.revision(), ..Default::default() }, watch_id)
    }

    fn revisions(&self, key: &[u8], from: i64) -> impl Iterator<Item = i64> {
        (from..=self.revision())
            .filter(move |revision| self.history[*revision as usize - 1].as_bytes() == key)
    }

    /// The member handles one request.
    fn serve_request(&mut self) -> bool {
        let response = match self.hub.take_request() {
            None => return false,
            Some(RequestUnion::CreateRequest(_)) if !self.is_token_valid => WatchResponse {
                created: true,
                canceled: true,
                cancel_reason: "token".into(),
                ..self.response(-1)
            },
            Some(RequestUnion::CreateRequest(create)) => {
                assert!(create.start_revision <= self.revision(), "a feed starts in the future");
                let next =
                    if create.start_revision == 0 { self.revision() + 1 } else { create.start_revision };
                self.watches.insert(create.watch_id, (create.key, next));
                WatchResponse { created: true, ..self.response(create.watch_id) }
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                self.watches.remove(&cancel.watch_id);
                WatchResponse { canceled: true, ..self.response(cancel.watch_id) }
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                if self.watches.values().any(|(key, next)| self.revisions(key, *next).next().is_some()) {
                    return true;
                }
                self.response(NO_WATCH)
            }
        };
        self.in_flight.push_back(response);
        true
    }

    /// The member sends up to three events to a watcher.
    fn serve_watch(&mut self, id: FeedId) {
        let (key, next) = self.watches[&id].clone();
        if next < self.compacted {
            self.watches.remove(&id);
            let compact_revision = self.compacted;
            return self.in_flight.push_back(WatchResponse {
                canceled: true,
                compact_revision,
                ..self.response(id)
            });
        }
        let revisions: Vec<i64> = self.revisions(&key, next).take(3).collect();
        self.watches.insert(id, (key, revisions.last().unwrap_or(&self.revision()) + 1));
        let record =
            |mod_revision| KeyValue { mod_revision, value: self.value.clone(), ..Default::default() };
        let events: Vec<_> =
            revisions.iter().map(|at| Event { kv: Some(record(*at)), ..Default::default() }).collect();
        if !events.is_empty() {
            self.in_flight.push_back(WatchResponse { events, ..self.response(id) });
        }
    }

    /// Runs the member and the network until nothing changes.
    fn settle(&mut self) {
        loop {
            while self.serve_request() {}
            self.watches.clone().into_keys().for_each(|id| self.serve_watch(id));
            if self.in_flight.is_empty() {
                return;
            }
            while let Some(response) = self.in_flight.pop_front() {
                self.hub.on_response(response);
            }
        }
    }

    fn put(&mut self, key: &'static str) {
        self.history.push(key);
        self.settle();
    }

    fn request(&mut self, stream: StreamId, request: RequestUnion) {
        assert!(self.hub.accepts_request(stream));
        self.hub.on_request(stream, request);
        self.settle();
    }

    /// Opens a stream with one watcher, without reading its responses.
    fn watch(&mut self, create: WatchCreateRequest) -> StreamId {
        let stream = self.hub.open();
        self.request(stream, RequestUnion::CreateRequest(create));
        stream
    }

    /// The client reads its outbox to the end.
    fn read(&mut self, stream: StreamId) -> Vec<WatchResponse> {
        let received = self.received.entry(stream).or_default();
        while let Poll::Ready(Ok(chunk)) = self.hub.read(stream, Waker::noop()) {
            received.extend_from_slice(&chunk);
        }
        let mut responses = Vec::new();
        while let Some(len) = received.get(1..5) {
            let end = 5 + u32::from_be_bytes(len.try_into().unwrap()) as usize;
            responses.push(WatchResponse::decode(&received[5..end]).unwrap());
            received.drain(..end);
        }
        responses
    }

    /// Returns the revisions of all events that the client can get.
    fn events(&mut self, stream: StreamId) -> Vec<i64> {
        let mut revisions = Vec::new();
        loop {
            self.settle();
            let responses = self.read(stream);
            if responses.is_empty() {
                return revisions;
            }
            revisions.extend(responses.iter().flat_map(revisions_of));
        }
    }

    fn status(&mut self, stream: StreamId) -> Option<Status> {
        self.events(stream);
        let Poll::Ready(Err(status)) = self.hub.read(stream, Waker::noop()) else { return None };
        Some(status)
    }
}

fn revisions_of(response: &WatchResponse) -> Vec<i64> {
    response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect()
}

fn from(key: &'static str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), start_revision, ..Default::default() }
}

const PROGRESS: RequestUnion = RequestUnion::ProgressRequest(WatchProgressRequest {});

#[test]
fn watchers_from_the_past_present_and_future_end_up_on_one_feed() {
    let mut world = World::new();
    (0..2).for_each(|_| world.put("a"));
    let streams = [2, 0, 5].map(|start| world.watch(from("a", start)));
    (0..2).for_each(|_| world.put("a"));
    assert_eq!(streams.map(|stream| world.events(stream)), [vec![2, 3, 4, 5], vec![4, 5], vec![5]]);
    assert_eq!((world.hub.counts(), world.watches.len()), ((3, 1), 1));

    streams.into_iter().for_each(|stream| world.hub.close(stream));
    world.settle();
    assert_eq!((world.watches.len(), world.budgets.watchers.used_bytes()), (0, 0));
}

#[test]
fn watchers_with_other_settings_do_not_share() {
    let mut world = World::new();
    world.watch(from("a", 0));
    world.watch(WatchCreateRequest { prev_kv: true, ..from("a", 0) });
    world.watch(WatchCreateRequest { filters: vec![0], ..from("a", 0) });
    world.watch(WatchCreateRequest { range_end: "b".into(), ..from("a", 0) });
    world.watch(WatchCreateRequest { fragment: true, watch_id: 7, ..from("a", 0) });
    assert_eq!(world.hub.counts(), (5, 4));
}

#[test]
fn requested_ids_are_kept_and_duplicates_refused() {
    let mut world = World::new();
    let stream = world.hub.open();
    for watch_id in [1, 0, 0, 1] {
        world.request(stream, RequestUnion::CreateRequest(WatchCreateRequest { watch_id, ..from("a", 0) }));
    }
    for watch_id in [9, 2] {
        world.request(stream, RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }
    let responses: Vec<_> = world.read(stream).iter().map(|r| (r.watch_id, r.canceled)).collect();
    assert_eq!(responses, [(1, false), (0, false), (2, false), (-1, true), (2, true)]);
}

#[test]
fn compaction_cancels_only_the_watcher_that_needs_old_revisions() {
    let mut world = World::new();
    let live = world.watch(from("a", 0));
    (0..3).for_each(|_| world.put("a"));
    world.compacted = 4;
    let old = world.watch(from("a", 2));
    let later = world.watch(from("a", 0));
    (0..2).for_each(|_| world.put("a"));
    assert_eq!(world.read(old).last().map(|r| (r.canceled, r.compact_revision)), Some((true, 4)));
    assert_eq!((world.events(live), world.events(later)), (vec![2, 3, 4, 5, 6], vec![5, 6]));
}

#[test]
fn each_new_watcher_is_checked_by_the_member() {
    let mut world = World::new();
    let first = world.watch(from("a", 0));
    world.is_token_valid = false;
    let second = world.watch(from("a", 0));
    world.put("a");
    let responses: Vec<_> = world.read(second).into_iter().map(|r| r.cancel_reason).collect();
    assert_eq!((responses, world.events(first)), (vec!["token".to_owned()], vec![2]));
}

#[test]
fn large_responses_are_split_only_for_watchers_that_allow_it() {
    let mut world = World::new();
    world.value = vec![0; FRAGMENT_BYTES * 2 / 5].into();
    (0..3).for_each(|_| world.put("a"));
    for (fragment, expected) in [(true, vec![(2, true), (1, false)]), (false, vec![(3, false)])] {
        let stream = world.watch(WatchCreateRequest { fragment, ..from("a", 1) });
        let parts: Vec<_> = world.read(stream)[1..].iter().map(|r| (r.events.len(), r.fragment)).collect();
        assert_eq!(parts, expected);
    }
}

#[test]
fn slow_client_takes_limited_memory_and_misses_nothing() {
    let mut world = World::new();
    world.value = vec![0; OUTBOX_BYTES / 4].into();
    let (slow, fast) = (world.watch(from("a", 0)), world.watch(from("a", 0)));
    for revision in 2..14 {
        world.put("a");
        assert_eq!(world.events(fast), [revision]);
        assert!(world.budgets.events.used_bytes() < OUTBOX_BYTES * 3 / 2);
    }
    assert_eq!(world.events(slow), (2..14).collect::<Vec<_>>());
    assert_eq!((world.hub.counts(), world.budgets.events.used_bytes()), ((2, 1), 0));
}

#[test]
fn stream_ends_if_its_paused_watcher_cannot_resume() {
    let mut world = World::with(Budgets { events: Budget::new(1), ..Default::default() });
    let stream = world.watch(from("a", 0));
    world.put("a");
    world.is_token_valid = false;
    assert_eq!(world.status(stream), Some(NOT_RESUMED));
}

#[test]
fn exhausted_budgets_end_stalled_streams_and_refuse_watchers() {
    let mut world =
        World::with(Budgets { events: Budget::new(1), watchers: Budget::new(1500), ..Default::default() });
    let [stalled, reading, refused] = [0; 3].map(|start| world.watch(from("a", start)));
    assert_eq!(world.read(refused)[0].cancel_reason, TOO_MANY_WATCHERS);
    world.hub.end_stalled_streams();
    world.read(reading);
    world.hub.end_stalled_streams();
    assert_eq!((world.status(stalled), world.status(reading)), (Some(STALLED), None));
}

#[test]
fn progress_goes_only_to_streams_that_ask_and_is_not_blocked_by_a_watcher_in_the_future() {
    let mut world = World::new();
    let [asking, silent, future] = [0, 0, 100].map(|start| world.watch(from("a", start)));
    world.put("b");
    world.request(asking, PROGRESS);
    world.request(future, PROGRESS);
    assert_eq!(world.read(asking)[1..], [world.response(NO_WATCH)]);
    assert_eq!((world.read(silent).len(), world.read(future).len()), (1, 1));
}

/// What a client knows about its watchers.
#[derive(Default)]
struct Client {
    requested: VecDeque<WatchCreateRequest>,
    /// Key and next revision.
    watchers: BTreeMap<WatchId, (Bytes, i64)>,
}

impl Client {
    fn check(&mut self, world: &World, response: &WatchResponse) {
        let revision = response.header.unwrap().revision;
        if response.created {
            let create = self.requested.pop_front().unwrap();
            let next = if create.start_revision == 0 { revision + 1 } else { create.start_revision };
            self.watchers.insert(response.watch_id, (create.key, next));
        } else if response.canceled {
            let (_, next) = self.watchers.remove(&response.watch_id).unwrap();
            assert!(response.compact_revision == 0 || next < response.compact_revision);
        } else if response.watch_id == NO_WATCH {
            for (key, next) in self.watchers.values_mut() {
                assert!(
                    world.revisions(key, *next).all(|missing| missing > revision),
                    "progress overtakes events"
                );
                assert!(*next <= revision + 1, "progress goes back");
                *next = revision + 1;
            }
        } else {
            let (key, next) = self.watchers.get_mut(&response.watch_id).unwrap();
            for revision in revisions_of(response) {
                assert_eq!(world.revisions(key, *next).next(), Some(revision));
                *next = revision + 1;
            }
        }
    }
}

#[test]
fn no_watcher_misses_or_repeats_an_event_in_any_order_of_steps() {
    for seed in 0..400 {
        println!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        // A small budget makes outboxes full.
        let events = Budget::new(if seed % 2 == 0 { 1000 } else { usize::MAX });
        let mut world = World::with(Budgets { events, ..Default::default() });
        let mut clients: Vec<_> = (0..3).map(|_| (world.hub.open(), Client::default())).collect();
        for _ in 0..600 {
            let (stream, client) = &mut clients[random.usize(..3)];
            let (key, accepts) = (["a", "b"][random.usize(..2)], world.hub.accepts_request(*stream));
            match random.u8(..40) {
                0..4 => world.history.push(key),
                4..6 if accepts => {
                    let create =
                        from(key, if random.bool() { 0 } else { random.i64(1..world.revision() + 4) });
                    client.requested.push_back(create.clone());
                    world.hub.on_request(*stream, RequestUnion::CreateRequest(create));
                }
                6 if accepts => {
                    let cancel = WatchCancelRequest { watch_id: random.i64(0..8) };
                    world.hub.on_request(*stream, RequestUnion::CancelRequest(cancel));
                }
                7..9 if accepts => world.hub.on_request(*stream, PROGRESS),
                9 => world.hub.repeat_progress_request(),
                10 if random.u8(..8) == 0 => world.compacted = world.compacted.max(world.revision() - 3),
                11..14 => world.read(*stream).iter().for_each(|response| client.check(&world, response)),
                14..20 => _ = world.serve_request(),
                20..30 => {
                    if let Some(id) = random.choice(world.watches.keys().copied()) {
                        world.serve_watch(id);
                    }
                }
                30 if seed % 4 >= 2 => {
                    // The stream to the member is lost.
                    world.watches.clear();
                    world.in_flight.clear();
                    world.hub.resume();
                }
                _ => _ = world.in_flight.pop_front().map(|response| world.hub.on_response(response)),
            }
        }
        for (stream, client) in &mut clients {
            loop {
                world.settle();
                let responses = world.read(*stream);
                responses.iter().for_each(|response| client.check(&world, response));
                if responses.is_empty() {
                    break;
                }
            }
            assert!(client.requested.is_empty());
            assert!(client.watchers.values().all(|(key, next)| world.revisions(key, *next).next().is_none()));
        }
        assert_eq!(world.hub.counts().1, world.watches.len());
    }
}

#[test]
fn only_the_stream_that_has_requested_progress_gets_extra_notifications() {
    let mut world = World::new();
    let notified = || WatchCreateRequest { progress_notify: true, ..from("a", 0) };
    let requester = world.watch(notified());
    let bystander = world.watch(notified());
    world.request(requester, PROGRESS);
    world.read(requester);
    world.read(bystander);

    let mut poll_after = |key: Option<&'static str>| {
        key.into_iter().for_each(|key| world.put(key));
        world.hub.poll_progress();
        world.settle();
        [requester, bystander].map(|stream| {
            let notifications = world.read(stream).into_iter().filter(|response| response.events.is_empty());
            Vec::from_iter(
                notifications.map(|response| (response.watch_id, response.header.unwrap().revision)),
            )
        })
    };
    assert_eq!(poll_after(Some("b")), [vec![(0, 2)], vec![]]);
    for key in [None, Some("a")].into_iter().chain([None; 50]) {
        assert_eq!(poll_after(key), [[], []]);
    }
    assert_eq!(poll_after(Some("b")), [[], []]);
}

#[test]
fn no_poll_is_sent_while_a_feed_replays() {
    let mut world = World::new();
    world.put("b");
    let requester = world.watch(WatchCreateRequest { progress_notify: true, ..from("a", 0) });
    world.request(requester, PROGRESS);

    let replaying = world.hub.open();
    world.hub.on_request(replaying, RequestUnion::CreateRequest(from("b", 1)));
    assert!(world.serve_request());
    world.hub.poll_progress();
    assert_eq!(world.hub.take_request(), None);

    world.settle();
    world.hub.poll_progress();
    assert_eq!(world.hub.take_request(), Some(PROGRESS));
}
