//! Valid requests and responses.

use proptest::prelude::*;

use crate::connection::*;

#[test]
fn request_and_response_are_encoded_correctly() {
    let mut client = Client::unconnected(LIMITS);
    assert_eq!(
        client.read(usize::MAX),
        // Settings: windows of 100,000 bytes, header lists of 1 MiB; then 250,000 bytes for all streams together.
        b"\0\0\x0c\x04\0\0\0\0\0\0\x04\0\x01\x86\xa0\0\x06\0\x10\0\0\0\0\x04\x08\0\0\0\0\0\0\x02\xd0\x91"
    );
    client.send(PREFACE);
    client.send(&settings(&[]));
    assert_eq!(client.send(&request_head(1)), ["request 1 POST /a"]);
    assert_eq!(client.send(&frame(DATA, END_STREAM, 1, b"hello")), ["data 1 hello end"]);
    client.server.release(1, 5);
    client.server.send_headers(1, b"\x88");
    client.server.send_data(1, Bytes::from_static(b"world"));
    assert!(client.server.is_drained(1));
    client.server.send_trailers(1, Bytes::from_static(b"\0\x01a\x01b"));
    assert_eq!(client.server.streams(), 0);
    let expected = [
        &b"\0\0\0\x04\x01\0\0\0\0"[..],
        b"\0\0\x01\x01\x04\0\0\0\x01\x88",
        b"\0\0\x05\0\0\0\0\0\x01world",
        b"\0\0\x05\x01\x05\0\0\0\x01\0\x01a\x01b",
    ];
    assert_eq!(client.read(usize::MAX), expected.concat());
}

#[test]
fn stream_limit_is_announced() {
    let mut client = Client::unconnected(Limits { streams_max: Some(7), ..LIMITS });
    let first = client.frames().remove(0);
    assert!(first.payload.chunks(6).any(|setting| setting == [0, 3, 0, 0, 0, 7]), "{first:?}");
}

#[test]
fn streams_are_interleaved() {
    let mut client = Client::new(LIMITS);
    let opened = client.send(&[request_head(1), request_head(3), request(5)].concat());
    assert_eq!(opened, ["request 1 POST /a", "request 3 POST /a", "request 5 POST /a end"]);
    client.respond(5, "five");
    let data = [frame(DATA, 0, 3, b"3"), frame(DATA, END_STREAM, 1, b"1"), frame(DATA, END_STREAM, 3, b"")];
    assert_eq!(client.send(&data.concat()), ["data 3 3", "data 1 1 end", "data 3  end"]);
    client.respond(3, "three");
    client.respond(1, "one");
    let received: Vec<_> = client.frames().into_iter().map(|frame| (frame.kind, frame.stream)).collect();
    let each = |stream| [(HEADERS, stream), (DATA, stream), (HEADERS, stream)];
    assert_eq!(received, [each(5), each(3), each(1)].concat());
    assert_eq!(client.server.streams(), 0);
}

#[test]
fn response_ends_with_headers_or_data() {
    let mut client = Client::new(LIMITS);
    client.send(&[request(1), request(3)].concat());
    client.server.send_trailers(1, Bytes::from_static(b"\x88"));
    client.server.send_headers(3, b"\x88");
    client.server.send_data(3, Bytes::from_static(b"x"));
    client.server.send_trailers(3, Bytes::new());
    let shapes: Vec<_> = client.frames().iter().map(|f| (f.kind, f.flags, f.stream)).collect();
    let plain = [(HEADERS, END_HEADERS, 3), (DATA, 0, 3), (DATA, END_STREAM, 3)];
    assert_eq!(shapes, [&[(HEADERS, END_REQUEST, 1)][..], &plain].concat());
}

#[test]
fn long_header_block_is_sent_in_continuations() {
    let mut client = Client::new(LIMITS);
    client.send(&request(1));
    let long = block(&[("x", &"y".repeat(40_000))]);
    client.server.send_headers(1, &long);
    let frames = client.frames();
    let shapes: Vec<_> = frames.iter().map(|f| (f.kind, f.flags)).collect();
    assert_eq!(shapes, [(HEADERS, 0), (CONTINUATION, 0), (CONTINUATION, END_HEADERS)]);
    assert_eq!(frames.iter().flat_map(|f| f.payload.clone()).collect::<Vec<_>>(), long);
}

#[test]
fn header_block_is_received_in_many_frames() {
    let mut client = Client::new(LIMITS);
    let block = post("/many");
    let (first, rest) = block.split_at(1);
    client.send(&frame(HEADERS, END_STREAM, 1, first));
    let (last, middle) = rest.split_last().unwrap();
    for fragment in middle.chunks(3) {
        assert!(client.send(&frame(CONTINUATION, 0, 1, fragment)).is_empty());
    }
    assert!(client.send(&frame(CONTINUATION, 0, 1, b"")).is_empty());
    assert_eq!(client.send(&frame(CONTINUATION, END_HEADERS, 1, &[*last])), ["request 1 POST /many end"]);
}

#[test]
fn padding_and_priority_are_ignored() {
    let mut client = Client::new(LIMITS);
    let padded = [&b"\x03\0\0\0\0\x10"[..], &post("/p"), &[0; 3]].concat();
    let request = frame(HEADERS, END_HEADERS | PADDED | PRIORITIZED, 1, &padded);
    assert_eq!(client.send(&request), ["request 1 POST /p"]);
    assert_eq!(client.send(&frame(DATA, PADDED, 1, b"\x02ab\0\0")), ["data 1 ab"]);
    assert!(client.send(&frame(DATA, PADDED, 1, b"\x02\0\0")).is_empty(), "only padding");
    assert_eq!(client.send(&frame(DATA, PADDED | END_STREAM, 1, b"\0")), ["data 1  end"]);
}

#[test]
fn trailers_end_a_request() {
    let mut client = Client::new(LIMITS);
    client.send(&request_head(1));
    assert_eq!(client.send(&frame(DATA, 0, 1, b"x")), ["data 1 x"]);
    assert_eq!(client.send(&frame(HEADERS, END_REQUEST, 1, &block(&[("a", "b")]))), ["data 1  end"]);
    client.respond(1, "");
    assert_eq!(client.server.streams(), 0);
}

#[test]
fn pings_are_acknowledged_and_own_pings_counted() {
    let mut client = Client::new(LIMITS);
    assert_eq!(client.send(&frame(PING, 0, 0, b"abcdefgh")), ["ping"]);
    let pong = Frame { kind: PING, flags: ACK, stream: 0, payload: b"abcdefgh".to_vec() };
    assert_eq!(client.frames(), [pong]);
    client.server.ping();
    assert_eq!(client.frames(), [Frame { kind: PING, flags: 0, stream: 0, payload: vec![0; 8] }]);
    assert_eq!(client.server.pongs(), 0);
    assert!(client.send(&frame(PING, ACK, 0, &[0; 8])).is_empty());
    assert_eq!(client.server.pongs(), 1);
    assert!(client.frames().is_empty());
}

#[test]
fn unknown_frames_and_settings_are_ignored() {
    let mut client = Client::new(LIMITS);
    let ignored = [
        frame(0x77, 0xff, 3, b"?"),
        frame(PRIORITY, 0, 9, &[0; 5]),
        frame(GOAWAY, 0, 0, &[0; 8]),
        settings(&[(99, 1), (3, 0)]),
    ];
    assert!(client.send(&ignored.concat()).is_empty());
    assert_eq!(client.frames().len(), 1, "the settings are acknowledged");
    assert_eq!(client.send(&request(1)), ["request 1 POST /a end"]);
}

#[test]
fn graceful_shutdown_completes_open_requests_only() {
    let mut client = Client::new(LIMITS);
    client.send(&[request_head(1), request_head(3)].concat());
    client.server.shut_down();
    client.server.shut_down();
    let goaway = client.frames();
    assert_eq!(goaway.len(), 1);
    assert_eq!((goaway[0].kind, goaway[0].number(0), goaway[0].number(1)), (GOAWAY, 3, 0));
    assert!(client.send(&request(5)).is_empty());
    let refused = client.frames().remove(0);
    assert_eq!((refused.kind, refused.stream), (RST_STREAM, 5));
    assert_eq!(refused.number(0), Reason::RefusedStream as u32);
    assert!(!client.server.is_finished());
    assert_eq!(client.send(&frame(DATA, END_STREAM, 1, b"x")), ["data 1 x end"]);
    client.respond(1, "one");
    assert!(!client.server.is_finished());
    client.respond(3, "three");
    assert!(client.server.is_finished(), "although stream 3 is only half closed");
    // The last stream id in GOAWAY must not increase: Go's client treats that as a server error.
    client.server.end(Reason::EnhanceYourCalm, b"calm");
    let end = client.frames().pop().unwrap();
    assert_eq!((end.kind, end.number(0), &end.payload[8..]), (GOAWAY, 3, &b"calm"[..]));
}

#[test]
fn repeated_header_block_decodes_correctly() {
    let mut client = Client::new(LIMITS);
    let head = |event: Option<Event>| match event {
        Some(Event::Request { head, .. }) => head,
        other => panic!("{other:?}"),
    };
    let mut request = |stream, block: &[u8]| {
        let decoded_head = head(client.events(&frame(HEADERS, END_REQUEST, stream, block)).unwrap().pop());
        client.server.send_trailers(stream, Bytes::from_static(b"\x88"));
        decoded_head
    };
    // Inserts `x-1: y` into the dynamic table, then refers to it by index.
    let inserting = [&post("/a")[..], b"\x40\x03x-1\x01y"].concat();
    let first = request(1, &inserting);
    let indexed = [&post("/a")[..], b"\xbe"].concat();
    let (decoded, again) = (request(3, &indexed), request(5, &indexed));
    assert!(std::sync::Arc::ptr_eq(&decoded, &again), "cached");
    for head in [&first, &decoded] {
        assert_eq!(
            (&head.fields["x-1"], &head.path[..], head.fields.len()),
            (&"y".parse().unwrap(), &b"/a"[..], 2)
        );
    }
    // After another insertion the same block refers to another field.
    request(7, &[&post("/a")[..], b"\x40\x03x-2\x01z"].concat());
    let other = request(9, &indexed);
    assert_eq!(other.fields["x-2"], "z");
    assert!(!other.fields.contains_key("x-1"));
}

proptest! {
    /// Uses more different blocks than the cache holds, in random order.
    #[test]
    fn requests_decode_independently_of_cached_blocks(paths in prop::collection::vec(0..12_u8, 1..60)) {
        let mut client = Client::new(LIMITS);
        for (nth, path) in paths.into_iter().enumerate() {
            let (stream, path) = (1 + 2 * nth as u32, format!("/{path}"));
            let events = client.send(&frame(HEADERS, END_REQUEST, stream, &post(&path)));
            prop_assert_eq!(events, [format!("request {stream} POST {path} end")]);
            client.respond(stream, path);
        }
    }
}
