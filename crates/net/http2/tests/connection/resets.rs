//! Streams that are reset.

use crate::connection::*;

#[test]
fn request_can_be_canceled_before_and_during_the_response() {
    let mut client = Client::new(LIMITS);
    assert_eq!(client.send(&[request_head(1), reset(1)].concat()), ["request 1 POST /a", "reset 1"]);
    client.respond(1, "late");
    assert!(client.server.is_drained(1));
    assert!(client.frames().is_empty(), "the response is discarded");
    client.send(&request(3));
    client.server.send_headers(3, b"\x88");
    client.server.send_data(3, vec![0; 100_000].into());
    client.frames();
    assert_eq!(client.send(&reset(3)), ["reset 3"]);
    client.send(&[window_update(0, 100_000), window_update(3, 100_000)].concat());
    client.server.send_trailers(3, Bytes::from_static(b"\x88"));
    assert!(client.frames().is_empty());
    assert!(client.send(&reset(3)).is_empty(), "a second reset causes no event");
}

#[test]
fn reset_after_the_response_causes_no_event() {
    let mut client = Client::new(LIMITS);
    client.send(&[request_head(1), request(3)].concat());
    client.respond(1, "one");
    client.respond(3, "three");
    assert_eq!(client.server.streams(), 1, "the client may still send on stream 1");
    assert!(client.send(&[reset(1), reset(3)].concat()).is_empty());
    assert_eq!(client.server.streams(), 0);
}

#[test]
fn complete_response_cannot_be_extended() {
    let mut client = Client::new(LIMITS);
    client.send(&request_head(1));
    client.respond(1, "one");
    client.frames();
    client.respond(1, "again");
    assert!(client.frames().is_empty());
    assert!(client.send(&frame(DATA, END_STREAM, 1, b"x")).is_empty(), "late data is discarded");
    assert_eq!(client.server.streams(), 0);
}

#[test]
fn server_sends_one_reset_per_stream() {
    let mut client = Client::new(LIMITS);
    client.send(&request_head(1));
    assert!(client.server.reset(1, Reason::Internal));
    assert!(!client.server.reset(1, Reason::Internal));
    let frames = client.frames();
    assert_eq!(frames.len(), 1);
    assert_eq!((frames[0].kind, frames[0].stream, frames[0].number(0)), (RST_STREAM, 1, 2));
}

#[test]
fn late_frames_on_closed_streams_are_ignored() {
    let mut client = Client::new(LIMITS);
    client.send(&[request(1), request(7)].concat());
    client.respond(1, "one");
    client.frames();
    let late = [window_update(1, 1), window_update(5, 0), reset(1), reset(3)];
    assert!(client.send(&late.concat()).is_empty());
    assert!(client.frames().is_empty());
    assert_eq!(client.server.streams(), 1);
}

#[test]
fn stream_errors_reset_the_stream() {
    let trailers_without_end =
        [request_head(1), frame(HEADERS, END_HEADERS, 1, &block(&[("a", "b")]))].concat();
    let data_after_end = [request(1), frame(DATA, 0, 1, b"x")].concat();
    for (bytes, reason) in [(trailers_without_end, Reason::Protocol), (data_after_end, Reason::StreamClosed)]
    {
        let mut client = Client::new(LIMITS);
        let events = client.send(&bytes);
        assert_eq!(events[1..], ["reset 1"]);
        let reset = client.frames().pop().unwrap();
        assert_eq!((reset.kind, reset.stream, reset.number(0)), (RST_STREAM, 1, reason as u32));
        client.respond(1, "late");
        assert!(client.frames().is_empty());
        assert_eq!(client.send(&request(3)), ["request 3 POST /a end"]);
    }
}

#[test]
fn requests_beyond_the_stream_limit_are_refused() {
    let mut client = Client::new(Limits { streams_max: Some(2), ..LIMITS });
    assert_eq!(client.send(&[request_head(1), request(3), request(5)].concat()).len(), 2);
    let refused = client.frames().pop().unwrap();
    assert_eq!((refused.kind, refused.stream), (RST_STREAM, 5));
    assert_eq!(refused.number(0), Reason::RefusedStream as u32);
    client.respond(3, "");
    assert_eq!(client.send(&request(7)), ["request 7 POST /a end"]);
    client.respond(1, "");
    assert!(client.send(&request(9)).is_empty(), "stream 1 is open until the client closes it");
    client.send(&frame(DATA, END_STREAM, 1, b""));
    assert_eq!(client.send(&request(11)), ["request 11 POST /a end"]);
}

/// Opens streams and calls `action` for each. Returns the number of streams until the server ends the connection or
/// stops reading.
fn count_streams(action: impl Fn(&mut Client, u32) -> Result<Vec<Event>, Error>) -> u32 {
    let mut client = Client::new(LIMITS);
    for nth in 0..25_000 {
        client.send(&request(1 + 2 * nth));
        if let Err(error) = action(&mut client, 1 + 2 * nth) {
            assert_eq!(error.reason, Reason::EnhanceYourCalm);
            return nth;
        }
        if client.server.is_canceling_rapidly() {
            return nth;
        }
    }
    25_000
}

#[test]
fn reading_stops_after_too_many_cancellations() {
    assert_eq!(count_streams(|client, stream| client.events(&reset(stream))), 10_000);
}

#[test]
fn client_may_cancel_any_number_of_requests_of_earlier_intervals() {
    let mut client = Client::new(LIMITS);
    let streams = || (0..25_000).map(|nth| 1 + 2 * nth);
    streams().for_each(|stream| _ = client.send(&request(stream)));
    client.server.begin_interval();
    assert!(streams().all(|stream| client.events(&reset(stream)).is_ok()));
    assert!(!client.server.is_canceling_rapidly());

    let slowly = |client: &mut Client, stream: u32| {
        if stream % 10_000 == 1 {
            client.server.begin_interval();
        }
        client.events(&reset(stream))
    };
    assert_eq!(count_streams(slowly), 25_000);
}

#[test]
fn connection_ends_after_too_many_stream_errors() {
    assert_eq!(count_streams(|client, stream| client.events(&window_update(stream, 0))), 10_000);
    assert_eq!(count_streams(|client, stream| client.events(&frame(DATA, 0, stream, b""))), 10_000);
}

#[test]
fn cancellations_are_offset_by_responses() {
    let reset_after_headers = |client: &mut Client, stream| {
        client.server.send_headers(stream, b"\x88");
        client.events(&reset(stream))
    };
    assert_eq!(count_streams(reset_after_headers), 25_000);
    let respond_to_every_other = |client: &mut Client, stream: u32| {
        if stream % 4 == 1 {
            client.respond(stream, "");
        }
        client.events(&reset(stream))
    };
    assert_eq!(count_streams(respond_to_every_other), 25_000);
}
