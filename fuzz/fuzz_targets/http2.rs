//! Runs an HTTP/2 connection with arbitrary input and responses. The server must not panic. Its output must consist of
//! complete frames that respect the client's windows, and it must not return more window than was used.
//!
//! The input is a script: one byte selects an action, the following bytes are its parameters. The client sends both
//! arbitrary bytes and valid frames, because otherwise most connections would end at the first frame.
#![no_main]

use std::collections::{HashMap, HashSet};
use std::io::IoSlice;

use bytes::BytesMut;
use http2::hpack::{put_indexed, put_literal};
use http2::{Connection, Event, Limits, OUTPUT_MAX, PREFACE, Reason};
use libfuzzer_sys::fuzz_target;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const LIMITS: Limits = Limits {
    streams_max: Some(20),
    header_list_bytes: 1000,
    stream_window_bytes: 70_000,
    connection_window_bytes: 90_000,
    body_windows_bytes: 2 << 20,
    requests_bytes: 200_000,
};
/// Size of an additional window for a long body.
const GRANT: i64 = 1 << 20;

struct Script<'a>(&'a [u8]);

impl<'a> Script<'a> {
    fn byte(&mut self) -> u8 {
        self.bytes(1).first().copied().unwrap_or(0)
    }

    fn bytes(&mut self, len: usize) -> &'a [u8] {
        let (bytes, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        bytes
    }

    /// Returns a small stream id.
    fn stream(&mut self) -> u32 {
        u32::from(self.byte() % 48)
    }

    fn len(&mut self) -> usize {
        let len = usize::from(self.byte());
        if len < 200 { len } else { (len - 199) * 1500 }
    }
}

fn put_frame(out: &mut BytesMut, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    out.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
}

/// State of the client.
#[derive(Default)]
struct Client {
    /// Output that was not decoded yet.
    read: Vec<u8>,
    /// Streams that the server has ended or reset.
    ended: HashSet<u32>,
    /// The stream with an incomplete header block.
    block: Option<u32>,
    data: HashMap<u32, i64>,
    all_data: i64,
    given: HashMap<u32, i64>,
}

impl Client {
    fn take(&mut self, bytes: &[u8]) {
        self.read.extend_from_slice(bytes);
        let mut rest = &self.read[..];
        while let Some(head) = rest.first_chunk::<9>() {
            let len = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            let (kind, flags) = (head[3], head[4]);
            let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
            assert!(len <= 16_384);
            let Some(payload) = rest.get(9..9 + len) else { break };
            assert!(self.block.is_none_or(|open| kind == CONTINUATION && stream == open));
            match kind {
                DATA => {
                    assert!(!self.ended.contains(&stream));
                    *self.data.entry(stream).or_default() += len as i64;
                    self.all_data += len as i64;
                    if flags & 1 != 0 {
                        self.ended.insert(stream);
                    }
                }
                HEADERS | CONTINUATION => {
                    assert!(kind == CONTINUATION || !self.ended.contains(&stream));
                    assert_eq!(kind == CONTINUATION, self.block.is_some());
                    self.block = (flags & 4 == 0).then_some(stream);
                    if kind == HEADERS && flags & 1 != 0 {
                        self.ended.insert(stream);
                    }
                }
                RST_STREAM => {
                    assert_eq!(len, 4);
                    self.ended.insert(stream);
                }
                SETTINGS => assert!(if flags & 1 != 0 { len == 0 } else { len.is_multiple_of(6) }),
                6 => assert_eq!(len, 8),
                7 => assert!(len >= 8),
                WINDOW_UPDATE => {
                    let more = u32::from_be_bytes(payload.try_into().expect("four bytes"));
                    assert!((1..1 << 31).contains(&more));
                    *self.given.entry(stream).or_default() += i64::from(more);
                }
                _ => panic!("a frame of kind {kind}"),
            }
            rest = &rest[9 + len..];
        }
        let left = rest.len();
        self.read.drain(..self.read.len() - left);
    }

    fn read(&mut self, server: &mut Connection, most: usize) {
        let mut left = most;
        while server.output_len() > 0 && left > 0 {
            let mut slices = [IoSlice::new(&[]); 3];
            let count = server.output(&mut slices);
            let all: Vec<u8> = slices[..count].iter().flat_map(|slice| slice.iter().copied()).collect();
            assert!(!all.is_empty());
            let len = all.len().min(left);
            self.take(&all[..len]);
            server.consume_output(len);
            left -= len;
        }
    }
}

/// Tracks the windows that the client has granted, independently of the server.
#[derive(Default)]
struct Windows {
    input: Vec<u8>,
    all: i64,
    streams: HashMap<u32, i64>,
    initial_max: i64,
    /// Length of all DATA frames, including padding.
    sent: HashMap<u32, i64>,
    all_sent: i64,
}

impl Windows {
    /// Processes bytes sent by the client.
    fn take(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        let mut rest = &self.input[..];
        while let Some(head) = rest.first_chunk::<9>() {
            let len = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]) & 0x7fff_ffff;
            let Some(payload) = rest.get(9..9 + len) else { break };
            match head[3] {
                DATA => {
                    *self.sent.entry(stream).or_default() += len as i64;
                    self.all_sent += len as i64;
                }
                SETTINGS if head[4] & 1 == 0 => {
                    for setting in payload.as_chunks::<6>().0.iter().filter(|setting| setting[..2] == [0, 4])
                    {
                        let size = u32::from_be_bytes([setting[2], setting[3], setting[4], setting[5]]);
                        self.initial_max = self.initial_max.max(i64::from(size));
                    }
                }
                WINDOW_UPDATE if len == 4 => {
                    let more =
                        u32::from_be_bytes([payload[0], payload[1], payload[2], payload[3]]) & 0x7fff_ffff;
                    *self.streams.entry(stream).or_default() += i64::from(more);
                    self.all += if stream == 0 { i64::from(more) } else { 0 };
                }
                _ => {}
            }
            rest = &rest[9 + len..];
        }
        let left = rest.len();
        self.input.drain(..self.input.len() - left);
    }
}

fuzz_target!(|input: &[u8]| {
    let mut script = Script(input);
    let mut server = Connection::new(LIMITS);
    let mut client = Client::default();
    let mut windows = Windows { all: 65_535, initial_max: 65_535, ..Windows::default() };
    let (mut wire, mut buffered) = (BytesMut::new(), BytesMut::new());
    let mut events = Vec::new();
    // Unreleased parts of request bodies, by stream.
    let mut held: Vec<(u32, usize)> = Vec::new();
    let mut next_stream = 1;
    let sends_preface = script.byte() % 8 != 0;
    if sends_preface {
        server.receive(&mut BytesMut::from(PREFACE), &mut events).expect("the preface");
    }
    while !script.0.is_empty() {
        match script.byte() % 20 {
            0 => {
                let len = script.len();
                wire.extend_from_slice(script.bytes(len));
            }
            1 => {
                let (kind, flags, stream) = (script.byte() % 11, script.byte(), script.stream());
                let len = usize::from(script.byte() % 32);
                put_frame(&mut wire, kind, flags, stream, script.bytes(len));
            }
            2 | 3 => {
                let mut block = BytesMut::new();
                put_indexed(&mut block, 3);
                put_indexed(&mut block, 6);
                put_literal(&mut block, b":path", &[b'/', script.byte() % 4 + b'a']);
                let variant = script.byte();
                if variant & 2 != 0 {
                    // Insert a field into the dynamic table, or refer to one.
                    block.extend_from_slice(if variant & 4 != 0 { b"\x40\x01x\x01y" } else { b"\xbe" });
                }
                let (first, rest) = block.split_at(if variant & 8 != 0 { 3 } else { block.len() });
                let end_headers = if rest.is_empty() { 4 } else { 0 };
                put_frame(&mut wire, HEADERS, variant & 1 | end_headers, next_stream, first);
                if !rest.is_empty() {
                    put_frame(&mut wire, CONTINUATION, 4, next_stream, rest);
                }
                next_stream += 2;
            }
            4 | 5 => {
                let (flags, stream, len) = (script.byte() & 9, script.stream() | 1, script.len());
                put_frame(&mut wire, DATA, flags, stream, &vec![3; len.min(16_384)]);
            }
            6 => {
                let (stream, more) = (script.stream(), script.len() as u32);
                let more = if script.byte() == 0 { 0x7fff_0000 } else { more + 1 };
                put_frame(&mut wire, WINDOW_UPDATE, 0, stream, &more.to_be_bytes());
            }
            7 => {
                let size = (script.len() as u32).to_be_bytes();
                let name = script.byte() % 7;
                put_frame(&mut wire, SETTINGS, 0, 0, &[&[0, name], &size[..]].concat());
            }
            8 => {
                let stream = script.stream() | 1;
                put_frame(&mut wire, RST_STREAM, 0, stream, &[0; 4]);
            }
            9 | 10 => {
                // Deliver part of the sent bytes.
                let len = script.len().min(wire.len());
                let part = wire.split_to(len);
                if sends_preface {
                    windows.take(&part);
                }
                buffered.extend_from_slice(&part);
                if server.receive(&mut buffered, &mut events).is_err() {
                    assert!(server.is_finished());
                }
            }
            11 => server.send_headers(script.stream(), &vec![0x88; script.len() / 4 + 1]),
            12 | 13 => server.send_data(script.stream(), vec![1; script.len()].into()),
            14 => {
                let (stream, len) = (script.stream(), script.len());
                server.send_trailers(stream, vec![0x88; len / 4].into());
            }
            15 if !held.is_empty() => {
                let (stream, len) = held.swap_remove(usize::from(script.byte()) % held.len());
                server.release(stream, len);
            }
            16 if script.byte() & 1 == 0 => server.extend_window(script.stream()),
            16 => {
                server.reset(script.stream(), Reason::Cancel);
            }
            17 => client.read(&mut server, script.len()),
            18 => {
                // The stream may have queued data again.
                assert_eq!(server.has_drained(), !server.take_drained().is_empty());
            }
            _ => match script.byte() {
                0 => server.shut_down(),
                1 => server.end(Reason::EnhanceYourCalm, b"calm"),
                2 => server.ping(),
                _ => {}
            },
        }
        for event in events.drain(..) {
            match event {
                Event::Request { head, .. } => assert!(!head.path.is_empty()),
                Event::Data { stream, bytes, .. } => held.push((stream, bytes.len())),
                Event::Reset { .. } | Event::Ping | Event::BandwidthPing => {}
            }
        }
        assert!(server.streams() <= 20);
        // Data is queued in its stream. The remaining output is caused by the input.
        assert!(server.output_len() < OUTPUT_MAX + input.len() * 16_500);
    }
    for (stream, len) in held {
        server.release(stream, len);
    }
    client.read(&mut server, usize::MAX);
    assert!(client.read.is_empty() && client.block.is_none(), "only whole frames");
    if !sends_preface {
        return;
    }
    assert!(client.all_data <= windows.all);
    for (stream, len) in &client.data {
        let more = windows.streams.get(stream).copied().unwrap_or(0);
        assert!(*len <= windows.initial_max + more, "{stream}");
    }
    // The first WINDOW_UPDATE belongs to the initial settings.
    let given = client.given.remove(&0).unwrap_or(0) - (90_000 - 65_535);
    assert!(given <= windows.all_sent);
    for (stream, given) in &client.given {
        assert!(*given <= windows.sent.get(stream).copied().unwrap_or(0) + GRANT, "{stream}");
    }
});
