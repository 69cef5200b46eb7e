//! Tests the limits on the memory and CPU time that a client can use.

use std::time::Instant;

use crate::connection::*;

const MB: usize = 1 << 20;

/// Without calls of `extend_window`, a stream gets no more than its initial window.
#[test]
fn window_is_only_extended_on_request() {
    let mut client = Client::new(LIMITS);
    client.send(&request_head(1));
    for _ in 0..10 {
        client.send(&frame(DATA, 0, 1, &[0; 10_000]));
    }
    assert!(client.frames().iter().all(|frame| frame.stream == 0));
    client.server.extend_window(1);
    client.server.extend_window(1);
    let updates: Vec<_> = client.frames().iter().map(|f| (f.kind, f.stream, f.number(0) as usize)).collect();
    assert_eq!(updates, [(WINDOW_UPDATE, 1, MB)]);
}

#[test]
fn short_bodies_do_not_wait_for_each_other_while_the_windows_are_narrow() {
    let mut client = Client::new(LIMITS);
    client.server.set_short_of_memory(true);
    let streams = Vec::from_iter((0..300).map(|nth| 1 + 2 * nth));
    for &stream in &streams {
        client.send(&request_head(stream));
        client.send(&frame(DATA, 0, stream, &[0; 1024]));
    }
    client.frames();
    streams.iter().for_each(|stream| client.server.extend_window(*stream));
    let updates = Vec::from_iter(client.frames().iter().map(|frame| (frame.stream, frame.number(0))));
    assert_eq!(updates, Vec::from_iter(streams.iter().map(|stream| (*stream, 8192))));
}

/// The start of an incomplete body keeps only its own bytes in memory, not the whole input buffer.
#[test]
fn incomplete_bodies_do_not_hold_the_input_buffer() {
    let mut server = Connection::new(LIMITS);
    let mut input = BytesMut::with_capacity(64 << 10);
    let start = [PREFACE, &settings(&[]), &request_head(1), &frame(DATA, 0, 1, b"start")].concat();
    input.extend_from_slice(&start);
    let mut events = Vec::new();
    server.receive(&mut input, &mut events).unwrap();
    assert_eq!(events.iter().map(describe).collect::<Vec<_>>(), ["request 1 POST /a", "data 1 start"]);
    assert!(input.try_reclaim(64 << 10));
}

#[test]
fn client_can_finish_its_body_after_an_early_response() {
    let mut client = Client::new(LIMITS);
    client.send(&request_head(1));
    for _ in 0..10 {
        client.send(&frame(DATA, 0, 1, &[0; 10_000]));
    }
    client.frames();
    client.server.send_trailers(1, Bytes::from_static(b"\x88"));
    let granted = client
        .frames()
        .iter()
        .filter(|f| f.kind == WINDOW_UPDATE && f.stream == 1)
        .map(|f| f.number(0))
        .sum::<u32>();
    assert_eq!((granted, client.server.held_bytes() < 4000), (100_000, true));
}

/// A client that sends several bodies in turn, as far as the windows permit.
struct Uploads {
    client: Client,
    /// Stream, remaining length and current window of each body.
    left: Vec<(u32, usize, usize)>,
    held_peak: usize,
}

impl Uploads {
    fn new(limits: Limits, count: u32, len: usize) -> Uploads {
        let mut client = Client::new(limits);
        let left = (0..count).map(|n| (1 + 2 * n, len, limits.stream_window_bytes as usize)).collect();
        (0..count).for_each(|n| drop(client.send(&request_head(1 + 2 * n))));
        Uploads { client, left, held_peak: 0 }
    }

    /// Sends until all windows are exhausted, except the last `rest` bytes of each body.
    fn send(&mut self, rest: usize) {
        loop {
            let mut any = false;
            for at in 0..self.left.len() {
                let (stream, left, window) = self.left[at];
                let len = left.saturating_sub(rest).min(window).min(10_000);
                if len == 0 {
                    continue;
                }
                any = true;
                let end = if len == left { END_STREAM } else { 0 };
                self.client.send(&frame(DATA, end, stream, &vec![0; len]));
                self.client.server.extend_window(stream);
                self.left[at] = (stream, left - len, window - len);
                self.held_peak = self.held_peak.max(self.client.server.held_bytes());
                self.read();
            }
            if !any {
                return;
            }
        }
    }

    fn read(&mut self) {
        for frame in self.client.frames() {
            assert_eq!(frame.kind, WINDOW_UPDATE, "no stream is reset");
            if let Some(body) = self.left.iter_mut().find(|body| body.0 == frame.stream) {
                body.2 += frame.number(0) as usize;
            }
        }
    }
}

#[test]
fn incomplete_bodies_stay_within_budget_and_can_be_completed() {
    let limits = Limits { stream_window_bytes: 64 << 10, connection_window_bytes: 4 << 20, ..LIMITS };
    let limits = Limits { requests_bytes: 20 * MB, body_windows_bytes: 4 * MB, ..limits };
    let mut uploads = Uploads::new(limits, 30, 2 * MB);
    uploads.send(1);
    // Windows of 30 streams, the budget for long bodies, and one body beyond the budget.
    let held_max = 30 * ((64 << 10) + 3000) + (4 + 2) * MB;
    assert!(uploads.held_peak < held_max, "{} of {held_max}", uploads.held_peak);
    // Each completed body lets another one continue.
    uploads.send(0);
    assert!(uploads.left.iter().all(|(_, left, _)| *left == 0), "{:?}", uploads.left);
    assert!(uploads.held_peak < held_max);
}

#[test]
fn canceled_body_lets_the_next_one_continue() {
    let limits = Limits { body_windows_bytes: 0, ..LIMITS };
    let mut uploads = Uploads::new(Limits { stream_window_bytes: 65_535, ..limits }, 3, 100_000);
    uploads.send(1);
    let unfinished = |uploads: &Uploads| uploads.left.iter().filter(|(_, left, _)| *left > 1).count();
    assert_eq!(unfinished(&uploads), 2, "one body continues at a time");
    for canceled in [1, 3] {
        uploads.client.send(&reset(canceled));
        uploads.left.retain(|(stream, ..)| *stream != canceled);
        uploads.read();
        uploads.send(1);
    }
    assert_eq!(unfinished(&uploads), 0);
}

#[test]
fn released_messages_free_the_budget() {
    let mut client = Client::new(Limits { body_windows_bytes: 0, ..LIMITS });
    client.send(&[request_head(1), request_head(3)].concat());
    let message = frame(DATA, 0, 1, &[0; 10_000]);
    for _ in 0..300 {
        client.send(&message);
        client.server.extend_window(1);
        client.server.release(1, 10_000);
        client.frames();
    }
    // The window of stream 1 was extended once. Its messages are released, so stream 3 can get an extension.
    client.send(&frame(DATA, 0, 3, &[0; 10_000]));
    client.server.extend_window(3);
    let updates: Vec<_> = client.frames().iter().map(|f| (f.kind, f.stream)).collect();
    assert_eq!(updates, [(WINDOW_UPDATE, 3)]);
}

#[test]
fn requests_beyond_the_memory_limit_are_reset() {
    let mut client = Client::new(Limits { requests_bytes: 100_000, ..LIMITS });
    // Different heads.
    let mut refused = 0;
    for stream in (1..201).step_by(2) {
        client.send(&frame(HEADERS, END_HEADERS, stream, &post(&format!("/{stream}"))));
        refused += client.frames().iter().filter(|f| f.number(0) == Reason::EnhanceYourCalm as u32).count();
    }
    assert!((50..80).contains(&refused), "{refused}");
    assert!(client.server.held_bytes() <= 100_000);
    for stream in (1..201).step_by(2) {
        client.server.reset(stream, Reason::Cancel);
    }
    assert_eq!(client.server.held_bytes(), 0);
    // Equal heads share their memory.
    (301..801).step_by(2).for_each(|stream| assert_eq!(client.send(&request_head(stream)).len(), 1));
    assert!(client.server.held_bytes() < 4000);
    // Bodies.
    client.frames();
    let mut reset = Vec::new();
    for stream in (301..331).step_by(2) {
        reset.extend(
            client.send(&frame(DATA, 0, stream, &[0; 10_000])).into_iter().filter(|e| e.starts_with('r')),
        );
    }
    assert_eq!(reset.len(), 6, "{reset:?}");
}

/// Opens `count` streams, each with a response that waits for a window. Stream 1 is then reset.
fn with_streams(count: u32) -> Client {
    let mut client = Client::new(LIMITS);
    client.send(&settings(&[(INITIAL_WINDOW_SIZE, 0)]));
    for stream in (0..count).map(|n| 1 + 2 * n) {
        client.send(&request(stream));
        client.server.send_headers(stream, b"\x88");
        client.server.send_data(stream, Bytes::from_static(b"x"));
    }
    client.send(&reset(1));
    client.read(usize::MAX);
    client
}

/// Returns the minimum time in seconds that the server needs to process `bytes`.
fn cost(client: &mut Client, bytes: &[u8]) -> f64 {
    let took = |_| {
        let begin = Instant::now();
        assert!(client.events(bytes).is_ok());
        let took = begin.elapsed().as_secs_f64();
        client.read(usize::MAX);
        took
    };
    (0..5).map(took).fold(f64::MAX, f64::min)
}

/// No frame may cause an error. The times depend on the machine, and are only compared with `BALSA_LONG=1`.
#[test]
fn cost_of_frames_does_not_depend_on_open_streams() {
    const FRAMES: usize = 500;
    let is_long = std::env::var_os("BALSA_LONG").is_some();
    let (mut few, mut many) = (with_streams(10), with_streams(20_000));
    let window = |size| settings(&[(INITIAL_WINDOW_SIZE, size)]);
    let cases = [
        ("settings", settings(&[(HEADER_TABLE_SIZE, 0)])),
        ("ping", frame(PING, 0, 0, &[0; 8])),
        ("priority", frame(PRIORITY, 0, 1, &[0; 5])),
        ("a connection WINDOW_UPDATE", window_update(0, 1)),
        ("data of a closed stream", frame(DATA, 0, 1, b"")),
        ("a reset of a closed stream", reset(1)),
        ("an unknown frame", frame(0x77, 0, 1, b"")),
        // Opens and closes the windows of all streams. The first time, this sends one byte of each response.
        ("another initial window", [window(1), window(0)].concat()),
        ("a stream WINDOW_UPDATE", window_update(3, 1)),
    ];
    for (what, bytes) in cases {
        let bytes = bytes.repeat(FRAMES);
        let (few, many) = (cost(&mut few, &bytes), cost(&mut many, &bytes));
        assert!(!is_long || many < 20.0 * few + 0.002, "{what}: {few} s, {many} s");
    }
}
