//! The watch streams of all clients with the same credentials, served by one stream to a member. The hub has no I/O and
//! no clock.
//!
//! Each new watcher first gets a feed of its own, so that the member checks its token, permissions and range, and names
//! the current revision. As soon as another feed can deliver all its further events, that feed takes over the watchers,
//! and the redundant feed is canceled. Watchers skip the events that they do not need.
//!
//! The hub always accepts the responses of the member. A watcher whose outbox is full leaves its feed, and later
//! resumes at the first revision that it has not received.

mod extra_progress;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use grpc::status::{Code, Status};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse,
};
use proto::mvccpb::Event;

use super::feed::{FeedId, Feeds, Subject};
use super::outbox::Events;
use super::stream::{NO_WATCH, Stream, Watcher, response};
use crate::grpc_proxy::budget::Budgets;

pub use extra_progress::POLL_INTERVAL;

pub type StreamId = u64;
pub type WatchId = i64;

/// Limit on the key and range end of a watcher. A member ends a stream after a request that is too large for it, and
/// that would affect all clients of the hub. Members accept at least 512 KiB.
const KEYS_BYTES_MAX: usize = 256 << 10;

const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const KEY_TOO_LONG: &str = "grpc-proxy: watch key is too long";
const TOO_MANY_WATCHERS: &str = "grpc-proxy: too many watchers";
/// Clients create their watchers again after the code Unavailable, with a new token if they need one.
const NOT_RESUMED: Status =
    Status::from_static(Code::Unavailable, "grpc-proxy: the member refused to resume a watch");
const STALLED: Status =
    Status::from_static(Code::Unavailable, "grpc-proxy: unread watch responses took too much memory");

pub struct Hub {
    streams: BTreeMap<StreamId, Stream>,
    last_stream: StreamId,
    feeds: Feeds,
    /// The feeds that the member has not answered yet, in the order of their requests.
    unconfirmed: VecDeque<(FeedId, Option<NewWatcher>)>,
    /// Requests for the member.
    requests: VecDeque<RequestUnion>,
    /// The header with the highest revision from the member.
    header: ResponseHeader,
    /// The progress request that the member has not answered yet.
    progress_round: Option<ProgressRound>,
    /// Streams whose progress request came after that of `progress_round`.
    progress_waiting: BTreeSet<StreamId>,
    /// The streams that have just requested progress, with the number of [polls](Hub::poll_progress) that they still get.
    requesters: BTreeMap<StreamId, u32>,
    budgets: Arc<Budgets>,
    fragment_bytes: usize,
}

/// A create request that waits for the member.
struct NewWatcher {
    stream: StreamId,
    requested_id: WatchId,
    watcher: Watcher,
}

struct ProgressRound {
    streams: BTreeSet<StreamId>,
    /// The newest feed at the time of the request. The member's answer says nothing about later feeds.
    last_feed: FeedId,
}

/// The side of the clients.
impl Hub {
    pub fn new(budgets: Arc<Budgets>, fragment_bytes: usize) -> Hub {
        Hub {
            streams: BTreeMap::new(),
            last_stream: 0,
            feeds: Feeds::default(),
            unconfirmed: VecDeque::new(),
            requests: VecDeque::new(),
            header: ResponseHeader::default(),
            progress_round: None,
            progress_waiting: BTreeSet::new(),
            requesters: BTreeMap::new(),
            budgets,
            fragment_bytes,
        }
    }

    pub fn open(&mut self) -> StreamId {
        self.last_stream += 1;
        self.streams.insert(self.last_stream, Stream::new(self.budgets.events.clone()));
        self.last_stream
    }

    pub fn close(&mut self, stream: StreamId) {
        self.remove_watchers(stream);
        self.streams.remove(&stream);
        self.progress_waiting.remove(&stream);
    }

    pub fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    /// Returns the number of watchers and of feeds.
    pub fn counts(&self) -> (usize, usize) {
        (self.streams.values().map(|stream| stream.watchers.len()).sum(), self.feeds.by_id.len())
    }

    /// Returns whether the next request of a stream may be passed in. If not, the stream has or will get a response.
    pub fn accepts_request(&self, stream: StreamId) -> bool {
        let is_ready =
            |stream: &Stream| !stream.is_creating && !stream.outbox.is_full() && stream.end.is_none();
        self.streams.get(&stream).is_some_and(is_ready)
    }

    pub fn on_request(&mut self, stream: StreamId, request: RequestUnion) {
        match request {
            RequestUnion::CreateRequest(create) => self.create(stream, &create),
            RequestUnion::CancelRequest(WatchCancelRequest { watch_id }) => {
                self.cancel(stream, WatchResponse { canceled: true, ..response(self.header, watch_id) });
            }
            RequestUnion::ProgressRequest(_) => {
                self.progress_waiting.insert(stream);
                self.begin_progress_round();
                self.request_extra_progress(stream);
            }
        }
    }

    /// Takes the next bytes for the client, or the status that ends the stream.
    pub fn read(&mut self, id: StreamId, waker: &Waker) -> Poll<Result<Bytes, Status>> {
        let Some(stream) = self.streams.get_mut(&id) else { return Poll::Ready(Err(grpc::status::CANCELED)) };
        let Some(chunk) = stream.outbox.read(waker) else {
            return stream.end.clone().map_or(Poll::Pending, |status| Poll::Ready(Err(status)));
        };
        if stream.outbox.is_empty() {
            for watch_id in std::mem::take(&mut stream.paused) {
                self.attach(id, watch_id);
            }
        }
        Poll::Ready(Ok(chunk))
    }

    /// Frees memory if the budget for events is exhausted: ends the streams that were not read since the last call.
    pub fn end_stalled_streams(&mut self) {
        if !self.budgets.events.is_exhausted() {
            return;
        }

        let mut stalled = Vec::new();
        for (id, stream) in &mut self.streams {
            if stream.outbox.check_stalled() {
                stream.outbox.clear();
                stalled.push(*id);
                self.budgets.refusals.add(grpc::refusals::STALLED_CLIENT, None);
            }
        }
        for id in stalled {
            self.end_stream(id, STALLED);
        }
    }

    fn create(&mut self, id: StreamId, create: &WatchCreateRequest) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        if create.key.len() + create.range_end.len() > KEYS_BYTES_MAX {
            return stream.refuse(self.header, KEY_TOO_LONG);
        }
        let subject = Arc::new(Subject::of(create));
        let Some(_charge) = self.budgets.watchers.try_charge(subject.cost_bytes()) else {
            return stream.refuse(self.header, TOO_MANY_WATCHERS);
        };

        stream.is_creating = true;
        let next = create.start_revision;
        let watcher = Watcher {
            subject: subject.clone(),
            next,
            known_revision: 0,
            allows_fragments: create.fragment,
            feed: None,
            _charge,
        };
        self.add_feed(subject, next, Some(NewWatcher { stream: id, requested_id: create.watch_id, watcher }));
    }

    /// Removes the watcher that `last` names, and sends it this response. Ignores unknown ids.
    fn cancel(&mut self, id: StreamId, last: WatchResponse) {
        self.detach(id, last.watch_id);
        if let Some(stream) = self.streams.get_mut(&id)
            && stream.watchers.remove(&last.watch_id).is_some()
        {
            stream.paused.remove(&last.watch_id);
            stream.outbox.push(&last);
        }
    }

    fn end_stream(&mut self, id: StreamId, status: Status) {
        self.remove_watchers(id);
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.end.get_or_insert(status);
            stream.outbox.wake();
        }
    }

    fn remove_watchers(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.paused.clear();
        for (watch_id, watcher) in std::mem::take(&mut stream.watchers) {
            self.leave(watcher.feed, (id, watch_id));
        }
    }
}

/// The assignment of watchers to feeds.
impl Hub {
    fn watcher(&mut self, stream: StreamId, id: WatchId) -> Option<&mut Watcher> {
        self.streams.get_mut(&stream)?.watchers.get_mut(&id)
    }

    /// Requests a feed for the events from `next` on. If that revision may be in the future, the feed starts at the
    /// current one instead: a member ignores the progress requests of a stream that has a watcher in the future.
    fn add_feed(&mut self, subject: Arc<Subject>, next: i64, new: Option<NewWatcher>) -> FeedId {
        let start_revision = if next <= self.header.revision { next } else { 0 };
        let request = self.feeds.add(subject, start_revision, &self.budgets.watchers);
        let id = request.watch_id;
        self.requests.push_back(RequestUnion::CreateRequest(request));
        self.unconfirmed.push_back((id, new));
        id
    }

    /// Finds or requests a feed for a watcher that has none.
    fn attach(&mut self, stream: StreamId, id: WatchId) {
        let Some(watcher) = self.watcher(stream, id) else { return };
        let subject = watcher.subject.clone();
        let next = watcher.next;
        let feed = self.feeds.serving(&subject, next).unwrap_or_else(|| self.add_feed(subject, next, None));
        self.join(feed, stream, id);
    }

    fn join(&mut self, feed_id: FeedId, stream: StreamId, id: WatchId) {
        let Some(watcher) = self.watcher(stream, id) else { return };
        watcher.feed = Some(feed_id);
        if let Some(feed) = self.feeds.by_id.get_mut(&feed_id) {
            feed.watchers.insert((stream, id));
        }
    }

    fn detach(&mut self, stream: StreamId, id: WatchId) {
        let feed = self.watcher(stream, id).and_then(|watcher| watcher.feed.take());
        self.leave(feed, (stream, id));
    }

    fn leave(&mut self, feed_id: Option<FeedId>, watcher: (StreamId, WatchId)) {
        let Some(feed_id) = feed_id else { return };
        let Some(feed) = self.feeds.by_id.get_mut(&feed_id) else { return };
        feed.watchers.remove(&watcher);
        if feed.watchers.is_empty() {
            self.retire(feed_id);
        }
    }

    /// Cancels a confirmed feed if it has no watchers, or if another feed can take them over.
    fn retire(&mut self, id: FeedId) {
        let Some(feed) = self.feeds.by_id.get(&id).filter(|feed| feed.is_created) else { return };
        let successor = self.feeds.successor(id);
        if successor.is_none() && !feed.watchers.is_empty() {
            return;
        }

        for (stream, watch_id) in self.remove_feed(id) {
            if let Some(successor) = successor {
                self.join(successor, stream, watch_id);
            }
        }
        self.requests.push_back(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id }));
    }

    /// Removes a feed, and returns its watchers. Each of them remembers the revision that the feed has reached.
    fn remove_feed(&mut self, id: FeedId) -> BTreeSet<(StreamId, WatchId)> {
        let Some(feed) = self.feeds.remove(id) else { return BTreeSet::new() };
        for (stream, watch_id) in &feed.watchers {
            if let Some(watcher) = self.watcher(*stream, *watch_id) {
                watcher.next = watcher.next.max(feed.next);
                watcher.feed = None;
            }
        }
        feed.watchers
    }
}

/// The side of the member.
impl Hub {
    pub fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    pub fn take_request(&mut self) -> Option<RequestUnion> {
        self.requests.pop_front()
    }

    /// Handles a response of the member. Returns the number of responses that sharing has saved the member.
    pub fn on_response(&mut self, message: WatchResponse) -> usize {
        let header = message.header.unwrap_or_default();
        if header.revision >= self.header.revision {
            self.header = header;
        }

        if message.created {
            self.on_created(header, &message);
        } else if message.canceled {
            self.on_canceled(&message);
        } else if !message.events.is_empty() {
            return self.on_events(message.watch_id, header, &message.events).saturating_sub(1);
        } else if message.watch_id == NO_WATCH {
            self.on_requested_progress(header);
        } else {
            self.on_periodic_progress(message.watch_id, header);
        }
        0
    }

    /// Returns whether the member has yet to answer a create request.
    pub fn awaits_member(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Prepares the requests for a new stream, to any member. Each watcher resumes after the last revision it has.
    pub fn resume(&mut self) {
        self.requests.clear();
        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        let feeds: Vec<_> = self.feeds.by_id.iter().map(|(id, feed)| (*id, feed.subject.clone())).collect();
        let groups: Vec<_> = feeds.into_iter().map(|(id, subject)| (subject, self.remove_feed(id))).collect();
        self.feeds = Feeds::default();

        for (subject, watchers) in groups {
            let next =
                watchers.iter().filter_map(|(stream, id)| Some(self.watcher(*stream, *id)?.next)).min();
            if let Some(next) = next {
                let feed = self.add_feed(subject, next, None);
                for (stream, id) in watchers {
                    self.join(feed, stream, id);
                }
            }
        }

        for new in unconfirmed.into_iter().filter_map(|(_, new)| new) {
            if self.streams.contains_key(&new.stream) {
                self.add_feed(new.watcher.subject.clone(), new.watcher.next, Some(new));
            }
        }

        self.progress_waiting.extend(self.progress_round.take().into_iter().flat_map(|round| round.streams));
        self.begin_progress_round();
    }

    /// Ends all streams, because the stream to the member cannot be resumed.
    pub fn end(&mut self, status: &Status) {
        for id in self.streams.keys().copied().collect::<Vec<_>>() {
            self.end_stream(id, status.clone());
        }
        self.feeds = Feeds::default();
        self.unconfirmed.clear();
        self.requests.clear();
    }

    fn on_created(&mut self, header: ResponseHeader, message: &WatchResponse) {
        let Some((id, new)) = self.unconfirmed.pop_front() else { return };
        if let Some(new) = new {
            self.answer_create(new, id, header, message);
        }
        if message.canceled {
            for (stream, _) in self.remove_feed(id) {
                self.end_stream(stream, NOT_RESUMED);
            }
            return;
        }

        let Some(feed) = self.feeds.by_id.get_mut(&id) else { return };
        feed.is_created = true;
        if feed.next == 0 {
            feed.reach(header.revision);
        }

        let start = feed.next;
        let watchers = feed.watchers.clone();
        for (stream, watch_id) in watchers {
            // The feed has started at the current revision, but the watcher needs older events.
            if self.watcher(stream, watch_id).is_some_and(|watcher| watcher.next < start) {
                self.detach(stream, watch_id);
                self.attach(stream, watch_id);
            }
        }

        self.retire(id);
    }

    fn answer_create(
        &mut self,
        new: NewWatcher,
        feed: FeedId,
        header: ResponseHeader,
        message: &WatchResponse,
    ) {
        let NewWatcher { stream: id, requested_id, mut watcher } = new;
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.end.is_none()) else { return };
        stream.is_creating = false;
        if message.canceled {
            return stream.refuse(header, &message.cancel_reason);
        }
        let Some(watch_id) = stream.claim_id(requested_id) else {
            return stream.refuse(header, DUPLICATE_ID);
        };

        if watcher.next == 0 {
            watcher.next = header.revision.saturating_add(1);
        }
        stream.newest_revision = stream.newest_revision.max(header.revision);
        stream.outbox.push(&WatchResponse { created: true, ..response(header, watch_id) });
        stream.watchers.insert(watch_id, watcher);
        self.join(feed, id, watch_id);
    }

    /// Handles a compaction or a revoked permission. The feed is removed at once, so no later watcher can join it.
    fn on_canceled(&mut self, message: &WatchResponse) {
        let compacted = message.compact_revision;
        for (stream, watch_id) in self.remove_feed(message.watch_id) {
            let can_continue = compacted > 0
                && self.watcher(stream, watch_id).is_some_and(|watcher| watcher.next >= compacted);
            if can_continue {
                self.attach(stream, watch_id);
            } else {
                self.cancel(stream, WatchResponse { watch_id, ..message.clone() });
            }
        }
    }

    /// Returns the number of watchers that receive events.
    fn on_events(&mut self, feed_id: FeedId, header: ResponseHeader, events: &[Event]) -> usize {
        let Some(feed) = self.feeds.by_id.get_mut(&feed_id) else { return 0 };
        let events = Events::encode(events, &self.budgets.events);
        let mut receivers = 0;
        let mut paused = Vec::new();
        let mut accepting = None;
        for &(id, watch_id) in &feed.watchers {
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            let Some(watcher) = stream.watchers.get_mut(&watch_id) else { continue };
            let Some((first, revision)) = events.first_from(watcher.next) else { continue };

            // A stream that has accepted the events for one watcher accepts them for all, because they share the memory.
            if accepting != Some(id) && stream.outbox.is_full() {
                watcher.next = revision;
                stream.paused.insert(watch_id);
                paused.push((id, watch_id));
                continue;
            }

            accepting = Some(id);
            let fragment_bytes = if watcher.allows_fragments { self.fragment_bytes } else { usize::MAX };
            stream.outbox.push_events(response(header, watch_id), &events, first, fragment_bytes);
            stream.newest_revision = stream.newest_revision.max(events.last_revision());
            watcher.known_revision = events.last_revision();
            receivers += 1;
        }

        feed.next = feed.next.max(events.last_revision().saturating_add(1));
        // In a replay, the header of this response may be as old as its events.
        feed.is_live |= events.last_revision() >= self.header.revision;
        for (stream, watch_id) in paused {
            self.detach(stream, watch_id);
        }
        self.retire(feed_id);
        receivers
    }
}

/// Progress notifications. They pass through the same outbox as events, and so cannot overtake them.
impl Hub {
    /// Repeats an unanswered progress request. A member ignores it while one of the feeds reads old events.
    pub fn repeat_progress_request(&mut self) {
        let Some(round) = &mut self.progress_round else { return };
        round.streams.retain(|id| self.streams.get(id).is_some_and(awaits_progress));
        if round.streams.is_empty() {
            self.progress_round = None;
            self.begin_progress_round();
        } else {
            self.requests.push_back(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        }
    }

    fn begin_progress_round(&mut self) {
        if self.progress_round.is_some() {
            return;
        }
        let mut streams = std::mem::take(&mut self.progress_waiting);
        streams.retain(|id| self.streams.get(id).is_some_and(awaits_progress));
        if !streams.is_empty() {
            self.progress_round = Some(ProgressRound { streams, last_feed: self.feeds.last_id });
            self.requests.push_back(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        }
    }

    fn on_requested_progress(&mut self, header: ResponseHeader) {
        let Some(round) = self.progress_round.take() else { return };
        let revision = header.revision;
        let mut caught_up = Vec::new();
        for (id, feed) in self.feeds.by_id.range_mut(..=round.last_feed).filter(|(_, feed)| feed.is_created) {
            if !feed.is_live {
                caught_up.push(*id);
            }
            feed.reach(revision);
        }

        for id in round.streams {
            let Some(stream) = self.streams.get_mut(&id).filter(|stream| awaits_progress(stream)) else {
                continue;
            };
            let is_complete = |watcher: &Watcher| {
                let feed = watcher.feed.and_then(|feed| self.feeds.by_id.get(&feed));
                feed.map_or(0, |feed| feed.next).max(watcher.next) > revision
            };
            // Clients resume all watchers after this revision. It must be neither ahead of nor behind any of them.
            if stream.newest_revision > revision || !stream.watchers.values().all(is_complete) {
                self.progress_waiting.insert(id);
            } else if stream.watchers.values().all(|watcher| watcher.next <= revision.saturating_add(1)) {
                stream.newest_revision = revision;
                stream.watchers.values_mut().for_each(|watcher| watcher.known_revision = revision);
                stream.outbox.push(&response(header, NO_WATCH));
            }
        }

        self.send_extra_progress(header);
        for id in caught_up {
            self.retire(id);
        }
        self.begin_progress_round();
    }

    fn on_periodic_progress(&mut self, feed_id: FeedId, header: ResponseHeader) {
        let Some(feed) = self.feeds.by_id.get_mut(&feed_id) else { return };
        feed.reach(header.revision);
        for (id, watch_id) in &feed.watchers {
            if let Some(stream) = self.streams.get_mut(id).filter(|stream| !stream.outbox.is_full())
                && stream.watchers.get(watch_id).is_some_and(|watcher| watcher.next <= feed.next)
            {
                stream.newest_revision = stream.newest_revision.max(header.revision);
                stream.outbox.push(&response(header, *watch_id));
            }
        }
        self.retire(feed_id);
    }
}

/// Like a member, the hub ignores the progress request of a stream that has no watchers, or has lagging ones.
fn awaits_progress(stream: &Stream) -> bool {
    !stream.watchers.is_empty() && stream.paused.is_empty()
}

#[cfg(test)]
mod tests;
