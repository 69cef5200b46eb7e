//! State of a stream.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

use bytes::Bytes;

/// Stream id.
pub type StreamId = u32;

/// Queued output of a stream.
#[derive(Debug)]
pub(crate) enum Part {
    /// Two buffers that are framed as one. The first is usually empty.
    Data {
        head: Bytes,
        bytes: Bytes,
        /// Whether a remainder that does not fill a frame waits for the next part.
        has_more: bool,
    },
    /// A header block that ends the stream.
    Trailers(Bytes),
}

#[derive(Debug, Default)]
pub(crate) struct Stream {
    /// The client has ended its side.
    pub remote_closed: bool,
    /// This side has ended. Further data from the client is discarded.
    pub local_closed: bool,
    /// The head of the response was sent.
    pub headers_sent: bool,
    /// Send window, relative to the connection's initial window. A change of the initial window therefore applies to
    /// all streams at once.
    pub send_credit: i64,
    /// Receive window.
    pub receive_window: i64,
    /// Released bytes that were not yet returned to the client's window.
    pub released: u32,
    /// Size of the request's head in the connection's budget.
    pub head_bytes: u32,
    /// Bytes of the body that were passed on and not released.
    pub unreleased: u32,
    /// Total size of the additional windows for the current body, as counted in the connection's budget.
    pub granted: u32,
    /// Remaining part of the additional windows. This many released bytes are not returned to the client's window.
    pub surplus: u32,
    /// The stream waits for an additional window.
    pub waits_for_grant: bool,
    /// Whether the reader has consumed all data, and needs more before it can release any.
    pub needs_data: bool,
    /// Whether the body is a stream of messages, of which the reader has released one.
    pub has_released: bool,
    /// Whether the stream has got a window that makes up for a narrow initial one.
    pub is_widened: bool,
    /// Remaining bytes of the body if the request has a content length.
    pub content_left: Option<u64>,
    pub waiting: VecDeque<Part>,
    /// The end of the last part, which begins the next frame. It is empty while parts are `waiting`. Most streams
    /// never have one, and an empty box costs less to move and to drop than empty `Bytes`.
    pub tail: Box<[u8]>,
    /// The stream is in the connection's send queue.
    pub is_queued: bool,
    /// The stream waits for its own window.
    pub is_blocked: bool,
}

impl Stream {
    pub fn new(receive_window: i64) -> Stream {
        Stream { receive_window, ..Stream::default() }
    }

    /// Returns whether all data has been written.
    pub fn is_flushed(&self) -> bool {
        self.waiting.is_empty() && self.tail.is_empty()
    }

    /// Counts a received part of the body; `end` marks the last one. Returns false if the body does not match its
    /// content length.
    pub fn count_body(&mut self, len: usize, end: bool) -> bool {
        let Some(left) = self.content_left else { return true };
        let left = left.checked_sub(len as u64);
        self.content_left = left;
        left.is_some_and(|left| !end || left == 0)
    }
}

/// Hasher for stream ids. The client assigns them in ascending order, so one multiplication distributes them well. A
/// client that provokes collisions only slows down itself.
#[derive(Default)]
pub struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u32(u32::from(*byte));
        }
    }

    fn write_u32(&mut self, id: u32) {
        self.0 = (self.0 ^ u64::from(id)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 ^= self.0 >> 32;
    }
}

/// Map of the streams of a connection.
pub type StreamMap<T> = HashMap<StreamId, T, BuildHasherDefault<IdHasher>>;
