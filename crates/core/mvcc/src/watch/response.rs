//! Responses of watch streams, before they are encoded.

use std::ops::{Deref, Range};
use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes, BytesMut};

use super::WatchId;
use crate::Event;

/// Tag of `WatchResponse.events`: field 11, length-delimited.
const EVENTS_TAG: u8 = 0x5a;
/// Records of at least this length are referenced instead of copied.
const COPY_BYTES_MAX: usize = 8 * 1024;
/// Buffer capacity reserved for the tags, lengths and type of an encoded event.
const EVENT_OVERHEAD_BYTES: usize = 24;
/// Spare buffer capacity reserved in place of a record that is referenced.
const REFERENCED_RECORD_BYTES: usize = 16;

/// Limit on the total size of the responses that share one [`WatchOutput`]. The last watcher that is added may exceed
/// it. Bounds the amount that [`WatchHub::poll`](super::WatchHub::poll) returns.
const SHARED_BYTES_MAX: usize = 16 * 1024;
/// Number of further watchers for which an output reserves space when it is first shared.
const OTHERS_RESERVED: usize = 15;

/// One response of a watch stream, or several that differ only in the watch ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchOutput {
    /// The watch ID; -1 for refused watchers and in responses to progress requests.
    pub watch_id: WatchId,
    /// Further watchers that receive the same events, each in a response of its own after the first.
    pub others: Vec<WatchId>,
    /// Revision of the response header.
    pub revision: i64,
    /// Contents.
    pub kind: Kind,
}

/// Contents of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The watcher was created.
    Created,
    /// The watcher was not created: `created` and `canceled` are both set in the response.
    Refused(Refusal),
    /// Events in order, never empty. Shared by all watchers that receive the same ones.
    Events {
        /// The events.
        events: Arc<EventList>,
        /// Whether the client accepts this response in fragments (see [`split`]).
        fragment: bool,
    },
    /// All events up to the header's revision have been sent.
    Progress,
    /// The watcher was canceled by the client.
    Canceled,
    /// The watcher was canceled by the server, for example because of a revoked permission.
    Revoked(CancelReason),
    /// The watcher was canceled because its next response does not fit into the memory. The client gets the message
    /// [`TOO_LONG`](super::TOO_LONG).
    TooLong,
    /// The watcher was canceled because the next revision it needs has been compacted.
    Compacted {
        /// The oldest revision a new watcher can start at.
        compact_revision: i64,
    },
}

/// Why the server has canceled or refused a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CancelReason {
    /// The text for the field `cancel_reason`.
    pub text: Box<str>,
    /// The status that `text` describes, if there is one. It is boxed, so that it does not enlarge every [`Kind`].
    pub status: Option<Box<RpcStatus>>,
}

/// A gRPC status. The hub only passes it on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RpcStatus {
    /// The number of the gRPC code.
    pub code: i32,
    /// The message, without the code.
    pub message: String,
}

impl From<&str> for CancelReason {
    fn from(text: &str) -> CancelReason {
        CancelReason { text: text.into(), status: None }
    }
}

/// The events of a response and their encoding. They are encoded on first use, once for all watchers that share them.
#[derive(Debug)]
pub struct EventList {
    events: Vec<Event>,
    encoded_len: usize,
    encoded: OnceLock<Vec<Bytes>>,
}

impl EventList {
    /// Creates a list of events.
    pub fn new(events: Vec<Event>) -> EventList {
        let encoded_len = events.iter().map(field_len).sum();
        EventList { events, encoded_len, encoded: OnceLock::new() }
    }

    /// Returns the length of [`EventList::encoded`] in bytes.
    pub fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// Returns the approximate memory use.
    pub(super) fn memory_bytes(&self) -> usize {
        self.encoded_len + self.len() * size_of::<Event>()
    }

    /// Cuts [`EventList::encoded`] into the fragments of [`split`], without copying it.
    pub fn fragments(&self, overhead_bytes: usize, limit_bytes: usize) -> Vec<Vec<Bytes>> {
        let mut rest = Vec::from_iter(self.encoded().iter().rev().cloned());
        let cut = |part: Range<usize>| {
            let mut left: usize = self.events[part].iter().map(field_len).sum();
            let mut chunks = Vec::new();
            while left > 0
                && let Some(mut chunk) = rest.pop()
            {
                if chunk.len() > left {
                    rest.push(chunk.split_off(left));
                }
                left -= chunk.len();
                chunks.push(chunk);
            }
            chunks
        };
        split(self, overhead_bytes, limit_bytes).into_iter().map(cut).collect()
    }

    /// Returns the encoded field `WatchResponse.events` in chunks, like [`encode`].
    pub fn encoded(&self) -> &[Bytes] {
        self.encoded.get_or_init(|| encode(&self.events))
    }
}

impl Deref for EventList {
    type Target = [Event];

    fn deref(&self) -> &[Event] {
        &self.events
    }
}

impl PartialEq for EventList {
    fn eq(&self, other: &EventList) -> bool {
        self.events == other.events
    }
}

impl Eq for EventList {}

/// Encodes events as field `WatchResponse.events`, in chunks: long records are referenced, not copied.
pub fn encode(events: &[Event]) -> Vec<Bytes> {
    let copied = |len: usize| if len < COPY_BYTES_MAX { len } else { REFERENCED_RECORD_BYTES };
    let capacity = |e: &Event| {
        EVENT_OVERHEAD_BYTES
            + copied(e.record.len())
            + e.prev_kv.as_ref().map_or(0, |prev| copied(prev.len()))
    };

    let mut out = BytesMut::with_capacity(events.iter().map(capacity).sum());
    let mut chunks = Vec::new();
    for event in events {
        out.put_u8(EVENTS_TAG);
        prost::encoding::encode_varint(event.encoded_len() as u64, &mut out);
        event.encode_into(&mut out, |out, record| {
            if record.len() < COPY_BYTES_MAX {
                return out.put_slice(record);
            }
            chunks.push(out.split().freeze());
            chunks.push(record.clone());
        });
    }
    if !out.is_empty() {
        chunks.push(out.freeze());
    }
    chunks
}

/// Returns the length of an event as a field of the response.
fn field_len(event: &Event) -> usize {
    let len = event.encoded_len();
    1 + prost::length_delimiter_len(len) + len
}

impl WatchOutput {
    /// Returns the number of responses.
    pub fn response_count(&self) -> usize {
        1 + self.others.len()
    }

    /// Returns the approximate memory use in an outbox, counted as if every response had its own copy of the events.
    pub(super) fn cost_bytes(&self) -> usize {
        self.response_count() * self.kind.cost_bytes()
    }

    /// Adds a watcher that receives the same events, if it can share this output. Returns whether it was added.
    #[inline]
    pub(super) fn try_add_watcher(
        &mut self,
        watch_id: WatchId,
        list: &Arc<EventList>,
        allows_fragments: bool,
    ) -> bool {
        let same = match &self.kind {
            Kind::Events { events, fragment } => Arc::ptr_eq(events, list) && *fragment == allows_fragments,
            _ => false,
        };
        let shares = same && self.cost_bytes() < SHARED_BYTES_MAX;
        if shares {
            if self.others.is_empty() {
                // If two watchers share an output, there are usually more.
                self.others.reserve(OTHERS_RESERVED);
            }
            self.others.push(watch_id);
        }
        shares
    }
}

impl Kind {
    /// Returns the approximate memory use of a response.
    pub(super) fn cost_bytes(&self) -> usize {
        let events = match self {
            Kind::Events { events, .. } => events.memory_bytes(),
            _ => 0,
        };
        size_of::<WatchOutput>() + events
    }
}

/// Why a watcher was not created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The end of the range is not greater than its key.
    EmptyRange,
    /// The stream already has a watcher with this ID.
    DuplicateId,
    /// The start revision is negative.
    NegativeStart,
    /// A reason given by the caller, such as a missing permission.
    Other(CancelReason),
}

impl Refusal {
    /// Returns the text for `cancel_reason` in the response.
    pub fn reason(&self) -> &str {
        match self {
            Refusal::EmptyRange => "mvcc: watcher range is empty",
            Refusal::DuplicateId => "mvcc: duplicate watch ID provided on the WatchStream",
            // etcd 3.7 refuses a negative start revision with this text, even if nothing has been compacted.
            Refusal::NegativeStart => "etcdserver: mvcc: required revision has been compacted",
            Refusal::Other(reason) => &reason.text,
        }
    }
}

/// Merges queued responses with events for one watcher, which saves its client much work. Short queues are not merged, so
/// that a client that keeps up gets each revision in its own response, as from etcd.
pub fn merge(mut outputs: Vec<WatchOutput>) -> Vec<WatchOutput> {
    const RESPONSES_MIN: usize = 6;
    const BYTES_MAX: usize = 256 << 10;
    if outputs.len() < RESPONSES_MIN {
        return outputs;
    }
    group_by_watcher(&mut outputs);

    let mut merged = Vec::new();
    let mut rest = outputs.into_iter();
    while let Some(first) = rest.as_slice().first() {
        let mut lists = Vec::new();
        let mut bytes = 0;
        for output in rest.as_slice() {
            let Kind::Events { events, .. } = &output.kind else { break };
            bytes += events.encoded_len();
            let has_same_watchers = output.watch_id == first.watch_id && output.others == first.others;
            if bytes > BYTES_MAX || !has_same_watchers {
                break;
            }
            lists.push(events);
        }
        let count = lists.len();
        if count < RESPONSES_MIN {
            merged.extend(rest.by_ref().take(count.max(1)));
            continue;
        }

        // The last of the merged responses, which has the newest header, carries all events.
        let all = EventList::new(lists.iter().flat_map(|list| list.iter().cloned()).collect());
        merged.extend(rest.nth(count - 1));
        if let Some(WatchOutput { kind: Kind::Events { events, .. }, .. }) = merged.last_mut() {
            *events = Arc::new(all);
        }
    }
    merged
}

/// Brings the events of each watcher together, where those of several watchers alternate in a long backlog. No event
/// passes a response that could concern its watcher.
fn group_by_watcher(outputs: &mut [WatchOutput]) {
    /// Go etcd keeps the order between the watchers of a stream until this many responses wait.
    const BACKLOG_MIN: usize = 128;

    let is_barrier =
        |output: &WatchOutput| !matches!(output.kind, Kind::Events { .. }) || !output.others.is_empty();
    for backlog in outputs.split_mut(is_barrier).filter(|backlog| backlog.len() > BACKLOG_MIN) {
        backlog.sort_by_key(|output| output.watch_id);
    }
}

/// Splits the events of a response into fragments, each as long as possible with an encoded size below `limit_bytes`,
/// but with at least one event. `overhead_bytes` is the encoded size of the response without events. Returns the range
/// of events in each fragment.
pub fn split(events: &[Event], overhead_bytes: usize, limit_bytes: usize) -> Vec<Range<usize>> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut size = overhead_bytes;
    for (pos, event) in events.iter().enumerate() {
        let field = field_len(event);
        if pos > start && size + field >= limit_bytes {
            parts.push(start..pos);
            start = pos;
            size = overhead_bytes;
        }
        size += field;
    }
    parts.push(start..events.len());
    parts
}
