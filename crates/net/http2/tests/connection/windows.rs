//! Flow control in both directions.

use std::collections::HashMap;

use proptest::prelude::*;

use crate::connection::*;

/// Initial size of all windows.
const DEFAULT: usize = 65_535;

fn sum(data: &[(u32, usize)]) -> usize {
    data.iter().map(|(_, len)| len).sum()
}

#[test]
fn long_response_continues_as_windows_open() {
    let mut client = Client::new(LIMITS);
    client.send(&request(1));
    let body: Vec<u8> = (0..200_000_u32).map(|n| (n % 251) as u8).collect();
    client.respond(1, body.clone());
    assert!(!client.server.is_drained(1));
    let mut got = Vec::new();
    let mut take = |client: &mut Client| {
        let before = got.len();
        let data = client.frames().into_iter().filter(|frame| frame.kind == DATA);
        data.for_each(|frame| got.extend(frame.payload));
        got.len() - before
    };
    assert_eq!(take(&mut client), DEFAULT);
    client.send(&window_update(1, 1000));
    assert_eq!(take(&mut client), 0, "the connection's window is exhausted");
    client.send(&window_update(0, 400));
    assert_eq!(take(&mut client), 400);
    client.send(&window_update(0, 10_000));
    assert_eq!(take(&mut client), 600, "now the stream's window is exhausted");
    client.send(&window_update(1, 1));
    assert_eq!(take(&mut client), 1);
    assert!(client.server.take_drained().is_empty());
    client.send(&[window_update(0, 200_000), window_update(1, 200_000)].concat());
    assert_eq!(client.server.take_drained(), [1]);
    assert_eq!(take(&mut client), 200_000 - DEFAULT - 1001);
    assert_eq!(client.server.streams(), 0, "the trailers have followed");
    assert!(got == body);
}

#[test]
fn trailers_follow_data_and_need_no_window() {
    let mut client = Client::new(LIMITS);
    client.send(&[request(1), request(3)].concat());
    client.respond(1, vec![0; DEFAULT + 1]);
    client.respond(3, "");
    let last = client.frames().pop().unwrap();
    assert_eq!((last.kind, last.flags, last.stream), (HEADERS, END_REQUEST, 3));
    client.send(&[window_update(0, 1), window_update(1, 1)].concat());
    let shapes: Vec<_> = client.frames().iter().map(|f| (f.kind, f.flags, f.payload.len())).collect();
    assert_eq!(shapes[0], (DATA, 0, 1));
    assert_eq!((shapes[1].0, shapes[1].1), (HEADERS, END_REQUEST));
}

#[test]
fn settings_change_the_windows_of_open_streams() {
    let mut client = Client::new(LIMITS);
    client.send(&[window_update(0, 1 << 20), settings(&[(INITIAL_WINDOW_SIZE, 100)]), request(1)].concat());
    client.respond(1, vec![0; 1000]);
    assert_eq!(client.data(), [(1, 100)]);
    client.send(&settings(&[(INITIAL_WINDOW_SIZE, 150)]));
    assert_eq!(client.data(), [(1, 50)]);
    client.send(&settings(&[(INITIAL_WINDOW_SIZE, 20)]));
    assert_eq!(client.data(), []);
    client.send(&window_update(1, 130));
    assert_eq!(client.data(), [], "the window is at 0");
    client.send(&window_update(1, 1));
    assert_eq!(client.data(), [(1, 1)]);
    // The last value counts.
    client.send(&settings(&[
        (INITIAL_WINDOW_SIZE, 0),
        (INITIAL_WINDOW_SIZE, 900),
        (INITIAL_WINDOW_SIZE, 30),
    ]));
    assert_eq!(client.data(), [(1, 10)]);
    client.send(&request(3));
    client.respond(3, vec![0; 1000]);
    assert_eq!(client.data(), [(3, 30)]);
    client.send(&settings(&[(INITIAL_WINDOW_SIZE, 5000)]));
    let data = client.data();
    assert_eq!((data.len(), sum(&data)), (2, 1000 - 161 + 1000 - 30));
    assert_eq!(client.server.streams(), 0);
}

#[test]
fn only_empty_data_passes_a_closed_window() {
    let mut client = Client::new(LIMITS);
    client.send(&[settings(&[(INITIAL_WINDOW_SIZE, 0)]), request(1), request(3)].concat());
    client.respond(1, "x");
    assert!(!client.server.is_drained(1));
    client.respond(3, "");
    assert!(client.server.is_drained(3));
    assert_eq!(client.data(), []);
    client.send(&window_update(1, 1));
    assert_eq!((client.data(), client.server.streams()), (vec![(1, 1)], 0));
}

#[test]
fn streams_share_a_small_connection_window_fairly() {
    let mut client = Client::new(LIMITS);
    client.send(&[settings(&[(INITIAL_WINDOW_SIZE, 1 << 20)]), request(1)].concat());
    client.respond(1, vec![0; DEFAULT]);
    client.frames();
    client.send(&[request(3), request(5), request(7)].concat());
    for stream in [3, 5, 7] {
        client.respond(stream, vec![0; 300]);
    }
    let mut order = Vec::new();
    for _ in 0..9 {
        client.send(&window_update(0, 100));
        order.extend(client.data());
    }
    let streams: Vec<u32> = order.iter().map(|(stream, _)| *stream).collect();
    assert_eq!(streams, [3, 5, 7, 3, 5, 7, 3, 5, 7]);
    assert_eq!(client.server.streams(), 0);
}

#[test]
fn output_buffer_is_bounded_and_no_stream_starves() {
    let mut client = Client::new(LIMITS);
    let wide = [settings(&[(INITIAL_WINDOW_SIZE, 10 << 20)]), window_update(0, 100 << 20)];
    client.send(&wide.concat());
    for stream in (1..40).step_by(2) {
        client.send(&request(stream));
        client.respond(stream, vec![0; 100_000]);
    }
    assert!(client.server.output_len() < http2::OUTPUT_MAX + 20_000, "{}", client.server.output_len());
    // A WINDOW_UPDATE while the stream is queued must neither send data early nor drop the stream from the queue.
    client.send(&window_update(39, 1));
    let mut left = 20 * 100_000_usize;
    while client.server.output_len() > 0 {
        assert!(client.server.output_len() < http2::OUTPUT_MAX + 20_000);
        left -= client.read(1 << 14).len().min(left);
    }
    assert_eq!((left, client.server.streams()), (0, 0));
}

#[test]
fn output_buffer_limit_can_be_changed() {
    let mut client = Client::new(LIMITS);
    client.send(&[settings(&[(INITIAL_WINDOW_SIZE, 10 << 20)]), window_update(0, 100 << 20)].concat());
    client.server.set_output_max(1 << 20);
    client.send(&request(1));
    client.respond(1, vec![0; 5 << 20]);
    let near = |len: usize, max: usize| (max..max + 20_000).contains(&len);
    assert!(near(client.server.output_len(), 1 << 20) && client.server.is_output_full());
    client.server.set_output_max(1 << 17);
    let mut left = 5 << 20;
    while client.server.output_len() > 0 {
        left -= client.read(1 << 20).len().min(left);
        assert!(left < 1 << 18 || near(client.server.output_len(), 1 << 17), "{left}");
    }
    assert_eq!((left, client.server.streams()), (0, 0));
}

#[test]
fn canceled_streams_do_not_accumulate_in_the_send_queue() {
    let mut client = Client::new(LIMITS);
    client.send(&request(1));
    client.respond(1, vec![0; DEFAULT]);
    for stream in (3..20_003).step_by(2) {
        client.send(&request(stream));
        client.respond(stream, "x");
        client.send(&reset(stream));
    }
    client.send(&request(30_001));
    client.respond(30_001, "x");
    let debug_text = format!("{:?}", client.server);
    let line = debug_text.split("send_queue: [").nth(1).unwrap().split(']').next().unwrap();
    assert!(line.len() < 1000, "{line}");
    client.frames();
    client.send(&window_update(0, 1));
    assert_eq!(client.data(), [(30_001, 1)]);
}

#[test]
fn released_bytes_and_padding_are_returned_to_the_windows() {
    let mut client = Client::new(LIMITS);
    client.send(&request_head(1));
    let head = client.server.held_bytes();
    let padded = [&b"\xff"[..], &[1; 744], &[0; 255]].concat();
    let mut returned = HashMap::from([(0, 0), (1, 0)]);
    for _ in 0..100 {
        client.send(&frame(DATA, PADDED, 1, &padded));
        assert_eq!(client.server.held_bytes() - head, 744);
        client.server.release(1, 744);
        for frame in client.frames() {
            assert_eq!(frame.kind, WINDOW_UPDATE);
            *returned.get_mut(&frame.stream).unwrap() += frame.number(0) as usize;
        }
    }
    assert_eq!(returned, HashMap::from([(0, 0), (1, 100_000)]), "returned in halves of the windows");
}

#[test]
fn discarded_data_is_returned_to_the_windows() {
    let mut client = Client::new(LIMITS);
    let body = |stream, flags| frame(DATA, flags, stream, &[0; 10_000]);
    // Stream 1 was reset and stream 3 has its response. The client may finish both bodies.
    client.send(&[request_head(1), request_head(3)].concat());
    client.server.reset(1, Reason::Cancel);
    client.server.send_trailers(3, Bytes::from_static(b"\x88"));
    client.frames();
    for _ in 0..30 {
        assert!(client.send(&[body(1, 0), body(3, 0)].concat()).is_empty());
    }
    let mut returned = HashMap::new();
    client.frames().iter().for_each(|f| *returned.entry(f.stream).or_insert(0) += f.number(0));
    assert_eq!(returned, HashMap::from([(0, 520_000), (3, 300_000)]));
    assert!(client.send(&body(3, END_STREAM)).is_empty());
    assert_eq!(client.server.streams(), 0);
}

#[test]
fn exceeding_a_window_ends_the_connection() {
    let send = |client: &mut Client, stream, count| {
        (0..count).try_for_each(|_| client.events(&frame(DATA, 0, stream, &[0; 10_000])).map(|_| ()))
    };
    let mut client = Client::new(LIMITS);
    client.send(&request_head(1));
    send(&mut client, 1, 10).unwrap();
    assert_eq!(client.send_invalid(&frame(DATA, 0, 1, b"x")), Reason::FlowControl);
}

#[test]
fn too_large_windows_are_errors() {
    const WINDOW_MAX: u32 = 0x7fff_ffff;
    let mut client = Client::new(LIMITS);
    assert_eq!(client.send_invalid(&window_update(0, WINDOW_MAX)), Reason::FlowControl);
    let mut client = Client::new(LIMITS);
    client.send(&window_update(0, WINDOW_MAX - DEFAULT as u32));
    assert_eq!(client.send_invalid(&window_update(0, 1)), Reason::FlowControl);
    // SETTINGS that make the window of an open stream too large are detected at its next WINDOW_UPDATE.
    let mut client = Client::new(LIMITS);
    client.send(&[request(1), window_update(1, 1), settings(&[(INITIAL_WINDOW_SIZE, WINDOW_MAX)])].concat());
    assert_eq!(client.send(&window_update(1, 1)), ["reset 1"]);
    let mut client = Client::new(LIMITS);
    assert_eq!(client.send_invalid(&settings(&[(INITIAL_WINDOW_SIZE, WINDOW_MAX + 1)])), Reason::FlowControl);
    let mut client = Client::new(LIMITS);
    for (increment, reason) in [(WINDOW_MAX, Reason::FlowControl), (0, Reason::Protocol)] {
        let stream = 1 + 2 * u32::from(increment == 0);
        client.send(&request(stream));
        assert_eq!(client.send(&window_update(stream, increment)), [format!("reset {stream}")]);
        let reset = client.frames().pop().unwrap();
        assert_eq!((reset.kind, reset.stream, reset.number(0)), (RST_STREAM, stream, reason as u32));
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Open(usize),
    Window(u32, u32),
    Initial(u32),
    Read(usize),
}

fn arb_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        2 => (0..200_000_usize).prop_map(Step::Open),
        4 => (0..10_u32, 1..60_000_u32).prop_map(|(stream, increment)| Step::Window(stream, increment)),
        1 => (0..100_000_u32).prop_map(Step::Initial),
        3 => (1..100_000_usize).prop_map(Step::Read),
    ]
}

proptest! {
    /// The test tracks all windows. They must never be exceeded, all data that they permit must be sent in order, and
    /// with large enough windows everything must arrive.
    #[test]
    fn windows_are_respected_and_used(steps in prop::collection::vec(arb_step(), 1..60)) {
        let mut client = Client::new(LIMITS);
        let (mut connection_window, mut initial) = (DEFAULT as i64, DEFAULT as i64);
        // Window and remaining length of each stream.
        let mut streams: Vec<(i64, usize)> = Vec::new();
        let id = |nth: usize| 1 + 2 * nth as u32;
        for step in steps.into_iter().chain([
            Step::Read(usize::MAX),
            Step::Initial(20_000_000),
            Step::Window(0, 1 << 30),
            Step::Read(usize::MAX),
        ]) {
            match step {
                Step::Open(len) => {
                    let stream = id(streams.len());
                    client.send(&request(stream));
                    client.respond(stream, vec![0; len]);
                    streams.push((initial, len));
                }
                Step::Window(0, increment) => {
                    connection_window += i64::from(increment);
                    client.send(&window_update(0, increment));
                }
                Step::Window(nth, increment) => {
                    let nth = nth as usize - 1;
                    if let Some((window, _)) = streams.get_mut(nth) {
                        *window += i64::from(increment);
                        client.send(&window_update(id(nth), increment));
                    }
                }
                Step::Initial(size) => {
                    streams.iter_mut().for_each(|(window, _)| *window += i64::from(size) - initial);
                    initial = i64::from(size);
                    client.send(&settings(&[(INITIAL_WINDOW_SIZE, size)]));
                }
                Step::Read(max_bytes) if max_bytes < usize::MAX => {
                    let read = client.read(max_bytes);
                    client.read.extend(read);
                    continue;
                }
                Step::Read(_) => {}
            }
            // Data written before a window shrank may still be buffered. Read everything before the next change.
            for frame in client.frames().into_iter().filter(|frame| frame.kind == DATA) {
                let len = frame.payload.len();
                let (window, left) = &mut streams[(frame.stream as usize - 1) / 2];
                *window -= len as i64;
                *left -= len;
                connection_window -= len as i64;
                prop_assert!(connection_window >= 0 && *window >= 0, "{connection_window} {window}");
            }
            for (window, left) in &streams {
                prop_assert!(*left == 0 || *window <= 0 || connection_window <= 0, "{left} bytes wait although the windows are open");
            }
        }
        prop_assert!(streams.iter().all(|(_, left)| *left == 0));
        prop_assert_eq!(client.server.streams(), 0);
    }
}

#[test]
fn pieces_begin_their_frames_and_respect_the_windows() {
    let mut client = Client::new(LIMITS);
    client.send(&request(1));
    client.server.send_headers(1, &[0x88]);
    // Each piece consists of its length in hundreds.
    let send = |client: &mut Client, lens: &[u8]| {
        let body = Vec::from_iter(lens.iter().flat_map(|len| vec![*len; usize::from(*len) * 100]));
        client
            .server
            .send_pieces(1, body.into(), |rest| rest.first().map_or(0, |len| usize::from(*len) * 100));
    };
    let lens = |client: &mut Client| {
        Vec::from_iter(
            client.frames().iter().filter(|frame| frame.kind == DATA).map(|frame| frame.payload.len()),
        )
    };
    send(&mut client, &[1, 2, 50, 3]);
    send(&mut client, &[30; 19]);
    assert_eq!(lens(&mut client), [&[100, 200, 5000, 300], &[3000; 19][..]].concat());
    send(&mut client, &[20, 20, 1]);
    assert_eq!(lens(&mut client), [2000, 935]);
    client.send(&[window_update(0, 10_000), window_update(1, 10_000)].concat());
    assert_eq!(lens(&mut client), [1065, 100]);
}

#[test]
fn parts_of_a_long_body_fill_their_frames() {
    let mut client = Client::new(LIMITS);
    client.send(&request(1));
    client.server.send_headers(1, &[0x88]);
    for (byte, len) in [(1, 5), (2, 20_000), (3, 100), (4, 13_000)] {
        client.server.send_part(1, vec![byte; len].into());
        assert!(client.server.is_drained(1));
    }
    client.server.send_trailers(1, Vec::new().into());
    let frames = client.frames().into_iter().filter(|frame| frame.kind == DATA);
    let payloads = Vec::from_iter(frames.map(|frame| frame.payload.to_vec()));
    assert_eq!(Vec::from_iter(payloads.iter().map(Vec::len)), [16_384, 16_384, 337, 0]);
    assert!(payloads.concat() == [vec![1; 5], vec![2; 20_000], vec![3; 100], vec![4; 13_000]].concat());
}

#[test]
fn joined_buffers_share_their_frames() {
    let mut client = Client::new(LIMITS);
    client.send(&request(1));
    client.server.send_headers(1, &[0x88]);
    let payloads = |client: &mut Client| {
        let frames = client.frames().into_iter().filter(|frame| frame.kind == DATA);
        Vec::from_iter(frames.map(|frame| frame.payload.to_vec()))
    };
    client.server.send_data(1, vec![0; 65_533].into());
    payloads(&mut client);

    client.server.send_joined(1, "head".into(), "rest".into());
    assert_eq!(payloads(&mut client), [b"he"]);
    client.send(&[window_update(0, 100), window_update(1, 100)].concat());
    assert_eq!(payloads(&mut client), [b"adrest"]);
}
