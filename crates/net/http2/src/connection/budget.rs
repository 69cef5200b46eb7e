//! Memory limits for the heads and incomplete bodies of open requests.
//!
//! Each stream can send its initial window. Longer bodies get additional windows from a budget that all streams of the
//! connection share. When the budget is exhausted, one stream still gets windows until its body is complete, and the
//! others wait in order. Therefore at least one body can always be completed.
//!
//! Thousands of initial windows add up, too. While they do, the client is told to use narrow ones. This side keeps
//! accepting the wide ones, so that it need not know when the client has seen that setting.

use std::collections::VecDeque;

use bytes::BufMut as _;

use super::{Connection, INITIAL_WINDOW_SIZE, Limits};
use crate::frame;
use crate::stream::{Stream, StreamId};

/// Number of unreleased bytes from which a body counts as long: half a frame of default size.
const LONG_BODY_BYTES: u32 = 8 * 1024;
/// Size of each additional window.
const GRANT_BYTES: u32 = 1 << 20;
/// Initial window of a stream while incomplete bodies take more than twice [`Limits::body_windows_bytes`].
const NARROW_WINDOW_BYTES: u32 = 1024;
/// Replaces [`Limits::body_windows_bytes`] in that rule while all connections together hold too much memory.
const SHORTAGE_BODIES_BYTES: usize = 128 << 10;

#[derive(Debug, Default)]
pub(super) struct Budget {
    /// Size of heads and unreleased bodies.
    held: usize,
    held_max: usize,
    /// The part of `held` that heads take.
    heads: usize,
    is_narrow: bool,
    is_short_of_memory: bool,
    /// Total size of additional windows.
    granted: usize,
    granted_max: usize,
    /// The stream that gets additional windows although the budget is exhausted.
    exempt: Option<StreamId>,
    /// Streams that wait for an additional window. Some may have ended.
    waiting: VecDeque<StreamId>,
}

impl Budget {
    pub fn new(limits: &Limits) -> Budget {
        Budget {
            held_max: limits.requests_bytes,
            granted_max: limits.body_windows_bytes,
            ..Budget::default()
        }
    }

    pub fn has_space(&self, bytes: usize) -> bool {
        self.held + bytes <= self.held_max
    }

    /// Adds the size of a head. Returns the size to subtract when the stream ends.
    pub fn hold_head(&mut self, bytes: usize) -> u32 {
        self.held += bytes;
        self.heads += bytes;
        bytes as u32
    }

    /// Releases the body of a stream, because it is complete or no longer needed. Returns whether windows became
    /// available for other streams.
    fn end_body(&mut self, id: StreamId, stream: &mut Stream) -> bool {
        stream.needs_data = false;
        stream.waits_for_grant = false;
        self.held -= std::mem::take(&mut stream.unreleased) as usize;

        let granted = std::mem::take(&mut stream.granted);
        if granted == 0 {
            return false;
        }
        self.granted -= granted as usize;
        if self.exempt == Some(id) {
            self.exempt = None;
        }
        true
    }

    /// Reserves an additional window for a stream. Returns false if the budget is exhausted.
    fn grant(&mut self, id: StreamId) -> bool {
        if self.granted + GRANT_BYTES as usize > self.granted_max {
            if self.exempt.is_some_and(|exempt| exempt != id) {
                return false;
            }
            self.exempt = Some(id);
        }
        self.granted += GRANT_BYTES as usize;
        true
    }
}

impl Connection {
    /// Returns the total size of the heads and unreleased bodies of open requests.
    pub fn held_bytes(&self) -> usize {
        self.budget.held + self.block.as_ref().map_or(0, |block| block.bytes.len())
    }

    /// Sets whether all connections together hold too much memory.
    pub fn set_short_of_memory(&mut self, is_short: bool) {
        self.budget.is_short_of_memory = is_short;
    }

    /// Releases processed bytes of a request's body, so that the client can send more. Not necessary for complete or
    /// reset requests.
    pub fn release(&mut self, id: StreamId, len: usize) {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.remote_closed) else { return };
        let len = stream.unreleased.min(len as u32);
        stream.unreleased -= len;
        stream.has_released = true;
        self.budget.held -= len as usize;

        let withheld = stream.surplus.min(len);
        stream.surplus -= withheld;
        if stream.unreleased == 0 {
            self.end_body(id);
        }
        self.return_stream_window(id, (len - withheld) as usize);
    }

    pub(super) fn return_stream_window(&mut self, id: StreamId, len: usize) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.released += len as u32;
        if self.budget.is_narrow && stream.has_released && !stream.is_widened {
            // A narrow window would limit the rate of keep-alives.
            stream.is_widened = true;
            stream.released += self.limits.stream_window_bytes - NARROW_WINDOW_BYTES;
        }

        let released_min = if self.budget.is_narrow { 1 } else { self.limits.stream_window_bytes / 2 };
        if stream.released >= released_min {
            let released = std::mem::take(&mut stream.released);
            stream.receive_window += i64::from(released);
            self.output.put(|out| frame::put_window_update(out, id, released));
        }
    }

    pub(super) fn return_connection_window(&mut self, len: usize) {
        self.released += len as u32;
        if self.released >= self.limits.connection_window_bytes / 2 {
            let released = std::mem::take(&mut self.released);
            self.receive_window += i64::from(released);
            self.output.put(|out| frame::put_window_update(out, 0, released));
        }
    }

    /// Removes a stream and releases its memory and windows.
    pub(super) fn remove(&mut self, id: StreamId) -> Option<Stream> {
        let mut stream = self.streams.remove(&id)?;
        self.budget.held -= stream.head_bytes as usize;
        self.budget.heads -= stream.head_bytes as usize;
        if stream.is_blocked {
            self.blocked.remove(&(stream.send_credit, id));
        }
        if self.budget.end_body(id, &mut stream) {
            self.grant_waiting();
        }
        self.adjust_initial_windows();
        Some(stream)
    }

    /// Narrows or widens the initial windows, if the size of the incomplete bodies calls for it.
    #[inline]
    fn adjust_initial_windows(&mut self) {
        let Budget { held, heads, granted_max, is_narrow, .. } = self.budget;
        let usual_max = if self.budget.is_short_of_memory {
            SHORTAGE_BODIES_BYTES
        } else {
            granted_max.max(SHORTAGE_BODIES_BYTES)
        };
        let bodies_max = if is_narrow { usual_max } else { 2 * usual_max };
        let should_be_narrow = held - heads > bodies_max;
        if should_be_narrow != is_narrow && self.limits.stream_window_bytes > NARROW_WINDOW_BYTES {
            self.set_narrow(!is_narrow);
        }
    }

    #[cold]
    fn set_narrow(&mut self, is_narrow: bool) {
        self.budget.is_narrow = is_narrow;
        let window = if is_narrow { NARROW_WINDOW_BYTES } else { self.limits.stream_window_bytes };
        self.output.put(|out| {
            frame::put_head(out, frame::SETTING_LEN, frame::SETTINGS, 0, 0);
            out.put_u16(INITIAL_WINDOW_SIZE);
            out.put_u32(window);
        });

        // The setting also applies to open streams, which may now have no window left.
        let open = self.streams.iter().filter(|(_, stream)| is_narrow && !stream.remote_closed);
        for (id, needs_data) in Vec::from_iter(open.map(|(id, stream)| (*id, stream.needs_data))) {
            self.return_stream_window(id, 0);
            if needs_data {
                self.extend_window(id);
            }
        }
    }

    /// Releases the body of a stream, because it is complete or no longer needed.
    pub(super) fn end_body(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let has_freed_windows = self.budget.end_body(id, stream);
        if has_freed_windows {
            self.grant_waiting();
        }
    }

    /// Adds the size of a received part of a body. Returns false if it exceeds the memory limit.
    pub(super) fn hold_body(&mut self, id: StreamId, len: usize) -> bool {
        let Some(stream) = self.streams.get_mut(&id) else { return true };
        stream.unreleased += len as u32;
        self.budget.held += len;
        stream.needs_data &= len == 0;
        self.adjust_initial_windows();
        self.budget.held <= self.budget.held_max || self.budget.exempt == Some(id)
    }

    /// Extends the window of a stream whose message is longer than the window. Must be called when the reader has
    /// consumed all received data and cannot release any of it before more arrives.
    pub fn extend_window(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.remote_closed) else { return };
        let is_short_of_window = stream.receive_window < i64::from(self.limits.stream_window_bytes);
        stream.needs_data = true;
        let long_bytes = if self.budget.is_narrow { 1 } else { LONG_BODY_BYTES };
        let is_long = stream.unreleased >= long_bytes;

        if !is_long || !is_short_of_window || stream.waits_for_grant {
            return;
        }

        if stream.unreleased < LONG_BODY_BYTES && stream.surplus == 0 {
            // Only the narrow window holds this body up. It must not wait for one of the few large windows.
            stream.surplus = LONG_BODY_BYTES;
            stream.receive_window += i64::from(LONG_BODY_BYTES);
            self.output.put(|out| frame::put_window_update(out, id, LONG_BODY_BYTES));
        } else if self.budget.grant(id) {
            self.put_grant(id);
        } else {
            stream.waits_for_grant = true;
            self.budget.waiting.push_back(id);
        }
    }

    /// Gives additional windows to waiting streams while the budget allows it.
    fn grant_waiting(&mut self) {
        while let Some(&id) = self.budget.waiting.front() {
            let stream = self.streams.get_mut(&id).filter(|stream| stream.waits_for_grant);
            if let Some(stream) = stream {
                if !self.budget.grant(id) {
                    return;
                }
                stream.waits_for_grant = false;
                self.put_grant(id);
            }
            self.budget.waiting.pop_front();
        }
    }

    fn put_grant(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.granted += GRANT_BYTES;
        stream.surplus += GRANT_BYTES;
        stream.receive_window += i64::from(GRANT_BYTES);
        self.output.put(|out| frame::put_window_update(out, id, GRANT_BYTES));
    }
}
