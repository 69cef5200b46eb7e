//! The events of some consecutive revisions, which are read once for many lagging watchers.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use super::EventList;
use super::huge_revision::Part;
use super::key_search::KeySearch;
use super::records::{self, Record};
use super::watcher::Watcher;
use crate::event::watched_bytes;
use crate::read_view::View;
use crate::sequence::Sequence;
use crate::{Error, Event, EventKind, Revision};

/// Maximum size of the records in a window, including previous ones, unless a single revision is larger.
const WINDOW_BYTES_MAX: usize = 512 << 10;

/// The events of some consecutive revisions.
#[derive(Debug)]
pub(super) struct Window {
    first: i64,
    pub last: i64,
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
    pub bytes: usize,
}

/// The result of [`Reading::revisions`].
pub(super) enum Read {
    Window(Window),
    /// The deletes of this revision exceed the limit.
    HugeRevision(i64),
}

/// A window that is being read.
pub(super) struct Reading<'a> {
    view: &'a View,
    events: Vec<Event>,
    damaged: Vec<(Event, Error)>,
    previous_lens: Option<Vec<usize>>,
    /// Size of the records so far, including previous ones.
    records_bytes: usize,
    deletes_bytes: usize,
    deletes_bytes_max: usize,
}

impl Reading<'_> {
    /// Begins a window whose deletes may take `deletes_bytes_max`. The size of a request bounds the puts of a revision.
    pub fn new(view: &View, prev_kv: bool, deletes_bytes_max: usize) -> Reading<'_> {
        Reading {
            view,
            events: Vec::new(),
            damaged: Vec::new(),
            previous_lens: prev_kv.then(Vec::new),
            records_bytes: 0,
            deletes_bytes: 0,
            deletes_bytes_max,
        }
    }

    /// Reads whole revisions from the start of `revisions`, until the window has about `records_max` records.
    pub fn revisions(mut self, revisions: Range<i64>, records_max: usize) -> Result<Read, Error> {
        let Range { start: first, end } = revisions;
        let mut sequence = Sequence::after(self.view.shared.compacted().max(first - 1));
        let mut current = first;

        let stop = records::visit(self.view, Revision::new(first, 0)..Revision::new(end, 0), |record| {
            sequence.add(record.revision)?;
            let is_full = self.events.len() >= records_max || self.records_bytes >= WINDOW_BYTES_MAX;
            if record.revision.main > current && is_full {
                return Ok(ControlFlow::Break(record.revision.main));
            }
            current = record.revision.main;
            self.add(record).map(ControlFlow::Continue)
        });

        match stop {
            Ok(Some(next)) => Ok(Read::Window(self.finish(first, next - 1))),
            Ok(None) => sequence.finish(end - 1).map(|()| Read::Window(self.finish(first, end - 1))),
            Err(Error::TooLong) => Ok(Read::HugeRevision(current)),
            Err(error) => Err(error),
        }
    }

    /// Reads a part of the huge `revision`.
    ///
    /// # Errors
    /// [`Error::TooLong`] if even that exceeds the limit.
    pub fn part(mut self, revision: i64, part: &Part) -> Result<Window, Error> {
        for range in &part.records {
            records::visit::<()>(self.view, range.clone(), |record| {
                self.add(record).map(ControlFlow::Continue)
            })?;
        }
        Ok(self.finish(revision, revision))
    }

    fn add(&mut self, record: Record) -> Result<(), Error> {
        let event = record.event()?;
        self.records_bytes += record.len();
        if let Some(error) = record.damage {
            self.view.shared.record_damage(&error);
            self.damaged.push((event, error));
            return Ok(());
        }

        if event.kind == EventKind::Delete {
            self.deletes_bytes += watched_bytes(1, event.key.len());
            if self.deletes_bytes > self.deletes_bytes_max {
                return Err(Error::TooLong);
            }
        }
        if let Some(lens) = &mut self.previous_lens {
            let previous_len = self.view.prev_len(&event);
            lens.push(previous_len);
            self.records_bytes += previous_len;
        }
        self.events.push(event);
        Ok(())
    }

    fn finish(self, first: i64, last: i64) -> Window {
        let Reading { mut events, damaged, previous_lens, .. } = self;
        // Outboxes do not count unused capacity.
        events.shrink_to_fit();

        let events = Arc::new(EventList::new(events));
        let bytes = events.memory_bytes() + previous_lens.iter().flatten().sum::<usize>();
        let search = KeySearch::default();
        Window { first, last, events, with_prev: None, damaged, search, previous_lens, bytes }
    }
}

impl Window {
    pub fn serves(&self, revision: i64, prev_kv: bool) -> bool {
        (self.first..=self.last).contains(&revision) && (self.previous_lens.is_some() || !prev_kv)
    }

    /// Fails if a watcher needs a damaged value from revision `next` on.
    pub fn check_intact_for(&self, watcher: &Watcher, next: i64) -> Result<(), Error> {
        for (event, error) in &self.damaged {
            if next <= event.mod_revision && watcher.range.contains(&event.key) && watcher.wants(event) {
                return Err(error.clone());
            }
        }
        Ok(())
    }

    /// Returns an upper bound for the memory of a watcher's response, and the part of it that previous records take.
    pub fn bytes_for(&mut self, watcher: &Watcher) -> (usize, usize) {
        let positions = self.search.positions(&self.events, &watcher.range);
        let wanted = || positions.iter().copied().filter(|pos| watcher.wants(&self.events[*pos]));
        let lens = self.previous_lens.as_ref().filter(|_| watcher.options.prev_kv);
        let previous_bytes = lens.map_or(0, |lens| wanted().map(|pos| lens[pos]).sum());
        let own_bytes: usize = wanted().map(|pos| size_of::<Event>() + self.events[pos].encoded_len()).sum();
        (own_bytes + previous_bytes, previous_bytes)
    }

    /// Returns the events from revision `next` on that match a watcher, or `None` if there are none. Adds the number of
    /// copied events to `copied`.
    pub fn changes_for(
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
