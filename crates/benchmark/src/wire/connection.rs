//! One HTTP/2 connection for gRPC calls over a non-blocking socket.
use std::collections::VecDeque;
use std::net::TcpStream;
use std::sync::Arc;

use super::frame::{self, Frame, flag, kind, setting};
use http2::hpack::{Decoder, TABLE_DEFAULT_BYTES};

use super::socket::Socket;
use super::stream::{Event, Stream};
use super::target::Target;
use super::{Transport, hpack};
use crate::encryption::Protocol;

/// Receive window of streams and connections, like the maximum of grpc-go.
const WINDOW: u32 = 16 << 20;
/// Initial window size of RFC 9113.
const WINDOW_INITIAL: u32 = 65_535;
const INPUT_BYTES: usize = 64 << 10;
/// Payload of the ping with which grpc-go estimates the bandwidth (`bdp_estimator.go`).
const BANDWIDTH_PING: &[u8] = &[2, 4, 16, 16, 9, 14, 7, 7];

/// How a client manages its receive windows.
#[derive(Clone, Copy, PartialEq)]
pub enum FlowControl {
    /// Large windows, and no pings.
    Wide,
    /// Like grpc-go under a light load: the windows keep their initial size, and data causes a window update and a
    /// ping, unless a ping is outstanding.
    GrpcGo,
}

impl FlowControl {
    fn is_update_due(self, received_bytes: u32) -> bool {
        match self {
            FlowControl::Wide => received_bytes > WINDOW / 2,
            FlowControl::GrpcGo => received_bytes >= WINDOW_INITIAL / 4,
        }
    }
}

pub struct Connection {
    socket: Socket,
    authority: String,
    token: Option<Arc<str>>,
    keep_bodies: bool,
    input: Box<[u8]>,
    filled: usize,
    output: Vec<u8>,
    written: usize,
    encoder: hpack::Encoder,
    decoder: Decoder,
    streams: Vec<Stream>,
    next_id: u32,
    /// Send window of the connection, and initial send window of streams.
    window: i64,
    stream_window: i64,
    /// Bytes received since the last WINDOW_UPDATE.
    received: u32,
    flow_control: FlowControl,
    is_ping_outstanding: bool,
    /// DATA frames that exceed the send window: stream, payload, whether the frame ends the stream.
    blocked: VecDeque<(u32, Vec<u8>, bool)>,
}

impl Connection {
    pub fn open(target: &Target, keep_bodies: bool) -> std::io::Result<Connection> {
        let socket = Socket::connect(target, Protocol::Http2)?;
        socket.stream().set_nonblocking(true)?;
        let mut output = frame::PREFACE.to_vec();
        match target.flow_control {
            FlowControl::Wide => {
                let settings = [(setting::ENABLE_PUSH, 0), (setting::INITIAL_WINDOW_SIZE, WINDOW)];
                frame::push_settings(&mut output, &settings);
                push_window_update(&mut output, 0, WINDOW - WINDOW_INITIAL);
            }
            FlowControl::GrpcGo => frame::push_settings(&mut output, &[]),
        }

        Ok(Connection {
            socket,
            authority: target.address.clone(),
            token: target.token.clone(),
            keep_bodies,
            input: vec![0; INPUT_BYTES].into(),
            filled: 0,
            output,
            written: 0,
            encoder: hpack::Encoder::default(),
            decoder: Decoder::new(TABLE_DEFAULT_BYTES),
            streams: Vec::new(),
            next_id: 1,
            window: i64::from(WINDOW_INITIAL),
            stream_window: i64::from(WINDOW_INITIAL),
            received: 0,
            flow_control: target.flow_control,
            is_ping_outstanding: false,
            blocked: VecDeque::new(),
        })
    }

    fn fits_window(&self, id: u32, length: usize) -> bool {
        // Frames for a stream that has ended are dropped.
        let stream = self.streams.iter().find(|stream| stream.id == id).map_or(i64::MAX, |s| s.window);
        self.window.min(stream) >= length as i64
    }

    fn push_data(&mut self, id: u32, parts: &[&[u8]], last: bool) {
        let Some(stream) = self.streams.iter_mut().find(|stream| stream.id == id) else { return };
        let flags = if last { flag::END_STREAM } else { 0 };
        frame::push(&mut self.output, kind::DATA, flags, id, parts);
        let taken = parts.iter().map(|part| part.len() as i64).sum::<i64>();
        stream.window -= taken;
        self.window -= taken;
    }

    fn send_blocked(&mut self) {
        while let Some((id, part, last)) = self.blocked.pop_front() {
            if !self.fits_window(id, part.len()) {
                return self.blocked.push_front((id, part, last));
            }
            self.push_data(id, &[&part], last);
        }
    }

    fn receive_once(&mut self, events: &mut Vec<Event>) -> Result<(), String> {
        self.filled += self.socket.read_available(&mut self.input[self.filled..])?;
        let input = std::mem::take(&mut self.input);
        let mut taken = 0;
        while let Some((frame, length)) = Frame::parse(&input[taken..self.filled])? {
            self.handle(&frame, events)?;
            taken += length;
        }
        self.input = input;
        self.input.copy_within(taken..self.filled, 0);
        self.filled -= taken;
        Ok(())
    }

    fn handle(&mut self, frame: &Frame<'_>, events: &mut Vec<Event>) -> Result<(), String> {
        match frame.kind {
            kind::DATA => self.handle_data(frame, events)?,
            kind::HEADERS => self.handle_headers(frame)?,
            kind::RST_STREAM => {
                let error = Err(format!("the stream was reset, code {}", frame.number()?));
                self.end(frame.stream, Some(error), events);
            }
            kind::SETTINGS if !frame.has(flag::ACK) => self.handle_settings(frame),
            kind::PING if !frame.has(flag::ACK) => {
                frame::push(&mut self.output, kind::PING, flag::ACK, 0, &[frame.payload]);
            }
            kind::PING if frame.payload == BANDWIDTH_PING => self.is_ping_outstanding = false,
            kind::WINDOW_UPDATE => self.handle_window_update(frame.stream, frame.number()?),
            kind::GOAWAY => return Err(format!("the server sent GOAWAY, code {}", frame.number()?)),
            kind::CONTINUATION => return Err("CONTINUATION frames are not supported".into()),
            _ => {}
        }

        if matches!(frame.kind, kind::DATA | kind::HEADERS) && frame.has(flag::END_STREAM) {
            self.end(frame.stream, None, events);
        }
        Ok(())
    }

    fn handle_data(&mut self, frame: &Frame<'_>, events: &mut Vec<Event>) -> Result<(), String> {
        let length = frame.payload.len() as u32;
        self.received += length;
        if self.flow_control.is_update_due(self.received) {
            push_window_update(&mut self.output, 0, std::mem::take(&mut self.received));
        }
        if self.flow_control == FlowControl::GrpcGo && !self.is_ping_outstanding {
            self.push_bandwidth_ping();
        }

        let Some(stream) = self.streams.iter_mut().find(|stream| stream.id == frame.stream) else {
            return Ok(());
        };
        stream.received += length;
        if self.flow_control.is_update_due(stream.received) {
            push_window_update(&mut self.output, stream.id, std::mem::take(&mut stream.received));
        }
        stream.data(frame.content()?, self.keep_bodies, events);
        Ok(())
    }

    fn push_bandwidth_ping(&mut self) {
        if self.received > 0 {
            push_window_update(&mut self.output, 0, std::mem::take(&mut self.received));
        }
        frame::push(&mut self.output, kind::PING, 0, 0, &[BANDWIDTH_PING]);
        self.is_ping_outstanding = true;
    }

    fn handle_headers(&mut self, frame: &Frame<'_>) -> Result<(), String> {
        if !frame.has(flag::END_HEADERS) {
            return Err("CONTINUATION frames are not supported".into());
        }
        let mut stream = self.streams.iter_mut().find(|stream| stream.id == frame.stream);
        let each = |name: &[u8], value: &[u8]| {
            if let Some(stream) = &mut stream {
                stream.field(name, value);
            }
        };
        self.decoder.decode(frame.content()?, each).map_err(|error| error.to_string())
    }

    fn handle_settings(&mut self, frame: &Frame<'_>) {
        for (id, value) in frame.settings() {
            if id == setting::INITIAL_WINDOW_SIZE {
                let delta = i64::from(value) - self.stream_window;
                self.stream_window += delta;
                for stream in &mut self.streams {
                    stream.window += delta;
                }
            }
        }
        frame::push(&mut self.output, kind::SETTINGS, flag::ACK, 0, &[]);
        self.send_blocked();
    }

    fn handle_window_update(&mut self, id: u32, increment: u32) {
        if id == 0 {
            self.window += i64::from(increment);
        } else if let Some(stream) = self.streams.iter_mut().find(|stream| stream.id == id) {
            stream.window += i64::from(increment);
        }
        self.send_blocked();
    }

    fn end(&mut self, id: u32, result: Option<Result<(), String>>, events: &mut Vec<Event>) {
        if let Some(at) = self.streams.iter().position(|stream| stream.id == id) {
            let stream = self.streams.swap_remove(at);
            let result = result.unwrap_or_else(|| stream.result());
            events.push(Event::Ended { call: stream.call, result });
            // Drops blocked frames of this stream.
            self.send_blocked();
        }
    }
}

impl Transport for Connection {
    fn socket(&self) -> &TcpStream {
        self.socket.stream()
    }

    fn call(&mut self, method: &str, call: u32, message: &[u8], last: bool) -> u32 {
        let id = self.next_id;
        self.next_id += 2;
        let mut block = Vec::with_capacity(256);
        self.encoder.call(method, &self.authority, &mut block);
        if let Some(token) = &self.token {
            self.encoder.token(token, &mut block);
        }
        frame::push(&mut self.output, kind::HEADERS, flag::END_HEADERS, id, &[&block]);
        self.streams.push(Stream::new(id, call, self.stream_window));
        self.send(id, message, last);
        id
    }

    fn send(&mut self, id: u32, message: &[u8], last: bool) {
        let [a, b, c, d] = (message.len() as u32).to_be_bytes();
        let prefix = [0, a, b, c, d];
        let length = prefix.len() + message.len();
        if length <= frame::PAYLOAD_MAX && self.blocked.is_empty() && self.fits_window(id, length) {
            return self.push_data(id, &[&prefix, message], last);
        }

        let whole = [&prefix[..], message].concat();
        let mut parts = whole.chunks(frame::PAYLOAD_MAX).peekable();
        while let Some(part) = parts.next() {
            self.blocked.push_back((id, part.to_vec(), last && parts.peek().is_none()));
        }
        self.send_blocked();
    }

    fn flush(&mut self) -> std::io::Result<bool> {
        self.socket.write_pending(&mut self.output, &mut self.written)
    }

    fn receive(&mut self, events: &mut Vec<Event>) -> Result<(), String> {
        self.receive_once(events)?;
        while self.socket.has_decrypted() {
            self.receive_once(events)?;
        }
        Ok(())
    }
}

fn push_window_update(output: &mut Vec<u8>, stream: u32, increment: u32) {
    frame::push(output, kind::WINDOW_UPDATE, 0, stream, &[&increment.to_be_bytes()]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_causes_one_bandwidth_ping_at_a_time() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let target = Target { flow_control: FlowControl::GrpcGo, encryption: None, ..Target::from(port) };
        let mut connection = Connection::open(&target, false).unwrap();
        let mut reply_to = |frame: &Frame<'_>| {
            connection.output.clear();
            connection.handle(frame, &mut Vec::new()).unwrap();
            connection.output.clone()
        };
        let update_and_ping = |increment| {
            let mut bytes = Vec::new();
            push_window_update(&mut bytes, 0, increment);
            frame::push(&mut bytes, kind::PING, 0, 0, &[BANDWIDTH_PING]);
            bytes
        };
        let data = Frame { kind: kind::DATA, flags: 0, stream: 1, payload: &[0; 5] };
        let ack = Frame { kind: kind::PING, flags: flag::ACK, stream: 0, payload: BANDWIDTH_PING };

        assert_eq!(reply_to(&data), update_and_ping(5));
        assert!(reply_to(&data).is_empty());
        assert!(reply_to(&ack).is_empty());
        assert_eq!(reply_to(&data), update_and_ping(10));
    }
}
