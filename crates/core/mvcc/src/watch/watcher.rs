//! A watcher: its options and its progress.

use bytes::Bytes;

use crate::index::KeyRange;
use crate::{Event, EventKind};

/// ID of a watch stream, chosen by the owner of the hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// ID of a watcher within its stream, as the client sees it.
pub type WatchId = i64;

/// A client's request to create a watcher.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchSpec {
    /// Requested ID; 0 for the next free one.
    pub id: WatchId,
    /// First key. Empty: the least possible key.
    pub key: Bytes,
    /// End of the range (exclusive). Empty: only `key`. One zero byte: all keys from `key` on.
    pub end: Bytes,
    /// First revision to receive; 0 for the next one written.
    pub start_revision: i64,
    /// Leave out puts.
    pub no_put: bool,
    /// Leave out deletes.
    pub no_delete: bool,
    /// Include the previous record of each key.
    pub prev_kv: bool,
    /// Allow large responses to be split.
    pub fragment: bool,
    /// Send progress notifications periodically while there are no events.
    pub progress_notify: bool,
    /// Cancel the watcher as compacted at once, because its client has seen revisions that no longer exist.
    pub is_of_lost_history: bool,
}

impl WatchSpec {
    pub(super) fn options(&self) -> WatchOptions {
        let WatchSpec { no_put, no_delete, prev_kv, fragment, progress_notify, .. } = *self;
        WatchOptions { no_put, no_delete, prev_kv, fragment, progress_notify }
    }

    /// Returns the watched keys, or `None` if the range is empty.
    pub(super) fn range(&self) -> Option<KeyRange> {
        let key = if self.key.is_empty() { Bytes::from_static(&[0]) } else { self.key.clone() };
        let range = KeyRange::new(key, self.end.clone());
        match &range {
            KeyRange::Between(key, end) if key >= end => None,
            _ => Some(range),
        }
    }
}

/// Number of a watcher within the hub.
pub(super) type Serial = u64;

/// State of a watcher. Kept small, because one event may match all watchers.
#[derive(Debug)]
pub(super) struct Watcher {
    pub stream: StreamId,
    pub id: WatchId,
    pub state: State,
    /// Whether no event was sent since the last progress interval.
    pub is_idle: bool,
    pub options: WatchOptions,
    pub start_revision: i64,
    /// The client knows that it has all events up to at least this revision.
    pub known_revision: i64,
    pub range: Box<KeyRange>,
}

/// Options of a watcher; see [`WatchSpec`].
#[derive(Clone, Copy, Debug)]
pub(super) struct WatchOptions {
    pub no_put: bool,
    pub no_delete: bool,
    pub prev_kv: bool,
    pub fragment: bool,
    pub progress_notify: bool,
}

/// Progress of a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Receives events as they are written, from a revision on.
    Synced {
        /// First revision to receive.
        from: i64,
    },
    /// Has to read events from the store.
    Lagging {
        /// First revision that is not in the outbox.
        next: i64,
    },
}

impl Watcher {
    /// Whether all events pass the filters.
    pub fn wants_all(&self) -> bool {
        !self.options.no_put && !self.options.no_delete
    }

    /// Whether `event` passes the filters.
    pub fn wants(&self, event: &Event) -> bool {
        self.wants_kind(event.kind)
    }

    /// Whether events of this kind pass the filters.
    pub fn wants_kind(&self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put => !self.options.no_put,
            EventKind::Delete => !self.options.no_delete,
        }
    }
}
