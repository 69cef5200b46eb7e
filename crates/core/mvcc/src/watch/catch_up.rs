//! Catch-up of lagging watchers. They read the events that they have missed from the store. Each step reads one window
//! of revisions for many watchers.
//!
//! The work of a step is limited, no matter how many watchers lag, and a stream whose outbox is full causes no work.
//! Steps alternate between two [`Order`]s (docs/decisions/0027).

use std::sync::Arc;

use backend::Bucket;
use bytes::Bytes;

use super::hub::WatchHub;
use super::key_search::KeySearch;
use super::stream::Stream;
use super::watcher::{Serial, State, Watcher};
use super::{EventList, Kind, StreamId};
use crate::event::watched_bytes;
use crate::read_view::View;
use crate::sequence::Sequence;
use crate::{Error, Event, EventKind, KvReader, Revision, record};

/// Maximum number of streams per step.
const STREAMS_MAX: usize = 512;
/// Maximum number of watchers per step. Each stream has an equal share.
const WATCHERS_MAX: usize = 2048;
/// A step ends after copying this number of events, unless a single watcher needs more.
const COPIES_MAX: usize = 100_000;
const COPIES_BYTES_MAX: usize = 16 << 20;
/// Maximum number of revisions per response.
const REVISIONS_MAX: i64 = 1000;
/// Maximum size of the records read in one step, including previous ones, unless a single revision is larger.
const WINDOW_BYTES_MAX: usize = 512 << 10;

/// Progress after a catch-up step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatchUp {
    /// No watcher lags, or all lagging watchers wait for space in their outbox.
    Idle,
    /// There is more to do.
    More,
}

/// The order in which a step serves watchers. The first watcher determines the window.
#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    /// Streams take turns, and so do the watchers of a stream. No watcher starves.
    RoundRobin,
    /// The watchers that need the oldest revisions come first. They catch up with the others and then
    /// share windows with them.
    OldestFirst,
}

/// State of one catch-up step.
struct Step {
    view: View,
    compacted: i64,
    /// Maximum number of records in the window.
    budget: usize,
    /// Maximum number of watchers per stream.
    watchers_per_stream: usize,
    /// Read when the first watcher needs it.
    window: Option<Window>,
    /// Number of events copied so far.
    copied: usize,
    /// Size of the responses that were built for single watchers so far.
    copied_bytes: usize,
    /// A longer response waits for memory.
    unreserved_bytes: usize,
}

impl Step {
    fn new(reader: &KvReader, budget: usize, streams: usize, unreserved_bytes: usize) -> Result<Step, Error> {
        Ok(Step {
            view: reader.view(0)?,
            compacted: reader.compact_revision(),
            budget,
            watchers_per_stream: WATCHERS_MAX / streams.max(1),
            window: None,
            copied: 0,
            copied_bytes: 0,
            unreserved_bytes,
        })
    }

    fn is_over(&self) -> bool {
        self.copied >= COPIES_MAX || self.copied_bytes >= COPIES_BYTES_MAX
    }
}

impl WatchHub {
    /// Reads a window of revisions for one lagging watcher, and serves up to 2047 others that need part of the same
    /// window. A window has about `budget` records and at most 1000 revisions, and never ends within a revision. The
    /// next step reuses the window if it begins with a watcher that needs part of it.
    ///
    /// # Errors
    /// As [`WatchHub::notify`].
    pub fn catch_up_step(&mut self, reader: &KvReader, budget: usize) -> Result<CatchUp, Error> {
        let streams = match self.catch_up_order {
            Order::RoundRobin => self.catch_up_streams.next(STREAMS_MAX),
            Order::OldestFirst => self.catch_up_streams.after(self.oldest_first_cursor, STREAMS_MAX),
        };
        let mut step = Step::new(reader, budget, streams.len(), self.unreserved_bytes)?;
        match self.catch_up_order {
            Order::RoundRobin => {
                self.serve_round_robin(&streams, &mut step)?;
                self.catch_up_order = Order::OldestFirst;
            }
            Order::OldestFirst => {
                self.serve_oldest_first(&streams, &mut step)?;
                self.catch_up_order = Order::RoundRobin;
            }
        }
        self.finish_step(&streams, step);
        Ok(if self.has_lagging() { CatchUp::More } else { CatchUp::Idle })
    }

    /// Makes lagging watchers wait for memory before a response of more than `bytes`.
    pub fn set_unreserved_bytes(&mut self, bytes: usize) {
        self.unreserved_bytes = bytes;
    }

    /// Returns the streams that have begun to wait for memory since the last call, and how much each needs.
    pub fn take_memory_requests(&mut self) -> Vec<(StreamId, usize)> {
        std::mem::take(&mut self.memory_requests)
    }

    /// Builds the response for which a stream has waited. The caller has reserved its memory.
    ///
    /// # Errors
    /// As [`WatchHub::notify`].
    pub fn serve_reserved(&mut self, id: StreamId, reader: &KvReader, budget: usize) -> Result<(), Error> {
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        let Some(serial) = stream.awaits_memory.take() else { return Ok(()) };
        let mut step = Step::new(reader, budget, 1, usize::MAX)?;
        self.serve(serial, &mut step)?;
        self.catch_up_streams.insert(id);
        self.finish_step(&[id], step);
        Ok(())
    }

    fn finish_step(&mut self, streams: &[StreamId], step: Step) {
        for &id in streams {
            if self.servable(id).is_none() {
                self.catch_up_streams.remove(id);
            }
            self.answer_progress_request(id);
        }
        // Watchers that wait for space in their outbox will need the window, too.
        let still_lags = |id| self.streams.get(id).is_some_and(|stream| !stream.lagging.is_empty());
        if !self.has_lagging() && !streams.iter().any(still_lags) {
            self.window = None;
        } else if step.window.is_some() {
            self.window = step.window;
        }
    }

    /// Returns the stream if it has lagging watchers and space in its outbox.
    fn servable(&self, id: StreamId) -> Option<&Stream> {
        let stream = self.streams.get(&id).filter(|stream| !stream.lagging.is_empty())?;
        (!stream.is_full(self.outbox_max) && stream.awaits_memory.is_none()).then_some(stream)
    }

    fn serve_oldest_first(&mut self, streams: &[StreamId], step: &mut Step) -> Result<(), Error> {
        self.oldest_first_cursor = streams.last().copied();
        let mut watchers = Vec::new();
        for &id in streams {
            let Some(stream) = self.servable(id).filter(|stream| !stream.waits_for_turn) else { continue };
            let oldest = stream.lagging.oldest_first().take(step.watchers_per_stream);
            watchers.extend(oldest.map(|(next, serial)| (next, id, serial)));
        }
        watchers.sort_unstable();
        for (_, id, serial) in watchers {
            if self.servable(id).is_none() || step.is_over() {
                continue;
            }
            if !self.serve(serial, step)? {
                // The remaining watchers also need later windows.
                break;
            }
        }
        Ok(())
    }

    fn serve_round_robin(&mut self, streams: &[StreamId], step: &mut Step) -> Result<(), Error> {
        // The next step in this order begins with the first stream that needs another window.
        let mut in_turn = true;
        for &id in streams {
            if step.is_over() {
                break;
            }
            in_turn &= self.serve_stream(id, step)?;
            if in_turn {
                self.catch_up_streams.set_last_served(id);
            }
        }
        Ok(())
    }

    /// Serves the lagging watchers of a stream in turn, until its outbox is full. Returns false if the first one needs
    /// another window.
    fn serve_stream(&mut self, id: StreamId, step: &mut Step) -> Result<bool, Error> {
        let Some(stream) = self.servable(id) else { return Ok(true) };
        let waits_for_turn = stream.waits_for_turn;
        let mut last_served = None;
        let mut in_turn = true;
        for serial in stream.lagging.next_in_turn(step.watchers_per_stream) {
            if self.servable(id).is_none() || step.is_over() {
                break;
            }
            in_turn &= self.serve(serial, step)?;
            if in_turn {
                last_served = Some(serial);
            } else if waits_for_turn && last_served.is_none() {
                break;
            }
        }
        if let (Some(stream), Some(serial)) = (self.streams.get_mut(&id), last_served) {
            stream.lagging.set_last_served(serial);
        }
        Ok(last_served.is_some())
    }

    /// Sends a lagging watcher its events in the window of the step. Returns false if it needs another window.
    fn serve(&mut self, serial: Serial, step: &mut Step) -> Result<bool, Error> {
        self.try_serve(serial, step)
            .or_else(|error| self.cancel_unreadable(serial, error, &step.view.shared).map(|()| true))
    }

    fn try_serve(&mut self, serial: Serial, step: &mut Step) -> Result<bool, Error> {
        let (bytes_max, events_bytes_max) = (self.response_bytes_max(), self.events_bytes_max());
        let Some(watcher) = self.watchers.get_mut(&serial) else { return Ok(true) };
        let State::Lagging { next } = watcher.state else { return Ok(true) };
        let current = step.view.revision();
        if next < step.compacted {
            self.cancel_compacted(serial, step.compacted);
            return Ok(true);
        }
        if next > current {
            self.advance(serial, next, current);
            return Ok(true);
        }
        if step.window.is_none() && has_missed_nothing(watcher, next, &step.view) {
            self.advance(serial, current + 1, current);
            return Ok(true);
        }
        let prev_kv = watcher.options.prev_kv;
        let read = |only| Window::read(&step.view, next, step.budget, prev_kv, only, events_bytes_max);
        let mut own_window = None;
        let window = match &mut step.window {
            Some(window) => window,
            none => match self
                .window
                .take()
                .filter(|kept| kept.serves(next, prev_kv))
                .map_or_else(|| read(None), Ok)
            {
                // A huge delete is read again for each watcher, and takes a step each time.
                Err(Error::TooLong) => {
                    step.copied = COPIES_MAX;
                    own_window.insert(read(Some(&*watcher))?)
                }
                window => none.insert(window?),
            },
        };
        if !window.serves(next, prev_kv) {
            return Ok(false);
        }
        window.check_intact_for(watcher, next)?;
        if window.bytes > step.unreserved_bytes.min(bytes_max) {
            let (bytes, previous_bytes) = window.bytes_for(watcher);
            if previous_bytes > bytes_max {
                return Err(Error::TooLong);
            }
            if bytes > step.unreserved_bytes
                && let Some(stream) = self.streams.get_mut(&watcher.stream)
            {
                stream.awaits_memory = Some(serial);
                self.memory_requests.push((watcher.stream, bytes));
                return Ok(true);
            }
        }

        let last = window.last;
        if let Some(events) = window.changes_for(watcher, next, &step.view, &mut step.copied)? {
            if Arc::strong_count(&events) == 1 {
                step.copied_bytes += events.encoded_len();
            }
            watcher.is_idle = false;
            let (id, stream, fragment) = (watcher.id, watcher.stream, watcher.options.fragment);
            // Some clients resume after the revision of the header. Only the last part has the current one, as in Go etcd.
            let is_last_part = last >= current || has_missed_nothing(watcher, last + 1, &step.view);
            self.push(
                stream,
                id,
                if is_last_part { current } else { last },
                Kind::Events { events, fragment },
            );
        }
        #[cfg(feature = "mutations")]
        let last = last + i64::from(self.skips_at_catch_up);
        self.advance(serial, last + 1, current);
        Ok(true)
    }

    fn cancel_compacted(&mut self, serial: Serial, compact_revision: i64) {
        if let Some(watcher) = self.remove(serial) {
            self.push(watcher.stream, watcher.id, 0, Kind::Compacted { compact_revision });
        }
    }

    /// Sets the next revision that a lagging watcher needs. The watcher becomes synced if it has read everything up to
    /// the store's current revision and to the hub's. The hub's revision alone is not sufficient: the header of the
    /// watcher's `created` response has the store's current revision, which may be newer.
    fn advance(&mut self, serial: Serial, next: i64, current: i64) {
        let Some(watcher) = self.watchers.get_mut(&serial) else { return };
        let Some(stream) = self.streams.get_mut(&watcher.stream) else { return };
        let State::Lagging { next: previous } = watcher.state else { return };
        stream.waits_for_turn = stream.is_full(self.outbox_max);
        if next > current.max(self.revision) {
            watcher.state = State::Synced { from: next };
            self.ranges.insert(&watcher.range, serial);
            stream.lagging.remove(serial, previous);
        } else {
            watcher.state = State::Lagging { next };
            stream.lagging.advance(serial, previous, next);
        }
    }
}

/// Returns whether the index shows that a watcher has no event from revision `next` on. Most watchers that reconnect are
/// quiet. If they read the history of all other keys, the busy ones would wait for them.
fn has_missed_nothing(watcher: &Watcher, next: i64, view: &View) -> bool {
    const BLOCKS_MAX: usize = 256;
    let index = view.shared.index.read();
    // A compaction removes deleted keys from the index.
    next > view.shared.compacted() && index.is_unchanged_since(&watcher.range, next, BLOCKS_MAX)
}

/// The events of some consecutive revisions.
#[derive(Debug)]
pub(super) struct Window {
    first: i64,
    last: i64,
    /// Shared with the watchers that receive all events.
    events: Arc<EventList>,
    /// The same events with previous records, once a watcher has needed them.
    with_prev: Option<Arc<EventList>>,
    /// The events that are left out because their values are damaged.
    damaged: Vec<(Event, Error)>,
    search: KeySearch,
    /// The length of the previous record of each event, if the window was cut with regard to them.
    previous_lens: Option<Vec<usize>>,
    /// Memory of the longest possible response.
    bytes: usize,
}

impl Window {
    /// Reads the events from revision `first` on, or `only` those of a watcher. Fails if the deletes take more than `bytes_max`.
    fn read(
        view: &View,
        first: i64,
        budget: usize,
        prev_kv: bool,
        only: Option<&Watcher>,
        bytes_max: usize,
    ) -> Result<Window, Error> {
        let (mut events, mut deletes_bytes) = (Vec::new(), 0);
        let mut previous_lens = prev_kv.then(Vec::new);
        let mut damaged = Vec::new();
        let last = read_window(view, first, budget, &mut damaged, |event| {
            if only.is_some_and(|watcher| !(watcher.range.contains(&event.key) && watcher.wants(&event))) {
                return Ok(0);
            }
            // The size of a request bounds the puts of a revision.
            deletes_bytes += usize::from(event.kind == EventKind::Delete) * watched_bytes(1, event.key.len());
            if deletes_bytes > bytes_max {
                return Err(Error::TooLong);
            }
            let previous_len = if prev_kv { view.prev_len(&event) } else { 0 };
            previous_lens.iter_mut().for_each(|lens| lens.push(previous_len));
            events.push(event);
            Ok(previous_len)
        })?;

        // Outboxes do not count unused capacity.
        events.shrink_to_fit();
        let events = Arc::new(EventList::new(events));
        let bytes = events.memory_bytes() + previous_lens.iter().flatten().sum::<usize>();
        Ok(Window {
            first,
            last,
            events,
            with_prev: None,
            damaged,
            search: KeySearch::default(),
            previous_lens,
            bytes,
        })
    }

    fn serves(&self, revision: i64, prev_kv: bool) -> bool {
        (self.first..=self.last).contains(&revision) && (self.previous_lens.is_some() || !prev_kv)
    }

    /// Fails if a watcher needs a damaged value from revision `next` on.
    fn check_intact_for(&self, watcher: &Watcher, next: i64) -> Result<(), Error> {
        for (event, error) in &self.damaged {
            if next <= event.mod_revision && watcher.range.contains(&event.key) && watcher.wants(event) {
                return Err(error.clone());
            }
        }
        Ok(())
    }

    /// Returns the memory of the response for a watcher at most, and the part of it that previous records take.
    fn bytes_for(&mut self, watcher: &Watcher) -> (usize, usize) {
        let positions = self.search.positions(&self.events, &watcher.range);
        let wanted = || positions.iter().copied().filter(|pos| watcher.wants(&self.events[*pos]));
        let lens = self.previous_lens.as_ref().filter(|_| watcher.options.prev_kv);
        let previous_bytes = lens.map_or(0, |lens| wanted().map(|pos| lens[pos]).sum());
        let own_bytes: usize = wanted().map(|pos| size_of::<Event>() + self.events[pos].encoded_len()).sum();
        (own_bytes + previous_bytes, previous_bytes)
    }

    /// Returns the events from revision `next` on that match a watcher, or `None` if there are none. Adds the number of
    /// copied events to `copied`.
    fn changes_for(
        &mut self,
        watcher: &Watcher,
        next: i64,
        view: &View,
        copied: &mut usize,
    ) -> Result<Option<Arc<EventList>>, Error> {
        let positions = self.search.positions(&self.events, &watcher.range);
        if positions.is_empty() {
            return Ok(None);
        }
        let prev_kv = watcher.options.prev_kv;
        if positions.len() == self.events.len() && next == self.first && watcher.wants_all() {
            return self.all(prev_kv, view, copied).map(Some);
        }
        *copied += positions.len();
        let is_wanted = |pos: &usize| {
            let event = &self.events[*pos];
            next <= event.mod_revision && watcher.wants(event)
        };
        let mut wanted: Vec<usize> = positions.iter().copied().filter(is_wanted).collect();
        wanted.sort_unstable();
        let events: Vec<Event> = wanted.into_iter().map(|pos| self.events[pos].clone()).collect();
        if events.is_empty() { Ok(None) } else { changes(events, prev_kv, view).map(Some) }
    }

    /// Returns all events, with previous records if `prev_kv` is set.
    fn all(&mut self, prev_kv: bool, view: &View, copied: &mut usize) -> Result<Arc<EventList>, Error> {
        if !prev_kv {
            return Ok(self.events.clone());
        }
        if let Some(all) = &self.with_prev {
            return Ok(all.clone());
        }
        *copied += self.events.len();
        Ok(self.with_prev.insert(changes(self.events.to_vec(), true, view)?).clone())
    }
}

fn changes(mut events: Vec<Event>, prev_kv: bool, view: &View) -> Result<Arc<EventList>, Error> {
    if prev_kv {
        events.iter_mut().try_for_each(|event| view.fill_prev(event))?;
    }
    Ok(Arc::new(EventList::new(events)))
}

/// Passes the events from revision `first` on to `each`, which returns how many bytes it adds to one. Reads whole
/// revisions only, and returns the last one covered. Events with damaged values go to `damaged` instead.
fn read_window(
    view: &View,
    first: i64,
    budget: usize,
    damaged: &mut Vec<(Event, Error)>,
    mut each: impl FnMut(Event) -> Result<usize, Error>,
) -> Result<i64, Error> {
    let current = view.revision();
    let bound = |revision: i64| Revision::new(revision, 0).to_bytes();
    let end = first.saturating_add(REVISIONS_MAX).min(current + 1);
    let (mut records, mut size, mut last) = (0, 0, None);
    let mut sequence = Sequence::after(view.shared.compacted().max(first - 1));
    let mut items = view.tx.range(Bucket::Key, &bound(first), Some(&bound(end)));
    let mut last_key: Option<Bytes> = None;
    while let Some(item) = items.next() {
        let (key, value, damage) = match item {
            Ok((key, value)) => (key, value, None),
            Err(error) => {
                let from = last_key.as_deref().map_or_else(|| bound(first).to_vec().into(), crate::key_after);
                let Some((key, value)) = first_unchecked(view, &from, &bound(end))? else {
                    return Err(error.into());
                };
                // A range ends at its first error.
                items = view.tx.range(Bucket::Key, &crate::key_after(&key), Some(&bound(end)));
                (key, value, Some(Error::from(error)))
            }
        };
        let stored = record::decode_key(&key)?;
        sequence.add(stored.revision)?;
        let main = stored.revision.main;
        if last.is_some_and(|last| last < main) && (records >= budget || size >= WINDOW_BYTES_MAX) {
            return Ok(main - 1);
        }
        records += 1;
        size += value.len();
        last = Some(main);
        last_key = Some(key);

        let event = event_of(stored, value)?;
        match damage {
            None => size += each(event)?,
            Some(error) => {
                view.shared.note(&error);
                damaged.push((event, error));
            }
        }
    }
    sequence.finish(end - 1).map(|()| end - 1)
}

/// Returns the first record of a range. The checksum of its node vouches for all of it but the client's value.
#[cold]
fn first_unchecked(view: &View, from: &[u8], to: &[u8]) -> Result<Option<(Bytes, Bytes)>, Error> {
    let mut first = None;
    view.tx.scan(Bucket::Key, from, Some(to), |scanned| {
        if first.is_none() {
            let (key, record) = scanned?;
            first = Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(record.unchecked_value())));
        }
        Ok::<(), Error>(())
    })?;
    Ok(first)
}

fn event_of(stored: crate::RecordKey, value: Bytes) -> Result<Event, Error> {
    let mod_revision = stored.revision.main;
    let fields = record::fields(&value, stored.revision)?;
    let key = value.slice_ref(fields.key);
    let (kind, create_revision, record) = if stored.tombstone {
        (EventKind::Delete, 0, record::encode_delete_event(key.clone(), mod_revision))
    } else {
        (EventKind::Put, fields.create_revision, value)
    };
    Ok(Event { kind, key, record, create_revision, mod_revision, prev_revision: 0, prev_kv: None })
}
