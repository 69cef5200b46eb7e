//! The watch hub: all watchers, and the responses that each stream has to send. It has no clock and no thread. Its
//! owner passes in events, runs catch-up steps between them, and drains the outboxes.
//!
//! Guarantees: a watcher receives all events that match it from its start revision on, in order, without gaps or
//! duplicates, and the events of one revision in one response. A response with events and a progress notification cover all
//! events up to their revision, so a client may resume after it. These revisions never decrease, but those of a replay
//! can be below that of `created`.
//!
//! [`WatchHub::revision`] is the newest revision distributed. For a *synced* watcher, all matching events up to that
//! revision are in the outbox of its stream; for a *lagging* one, all below its `next`. A synced watcher starts to lag
//! only at a revision that it has not received, because the outbox is full or batches were missed. A lagging watcher
//! becomes synced only when its `next` is above the hub's revision, and then ignores events below that `next`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use super::catch_up::Order;
use super::extra_progress::ExtraProgress;
use super::huge_revision::{HugeRevision, Part};
use super::key_search::KeySearch;
use super::range_map::RangeMap;
use super::round_robin_set::RoundRobinSet;
use super::shared_events::SharedEvents;
use super::stream::{OutboxMax, Stream};
use super::watcher::{Serial, State, Watcher};
use super::window::Window;
use super::{CancelReason, EventList, Kind, Refusal, StreamId, WatchId, WatchOutput, WatchSpec};
use crate::{Error, Event, EventBatch, KvReader};

/// Default limit for the outboxes of all streams together, as long as each can hold [`OUTBOX_MIN_BYTES`].
const OUTBOXES_BYTES: usize = 1 << 30;
const OUTBOX_MIN_BYTES: usize = 64 << 10;
/// See [`WatchHub::with_bursts`].
const BURST_FACTOR: usize = 16;
/// Maximum number of hits (pairs of an event and a watcher of its key) in a batch. With more hits, each watcher
/// searches the events instead.
const HITS_MAX: usize = 512 * 1024;
/// A longer list of events counts against the budget of all streams until it is read.
pub const LONG_LIST_BYTES: usize = 1 << 20;
/// The events of one revision may always take this much memory.
const EVENTS_BYTES_MIN: usize = 16 << 20;
/// The buffer for hits is only kept for reuse if it has at most this many elements.
const HITS_KEPT_MAX: usize = 64 * 1024;

/// The watch ID in a response that concerns no single watcher.
const NO_WATCH_ID: WatchId = -1;

/// The message for canceling a watcher whose next response does not fit into the memory.
pub const TOO_LONG: &str = "etcdserver: the events or previous values of one revision are too long; read the keys again and watch from there, or raise the memory limit of the member";

/// All watchers of a member.
#[derive(Debug)]
pub struct WatchHub {
    pub(super) revision: i64,
    pub(super) streams: BTreeMap<StreamId, Stream>,
    pub(super) watchers: BTreeMap<Serial, Watcher>,
    /// Ranges of the synced watchers.
    pub(super) ranges: RangeMap,
    /// Streams with lagging watchers, except those whose outbox was full after a catch-up step.
    pub(super) catch_up_streams: RoundRobinSet<StreamId>,
    /// Order of the next catch-up step.
    pub(super) catch_up_order: Order,
    /// The stream after which the next step in [`Order::OldestFirst`] begins.
    pub(super) oldest_first_cursor: Option<StreamId>,
    /// The events that the last catch-up step has read, while there are lagging watchers.
    pub(super) window: Option<Window>,
    /// The part of a huge revision that was read last, for further watchers of the same keys.
    pub(super) part: Option<(Part, Window)>,
    /// The revisions that catch-up has found too large for a window, until a compaction removes them.
    pub(super) huge_revisions: BTreeMap<i64, HugeRevision>,
    last_serial: Serial,
    /// Streams that have received responses since [`WatchHub::take_ready`].
    pub(super) ready: Vec<StreamId>,
    /// Streams whose progress request has to wait for a later revision.
    progress_requests: BTreeSet<StreamId>,
    pub(super) extra_progress: ExtraProgress,
    /// Current limit for the outbox of each stream.
    pub(super) outbox_max: OutboxMax,
    /// The limit while there are few streams.
    usual_max: OutboxMax,
    /// The limit for synced watchers, while all streams together have borrowed little.
    burst_max: Option<OutboxMax>,
    borrowed_bytes: usize,
    /// Limit for the outboxes of all streams together.
    outboxes_bytes: usize,
    /// A lagging watcher waits for memory before it gets a longer response.
    pub(super) unreserved_bytes: usize,
    /// The streams that have begun to wait, each with the size of the response.
    pub(super) memory_requests: Vec<(StreamId, usize)>,
    /// The long lists that synced watchers have received, with their sizes. A list lives until all have taken it.
    long_lists: Vec<(Weak<EventList>, usize)>,
    /// Reusable buffer: watchers whose range contains an event's key, with the event's position.
    hits: Vec<(Serial, usize)>,
    #[cfg(feature = "mutations")]
    pub(super) skips_at_catch_up: bool,
    #[cfg(feature = "mutations")]
    forgets_missed: bool,
}

/// Counters for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HubStats {
    /// Open streams.
    pub streams: usize,
    /// Watchers of all streams.
    pub watchers: usize,
    /// Lagging watchers.
    pub lagging: usize,
    /// Responses in all outboxes.
    pub waiting: usize,
}

impl WatchHub {
    /// Creates a hub for a store at `current_revision`.
    pub fn new(current_revision: i64) -> WatchHub {
        WatchHub::with_outbox_max(current_revision, OutboxMax::default())
    }

    /// Sets the limit for the outboxes of all streams together.
    #[must_use]
    pub fn with_outboxes_bytes(self, outboxes_bytes: usize) -> WatchHub {
        WatchHub { outboxes_bytes, ..self }
    }

    /// Lets the outboxes borrow half of their common limit. A watcher then stays synced in a burst, however many streams
    /// are idle. It need not read the revisions of all other keys, and no compaction can cancel it.
    #[must_use]
    pub fn with_bursts(self) -> WatchHub {
        let OutboxMax { responses, bytes } = self.usual_max;
        let burst = OutboxMax { responses: BURST_FACTOR * responses, bytes: BURST_FACTOR * bytes };
        WatchHub { burst_max: Some(burst), ..self }
    }

    /// Like [`WatchHub::new`], with another limit for the outbox of each stream.
    pub fn with_outbox_max(current_revision: i64, outbox_max: OutboxMax) -> WatchHub {
        WatchHub {
            revision: current_revision,
            streams: BTreeMap::new(),
            watchers: BTreeMap::new(),
            ranges: RangeMap::default(),
            catch_up_streams: RoundRobinSet::default(),
            catch_up_order: Order::RoundRobin,
            oldest_first_cursor: None,
            window: None,
            part: None,
            huge_revisions: BTreeMap::new(),
            last_serial: 0,
            ready: Vec::new(),
            progress_requests: BTreeSet::new(),
            extra_progress: ExtraProgress::default(),
            outbox_max,
            usual_max: outbox_max,
            burst_max: None,
            borrowed_bytes: 0,
            outboxes_bytes: OUTBOXES_BYTES,
            unreserved_bytes: usize::MAX,
            memory_requests: Vec::new(),
            long_lists: Vec::new(),
            hits: Vec::new(),
            #[cfg(feature = "mutations")]
            skips_at_catch_up: false,
            #[cfg(feature = "mutations")]
            forgets_missed: false,
        }
    }

    /// Makes watchers skip a revision when they catch up. The simulator uses this to show that it detects the fault.
    #[doc(hidden)]
    #[cfg(feature = "mutations")]
    pub fn skip_at_catch_up(&mut self) {
        self.skips_at_catch_up = true;
    }

    /// Makes [`WatchHub::report_missed`] leave watchers synced, so that they never receive the missed events. Also
    /// used by the simulator.
    #[doc(hidden)]
    #[cfg(feature = "mutations")]
    pub fn forget_missed(&mut self) {
        self.forgets_missed = true;
    }

    /// Returns the limit on the previous records in one response.
    pub(super) fn response_bytes_max(&self) -> usize {
        self.outboxes_bytes.saturating_mul(2)
    }

    /// Returns the limit on the memory for the events of one revision, without their values.
    pub(super) fn events_bytes_max(&self) -> usize {
        self.response_bytes_max().max(EVENTS_BYTES_MIN)
    }

    /// Returns the newest revision distributed.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Creates a watcher and puts the response, `Created` or `Refused`, into the outbox of the stream.
    /// `current_revision` is the store's; a watcher without start revision receives the events after it.
    ///
    /// # Errors
    /// The refusal that was also sent to the stream.
    pub fn add(
        &mut self,
        stream: StreamId,
        spec: WatchSpec,
        current_revision: i64,
    ) -> Result<WatchId, Refusal> {
        // If the caller's revision is outdated, a watcher would count as synced although it has missed a batch.
        let current = current_revision.max(self.revision);
        let is_of_lost_history = spec.is_of_lost_history;
        match self.try_add(stream, spec, current) {
            Ok(id) => {
                self.share_outboxes();
                self.push(stream, id, current, Kind::Created);
                if is_of_lost_history {
                    self.remove(self.last_serial);
                    self.push(stream, id, current, Kind::Compacted { compact_revision: current });
                }
                Ok(id)
            }
            Err(refusal) => {
                self.refuse(stream, refusal.clone(), current);
                Err(refusal)
            }
        }
    }

    /// Puts a refusal by the caller, such as a missing permission, into the outbox of the stream.
    pub fn refuse(&mut self, stream: StreamId, refusal: Refusal, current_revision: i64) {
        self.streams.entry(stream).or_default();
        self.share_outboxes();
        self.push(stream, NO_WATCH_ID, current_revision.max(self.revision), Kind::Refused(refusal));
    }

    fn try_add(&mut self, stream: StreamId, spec: WatchSpec, current: i64) -> Result<WatchId, Refusal> {
        if spec.start_revision < 0 {
            return Err(Refusal::NegativeStart);
        }
        let range = spec.range().ok_or(Refusal::EmptyRange)?;

        let slot = self.streams.entry(stream).or_default();
        let id = slot.claim_id(spec.id).ok_or(Refusal::DuplicateId)?;
        self.last_serial += 1;
        let serial = self.last_serial;
        slot.watchers.insert(id, serial);
        if spec.start_revision > current {
            slot.future_starts.insert((spec.start_revision, serial));
        }

        let from = if spec.start_revision == 0 { current + 1 } else { spec.start_revision };
        // A start revision between the hub's revision and the current one counts as lagging. Otherwise it could receive
        // headers with a revision below its start revision.
        let state = if from > current {
            self.ranges.insert(&range, serial);
            State::Synced { from }
        } else {
            slot.lagging.insert(serial, from);
            self.catch_up_streams.insert(stream);
            State::Lagging { next: from }
        };

        let watcher = Watcher {
            stream,
            id,
            state,
            is_idle: true,
            options: spec.options(),
            start_revision: spec.start_revision,
            known_revision: 0,
            range: Box::new(range),
        };
        self.watchers.insert(serial, watcher);
        Ok(id)
    }

    /// Removes a watcher on request of the client. Ignores unknown IDs.
    pub fn cancel(&mut self, stream: StreamId, id: WatchId) {
        let Some(serial) = self.streams.get(&stream).and_then(|slot| slot.watchers.get(&id)).copied() else {
            return;
        };
        if self.remove(serial).is_some() {
            let revision = self.header(stream);
            self.push(stream, id, revision, Kind::Canceled);
        }
    }

    /// Cancels watchers of a stream and drops their events from the outbox. `revoked` is called with the `key` and
    /// `range_end` of each watcher, and returns the reason if the watcher must be canceled.
    pub fn revoke(&mut self, stream: StreamId, revoked: impl Fn(&[u8], &[u8]) -> Option<CancelReason>) {
        let Some(slot) = self.streams.get(&stream) else { return };
        let reason_of = |(id, serial): (&WatchId, &Serial)| {
            let (key, end) = self.watchers.get(serial)?.range.as_request();
            Some((*id, (*serial, revoked(key, end)?)))
        };
        let canceled: BTreeMap<_, _> = slot.watchers.iter().filter_map(reason_of).collect();
        if canceled.is_empty() {
            return;
        }

        if let Some(slot) = self.streams.get_mut(&stream) {
            slot.drop_events(|id| canceled.contains_key(&id));
        }
        for (id, (serial, reason)) in canceled {
            self.remove(serial);
            let revision = self.header(stream);
            self.push(stream, id, revision, Kind::Revoked(reason));
        }
    }

    /// Cancels a watcher whose next events are damaged or too long. Returns any other error.
    #[cold]
    pub(super) fn cancel_unreadable(
        &mut self,
        serial: Serial,
        error: Error,
        store: &crate::kv::Shared,
    ) -> Result<(), Error> {
        let kind = match error {
            Error::TooLong => Kind::TooLong,
            _ if error.is_damage() => {
                Kind::Revoked(format!("{error}; {}", crate::DAMAGE_REMEDY).as_str().into())
            }
            _ => return Err(error),
        };
        store.record_damage(&error);
        if let Some(watcher) = self.remove(serial) {
            self.push(watcher.stream, watcher.id, 0, kind);
        }
        Ok(())
    }

    /// Removes a stream and all its watchers.
    pub fn drop_stream(&mut self, stream: StreamId) {
        let Some(slot) = self.streams.remove(&stream) else { return };
        self.borrowed_bytes -= slot.borrowed_bytes;
        for serial in slot.watchers.values() {
            if let Some(watcher) = self.watchers.remove(serial) {
                self.ranges.remove(&watcher.range, *serial);
            }
        }
        debug_assert!(!self.streams.is_empty() || self.watchers.is_empty(), "a watcher has leaked");
        debug_assert!(!self.streams.is_empty() || self.borrowed_bytes == 0, "borrowed bytes have leaked");

        self.catch_up_streams.remove(stream);
        self.progress_requests.remove(&stream);
        self.drop_unused_window();
        self.share_outboxes();
    }

    /// Frees the events of the last catch-up step if no watcher can need them soon.
    fn drop_unused_window(&mut self) {
        if !self.has_lagging() {
            self.window = None;
            self.part = None;
        }
    }

    /// Divides `outboxes_bytes` among the streams if there are many.
    fn share_outboxes(&mut self) {
        let share = self.outboxes_bytes / self.streams.len().max(1);
        self.outbox_max.bytes = self.usual_max.bytes.min(share.max(OUTBOX_MIN_BYTES));
    }

    pub(super) fn remove(&mut self, serial: Serial) -> Option<Watcher> {
        let watcher = self.watchers.remove(&serial)?;
        self.ranges.remove(&watcher.range, serial);
        if let Some(stream) = self.streams.get_mut(&watcher.stream) {
            debug_assert_eq!(stream.watchers.get(&watcher.id), Some(&serial), "two watchers share an ID");
            stream.watchers.remove(&watcher.id);
            if let State::Lagging { next } = watcher.state {
                stream.lagging.remove(serial, next);
            }
            stream.future_starts.remove(&(watcher.start_revision, serial));
        }
        self.drop_unused_window();
        Some(watcher)
    }

    /// Distributes the events of one revision. Batches must come in order. A batch that was already distributed is
    /// ignored; a gap is handled like [`WatchHub::report_missed`]. `reader` is used to look up previous records.
    ///
    /// # Errors
    /// Returns an error if such a lookup fails for another reason than damage. The hub must then not be used. Damage only
    /// cancels the watcher.
    pub fn notify(&mut self, batch: &Arc<EventBatch>, reader: &KvReader) -> Result<(), Error> {
        if batch.revision <= self.revision {
            return Ok(());
        }
        if batch.revision > self.revision + 1 {
            self.report_missed(batch.revision);
            return Ok(());
        }
        if batch.deletes_memory_bytes(|_| true) > self.events_bytes_max() {
            return self.notify_of_watched(batch, reader);
        }

        self.revision = batch.revision;
        let mut hits = std::mem::take(&mut self.hits);
        assert!(hits.is_empty(), "hits of an earlier batch would select the wrong events");
        let mut pos = 0;
        batch.for_each_key(|key| {
            if hits.len() <= HITS_MAX {
                self.ranges.visit(key, |serial| hits.push((serial, pos)));
            }
            pos += 1;
        });

        if !hits.is_empty() {
            debug_assert_eq!(pos, batch.events().len(), "the keys and the events of a batch differ");
            let mut shared = SharedEvents::new(batch.events(), reader, self.free_list_bytes());
            self.distribute(&mut hits, batch.events(), &mut shared, reader)?;
            let long = shared.lists().filter(|list| list.memory_bytes() > LONG_LIST_BYTES);
            self.long_lists.extend(long.map(|list| (Arc::downgrade(list), list.memory_bytes())));
        }

        if hits.capacity() <= HITS_KEPT_MAX {
            hits.clear();
            self.hits = hits;
        }
        self.answer_progress_requests();
        Ok(())
    }

    /// Distributes a huge delete. Cancels the watchers that match too many of its keys, and creates only the events
    /// that the remaining watchers need. If those are still too many, each watcher reads its own events from the store.
    #[cold]
    fn notify_of_watched(&mut self, batch: &EventBatch, reader: &KvReader) -> Result<(), Error> {
        let bytes_max = self.events_bytes_max();
        let gets_deletes = |watcher: &Watcher| {
            !watcher.options.no_delete
                && matches!(watcher.state, State::Synced { from } if from <= batch.revision)
        };
        let too_wide = self.watchers.iter().filter(|(_, watcher)| {
            gets_deletes(watcher) && batch.deletes_memory_bytes(|key| watcher.range.contains(key)) > bytes_max
        });
        let mut too_wide = Vec::from_iter(too_wide.map(|(serial, _)| *serial));
        too_wide.sort_unstable();
        for serial in too_wide {
            self.cancel_unreadable(serial, Error::TooLong, &reader.shared)?;
        }

        let is_watched = |key: &[u8]| {
            let mut is_watched = false;
            self.ranges.visit(key, |serial| is_watched |= gets_deletes(&self.watchers[&serial]));
            is_watched
        };
        match batch.select_deletes(is_watched, bytes_max) {
            Some(watched) => return self.notify(&Arc::new(watched), reader),
            None => self.report_missed(batch.revision),
        }
        Ok(())
    }

    /// Returns a stream with a synced watcher of a key in the batch. Without one, [`WatchHub::notify`] reads no record.
    pub fn stream_for(&self, batch: &EventBatch) -> Option<StreamId> {
        let mut found = None;
        batch.for_each_key(|key| self.ranges.visit(key, |serial| found = Some(serial)));
        Some(self.watchers.get(&found?)?.stream)
    }

    /// Returns the limit on the previous records that synced watchers get for a revision. Watchers that need more start to
    /// lag, and reserve the memory first. A stream whose client does not read can therefore not collect long lists.
    fn free_list_bytes(&mut self) -> usize {
        self.long_lists.retain(|(list, _)| list.strong_count() > 0);
        let unread_bytes = self.long_lists.iter().map(|(_, bytes)| bytes).sum();
        self.outboxes_bytes.saturating_sub(unread_bytes).max(LONG_LIST_BYTES.min(self.outboxes_bytes))
    }

    fn distribute(
        &mut self,
        hits: &mut [(Serial, usize)],
        events: &[Event],
        shared: &mut SharedEvents<'_>,
        reader: &KvReader,
    ) -> Result<(), Error> {
        // Beyond the limit, `notify` has stopped collecting, so the hits lack events and watchers.
        if hits.len() > HITS_MAX {
            let mut search = KeySearch::default();
            for serial in Vec::from_iter(self.watchers.keys().copied()) {
                let positions = search.positions(events, &self.watchers[&serial].range);
                if !positions.is_empty() {
                    self.deliver(serial, positions, shared, reader)?;
                }
            }
            return Ok(());
        }

        // Sorting groups the hits by watcher. A client that resumes after a partial revision would lose the rest.
        hits.sort_unstable();
        // Most revisions have one event, and thus one hit for each watcher.
        if events.len() == 1 {
            for (serial, _) in hits.iter() {
                self.deliver(*serial, &[0], shared, reader)?;
            }
            return Ok(());
        }

        let mut positions = Vec::new();
        for hits in hits.chunk_by(|a, b| a.0 == b.0) {
            debug_assert!(
                self.watchers[&hits[0].0].range.contains(&events[hits[0].1].key),
                "a watcher would receive a key outside its range"
            );
            positions.clear();
            positions.extend(hits.iter().map(|hit| hit.1));
            self.deliver(hits[0].0, &positions, shared, reader)?;
        }
        Ok(())
    }

    /// Sends a synced watcher the matching events of a batch. `positions` are those of the events in its range.
    #[inline(always)]
    fn deliver(
        &mut self,
        serial: Serial,
        positions: &[usize],
        shared: &mut SharedEvents<'_>,
        reader: &KvReader,
    ) -> Result<(), Error> {
        let revision = self.revision;
        let Some(watcher) = self.watchers.get_mut(&serial) else { return Ok(()) };
        if !matches!(watcher.state, State::Synced { from } if from <= revision) {
            return Ok(());
        }
        let Some(stream) = self.streams.get_mut(&watcher.stream) else { return Ok(()) };
        debug_assert!(watcher.start_revision <= revision, "an event precedes the start revision");
        debug_assert!(watcher.known_revision < revision, "the client has already passed {revision}");

        let max = || {
            let may_borrow = self.borrowed_bytes < self.outboxes_bytes / 2;
            self.burst_max.filter(|_| may_borrow).unwrap_or(self.outbox_max)
        };
        let events = match shared.list(watcher, positions) {
            Ok(None) => return Ok(()),
            Ok(Some(events)) if stream.admits(revision, max) => events,
            Ok(Some(_)) | Err(Error::TooLong) => {
                // The watcher has received nothing of this revision, so catch-up begins with it and not after it.
                watcher.state = State::Lagging { next: revision };
                self.ranges.remove(&watcher.range, serial);
                stream.lagging.insert(serial, revision);
                // Catch-up cannot serve a full outbox. `poll` adds the stream when there is space again.
                if !stream.is_full(self.outbox_max) {
                    self.catch_up_streams.insert(watcher.stream);
                }
                return Ok(());
            }
            Err(error) => return self.cancel_unreadable(serial, error, &reader.shared),
        };

        watcher.is_idle = false;
        watcher.known_revision = revision;
        if stream.push_events(watcher.id, revision, events, watcher.options.fragment) {
            self.ready.push(watcher.stream);
        }
        if let Some(burst) = self.burst_max {
            stream.count_borrowed(self.outbox_max, burst, &mut self.borrowed_bytes);
        }
        Ok(())
    }

    /// Reports that batches up to `revision` will not come, because they were dropped from a full queue or a snapshot
    /// has replaced the store. Synced watchers start to lag and read the events from the store.
    pub fn report_missed(&mut self, revision: i64) {
        if revision <= self.revision {
            return;
        }
        let unseen = self.revision + 1;
        self.revision = revision;
        #[cfg(feature = "mutations")]
        if self.forgets_missed {
            return;
        }
        self.start_lagging(unseen);
        self.answer_progress_requests();
    }

    /// Makes the synced watchers read the events from revision `unseen` on from the store.
    fn start_lagging(&mut self, unseen: i64) {
        for (serial, watcher) in &mut self.watchers {
            if let State::Synced { from } = watcher.state
                && from <= self.revision
                && let Some(stream) = self.streams.get_mut(&watcher.stream)
            {
                // A watcher may have caught up beyond the hub, or start later. It must not get the events before `from`.
                let next = from.max(unseen);
                watcher.state = State::Lagging { next };
                self.ranges.remove(&watcher.range, *serial);
                stream.lagging.insert(*serial, next);
                self.catch_up_streams.insert(watcher.stream);
            }
        }
    }

    /// Handles a progress request of a client. It is answered once, with watch ID -1, when all revisions up to
    /// `current_revision` have been distributed. It is ignored if a watcher of the stream lags or starts at a future
    /// revision.
    pub fn progress(&mut self, stream: StreamId, current_revision: i64) {
        let Some(slot) = self.streams.get_mut(&stream) else { return };
        let has_future = slot.future_starts.last().is_some_and(|(start, _)| *start > current_revision);
        if slot.watchers.is_empty() || !slot.lagging.is_empty() || has_future {
            return;
        }
        let target = current_revision.max(slot.newest_header);
        slot.requested_progress = Some(slot.requested_progress.unwrap_or(0).max(target));
        self.answer_progress_request(stream);
    }

    /// Responds to the progress requests that have waited for the hub's revision.
    fn answer_progress_requests(&mut self) {
        for stream in std::mem::take(&mut self.progress_requests) {
            self.answer_progress_request(stream);
        }
    }

    /// Responds to the progress request of a stream, if there is one and all events up to its revision have been sent.
    /// If watchers lag or the outbox is full, this is called again after a catch-up step or [`WatchHub::poll`].
    pub(super) fn answer_progress_request(&mut self, stream: StreamId) {
        let revision = self.revision;
        let Some(slot) = self.streams.get_mut(&stream) else { return };
        let Some(target) = slot.requested_progress else { return };
        // A client resumes after the revision of the notification, and would skip any event that is still due.
        if target.max(slot.newest_header) > revision {
            self.progress_requests.insert(stream);
        } else if slot.lagging.is_empty() && !slot.is_full(self.outbox_max) {
            slot.requested_progress = None;
            slot.answered_revision = revision;
            self.push(stream, NO_WATCH_ID, revision, Kind::Progress);
        }
    }

    /// Handles the end of the stream's progress interval: sends a progress notification to each synced watcher that
    /// requested them and has received no event since the last interval.
    pub fn periodic_progress(&mut self, stream: StreamId) {
        let revision = self.revision;
        let Some(slot) = self.streams.get_mut(&stream) else { return };
        for (id, serial) in slot.watchers.clone() {
            let Some(watcher) = self.watchers.get_mut(&serial) else { continue };
            let is_due = watcher.options.progress_notify
                && watcher.is_idle
                && slot.admits_progress(watcher, revision, self.outbox_max);
            if is_due && slot.push(id, revision, Kind::Progress) {
                self.ready.push(stream);
            }
            watcher.is_idle = true;
        }
    }

    /// Takes responses from the outbox of a stream, oldest first, until their size reaches `max_bytes`. This may make
    /// space for lagging watchers: if [`WatchHub::has_lagging`] is true afterwards, call [`WatchHub::catch_up_step`].
    pub fn poll(&mut self, stream: StreamId, max_bytes: usize) -> Vec<WatchOutput> {
        let Some(slot) = self.streams.get_mut(&stream) else { return Vec::new() };
        let taken = slot.take(max_bytes);
        if let Some(burst) = self.burst_max {
            slot.count_borrowed(self.outbox_max, burst, &mut self.borrowed_bytes);
        }
        if !slot.is_full(self.outbox_max) {
            if !slot.lagging.is_empty() {
                self.catch_up_streams.insert(stream);
            }
            self.answer_progress_request(stream);
        }
        taken
    }

    /// Whether the outbox of a stream is full. Its watchers lag then, and no more requests should be accepted from its
    /// client.
    pub fn is_full(&self, stream: StreamId) -> bool {
        self.streams.get(&stream).is_some_and(|slot| slot.is_full(self.outbox_max))
    }

    /// Returns the number of responses in the outbox of a stream.
    pub fn outbox_len(&self, stream: StreamId) -> usize {
        self.streams.get(&stream).map_or(0, Stream::waiting)
    }

    /// Returns the streams that have received responses since the last call.
    pub fn take_ready(&mut self) -> Vec<StreamId> {
        let mut ready = std::mem::take(&mut self.ready);
        ready.retain(|id| self.streams.get_mut(id).is_some_and(Stream::clear_ready));
        ready
    }

    /// Whether there are lagging watchers that a catch-up step can serve.
    pub fn has_lagging(&self) -> bool {
        !self.catch_up_streams.is_empty()
    }

    /// Returns counters for metrics.
    pub fn stats(&self) -> HubStats {
        HubStats {
            streams: self.streams.len(),
            watchers: self.watchers.len(),
            lagging: self.streams.values().map(|stream| stream.lagging.len()).sum(),
            waiting: self.streams.values().map(Stream::waiting).sum(),
        }
    }

    /// Returns for each stream the highest start revision that was in the future when its watcher was created.
    pub fn future_starts(&self) -> Vec<i64> {
        self.streams.values().filter_map(|stream| Some(stream.future_starts.last()?.0)).collect()
    }

    pub(super) fn push(&mut self, stream: StreamId, id: WatchId, revision: i64, kind: Kind) {
        if let Some(slot) = self.streams.get_mut(&stream)
            && slot.push(id, revision, kind)
        {
            self.ready.push(stream);
        }
    }

    /// Returns the revision for the header of the stream's next response.
    fn header(&self, stream: StreamId) -> i64 {
        self.streams.get(&stream).map_or(0, |slot| slot.newest_header).max(self.revision)
    }
}
