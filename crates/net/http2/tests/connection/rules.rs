//! Protocol violations end the stream or the connection as RFC 9113 requires.

use crate::connection::*;

/// Errors after the connection preface.
#[test]
fn connection_errors_have_the_right_code() {
    use Reason::{Compression, EnhanceYourCalm, FrameSize, Protocol, StreamClosed};
    let cases: Vec<(&str, Vec<u8>, Reason)> = vec![
        ("a frame too long", frame(DATA, 0, 1, &[0; 16_385]), FrameSize),
        ("data without a stream id", frame(DATA, 0, 0, b"x"), Protocol),
        ("data of an idle stream", frame(DATA, 0, 1, b"x"), Protocol),
        ("more padding than data", [request_head(1), frame(DATA, PADDED, 1, b"\x02x")].concat(), Protocol),
        ("padding without a length", [request_head(1), frame(DATA, PADDED, 1, b"")].concat(), Protocol),
        ("headers without a stream id", frame(HEADERS, END_REQUEST, 0, &post("/")), Protocol),
        ("HEADERS with an even stream id", frame(HEADERS, END_REQUEST, 2, &post("/")), Protocol),
        (
            "headers too short for the priority",
            frame(HEADERS, END_REQUEST | PRIORITIZED, 1, b"abc"),
            Protocol,
        ),
        ("headers after the end", [request(1), request(1)].concat(), StreamClosed),
        ("an index out of range", frame(HEADERS, END_REQUEST, 1, b"\xff\x7f"), Compression),
        ("an incomplete block", frame(HEADERS, END_REQUEST, 1, b"\x40"), Compression),
        ("a table too large", frame(HEADERS, END_REQUEST, 1, b"\x3f\xff\x7f"), Compression),
        ("an interrupted block", [frame(HEADERS, 0, 1, b""), frame(PING, 0, 0, &[0; 8])].concat(), Protocol),
        (
            "a block of two streams",
            [frame(HEADERS, 0, 1, b""), frame(CONTINUATION, 4, 3, b"")].concat(),
            Protocol,
        ),
        ("a block within another one", [frame(HEADERS, 0, 1, b""), request(3)].concat(), Protocol),
        (
            "an unknown frame within a block",
            [frame(HEADERS, 0, 1, b""), frame(0x77, 0, 1, b"")].concat(),
            Protocol,
        ),
        ("a continuation without a block", frame(CONTINUATION, END_HEADERS, 1, b""), Protocol),
        (
            "a continuation after the end",
            [request(1), frame(CONTINUATION, END_HEADERS, 1, b"")].concat(),
            Protocol,
        ),
        ("a reset without a stream id", reset(0), Protocol),
        ("a reset of an idle stream", reset(1), Protocol),
        ("a reset of odd length", [request(1), frame(RST_STREAM, 0, 1, b"abc")].concat(), FrameSize),
        ("SETTINGS with a stream id", frame(SETTINGS, 0, 1, b""), Protocol),
        ("settings of odd length", frame(SETTINGS, 0, 0, b"abc"), FrameSize),
        ("an acknowledgement with settings", frame(SETTINGS, ACK, 0, &[0; 6]), FrameSize),
        ("MAX_FRAME_SIZE too small", settings(&[(MAX_FRAME_SIZE, 16_383)]), Protocol),
        ("MAX_FRAME_SIZE too large", settings(&[(MAX_FRAME_SIZE, 1 << 24)]), Protocol),
        ("an invalid ENABLE_PUSH", settings(&[(ENABLE_PUSH, 2)]), Protocol),
        ("a push", frame(PUSH_PROMISE, END_HEADERS, 1, &[0; 4]), Protocol),
        ("a PING with a stream id", frame(PING, 0, 1, &[0; 8]), Protocol),
        ("a short ping", frame(PING, 0, 0, &[0; 7]), FrameSize),
        ("a GOAWAY with a stream id", frame(GOAWAY, 0, 1, &[0; 8]), Protocol),
        ("headers of a skipped stream", [request(5), request(3)].concat(), StreamClosed),
        ("a short GOAWAY", frame(GOAWAY, 0, 0, &[0; 7]), FrameSize),
        ("a priority without a stream id", frame(PRIORITY, 0, 0, &[0, 0, 0, 3, 0]), Protocol),
        ("a stream that depends on itself", frame(PRIORITY, 0, 1, &[0, 0, 0, 1, 9]), Protocol),
        (
            "headers that depend on themselves",
            frame(HEADERS, END_REQUEST | PRIORITIZED, 3, &[&[0x80, 0, 0, 3, 9], &post("/")[..]].concat()),
            Protocol,
        ),
        ("a short priority", frame(PRIORITY, 0, 1, &[0; 4]), FrameSize),
        ("a WINDOW_UPDATE on an idle stream", window_update(1, 1), Protocol),
        ("an increment of zero", window_update(0, 0), Protocol),
        ("a short WINDOW_UPDATE", frame(WINDOW_UPDATE, 0, 0, b"abc"), FrameSize),
        (
            "an endless block",
            [frame(HEADERS, 0, 1, b""), frame(CONTINUATION, 0, 1, b"").repeat(2000)].concat(),
            EnhanceYourCalm,
        ),
        (
            "a block too long",
            [frame(HEADERS, 0, 1, b""), frame(CONTINUATION, 0, 1, &[0; 16_384]).repeat(65)].concat(),
            EnhanceYourCalm,
        ),
    ];
    for (what, bytes, reason) in cases {
        let mut client = Client::new(LIMITS);
        assert_eq!(client.send_invalid(&bytes), reason, "{what}");
        // Further input is ignored.
        assert!(client.events(&request(101)).is_ok_and(|events| events.is_empty()), "{what}");
        assert!(client.frames().is_empty(), "{what}");
    }
}

#[test]
fn invalid_preface_is_detected_at_the_first_wrong_byte() {
    for at in 0..PREFACE.len() {
        let mut client = Client::unconnected(LIMITS);
        let mut wrong = PREFACE[..=at].to_vec();
        wrong[at] ^= 0x20;
        assert!(client.send(&wrong[..at]).is_empty());
        assert_eq!(client.send_invalid(&wrong[at..]), Reason::Protocol);
    }
}

#[test]
fn requests_before_an_error_are_processed() {
    let mut client = Client::new(LIMITS);
    let mut events = Vec::new();
    let mut input = BytesMut::from(&[request(5), request(2)].concat()[..]);
    assert!(client.server.receive(&mut input, &mut events).is_err());
    assert_eq!(events.iter().map(describe).collect::<Vec<_>>(), ["request 5 POST /a end"]);
    assert_eq!(client.frames().pop().unwrap().number(0), 5);
}

#[test]
fn malformed_requests_reset_only_their_stream() {
    let pseudo = [(":method", "POST"), (":scheme", "http"), (":path", "/a")];
    let with = |more: &[(&'static str, &'static str)]| block(&[&pseudo[..], more].concat());
    let cases = [
        ("an upper case name", with(&[("Te", "trailers")])),
        ("connection", with(&[("connection", "close")])),
        ("keep-alive", with(&[("keep-alive", "1")])),
        ("proxy-connection", with(&[("proxy-connection", "x")])),
        ("transfer-encoding", with(&[("transfer-encoding", "chunked")])),
        ("upgrade", with(&[("upgrade", "h2c")])),
        ("te", with(&[("te", "gzip")])),
        ("a pseudo field after a plain one", with(&[("a", "b"), (":authority", "x")])),
        ("an unknown pseudo field", with(&[(":x", "y")])),
        ("a response", with(&[(":status", "200")])),
        ("two methods", with(&[(":method", "GET")])),
        ("two paths", with(&[(":path", "/b")])),
        ("two authorities", with(&[(":authority", "a"), (":authority", "b")])),
        ("two schemes", with(&[(":scheme", "https")])),
        ("no scheme", block(&[pseudo[0], pseudo[2]])),
        ("an invalid length", with(&[("content-length", "-1")])),
        ("two lengths", with(&[("content-length", "1"), ("content-length", "0")])),
        ("a length without a body", with(&[("content-length", "1")])),
        ("no path", block(&pseudo[..2])),
        ("an empty path", block(&[(":method", "POST"), (":path", "")])),
        ("no method", block(&pseudo[1..])),
        ("no fields", Vec::new()),
        ("an empty name", with(&[("", "x")])),
        ("a name with a space", with(&[("a b", "x")])),
        ("a value of two lines", with(&[("a", "b\r\nc")])),
        ("a value with a zero", with(&[("a", "b\0")])),
        ("an invalid method", block(&[(":method", "a b"), (":path", "/")])),
    ];
    let mut client = Client::new(LIMITS);
    for (stream, (what, block)) in (1..).step_by(4).zip(cases) {
        assert!(client.send(&frame(HEADERS, END_REQUEST, stream, &block)).is_empty(), "{what}");
        let reset = client.frames().pop().expect(what);
        assert_eq!((reset.kind, reset.stream, reset.number(0)), (RST_STREAM, stream, 1), "{what}");
        assert_eq!(client.send(&request(stream + 2)), [format!("request {} POST /a end", stream + 2)]);
        client.respond(stream + 2, "");
        assert_eq!(client.server.streams(), 0, "{what}");
        client.frames();
    }
}

#[test]
fn unusual_valid_requests_are_accepted() {
    let mut client = Client::new(LIMITS);
    let fields = [
        (":path", "*"),
        (":scheme", ""),
        (":authority", ""),
        (":authority", "x"),
        (":method", "OPTIONS"),
        ("te", "trailers"),
        ("a", ""),
        ("a", "\u{e9}\tb"),
    ];
    assert_eq!(client.send(&frame(HEADERS, END_REQUEST, 1, &block(&fields))), ["request 1 OPTIONS * end"]);
}

#[test]
fn requests_with_too_long_header_lists_are_reset() {
    let mut client = Client::new(Limits { header_list_bytes: 1000, ..LIMITS });
    let lists = [
        block(&[(":method", "POST"), (":scheme", ""), (":path", &"x".repeat(1000))]),
        [post("/"), block(&[("a", "b")]).repeat(30)].concat(),
    ];
    for (stream, list) in [1, 3].into_iter().zip(&lists) {
        assert!(client.send(&frame(HEADERS, END_REQUEST, stream, list)).is_empty());
        let reset = client.frames().pop().unwrap();
        assert_eq!((reset.kind, reset.number(0)), (RST_STREAM, Reason::FrameSize as u32));
    }
    // A list of exactly the maximum length is accepted.
    let rest =
        1000 - 32 * 4 - ":method".len() - "POST".len() - ":scheme".len() - ":path".len() - "/".len() - 1;
    let value = "x".repeat(rest);
    let exact = |more| {
        let value = format!("{value}{more}");
        block(&[(":method", "POST"), (":scheme", ""), (":path", "/"), ("a", &value)])
    };
    assert_eq!(client.send(&frame(HEADERS, END_REQUEST, 5, &exact(""))), ["request 5 POST / end"]);
    assert!(client.send(&frame(HEADERS, END_REQUEST, 7, &exact("x"))).is_empty());
}

#[test]
fn expansion_of_header_blocks_is_limited() {
    let mut client = Client::new(Limits { header_list_bytes: 16 << 20, ..LIMITS });
    let mut inserting = post("/a");
    inserting.extend(b"\x40\x01a");
    inserting.extend([0x7f, 0x81, 0x1e]);
    inserting.extend([b'x'; 4000 - 32]);
    client.send(&frame(HEADERS, END_REQUEST, 1, &inserting));
    let bomb = [post("/a"), vec![0xbe; 1000]].concat();
    client.frames();
    assert!(client.send(&frame(HEADERS, END_REQUEST, 3, &bomb)).is_empty());
    assert_eq!(client.frames().pop().unwrap().number(0), Reason::FrameSize as u32);
    // Literal fields may use the whole announced length.
    let long = "x".repeat(16_000);
    let list = block(&[
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/b"),
        ("a", &long),
        ("b", &long),
        ("c", &long),
        ("d", &long),
    ]);
    let parts: Vec<&[u8]> = list.chunks(16_000).collect();
    client.send(&frame(HEADERS, END_STREAM, 5, parts[0]));
    for part in &parts[1..parts.len() - 1] {
        client.send(&frame(CONTINUATION, 0, 5, part));
    }
    let events = client.send(&frame(CONTINUATION, END_HEADERS, 5, parts[parts.len() - 1]));
    assert_eq!(events, ["request 5 POST /b end"]);
}

#[test]
fn body_must_match_its_content_length() {
    let with_length = |stream, length| {
        let fields = [(":method", "POST"), (":scheme", "http"), (":path", "/a"), ("content-length", length)];
        frame(HEADERS, END_HEADERS, stream, &block(&fields))
    };
    let data = |stream, flags, len: usize| frame(DATA, flags, stream, &vec![b'x'; len]);
    let mut client = Client::new(LIMITS);
    client.send(&[with_length(1, "3"), data(1, 0, 2), data(1, END_STREAM, 1)].concat());
    assert!(client.frames().is_empty());
    for (stream, bytes) in [
        (3, [with_length(3, "3"), data(3, END_STREAM, 2)].concat()),
        (5, [with_length(5, "3"), data(5, 0, 2), data(5, 0, 2)].concat()),
        (7, [with_length(7, "3"), frame(HEADERS, END_REQUEST, 7, &block(&[("a", "b")]))].concat()),
    ] {
        assert_eq!(client.send(&bytes).pop().unwrap(), format!("reset {stream}"));
        let reset = client.frames().pop().unwrap();
        assert_eq!((reset.kind, reset.stream, reset.number(0)), (RST_STREAM, stream, 1));
    }
}

#[test]
fn frames_on_closed_streams_cause_a_reset_unless_in_flight() {
    let mut client = Client::new(LIMITS);
    client.send(&[request(1), request_head(3), request_head(5)].concat());
    client.respond(1, "");
    client.send(&reset(3));
    client.server.reset(5, Reason::Cancel);
    client.frames();
    for (stream, expects_reset) in [(1, true), (3, true), (5, false)] {
        assert!(client.send(&frame(DATA, 0, stream, b"x")).is_empty());
        let received: Vec<_> = client.frames().iter().map(|f| (f.kind, f.stream, f.number(0))).collect();
        let expected = (RST_STREAM, stream, Reason::StreamClosed as u32);
        assert_eq!(received, if expects_reset { vec![expected] } else { vec![] });
    }
    let late = |stream| frame(HEADERS, END_REQUEST, stream, &block(&[("a", "b")]));
    assert!(client.send(&late(5)).is_empty());
    assert_eq!(client.send_invalid(&late(3)), Reason::StreamClosed);
}
