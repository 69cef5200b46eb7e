//! The event lists that watchers receive for one revision. Watchers that want the same events share a list.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::EventList;
use super::watcher::Watcher;
use crate::index::KeyRange;
use crate::{Error, Event, KvReader};

/// A shorter list is cheaper to build than to look up.
const SHARED_EVENTS_MIN: usize = 16;

/// The range of a watcher, whether it leaves out puts and deletes, and whether it wants previous records.
type Selection = (KeyRange, [bool; 3]);

/// The lists of one revision.
pub(super) struct SharedEvents<'a> {
    events: &'a [Event],
    reader: &'a KvReader,
    /// All events, without and with previous records.
    whole: [Option<Arc<EventList>>; 2],
    parts: BTreeMap<Selection, Option<Arc<EventList>>>,
    /// The part that [`SharedEvents::list`] has returned last.
    last_part: Option<Arc<EventList>>,
    /// The previous records that parts have needed, by the position of their event.
    previous: BTreeMap<usize, Option<Bytes>>,
    /// Limit on one list, and on all parts together.
    bytes_max: usize,
    parts_bytes: usize,
}

impl<'a> SharedEvents<'a> {
    pub fn new(events: &'a [Event], reader: &'a KvReader, bytes_max: usize) -> SharedEvents<'a> {
        SharedEvents {
            events,
            reader,
            whole: [None, None],
            parts: BTreeMap::new(),
            last_part: None,
            previous: BTreeMap::new(),
            bytes_max,
            parts_bytes: 0,
        }
    }

    /// Returns the events for a watcher, of which `positions` are in its range, or `None` if it wants none of them.
    ///
    /// # Errors
    /// [`Error::TooLong`] if the list would exceed the limit; a previous record is unreadable.
    #[inline]
    pub fn list(&mut self, watcher: &Watcher, positions: &[usize]) -> Result<Option<&Arc<EventList>>, Error> {
        let wants = |pos: &usize| watcher.wants(&self.events[*pos]);
        if positions.len() == self.events.len() && (watcher.wants_all() || positions.iter().all(wants)) {
            let prev_kv = watcher.options.prev_kv;
            if self.whole[usize::from(prev_kv)].is_none() {
                self.build_whole(prev_kv)?;
            }
            return Ok(self.whole[usize::from(prev_kv)].as_ref());
        }
        self.last_part = self.shared_part(watcher, positions)?;
        Ok(self.last_part.as_ref())
    }

    #[inline(never)]
    fn shared_part(
        &mut self,
        watcher: &Watcher,
        positions: &[usize],
    ) -> Result<Option<Arc<EventList>>, Error> {
        if positions.len() < SHARED_EVENTS_MIN {
            return self.part(watcher, positions);
        }

        let options = watcher.options;
        let selection = ((*watcher.range).clone(), [options.no_put, options.no_delete, options.prev_kv]);
        if let Some(list) = self.parts.get(&selection) {
            return Ok(list.clone());
        }
        if self.parts_bytes > self.bytes_max {
            return Err(Error::TooLong);
        }
        let list = self.part(watcher, positions)?;
        self.parts_bytes += list.as_ref().map_or(0, |list| list.memory_bytes());
        self.parts.insert(selection, list.clone());
        Ok(list)
    }

    /// Returns the lists that several watchers can share.
    pub fn lists(&self) -> impl Iterator<Item = &Arc<EventList>> {
        self.whole.iter().chain(self.parts.values()).flatten()
    }

    #[inline(never)]
    fn build_whole(&mut self, prev_kv: bool) -> Result<(), Error> {
        let mut events = self.events.to_vec();
        if prev_kv {
            let view = self.view_for(&events)?;
            events.iter_mut().try_for_each(|event| view.fill_prev(event))?;
        }
        self.whole[usize::from(prev_kv)] = Some(Arc::new(EventList::new(events)));
        Ok(())
    }

    fn part(&mut self, watcher: &Watcher, positions: &[usize]) -> Result<Option<Arc<EventList>>, Error> {
        let mut wanted =
            Vec::from_iter(positions.iter().copied().filter(|pos| watcher.wants(&self.events[*pos])));
        if wanted.is_empty() {
            return Ok(None);
        }
        wanted.sort_unstable();

        let mut events = Vec::from_iter(wanted.iter().map(|pos| self.events[*pos].clone()));
        if watcher.options.prev_kv {
            let view = self.view_for(&events)?;
            for (pos, event) in wanted.into_iter().zip(&mut events) {
                match self.previous.get(&pos) {
                    Some(record) => event.prev_kv.clone_from(record),
                    None => view.fill_prev(event)?,
                }
                self.previous.insert(pos, event.prev_kv.clone());
            }
        }
        Ok(Some(Arc::new(EventList::new(events))))
    }

    /// Returns a view for the previous records of `events`, unless they exceed the limit.
    fn view_for(&self, events: &[Event]) -> Result<crate::View, Error> {
        let view = self.reader.view(0)?;
        let bytes = || events.iter().map(|event| view.prev_len(event)).sum::<usize>();
        if events.len() >= SHARED_EVENTS_MIN && bytes() > self.bytes_max {
            return Err(Error::TooLong);
        }
        Ok(view)
    }
}
