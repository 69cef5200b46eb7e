//! Processes input from the client.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{Connection, Event, INITIAL_WINDOW_SIZE, OpenBlock, TableSize, WINDOW_MAX};
use crate::Error;
use crate::frame::{self, PAYLOAD_MAX, PREFACE, Reason};
use crate::head::Decoded;
use crate::hpack::TABLE_DEFAULT_BYTES;
use crate::stream::{Stream, StreamId};

/// Maximum number of concurrent streams if [`Limits::streams_max`](super::Limits::streams_max) is not set.
const STREAMS_MAX: u32 = 100_000;
/// Limit of a counter that protects against rapid resets. Each request that the client cancels before a response
/// increments the counter, and each response decrements it. See also [`Connection::begin_interval`].
const CANCELED_MAX: u32 = 10_000;

impl Connection {
    /// Processes the complete frames in `input`, removes them, and appends the resulting events.
    ///
    /// # Errors
    /// Returns an error if the client has violated the protocol. A GOAWAY is then queued. The caller must send the
    /// remaining output and close the socket.
    pub fn receive(&mut self, input: &mut BytesMut, events: &mut Vec<Event>) -> Result<(), Error> {
        let result = self.frames(input, events);
        if let Err(error) = &result {
            self.end(error.reason, b"");
        }
        result
    }

    fn frames(&mut self, input: &mut BytesMut, events: &mut Vec<Event>) -> Result<(), Error> {
        if !self.preface_received {
            let len = input.len().min(PREFACE.len());
            if input[..len] != PREFACE[..len] {
                return Err(Error::protocol("invalid connection preface"));
            }
            if len < PREFACE.len() {
                return Ok(());
            }
            input.advance(len);
            self.preface_received = true;
        }

        while let Some(head) = frame::Head::parse(input).filter(|_| !self.has_ended) {
            if head.len > PAYLOAD_MAX {
                return Err(Error::new(Reason::FrameSize, "frame exceeds the maximum size"));
            }
            if input.len() < frame::HEAD_LEN + head.len {
                break;
            }

            if head.kind == frame::DATA && self.block.is_none() {
                input.advance(frame::HEAD_LEN);
                self.data_frame(head, input.split_to(head.len).freeze(), events)?;
            } else {
                self.frame(head, &input[frame::HEAD_LEN..][..head.len], events)?;
                input.advance(frame::HEAD_LEN + head.len);
            }
        }
        Ok(())
    }

    /// Processes a frame of any type except DATA.
    fn frame(&mut self, head: frame::Head, payload: &[u8], events: &mut Vec<Event>) -> Result<(), Error> {
        if let Some(block) = &self.block
            && (head.kind != frame::CONTINUATION || head.stream != block.stream)
        {
            return Err(Error::protocol("header block interrupted by another frame"));
        }
        match head.kind {
            frame::HEADERS => self.headers_frame(head, payload, events),
            frame::CONTINUATION => self.continuation(head, payload, events),
            frame::RST_STREAM => self.reset_frame(head, payload, events),
            frame::SETTINGS => self.settings(head, payload),
            frame::PUSH_PROMISE => Err(Error::protocol("PUSH_PROMISE frame from a client")),
            frame::PING => self.ping_frame(head, payload, events),
            frame::WINDOW_UPDATE => self.window_update(head, payload, events),
            frame::PRIORITY if payload.len() != frame::PRIORITY_LEN => {
                Err(Error::new(Reason::FrameSize, "invalid length of PRIORITY frame"))
            }
            frame::PRIORITY if head.stream == 0 || frame::dependency(head, payload) == Some(head.stream) => {
                Err(Error::protocol("PRIORITY frame with an invalid stream id"))
            }
            frame::GOAWAY if head.stream != 0 => Err(Error::protocol("GOAWAY frame with a stream id")),
            frame::GOAWAY if payload.len() < frame::GOAWAY_LEN_MIN => {
                Err(Error::new(Reason::FrameSize, "GOAWAY frame too short"))
            }
            // A client that sends GOAWAY closes the connection itself. Unknown frame types are ignored.
            _ => Ok(()),
        }
    }

    fn data_frame(
        &mut self,
        head: frame::Head,
        mut payload: Bytes,
        events: &mut Vec<Event>,
    ) -> Result<(), Error> {
        let id = head.stream;
        let padded_len = payload.len();
        self.receive_window -= padded_len as i64;
        if self.receive_window < 0 {
            return Err(Error::new(Reason::FlowControl, "connection window exceeded"));
        }
        self.return_connection_window(padded_len);

        let unpadded = frame::content_range(head, &payload)?;
        payload.truncate(unpadded.end);
        payload.advance(unpadded.start);
        let bytes = payload;
        let end = head.has(frame::END_STREAM);

        let Some(stream) = self.streams.get_mut(&id) else {
            if id == 0 || id > self.last_stream {
                return Err(Error::protocol("DATA frame on an idle stream"));
            }
            self.reset_closed(id);
            return Ok(());
        };

        stream.receive_window -= padded_len as i64;
        if stream.receive_window < 0 {
            return Err(Error::new(Reason::FlowControl, "stream window exceeded"));
        }
        if stream.remote_closed {
            return self.reset_invalid(id, Reason::StreamClosed, events);
        }
        if !stream.count_body(bytes.len(), end) {
            return self.reset_invalid(id, Reason::Protocol, events);
        }

        stream.remote_closed = end;
        if stream.local_closed {
            // The data is no longer needed, but the client may only read the response after it has sent the whole
            // request.
            if end {
                self.remove(id);
            } else {
                self.return_stream_window(id, padded_len);
            }
            return Ok(());
        }

        if end {
            if stream.unreleased > 0 {
                self.end_body(id);
            }
        } else {
            self.return_stream_window(id, padded_len - bytes.len());
            if !self.hold_body(id, bytes.len()) {
                self.refused += 1;
                return self.reset_invalid(id, Reason::EnhanceYourCalm, events);
            }
        }

        if end || !bytes.is_empty() {
            // Copy incomplete parts of a body. They may be kept until the rest arrives, and a slice would keep the
            // whole input buffer in memory.
            let bytes = if end { bytes } else { Bytes::copy_from_slice(&bytes) };
            events.push(Event::Data { stream: id, bytes, end });
        }
        Ok(())
    }

    fn headers_frame(
        &mut self,
        head: frame::Head,
        payload: &[u8],
        events: &mut Vec<Event>,
    ) -> Result<(), Error> {
        if head.stream.is_multiple_of(2) {
            return Err(Error::protocol("HEADERS frame with an even stream id"));
        }
        let end = head.has(frame::END_STREAM);
        let stream = head.stream;
        if let Some(dependency) = frame::dependency(head, payload)
            && dependency == stream
        {
            return Err(Error::protocol("stream depends on itself"));
        }

        let fragment = &payload[frame::content_range(head, payload)?];
        if head.has(frame::END_HEADERS) {
            return self.header_block(stream, end, fragment, events);
        }
        self.block = Some(OpenBlock { stream, end, bytes: BytesMut::from(fragment), frames: 1 });
        Ok(())
    }

    fn continuation(
        &mut self,
        head: frame::Head,
        payload: &[u8],
        events: &mut Vec<Event>,
    ) -> Result<(), Error> {
        let Some(mut block) = self.block.take() else {
            return Err(Error::protocol("CONTINUATION frame without a header block"));
        };
        block.frames += 1;
        block.bytes.put_slice(payload);

        // A compressed block is hardly longer than the list it encodes. Limit the number of frames too, because they
        // may be empty.
        let list_max = self.limits.header_list_bytes;
        if block.bytes.len() > list_max || block.frames > 16 + list_max / 1024 {
            return Err(Error::new(Reason::EnhanceYourCalm, "header block too long"));
        }

        if !head.has(frame::END_HEADERS) {
            self.block = Some(block);
            return Ok(());
        }
        self.header_block(block.stream, block.end, &block.bytes, events)
    }

    fn header_block(
        &mut self,
        id: StreamId,
        end: bool,
        block: &[u8],
        events: &mut Vec<Event>,
    ) -> Result<(), Error> {
        let decoded = self.head_decoder.decode(block)?;
        if let Some(stream) = self.streams.get_mut(&id) {
            if stream.remote_closed {
                return Err(Error::new(Reason::StreamClosed, "HEADERS frame after END_STREAM"));
            }
            if !end || !stream.count_body(0, true) {
                return self.reset_invalid(id, Reason::Protocol, events);
            }
            stream.remote_closed = true;
            if stream.local_closed {
                self.remove(id);
            } else {
                self.end_body(id);
                events.push(Event::Data { stream: id, bytes: Bytes::new(), end: true });
            }
            return Ok(());
        }

        if id <= self.last_stream {
            if self.recent_resets.contains(&id) {
                return Ok(());
            }
            return Err(Error::new(Reason::StreamClosed, "HEADERS frame on a closed stream"));
        }

        self.last_stream = id;
        let is_full = self.streams.len() >= self.limits.streams_max.unwrap_or(STREAMS_MAX) as usize;
        let reason = match decoded {
            _ if self.goaway_last_stream.is_some() || is_full => Reason::RefusedStream,
            Decoded::TooLong => Reason::FrameSize,
            Decoded::Head(head, _) if !head.is_request() || (end && head.content_length.unwrap_or(0) > 0) => {
                Reason::Protocol
            }
            Decoded::Head(_, bytes) if !self.budget.has_space(bytes) => Reason::EnhanceYourCalm,
            Decoded::Head(head, bytes) => {
                let mut stream = Stream::new(i64::from(self.limits.stream_window_bytes));
                stream.remote_closed = end;
                stream.content_left = head.content_length;
                stream.head_bytes = self.budget.hold_head(bytes);
                self.streams.insert(id, stream);
                events.push(Event::Request { stream: id, head, end });
                return Ok(());
            }
            Decoded::Malformed => Reason::Protocol,
        };

        let has_reached_limit = reason != Reason::Protocol && self.goaway_last_stream.is_none();
        if has_reached_limit {
            self.refused += 1;
        }
        self.put_reset(id, reason);
        Ok(())
    }

    fn reset_frame(
        &mut self,
        head: frame::Head,
        payload: &[u8],
        events: &mut Vec<Event>,
    ) -> Result<(), Error> {
        frame::parse_u32(payload)?;
        if head.stream == 0 || head.stream > self.last_stream {
            return Err(Error::protocol("RST_STREAM frame on an idle stream"));
        }
        if let Some(stream) = self.remove(head.stream)
            && !stream.local_closed
        {
            events.push(Event::Reset { stream: head.stream });
            self.count_canceled(head.stream, &stream);
        }
        Ok(())
    }

    /// Responds to a frame on a closed stream with a reset. If this side has reset the stream, the frame is ignored,
    /// because the client may have sent it before it received the reset.
    fn reset_closed(&mut self, id: StreamId) {
        if !self.recent_resets.contains(&id) {
            self.output.put(|out| frame::put_reset(out, id, Reason::StreamClosed));
        }
    }

    fn count_canceled(&mut self, id: StreamId, stream: &Stream) {
        if !stream.headers_sent && id > self.last_before_interval {
            self.canceled += 1;
        }
    }

    /// Returns whether the client has canceled too many requests in this interval. Nothing should be read until the
    /// next one. Closing the connection would end the other streams of a client that is merely impatient.
    pub fn is_canceling_rapidly(&self) -> bool {
        self.canceled > CANCELED_MAX
    }

    fn settings(&mut self, head: frame::Head, payload: &[u8]) -> Result<(), Error> {
        const HEADER_TABLE_SIZE: u16 = 1;
        const ENABLE_PUSH: u16 = 2;
        const MAX_FRAME_SIZE: u16 = 5;
        const FRAME_SIZES: std::ops::Range<i64> = PAYLOAD_MAX as i64..1 << 24;

        if head.stream != 0 {
            return Err(Error::protocol("SETTINGS frame with a stream id"));
        }
        let is_ack_with_payload = head.has(frame::ACK) && !payload.is_empty();
        if is_ack_with_payload || !payload.len().is_multiple_of(frame::SETTING_LEN) {
            return Err(Error::new(Reason::FrameSize, "invalid length of SETTINGS frame"));
        }
        if head.has(frame::ACK) {
            return Ok(());
        }

        let mut window = self.send_window_initial;
        for setting in payload.as_chunks::<{ frame::SETTING_LEN }>().0 {
            let mut setting = &setting[..];
            match (setting.get_u16(), i64::from(setting.get_u32())) {
                (HEADER_TABLE_SIZE, size) if size < TABLE_DEFAULT_BYTES as i64 => {
                    self.table_size = self.table_size.max(TableSize::UpdatePending);
                }
                (ENABLE_PUSH, 2..) => return Err(Error::protocol("invalid value of ENABLE_PUSH")),
                (INITIAL_WINDOW_SIZE, size) if size > WINDOW_MAX => {
                    return Err(Error::new(Reason::FlowControl, "invalid value of INITIAL_WINDOW_SIZE"));
                }
                (INITIAL_WINDOW_SIZE, size) => window = size,
                (MAX_FRAME_SIZE, size) if !FRAME_SIZES.contains(&size) => {
                    return Err(Error::protocol("invalid value of MAX_FRAME_SIZE"));
                }
                // The other settings have no effect, because this side uses no dynamic table, sends no pushes, and
                // never exceeds the default frame size.
                _ => {}
            }
        }

        // Streams store their windows relative to the initial window, so this frame takes constant time. A stream whose
        // window becomes too large is detected at its next WINDOW_UPDATE.
        self.send_window_initial = window;
        self.output.put(|out| frame::put_head(out, 0, frame::SETTINGS, frame::ACK, 0));
        self.resume_sending();
        Ok(())
    }

    fn ping_frame(
        &mut self,
        head: frame::Head,
        payload: &[u8],
        events: &mut Vec<Event>,
    ) -> Result<(), Error> {
        if head.stream != 0 {
            return Err(Error::protocol("PING frame with a stream id"));
        }
        if payload.len() != frame::PING_LEN {
            return Err(Error::new(Reason::FrameSize, "invalid length of PING frame"));
        }

        if head.has(frame::ACK) {
            self.pongs += 1;
            if payload == super::SHUTDOWN_PING {
                self.shut_down();
            }
            return Ok(());
        }
        if payload == super::BANDWIDTH_PING {
            events.push(Event::BandwidthPing);
            return Ok(());
        }
        self.put_ping(frame::ACK, payload);
        events.push(Event::Ping);
        Ok(())
    }

    fn window_update(
        &mut self,
        head: frame::Head,
        payload: &[u8],
        events: &mut Vec<Event>,
    ) -> Result<(), Error> {
        let increment = i64::from(frame::parse_u32(payload)? & frame::U31_MASK);
        let id = head.stream;
        if id == 0 {
            self.send_window += increment;
            if increment == 0 {
                return Err(Error::protocol("WINDOW_UPDATE increment is zero"));
            }
            if self.send_window > WINDOW_MAX {
                return Err(Error::new(Reason::FlowControl, "connection window too large"));
            }
            self.resume_sending();
            return Ok(());
        }

        let Some(stream) = self.streams.get_mut(&id) else {
            return if id > self.last_stream {
                Err(Error::protocol("WINDOW_UPDATE frame on an idle stream"))
            } else {
                Ok(())
            };
        };

        if std::mem::take(&mut stream.is_blocked) {
            self.blocked.remove(&(stream.send_credit, id));
        }
        stream.send_credit += increment;
        if increment == 0 {
            return self.reset_invalid(id, Reason::Protocol, events);
        }
        if self.send_window_initial + stream.send_credit > WINDOW_MAX {
            return self.reset_invalid(id, Reason::FlowControl, events);
        }

        if !stream.waiting.is_empty() {
            self.flush_waiting(id);
        }
        Ok(())
    }

    /// Resets a stream after a protocol violation by the client. The reset is reported and counted like a cancellation,
    /// but ends the connection at the limit.
    fn reset_invalid(&mut self, id: StreamId, reason: Reason, events: &mut Vec<Event>) -> Result<(), Error> {
        let Some(stream) = self.remove(id) else { return Ok(()) };
        self.put_reset(id, reason);
        if stream.local_closed {
            return Ok(());
        }
        events.push(Event::Reset { stream: id });
        self.count_canceled(id, &stream);
        if self.is_canceling_rapidly() {
            return Err(Error::new(Reason::EnhanceYourCalm, "too many canceled requests"));
        }
        Ok(())
    }
}
