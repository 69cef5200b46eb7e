//! The responses that wait for the client of a watch stream. Events are encoded once, and shared by all outboxes.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::WatchResponse;
use proto::mvccpb::Event;

use crate::grpc_proxy::budget::{Budget, Charge};

/// Size at which an outbox is full. The responses for one message of the member may exceed it.
pub const OUTBOX_BYTES: usize = 4 << 20;
/// Maximum size of the pieces for the transport. They are copies, so the transport keeps no events in memory.
const CHUNK_BYTES: usize = 32 << 10;
/// Field number of `WatchResponse.events`.
const EVENTS_TAG: u32 = 11;

/// The events of a response of the member, encoded as the field `WatchResponse.events`.
pub struct Events {
    encoded: Vec<u8>,
    /// The revision of each event, and its position in `encoded`.
    index: Vec<(i64, usize)>,
    _charge: Charge,
}

impl Events {
    pub fn encode(events: &[Event], budget: &Budget) -> Arc<Events> {
        let mut encoded =
            Vec::with_capacity(prost::encoding::message::encoded_len_repeated(EVENTS_TAG, events));
        let mut index = Vec::with_capacity(events.len());
        for event in events {
            index.push((event.kv.as_ref().map_or(0, |kv| kv.mod_revision), encoded.len()));
            prost::encoding::message::encode(EVENTS_TAG, event, &mut encoded);
        }
        let _charge = budget.charge(encoded.len() + size_of_val(&index[..]));
        Arc::new(Events { encoded, index, _charge })
    }

    pub fn last_revision(&self) -> i64 {
        self.index.last().map_or(0, |(revision, _)| *revision)
    }

    /// Returns the number and the revision of the first event at or after `revision`.
    pub fn first_from(&self, revision: i64) -> Option<(usize, i64)> {
        let first = self.index.partition_point(|(other, _)| *other < revision);
        Some((first, self.index.get(first)?.0))
    }

    /// Divides the events from number `first` on into parts of at most `limit_bytes`, but of at least one event.
    fn split(&self, first: usize, limit_bytes: usize) -> Vec<Range<usize>> {
        let position = |number: usize| self.index.get(number).map_or(self.encoded.len(), |(_, at)| *at);
        let mut parts = Vec::new();
        let mut start = position(first);
        if self.encoded.len() - start > limit_bytes {
            for number in first + 1..self.index.len() {
                if position(number + 1) - start > limit_bytes {
                    parts.push(start..position(number));
                    start = position(number);
                }
            }
        }
        parts.push(start..self.encoded.len());
        parts
    }
}

/// A response, or the part of it that has not been read.
struct Entry {
    /// The frame header and all fields but the events.
    head: Bytes,
    events: Option<(Arc<Events>, Range<usize>)>,
    /// What the entry adds to the size of the outbox.
    cost_bytes: usize,
    _charge: Charge,
}

pub struct Outbox {
    entries: VecDeque<Entry>,
    bytes: usize,
    budget: Budget,
    /// Woken by the next response.
    waker: Option<Waker>,
    /// Whether the outbox has had responses, but no read, since the last call of [`Outbox::check_stalled`].
    is_unread: bool,
}

impl Outbox {
    pub fn new(budget: Budget) -> Outbox {
        Outbox { entries: VecDeque::new(), bytes: 0, budget, waker: None, is_unread: false }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// An empty outbox is never full, so clients that read make progress whatever the others do.
    pub fn is_full(&self) -> bool {
        self.bytes >= OUTBOX_BYTES || (!self.is_empty() && self.budget.is_exhausted())
    }

    /// Adds a response without events.
    pub fn push(&mut self, response: &WatchResponse) {
        self.push_entry(response, None);
    }

    /// Adds the events from number `first` on, in fragments if they exceed `fragment_bytes`.
    pub fn push_events(
        &mut self,
        mut response: WatchResponse,
        events: &Arc<Events>,
        first: usize,
        fragment_bytes: usize,
    ) {
        for part in events.split(first, fragment_bytes) {
            response.fragment = part.end < events.encoded.len();
            self.push_entry(&response, Some((events.clone(), part)));
        }
    }

    fn push_entry(&mut self, response: &WatchResponse, events: Option<(Arc<Events>, Range<usize>)>) {
        let len = response.encoded_len();
        let mut head = Vec::with_capacity(grpc::message::FRAME_HEADER_BYTES + len);
        grpc::message::put_frame_header(&mut head, len + events.as_ref().map_or(0, |(_, part)| part.len()));
        response.encode_raw(&mut head);

        let own_bytes = size_of::<Entry>() + head.len();
        // Events count once, however many watchers of the stream receive them.
        let previous = self.entries.back().and_then(|entry| entry.events.as_ref());
        let events_bytes = match (&events, previous) {
            (Some((events, _)), Some((previous, _))) if Arc::ptr_eq(events, previous) => 0,
            (events, _) => events.as_ref().map_or(0, |(events, _)| events.encoded.len()),
        };

        let cost_bytes = own_bytes + events_bytes;
        let _charge = self.budget.charge(own_bytes);
        self.bytes += cost_bytes;
        self.entries.push_back(Entry { head: head.into(), events, cost_bytes, _charge });
        self.wake();
    }

    /// Takes the next bytes of the stream. If there are none, `waker` is woken when there are.
    pub fn read(&mut self, waker: &Waker) -> Option<Bytes> {
        self.is_unread = false;
        if self.is_empty() {
            self.entries.shrink_to(4);
            self.waker = Some(waker.clone());
            return None;
        }

        let mut chunk = Vec::with_capacity(self.bytes.min(CHUNK_BYTES));
        while chunk.len() < CHUNK_BYTES
            && let Some(entry) = self.entries.front_mut()
        {
            chunk.extend_from_slice(&entry.head.split_to(entry.head.len().min(CHUNK_BYTES - chunk.len())));
            if let Some((events, rest)) = &mut entry.events {
                let end = rest.end.min(rest.start + CHUNK_BYTES - chunk.len());
                chunk.extend_from_slice(&events.encoded[rest.start..end]);
                rest.start = end;
            }
            if entry.head.is_empty() && entry.events.as_ref().is_none_or(|(_, rest)| rest.is_empty()) {
                self.bytes -= entry.cost_bytes;
                self.entries.pop_front();
            }
        }
        Some(chunk.into())
    }

    /// Returns whether responses have waited without any read since the previous call.
    pub fn check_stalled(&mut self) -> bool {
        let is_waiting = !self.is_empty();
        std::mem::replace(&mut self.is_unread, is_waiting)
    }

    pub fn clear(&mut self) {
        self.entries = VecDeque::new();
        self.bytes = 0;
    }

    pub fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
