//! Memory limits for the heads and incomplete bodies of open requests.
//!
//! Each stream can send its initial window. Longer bodies get additional windows from a budget that all streams of the
//! connection share. When the budget is exhausted, one stream still gets windows until its body is complete, and the
//! others wait in order. Therefore at least one body can always be completed.

use std::collections::VecDeque;

use super::{Connection, Limits};
use crate::frame;
use crate::stream::{Stream, StreamId};

/// Number of unreleased bytes from which a body counts as long: half a frame of default size.
const LONG_BODY_BYTES: u32 = 8 * 1024;
/// Size of each additional window.
const GRANT_BYTES: u32 = 1 << 20;

#[derive(Debug)]
pub(super) struct Budget {
    /// Size of heads and unreleased bodies.
    held: usize,
    held_max: usize,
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
            held: 0,
            held_max: limits.requests_bytes,
            granted: 0,
            granted_max: limits.body_windows_bytes,
            exempt: None,
            waiting: VecDeque::new(),
        }
    }

    pub fn has_space(&self, bytes: usize) -> bool {
        self.held + bytes <= self.held_max
    }

    /// Adds the size of a head. Returns the size to subtract when the stream ends.
    pub fn hold_head(&mut self, bytes: usize) -> u32 {
        self.held += bytes;
        bytes as u32
    }

    /// Releases the body of a stream, because it is complete or no longer needed. Returns whether windows became
    /// available for other streams.
    fn end_body(&mut self, id: StreamId, stream: &mut Stream) -> bool {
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

    /// Releases processed bytes of a request's body, so that the client can send more. Not necessary for complete or
    /// reset requests.
    pub fn release(&mut self, id: StreamId, len: usize) {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.remote_closed) else { return };
        let len = stream.unreleased.min(len as u32);
        stream.unreleased -= len;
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
        if stream.released >= self.limits.stream_window_bytes / 2 {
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
        if stream.is_blocked {
            self.blocked.remove(&(stream.send_credit, id));
        }
        if self.budget.end_body(id, &mut stream) {
            self.grant_waiting();
        }
        Some(stream)
    }

    /// Releases the body of a stream, because it is complete or no longer needed.
    pub(super) fn end_body(&mut self, id: StreamId) {
        let stream = self.streams.get_mut(&id);
        if stream.is_some_and(|stream| self.budget.end_body(id, stream)) {
            self.grant_waiting();
        }
    }

    /// Adds the size of a received part of a body. Returns false if it exceeds the memory limit.
    pub(super) fn hold_body(&mut self, id: StreamId, len: usize) -> bool {
        let Some(stream) = self.streams.get_mut(&id) else { return true };
        stream.unreleased += len as u32;
        self.budget.held += len;
        self.budget.held <= self.budget.held_max || self.budget.exempt == Some(id)
    }

    /// Extends the window of a stream whose message is longer than the window. Must be called when the reader has
    /// consumed all received data and cannot release any of it before more arrives.
    pub fn extend_window(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.remote_closed) else { return };
        let is_short_of_window = stream.receive_window < i64::from(self.limits.stream_window_bytes);
        if stream.unreleased < LONG_BODY_BYTES || !is_short_of_window || stream.waits_for_grant {
            return;
        }
        if self.budget.grant(id) {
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
