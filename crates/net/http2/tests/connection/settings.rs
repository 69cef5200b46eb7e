//! Dynamic table size updates. Required for clients that announce a smaller table than the default (RFC 7541, 4.2).

use crate::connection::*;

fn blocks(client: &mut Client) -> Vec<Vec<u8>> {
    client.frames().into_iter().filter(|f| f.kind == HEADERS).map(|f| f.payload).collect()
}

#[test]
fn first_block_after_small_table_has_size_update() {
    let mut client = Client::new(LIMITS);
    client.send(&[request(1), request(3), request(5)].concat());
    client.server.send_headers(1, b"\x88");
    client.send(&settings(&[(HEADER_TABLE_SIZE, 4096)]));
    client.server.send_headers(3, b"\x88");
    assert_eq!(blocks(&mut client), [b"\x88", b"\x88"]);
    client.send(&settings(&[(HEADER_TABLE_SIZE, 100), (HEADER_TABLE_SIZE, 8192)]));
    assert_eq!(client.frames()[0].kind, SETTINGS);
    client.server.send_trailers(1, Bytes::from_static(b"\x89"));
    client.server.send_trailers(3, Bytes::from_static(b"\x89"));
    assert_eq!(blocks(&mut client), [&b"\x20\x89"[..], b"\x89"]);
    // The size is still 0.
    client.send(&settings(&[(HEADER_TABLE_SIZE, 0)]));
    client.server.send_headers(5, b"\x88");
    assert_eq!(blocks(&mut client), [b"\x88"]);
}

#[test]
fn queued_header_block_starts_with_table_size_update() {
    let mut client = Client::new(LIMITS);
    client.send(&[settings(&[(INITIAL_WINDOW_SIZE, 0)]), request(1)].concat());
    client.respond(1, "x");
    client.frames();
    client.send(&settings(&[(HEADER_TABLE_SIZE, 0), (INITIAL_WINDOW_SIZE, 1)]));
    let kinds: Vec<_> = client.frames().into_iter().map(|f| (f.kind, f.payload.first().copied())).collect();
    assert_eq!(kinds, [(SETTINGS, None), (DATA, Some(b'x')), (HEADERS, Some(0x20))]);
}
