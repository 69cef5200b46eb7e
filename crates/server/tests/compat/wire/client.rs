//! A bare HTTP/2 client for one gRPC call, which describes the frames of the response.
//!
//! `[…]` has the fields of a HEADERS frame, and `END` follows if the frame ends the stream. `message` is a DATA frame with
//! exactly one message. Frames that share a message are described together.

use std::io::{Read, Write};
use std::net::TcpStream;

use http2::hpack::{self, Decoder};

use harness::WAIT_MAX;
use harness::grpc::with_plain_spaces;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
/// Also the flag of an acknowledgement.
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const STREAM: u32 = 1;
/// Flow control would cut messages at places that depend on timing.
const WINDOW_BYTES: u32 = 1 << 30;

pub struct Call {
    socket: TcpStream,
    /// Frames that leave together with the next request, or before the next read.
    output: Vec<u8>,
    decoder: Decoder,
    /// The payload of the DATA frames since the last that ended with a message, and their number.
    partial: (Vec<u8>, usize),
    has_ended: bool,
    pub messages: Vec<Vec<u8>>,
    frames: Vec<String>,
}

/// Lists frames or chunks. Equal ones in a row are counted.
pub fn with_counts(units: &[String]) -> String {
    let runs = units.chunk_by(|a, b| a == b).map(|run| match run {
        [unit] => unit.clone(),
        _ => format!("{} × {}", run.len(), run[0]),
    });
    if units.is_empty() { "nothing".into() } else { Vec::from_iter(runs).join(", ") }
}

impl Call {
    /// Opens a connection, and sends the headers of a call.
    pub fn open(port: u16, path: &str, token: &str) -> Call {
        let socket = cluster::http::connect(port, WAIT_MAX).expect("a connection");
        socket.set_nodelay(true).expect("a socket");
        let decoder = Decoder::new(hpack::TABLE_DEFAULT_BYTES);
        let mut call = Call {
            socket,
            output: http2::PREFACE.to_vec(),
            decoder,
            partial: (vec![], 0),
            has_ended: false,
            messages: vec![],
            frames: vec![],
        };
        call.write(SETTINGS, 0, 0, &[&[0, 4], &WINDOW_BYTES.to_be_bytes()[..]].concat());
        call.write(WINDOW_UPDATE, 0, 0, &WINDOW_BYTES.to_be_bytes());

        let mut fields =
            vec![(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "etcd")];
        fields.extend([("content-type", "application/grpc"), ("te", "trailers")]);
        fields.extend((!token.is_empty()).then_some(("token", token)));
        let mut block = Vec::new();
        for (name, value) in fields {
            hpack::put_literal(&mut block, name.as_bytes(), value.as_bytes());
        }
        call.write(HEADERS, END_HEADERS, STREAM, &block);
        call
    }

    /// Sends requests in one frame. If `is_last`, closes the sending side.
    pub fn send(&mut self, requests: &[Vec<u8>], is_last: bool) {
        let mut payload = Vec::new();
        for request in requests {
            payload.push(0);
            payload.extend(u32::try_from(request.len()).expect("a short request").to_be_bytes());
            payload.extend(request);
        }
        self.write(DATA, if is_last { END_STREAM } else { 0 }, STREAM, &payload);
        self.flush();
    }

    /// Reads until the call has ended, or has this many messages in all.
    pub fn receive(&mut self, messages: usize) {
        while !self.has_ended && self.messages.len() < messages {
            self.read_frame();
        }
    }

    /// Reads what the server sends by itself in a moment.
    pub fn receive_unasked(&mut self) {
        self.flush();
        std::thread::sleep(std::time::Duration::from_millis(200));
        self.write(PING, 0, 0, &[0; 8]);
        while self.read_frame() != (PING, END_STREAM) {}
    }

    /// Reads until the server closes the connection, and forgets the earlier frames.
    pub fn receive_until_closed(&mut self) {
        self.frames.clear();
        self.flush();
        while matches!(self.socket.peek(&mut [0]), Ok(1)) {
            self.read_frame();
            // The server may have closed the connection.
            let _ = self.socket.write_all(&std::mem::take(&mut self.output));
        }
        self.frames.push("closed".into());
    }

    /// Returns the frames so far.
    pub fn frames(&self) -> String {
        with_counts(&self.frames)
    }

    /// Like [`Call::frames`], with the GOAWAY frames first. They race with the end of a stream.
    pub fn frames_of_stop(&self) -> String {
        let mut frames = self.frames.clone();
        frames.sort_by_key(|frame| !frame.ends_with("GOAWAY"));
        with_counts(&frames)
    }

    /// Like [`Call::frames`], for a call whose server chooses the number and the size of the messages.
    pub fn kinds_of_frames(&self) -> String {
        let of_any_size = |frame: &String| frame.replace("message in parts", "message");
        let mut kinds = Vec::from_iter(self.frames.iter().map(of_any_size));
        kinds.dedup();
        kinds.join(", ")
    }

    fn write(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let len = u32::try_from(payload.len()).expect("a short frame").to_be_bytes();
        self.output.extend([&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat());
    }

    fn flush(&mut self) {
        self.socket.write_all(&std::mem::take(&mut self.output)).expect("an open connection");
    }

    /// Returns the type and the flags of the frame.
    fn read_frame(&mut self) -> (u8, u8) {
        self.flush();
        let mut head = [0; 9];
        self.socket.read_exact(&mut head).unwrap_or_else(|error| panic!("{error} after {:?}", self.frames));
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        self.socket.read_exact(&mut payload).expect("a payload");

        let (kind, flags) = (head[3], head[4]);
        match kind {
            SETTINGS if flags == 0 => self.write(SETTINGS, END_STREAM, 0, &[]),
            PING if flags == 0 => self.write(PING, END_STREAM, 0, &payload),
            HEADERS => self.add_headers(&payload),
            DATA => self.add_data(&payload),
            GOAWAY => {
                let admits_all = payload[..4] == i32::MAX.to_be_bytes();
                self.frames.push(if admits_all { "first GOAWAY" } else { "last GOAWAY" }.into());
            }
            RST_STREAM => {
                self.frames.push(format!("reset {}", payload[3]));
                self.has_ended = true;
            }
            _ => {}
        }
        if matches!(kind, HEADERS | DATA) && flags & END_STREAM != 0 {
            self.frames.push("END".into());
            self.has_ended = true;
        }
        (kind, flags)
    }

    fn add_headers(&mut self, block: &[u8]) {
        let mut fields = Vec::new();
        let add = |name: &[u8], value: &[u8]| {
            fields.push(format!("{}={}", String::from_utf8_lossy(name), String::from_utf8_lossy(value)));
        };
        self.decoder.decode(block, add).expect("a valid block");
        self.frames.push(format!("[{}]", with_plain_spaces(&fields.join(" "))));
    }

    fn add_data(&mut self, payload: &[u8]) {
        self.partial.0.extend(payload);
        self.partial.1 += 1;
        let (mut rest, mut messages) = (&self.partial.0[..], Vec::new());
        while !rest.is_empty() {
            let Some(([_, len @ ..], body)) = rest.split_first_chunk::<5>() else { return };
            let Some((message, next)) = body.split_at_checked(u32::from_be_bytes(*len) as usize) else {
                return;
            };
            messages.push(message.to_vec());
            rest = next;
        }

        let (_, frames) = std::mem::take(&mut self.partial);
        let content =
            if messages.len() == 1 { "message".into() } else { format!("{} messages", messages.len()) };
        self.frames.push(if frames == 1 { content } else { format!("{content} in parts") });
        self.messages.extend(messages);
    }
}
