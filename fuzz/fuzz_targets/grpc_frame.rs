//! Reads arbitrary bytes as the body of a gRPC request. No message may exceed the limit, and the result must not depend on
//! how the body is split. The first byte sets the length of the pieces, the second the limit.
#![no_main]

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use grpc::frame::{self, Messages};
use grpc::request_body::{Aborted, BodySource, RequestBody};
use grpc::status::Status;
use libfuzzer_sys::fuzz_target;

struct Pieces {
    rest: Bytes,
    piece_bytes: usize,
}

impl BodySource for Pieces {
    fn poll_data(&mut self, _: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Aborted>> {
        let piece = self.rest.split_to(self.rest.len().min(self.piece_bytes));
        Poll::Ready(Ok(Some(piece).filter(|piece| !piece.is_empty())))
    }
}

fn read(body: RequestBody, limit_bytes: usize) -> (Vec<Bytes>, Option<Status>) {
    let mut reader = Messages::new(body, limit_bytes, Arc::new(()))
        .with_gzip(Box::new(|data, max| Box::pin(std::future::ready(grpc::gzip::decompress(&data, max)))));
    let mut messages = Vec::new();
    loop {
        match reader.poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(Some(message))) => messages.push(message),
            Poll::Ready(end) => return (messages, end.err()),
            Poll::Pending => panic!("a complete body makes the reader wait"),
        }
    }
}

fuzz_target!(|input: &[u8]| {
    let _ = (frame::is_grpc(input), frame::parse_amount_and_unit(input));
    let [piece, limit, body @ ..] = input else { return };
    let (rest, limit_bytes) = (Bytes::copy_from_slice(body), usize::from(*limit).pow(2));
    let whole = read(RequestBody::Full(rest.clone()), limit_bytes);
    assert!(whole.0.iter().all(|message| message.len() <= limit_bytes));
    let pieces = Pieces { rest, piece_bytes: usize::from(*piece).max(1) };
    assert_eq!(read(RequestBody::Other(Box::new(pieces)), limit_bytes), whole);
});
