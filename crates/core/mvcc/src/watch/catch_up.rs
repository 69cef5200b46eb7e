//! Catch-up of lagging watchers. They read the events that they have missed from the store. Each step reads one window
//! of revisions for many watchers.
//!
//! The work of a step is limited, no matter how many watchers lag, and a stream whose outbox is full causes no work.
//! Steps alternate between two [`Order`]s (docs/decisions/0027).

use std::sync::Arc;

use super::hub::WatchHub;
use super::huge_revision::HugeRevision;
use super::stream::Stream;
use super::watcher::{Serial, State, Watcher};
use super::window::{Read, Reading, Window};
use super::{Kind, StreamId};
use crate::read_view::View;
use crate::{Error, KvReader};

/// Maximum number of streams per step.
const STREAMS_MAX: usize = 512;
/// Maximum number of watchers per step. Each stream has an equal share.
const WATCHERS_MAX: usize = 2048;
/// A step ends after copying this number of events, unless a single watcher needs more.
const COPIES_MAX: usize = 100_000;
const COPIES_BYTES_MAX: usize = 16 << 20;
/// Maximum number of revisions per response.
const REVISIONS_MAX: i64 = 1000;
/// A revision whose deletes take more memory than this is huge, and gets no shared window. Otherwise watchers at other
/// revisions would replace that window again and again.
const WINDOW_DELETES_BYTES_MAX: usize = 4 << 20;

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
    /// A response that is longer than this waits until its memory is reserved.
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
        self.huge_revisions.retain(|revision, _| *revision >= step.compacted);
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
            self.part = None;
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
        match self.try_serve(serial, step) {
            Ok(is_served) => Ok(is_served),
            Err(error) => {
                self.cancel_unreadable(serial, error, &step.view.shared)?;
                Ok(true)
            }
        }
    }

    fn try_serve(&mut self, serial: Serial, step: &mut Step) -> Result<bool, Error> {
        let Some(watcher) = self.watchers.get(&serial) else { return Ok(true) };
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
        if step.window.is_none() {
            step.window = self.shared_window(next, prev_kv, step)?;
        }

        let is_huge = self.read_part(serial, next, step)?;

        let bytes_max = self.response_bytes_max();
        let Some(watcher) = self.watchers.get_mut(&serial) else { return Ok(true) };
        let window =
            if is_huge { self.part.as_mut().map(|(_, window)| window) } else { step.window.as_mut() };
        let Some(window) = window.filter(|window| window.serves(next, prev_kv)) else { return Ok(false) };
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
            let id = watcher.id;
            let stream = watcher.stream;
            let fragment = watcher.options.fragment;
            // Some clients resume after the revision of the header. Only the last part has the current one, as in Go etcd.
            let is_last_part = last >= current || has_missed_nothing(watcher, last + 1, &step.view);
            let revision = if is_last_part { current } else { last };
            self.push(stream, id, revision, Kind::Events { events, fragment });
        }
        #[cfg(feature = "mutations")]
        let last = last + i64::from(self.skips_at_catch_up);
        self.advance(serial, last + 1, current);
        Ok(true)
    }

    /// Returns the kept window if it has revision `next`, or else reads one that begins there. Returns `None` if that
    /// revision is huge. Each watcher then reads its own part of it.
    fn shared_window(&mut self, next: i64, prev_kv: bool, step: &Step) -> Result<Option<Window>, Error> {
        let mut end = next.saturating_add(REVISIONS_MAX).min(step.view.revision() + 1);
        loop {
            if let Some((&huge, _)) = self.huge_revisions.range(next..end).next() {
                end = huge;
            }
            if end == next {
                return Ok(None);
            }
            if let Some(kept) = self.window.take().filter(|kept| kept.serves(next, prev_kv)) {
                return Ok(Some(kept));
            }

            let reading = Reading::new(&step.view, prev_kv, WINDOW_DELETES_BYTES_MAX);
            match reading.revisions(next..end, step.budget)? {
                Read::Window(window) => return Ok(Some(window)),
                Read::HugeRevision(revision) => {
                    self.huge_revisions.insert(revision, HugeRevision::scan(&step.view, revision)?);
                }
            }
        }
    }

    /// If `revision` is huge, puts the events of a watcher in it into [`WatchHub::part`], and returns true.
    fn read_part(&mut self, serial: Serial, revision: i64, step: &mut Step) -> Result<bool, Error> {
        let Some((huge, watcher)) = self.huge_revisions.get(&revision).zip(self.watchers.get(&serial)) else {
            return Ok(false);
        };
        let part = huge.part_for(watcher, &step.view)?;
        let prev_kv = watcher.options.prev_kv;
        let is_kept = self
            .part
            .as_ref()
            .is_some_and(|(kept, window)| *kept == part && window.serves(revision, prev_kv));
        if is_kept {
            return Ok(true);
        }

        // Many watchers may match too many of the deletes, so this check does not read their events.
        let bytes_max = self.events_bytes_max();
        if part.deletes_bytes_min > bytes_max {
            return Err(Error::TooLong);
        }

        // A read counts even if it fails.
        step.copied +=
            part.records.iter().map(|range| (range.end.sub - range.start.sub) as usize).sum::<usize>();
        self.part = None;
        let window = Reading::new(&step.view, prev_kv, bytes_max).part(revision, &part)?;
        step.copied_bytes += window.bytes;
        self.part = Some((part, window));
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
