//! The changes of a write transaction, in the form that watchers receive.

use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes};
use smallvec::SmallVec;

use crate::deletes::Deletes;

/// The encoded field `Event.type` with the value DELETE. PUT is the default, and is not encoded.
const TYPE_DELETE: [u8; 2] = [0x08, 0x01];
/// Tag of `Event.kv`: field 2, length-delimited.
const KV_TAG: u8 = 0x12;
/// Tag of `Event.prev_kv`: field 3, length-delimited.
const PREV_KV_TAG: u8 = 0x1a;

/// Kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The key got a new version.
    Put,
    /// The key was deleted.
    Delete,
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Put or delete.
    pub kind: EventKind,
    /// The changed key.
    pub key: Bytes,
    /// The encoded `mvccpb.KeyValue` for `Event.kv`. For a put it is the stored record, for a delete it has only key
    /// and mod_revision.
    pub record: Bytes,
    /// Revision that created the key; 0 for a delete.
    pub create_revision: i64,
    /// Revision of this change.
    pub mod_revision: i64,
    /// Until `prev_kv` is read: the revision whose first change is the previous record. If this is 0, that record is
    /// looked up in the index.
    pub prev_revision: i64,
    /// The encoded `mvccpb.KeyValue` before the change; only set for watchers that request it.
    pub prev_kv: Option<Bytes>,
}

/// The events of a revision. Most revisions have one, which then takes no allocation.
pub(crate) type Events = SmallVec<Event, 1>;

/// All changes of one revision, in order. Never empty.
#[derive(Clone, Debug)]
pub struct EventBatch {
    /// Revision of the changes.
    pub revision: i64,
    events: Events,
    deletes: Vec<(usize, Arc<Deletes>)>,
    /// All events including `deletes`; created on first use.
    all: OnceLock<Vec<Event>>,
}

impl EventBatch {
    /// Creates a batch from `events` and lists of deletes, each with the position in `events` that it precedes.
    pub(crate) fn new(revision: i64, events: Events, deletes: Vec<(usize, Arc<Deletes>)>) -> EventBatch {
        EventBatch { revision, events, deletes, all: OnceLock::new() }
    }

    /// Creates a batch from the events of a revision.
    pub fn from_events(revision: i64, events: Vec<Event>) -> EventBatch {
        EventBatch::new(revision, events.into(), Vec::new())
    }

    /// Returns all changes. The events of a large delete are created on the first call.
    pub fn events(&self) -> &[Event] {
        if self.deletes.is_empty() { &self.events } else { self.all.get_or_init(|| self.collect_all()) }
    }

    /// Returns the number of changes.
    #[allow(clippy::len_without_is_empty)]
    pub fn len(&self) -> usize {
        self.events.len() + self.deletes.iter().map(|(_, deletes)| deletes.len()).sum::<usize>()
    }

    /// Returns the puts.
    pub fn puts(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(|event| event.kind == EventKind::Put)
    }

    /// Returns the size of the records that were put.
    pub fn put_bytes(&self) -> usize {
        self.puts().map(|event| event.record.len()).sum()
    }

    /// Estimates the memory that the large deletes of a contiguous range take when they are sent to a watcher.
    pub(crate) fn deletes_memory_bytes(&self, contains: impl Fn(&[u8]) -> bool) -> usize {
        let within = self.deletes.iter().filter(|(_, deletes)| deletes.ends().into_iter().all(&contains));
        within.map(|(_, deletes)| watched_bytes(deletes.len(), deletes.keys_bytes())).sum()
    }

    /// Returns a batch that has only the `wanted` keys of the large deletes, unless they take more than `bytes_max`.
    pub(crate) fn select_deletes(
        &self,
        wanted: impl Fn(&[u8]) -> bool,
        bytes_max: usize,
    ) -> Option<EventBatch> {
        let mut selected = Vec::new();
        let mut from = 0;
        let mut bytes = 0;
        for (pos, deletes) in &self.deletes {
            selected.extend_from_slice(&self.events[from..*pos]);
            from = *pos;
            for (nth, key) in deletes.keys().enumerate().filter(|(_, key)| wanted(key)) {
                bytes += watched_bytes(1, key.len());
                selected.push(deletes.event(nth));
            }
            if bytes > bytes_max {
                return None;
            }
        }
        selected.extend_from_slice(&self.events[from..]);
        Some(EventBatch::from_events(self.revision, selected))
    }

    /// Calls `each` with the key of each change.
    pub(crate) fn for_each_key(&self, mut each: impl FnMut(&[u8])) {
        self.walk(
            &mut each,
            |each, events| events.iter().for_each(|event| each(&event.key)),
            |each, deletes| deletes.keys().for_each(each),
        );
    }

    fn collect_all(&self) -> Vec<Event> {
        let mut all = Vec::with_capacity(self.len());
        let extend = |all: &mut Vec<Event>, events: &[Event]| all.extend_from_slice(events);
        self.walk(&mut all, extend, |all, deletes| all.extend(deletes.events()));
        all
    }

    /// Visits all changes in order: passes slices of events to `on_events` and large deletes to `on_deletes`.
    fn walk<T>(
        &self,
        to: &mut T,
        on_events: impl Fn(&mut T, &[Event]),
        on_deletes: impl Fn(&mut T, &Deletes),
    ) {
        let mut from = 0;
        for (pos, deletes) in &self.deletes {
            on_events(to, &self.events[from..*pos]);
            on_deletes(to, deletes);
            from = *pos;
        }
        on_events(to, &self.events[from..]);
    }
}

/// Estimates the memory of `count` events without values on their way to a watcher. Lists of them are copied twice.
pub(crate) fn watched_bytes(count: usize, keys_bytes: usize) -> usize {
    3 * count * size_of::<Event>() + 2 * keys_bytes
}

impl Event {
    /// Returns the length of this event as an encoded `mvccpb.Event`.
    pub fn encoded_len(&self) -> usize {
        let kind = if self.kind == EventKind::Delete { TYPE_DELETE.len() } else { 0 };
        let field = |bytes: &Bytes| 1 + prost::length_delimiter_len(bytes.len()) + bytes.len();
        kind + field(&self.record) + self.prev_kv.as_ref().map_or(0, field)
    }

    /// Appends this event as an encoded `mvccpb.Event`.
    pub fn encode(&self, out: &mut impl BufMut) {
        self.encode_into(out, |out, record| out.put_slice(record));
    }

    /// Like [`Event::encode`], but `put` appends the records to `out`.
    pub(crate) fn encode_into<B: BufMut>(&self, out: &mut B, mut put: impl FnMut(&mut B, &Bytes)) {
        if self.kind == EventKind::Delete {
            out.put_slice(&TYPE_DELETE);
        }
        let mut field = |tag: u8, bytes: &Bytes| {
            out.put_u8(tag);
            prost::encoding::encode_varint(bytes.len() as u64, out);
            put(out, bytes);
        };
        field(KV_TAG, &self.record);
        if let Some(prev) = &self.prev_kv {
            field(PREV_KV_TAG, prev);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use proto::mvccpb;

    #[test]
    fn event_encodes_like_the_protobuf_message() {
        let record = mvccpb::KeyValue { key: "k".into(), mod_revision: 300, ..Default::default() };
        let before = mvccpb::KeyValue { key: "k".into(), value: vec![7; 200].into(), ..Default::default() };
        for (kind, number) in [(EventKind::Put, 0), (EventKind::Delete, 1)] {
            for prev_kv in [None, Some(before.clone())] {
                let event = Event {
                    kind,
                    key: "k".into(),
                    record: record.encode_to_vec().into(),
                    create_revision: 0,
                    mod_revision: 300,
                    prev_revision: 0,
                    prev_kv: prev_kv.as_ref().map(|kv| kv.encode_to_vec().into()),
                };
                let mut out = Vec::new();
                event.encode(&mut out);
                let expected = mvccpb::Event { r#type: number, kv: Some(record.clone()), prev_kv };
                assert_eq!(out, expected.encode_to_vec());
                assert_eq!(event.encoded_len(), out.len());
            }
        }
    }
}
