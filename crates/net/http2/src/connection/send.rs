//! Sends responses to the client.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{Connection, TableSize};
use crate::frame::{self, PAYLOAD_MAX, Reason};
use crate::hpack;
use crate::output::{Output, SPLICE_BYTES};
use crate::stream::{Part, StreamId};

/// Number of recently reset streams on which late frames are ignored.
const RECENT_RESETS_MAX: usize = 256;

impl Connection {
    /// Sends the headers of a response. This function, `send_data` and `send_trailers` do nothing if the stream has
    /// ended.
    pub fn send_headers(&mut self, id: StreamId, block: &[u8]) {
        if let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.local_closed) {
            stream.headers_sent = true;
            self.canceled = self.canceled.saturating_sub(1);
            self.put_block(id, block, false);
        }
    }

    /// Sends part of a body as the windows permit. The caller should wait until the stream [has no queued
    /// data](Connection::is_drained) before it sends more.
    pub fn send_data(&mut self, id: StreamId, bytes: Bytes) {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.local_closed) else { return };
        let len = bytes.len();
        let window = (self.send_window_initial + stream.send_credit).min(self.send_window);

        // Fast path for short data.
        let fits_into_frame = (1..=PAYLOAD_MAX).contains(&len) && len as i64 <= window;
        if stream.is_flushed() && fits_into_frame && self.output.len() < self.output_max {
            stream.send_credit -= len as i64;
            self.send_window -= len as i64;
            put_data(&mut self.output, id, &[], bytes);
        } else {
            self.send_joined(id, Bytes::new(), bytes);
        }
    }

    /// Like [`Connection::send_data`] for data that the caller continues at once. A remainder that does not fill a frame
    /// waits for the next data. As a frame of its own, it would fragment the window permanently if the client refills the
    /// window after each frame.
    pub fn send_part(&mut self, id: StreamId, bytes: Bytes) {
        self.enqueue(id, Part::Data { head: Bytes::new(), bytes, has_more: true });
    }

    /// Like [`Connection::send_data`] for `head` followed by `bytes`, without a copy of `bytes`.
    pub fn send_joined(&mut self, id: StreamId, head: Bytes, bytes: Bytes) {
        self.enqueue(id, Part::Data { head, bytes, has_more: false });
    }

    /// Like [`Connection::send_data`], but begins a frame at each piece. `piece_len` gets what follows the last piece,
    /// and returns the length of the next one, or 0 if there is none. Returns what follows the last piece.
    pub fn send_pieces(
        &mut self,
        id: StreamId,
        mut bytes: Bytes,
        mut piece_len: impl FnMut(&[u8]) -> usize,
    ) -> Bytes {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.local_closed) else {
            return Bytes::new();
        };
        let window = (self.send_window_initial + stream.send_credit).min(self.send_window);
        let is_ready = stream.is_flushed() && self.output.len() < self.output_max;

        // Fast path for the events of many watchers: short pieces are copied, without a reference count for each.
        let mut copied = 0;
        let mut len = piece_len(&bytes);
        let is_short = |len: usize| (1..SPLICE_BYTES).contains(&len);
        if is_ready && is_short(len) && bytes.len() as i64 <= window.min(self.output_max as i64) {
            // An eighth is enough for the heads of all but the shortest pieces.
            self.output.put_sized(bytes.len() + bytes.len() / 8, |out| {
                while is_short(len) {
                    frame::put_head(out, len, frame::DATA, 0, id);
                    out.extend_from_slice(&bytes[copied..copied + len]);
                    copied += len;
                    len = piece_len(&bytes[copied..]);
                }
            });
            stream.send_credit -= copied as i64;
            self.send_window -= copied as i64;
            self.output.data_bytes += copied as u64;
            self.output.has_response_frames = true;
        }

        bytes.advance(copied);
        while len > 0 {
            self.send_data(id, bytes.split_to(len));
            len = piece_len(&bytes);
        }
        bytes
    }

    /// Sends the trailers, which complete the response. Without preceding headers they are the whole response.
    pub fn send_trailers(&mut self, id: StreamId, block: Bytes) {
        match self.streams.get(&id) {
            Some(stream) if stream.local_closed => {}
            Some(stream) if stream.is_flushed() => self.finish(id, &block),
            Some(_) => self.enqueue(id, Part::Trailers(block)),
            None => {}
        }
    }

    fn enqueue(&mut self, id: StreamId, mut part: Part) {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.local_closed) else { return };
        let was_drained = stream.waiting.is_empty();

        let tail = std::mem::take(&mut stream.tail);
        match &mut part {
            _ if tail.is_empty() => {}
            Part::Data { head, .. } if head.is_empty() => *head = tail.into(),
            _ => {
                let bytes = tail.into();
                stream.waiting.push_back(Part::Data { head: Bytes::new(), bytes, has_more: false });
            }
        }

        stream.waiting.push_back(part);
        if was_drained {
            self.flush(id);
        }
    }

    /// Returns whether the stream has no queued data.
    pub fn is_drained(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_none_or(|stream| stream.waiting.is_empty())
    }

    /// Returns whether [`Connection::take_drained`] would return any stream.
    pub fn has_drained(&self) -> bool {
        !self.drained.is_empty()
    }

    /// Returns the streams whose queued data has been written since the last call.
    pub fn take_drained(&mut self) -> Vec<StreamId> {
        std::mem::take(&mut self.drained)
    }

    /// Writes queued data of a stream as far as the windows permit.
    fn flush(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        loop {
            let is_last = stream.waiting.len() == 1;
            let Some(part) = stream.waiting.front_mut() else { return };
            match part {
                Part::Data { head, bytes, has_more } => {
                    let own_window = self.send_window_initial + stream.send_credit;
                    let window = own_window.min(self.send_window);
                    let left = head.len() + bytes.len();
                    if left == 0 || (*has_more && is_last && left < PAYLOAD_MAX) {
                        // A reference would keep the whole part alive.
                        stream.tail = [&head[..], &bytes[..]].concat().into();
                        stream.waiting.pop_front();
                        continue;
                    }

                    if window <= 0 || self.output.len() >= self.output_max {
                        if own_window <= 0 {
                            if !stream.is_blocked {
                                stream.is_blocked = true;
                                self.blocked.insert((stream.send_credit, id));
                            }
                        } else if !stream.is_queued {
                            stream.is_queued = true;
                            self.enqueue_stream(id);
                        }
                        return;
                    }

                    let len = left.min(PAYLOAD_MAX).min(usize::try_from(window).unwrap_or(0));
                    stream.send_credit -= len as i64;
                    self.send_window -= len as i64;
                    let head = head.split_to(len.min(head.len()));
                    put_data(&mut self.output, id, &head, bytes.split_to(len - head.len()));
                }
                Part::Trailers(block) => {
                    let block = std::mem::take(block);
                    return self.finish(id, &block);
                }
            }
        }
    }

    /// Completes a response with its trailers.
    fn finish(&mut self, id: StreamId, block: &[u8]) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let headers_sent = stream.headers_sent;
        stream.local_closed = true;
        stream.waiting.clear();
        if stream.remote_closed {
            self.remove(id);
        } else {
            // Release the unread part of the request: the client may only read the response after it has sent the whole
            // request.
            let unread = stream.unreleased as usize;
            self.end_body(id);
            self.return_stream_window(id, unread);
        }

        if !headers_sent {
            self.canceled = self.canceled.saturating_sub(1);
        }
        if headers_sent && block.is_empty() {
            self.output.put(|out| frame::put_head(out, 0, frame::DATA, frame::END_STREAM, id));
        } else {
            self.put_block(id, block, true);
        }
    }

    /// Appends a stream to the send queue.
    fn enqueue_stream(&mut self, id: StreamId) {
        // Remove streams that have ended, or they could accumulate.
        if self.send_queue.len() > 16 + 2 * self.streams.len() {
            self.send_queue.retain(|id| self.streams.contains_key(id));
        }
        self.send_queue.push_back(id);
    }

    /// Continues to send data of streams that wait for a window or the output buffer.
    pub(super) fn resume_sending(&mut self) {
        // The loop terminates, because a stream is queued again only if the connection's window or the output buffer is
        // exhausted.
        while self.send_window > 0 && !self.is_output_full() {
            let Some(id) = self.send_queue.pop_front().or_else(|| self.take_unblocked()) else { return };
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            stream.is_queued = false;
            // The stream may have exhausted its own window since it was queued.
            if std::mem::take(&mut stream.is_blocked) {
                self.blocked.remove(&(stream.send_credit, id));
            }
            self.flush_waiting(id);
        }
    }

    /// Returns a stream that waited for its own window and can continue after a change of the initial window.
    fn take_unblocked(&mut self) -> Option<StreamId> {
        let (credit, id) = *self.blocked.last()?;
        if self.send_window_initial + credit <= 0 {
            return None;
        }
        self.blocked.pop_last();
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.is_blocked = false;
        }
        Some(id)
    }

    pub(super) fn flush_waiting(&mut self, id: StreamId) {
        self.flush(id);
        if self.is_drained(id) {
            self.drained.push(id);
        }
    }

    /// Resets a stream. Returns false if it had ended before.
    pub fn reset(&mut self, id: StreamId, reason: Reason) -> bool {
        let existed = self.remove(id).is_some();
        if existed {
            self.put_reset(id, reason);
        }
        existed
    }

    /// Sends a reset and remembers it, because frames from the client may still be in flight.
    pub(super) fn put_reset(&mut self, id: StreamId, reason: Reason) {
        if self.recent_resets.len() == RECENT_RESETS_MAX {
            self.recent_resets.pop_front();
        }
        self.recent_resets.push_back(id);
        self.output.put(|out| frame::put_reset(out, id, reason));
    }

    /// Sends a header block, preceded by a table size update if one is pending.
    fn put_block(&mut self, id: StreamId, block: &[u8], end: bool) {
        self.output.has_response_frames = true;
        let table_size = &mut self.table_size;
        self.output.put(|out| {
            if *table_size == TableSize::UpdatePending {
                *table_size = TableSize::UpdateSent;
                let mut whole = Vec::with_capacity(1 + block.len());
                hpack::put_table_size(&mut whole, 0);
                whole.extend_from_slice(block);
                put_block(out, id, &whole, end);
            } else {
                put_block(out, id, block, end);
            }
        });
    }
}

/// Writes part of a body that fits into one frame.
fn put_data(output: &mut Output, id: StreamId, head: &[u8], bytes: Bytes) {
    let len = head.len() + bytes.len();
    output.has_response_frames = true;
    output.data_bytes += len as u64;
    output.put(|out| {
        frame::put_head(out, len, frame::DATA, 0, id);
        out.put_slice(head);
    });
    output.push(bytes);
}

/// Writes a header block in as many frames as necessary.
fn put_block(out: &mut BytesMut, id: StreamId, block: &[u8], end: bool) {
    let mut parts = block.chunks(PAYLOAD_MAX).peekable();
    let first = parts.next().unwrap_or_default();
    let end_headers = |is_last: bool| if is_last { frame::END_HEADERS } else { 0 };
    let end_stream = if end { frame::END_STREAM } else { 0 };
    frame::put_head(out, first.len(), frame::HEADERS, end_stream | end_headers(parts.peek().is_none()), id);
    out.put_slice(first);

    while let Some(part) = parts.next() {
        frame::put_head(out, part.len(), frame::CONTINUATION, end_headers(parts.peek().is_none()), id);
        out.put_slice(part);
    }
}
