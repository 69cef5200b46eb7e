//! Response bodies, which hand out [messages](crate::message) in chunks. Data is only read and encoded as fast as flow control
//! permits.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, StatusCode};
use http_body::{Frame, SizeHint};
use tokio::sync::mpsc;

use crate::MessageCounter;
use crate::memory::Reservation;
use crate::message::{
    FRAME_HEADER_BYTES, Message, Records, ZERO_COPY_MIN_BYTES, put_frame_header, put_record_header,
};
use crate::status::Status;
use crate::trailers::{ok_trailers, status_trailers};

/// Target size of a chunk, unless it contains a large record: two HTTP/2 frames of the default size.
const CHUNK_BYTES: usize = 32 * 1024;
/// A message with a reservation is sent in pieces of at most this size, each of which shows that the client reads.
const RESERVED_PIECE_BYTES: usize = 64 * 1024;
/// Parts of other messages than a [batch](crate::message::Batch) are not copied from this size on. A message that fits
/// into one frame must be one chunk, as in gRPC for Go.
const FRAME_BYTES: usize = http2::PAYLOAD_MAX;

/// Maximum size of messages that are compressed. gRPC permits uncompressed messages in any stream, and compressing
/// large ones would block the event loop.
const COMPRESS_MAX_BYTES: usize = 32 * 1024;

/// A response body.
pub enum Body {
    /// No body.
    Empty,
    /// The body of a plain HTTP response.
    Plain(Option<Bytes>),
    /// One gRPC message, followed by trailers.
    Unary(Unary),
    /// A body that is produced while it is sent, such as a stream of gRPC messages followed by trailers.
    Stream(Box<dyn Chunks>),
    /// A body of any other type.
    Boxed(BoxBody),
}

/// A part of a body.
pub enum Chunk {
    /// Data.
    Data(Bytes),
    /// The status of a gRPC call, after its last message.
    Status(Result<(), Status>),
    /// Nothing follows.
    End,
}

impl Chunk {
    /// Returns the data or the trailers.
    pub fn into_frame(self) -> Option<Frame<Bytes>> {
        match self {
            Chunk::Data(bytes) => Some(Frame::data(bytes)),
            Chunk::Status(Ok(())) => Some(Frame::trailers(ok_trailers())),
            Chunk::Status(Err(status)) => Some(Frame::trailers(status_trailers(&status))),
            Chunk::End => None,
        }
    }
}

/// The source of a [`Body::Stream`].
pub trait Chunks: Send {
    /// Returns the next chunk.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Chunk>;

    /// Returns the memory that the last chunk and the rest of the current message take, in bytes.
    fn buffered_bytes(&self) -> usize;
}

/// A boxed body.
pub type BoxBody = Pin<Box<dyn http_body::Body<Data = Bytes, Error = Infallible> + Send>>;

/// A response on an HTTP/2 stream.
pub enum StreamResponse {
    /// gRPC messages, followed by the status.
    Body(Body),
    /// gRPC messages to a client that accepts compressed ones, followed by the status.
    CompressibleBody(Body),
    /// A gRPC status without messages.
    Status(Status),
    /// A response that is not gRPC.
    Http(Box<http::Response<Body>>),
    /// The request is not a valid gRPC call.
    Rejected(StatusCode, Status),
    /// A status after which the client retries the call. If that goes on, the connection ends gracefully, so that a load
    /// balancer can choose another server.
    Redirected(Status),
    /// `REFUSED_STREAM`. gRPC retries the call once, so it must not have had any effect.
    Refused {
        /// Whether the connection also ends, and the client's next attempt to connect fails.
        dismisses: bool,
    },
}

/// The future of a [`StreamResponse`].
pub type StreamResponseFuture = Pin<Box<dyn Future<Output = StreamResponse> + Send>>;

/// State of a [`Body::Unary`].
pub struct Unary {
    /// The first chunk, unless it is empty.
    first: Bytes,
    ready: VecDeque<Bytes>,
    /// The beginning of the next chunk.
    partial_chunk: Vec<u8>,
    records: Records,
    tail: Bytes,
    trailers: Trailers,
    /// Why the remaining records could not be read.
    error: Option<Status>,
    memory: Option<Reservation>,
}

/// Whether a [`Unary`] still has to yield the status of its call.
#[derive(Clone, Copy)]
enum Trailers {
    Pending,
    /// The status has been sent, or the message is part of a stream.
    None,
}

/// Result of polling a source: a message, an error status, or the end of the stream.
type PollMessage = Poll<Option<Result<Message, Status>>>;

/// A stream of gRPC messages.
struct Stream {
    /// Is not called again after it has returned the end.
    source: Box<dyn FnMut(&mut Context<'_>) -> PollMessage + Send>,
    current: Option<Unary>,
    status: Option<Result<(), Status>>,
    done: bool,
    stats: Arc<dyn MessageCounter>,
    /// Memory that the last chunk takes.
    last_chunk_bytes: usize,
}

impl Body {
    /// Creates the body of a plain HTTP response.
    pub fn from_bytes(bytes: impl Into<Bytes>) -> Body {
        Body::Plain(Some(bytes.into()))
    }

    /// Creates a body of one message, followed by status OK.
    pub fn unary(message: Message) -> Body {
        Body::Unary(Unary::new(message, Trailers::Pending))
    }

    /// Returns the memory that the rest of a unary message takes, in bytes.
    pub fn buffered_bytes(&self) -> usize {
        let Body::Unary(unary) = self else { return 0 };
        unary.memory.as_ref().map_or(0, Reservation::bytes).max(unary.pieces().map(Bytes::len).sum())
    }

    /// Streams messages from a channel until it is closed (status OK) or returns an error status.
    pub fn from_channel(
        mut source: mpsc::Receiver<Result<Message, Status>>,
        stats: Arc<dyn MessageCounter>,
    ) -> Body {
        Body::from_poll_fn(move |cx| source.poll_recv(cx), stats)
    }

    /// Streams messages from a function that is polled when the transport requests data.
    pub fn from_poll_fn(
        source: impl FnMut(&mut Context<'_>) -> PollMessage + Send + 'static,
        stats: Arc<dyn MessageCounter>,
    ) -> Body {
        Body::Stream(Box::new(Stream {
            source: Box::new(source),
            current: None,
            status: None,
            done: false,
            stats,
            last_chunk_bytes: 0,
        }))
    }
}

impl Body {
    /// Returns the next chunk of a body that is not a stream. A [`Body::Unary`] ends with status OK, or with
    /// [`error_trailers`](Self::error_trailers).
    pub fn next_chunk(&mut self) -> Option<Bytes> {
        match self {
            Body::Plain(bytes) => bytes.take(),
            Body::Unary(unary) => unary.next(),
            Body::Empty | Body::Stream(_) | Body::Boxed(_) => None,
        }
    }

    /// Returns whether [`next_chunk`](Self::next_chunk) continues a message.
    pub fn has_more(&self) -> bool {
        let Body::Unary(unary) = self else { return false };
        !unary.first.is_empty() || !unary.ready.is_empty() || !unary.is_encoded()
    }

    /// Returns a second reader of the rest of a [`Body::Unary`], which shares its memory. For other bodies it is empty.
    #[must_use]
    pub fn fork(&self) -> Body {
        let Body::Unary(unary) = self else { return Body::Empty };
        Body::Unary(Unary {
            first: unary.first.clone(),
            ready: unary.ready.clone(),
            partial_chunk: unary.partial_chunk.clone(),
            records: match &unary.records {
                Records::InMemory(records) => Records::InMemory(records.clone()),
                Records::Lazy(records) => Records::Lazy(records.fork()),
            },
            tail: unary.tail.clone(),
            trailers: unary.trailers,
            error: unary.error.clone(),
            memory: None,
        })
    }

    /// Returns the first bytes of the message of a [`Body::Unary`]. They include all fields before the records of a
    /// list.
    pub fn message_start(&self) -> &[u8] {
        let Body::Unary(unary) = self else { return &[] };
        let first = if unary.first.is_empty() { unary.ready.front() } else { Some(&unary.first) };
        first.and_then(|bytes| bytes.get(FRAME_HEADER_BYTES..)).unwrap_or_default()
    }

    /// Compresses the message of a [`Body::Unary`] with `compress`, unless it is large.
    pub fn compress_with(self, compress: impl FnOnce(&[u8]) -> Vec<u8>) -> Body {
        let mut unary = match self {
            Body::Unary(unary) if unary.is_compressible() => unary,
            other => return other,
        };

        let mut message = Vec::new();
        while let Some(piece) = unary.next() {
            message.extend_from_slice(&piece);
        }

        let compressed = compress(message.get(FRAME_HEADER_BYTES..).unwrap_or_default());
        let mut out = BytesMut::with_capacity(FRAME_HEADER_BYTES + compressed.len());
        put_frame_header(&mut out, compressed.len());
        // The first byte of the frame header marks the message as compressed.
        out[0] = 1;
        out.put_slice(&compressed);
        Body::Unary(Unary { first: out.freeze(), ..unary })
    }

    /// Returns the trailers of a [`Body::Unary`] whose records could not be read to the end.
    pub fn error_trailers(&self) -> Option<HeaderMap> {
        match self {
            Body::Unary(unary) => unary.error.as_ref().map(status_trailers),
            _ => None,
        }
    }
}

impl Unary {
    fn new(message: Message, trailers: Trailers) -> Unary {
        let len = message.encoded_len();
        match message {
            Message::Reserved(reserved) => {
                let (message, memory) = *reserved;
                Unary { memory: Some(memory), ..Unary::new(message, trailers) }
            }
            Message::Framed(first) => Unary { first, ..Unary::from_chunks(VecDeque::new(), trailers) },
            Message::Encoded(bytes) => {
                let is_short = bytes.len() < FRAME_BYTES;
                let mut out = BytesMut::with_capacity(FRAME_HEADER_BYTES + bytes.len().min(FRAME_BYTES));
                put_frame_header(&mut out, len);
                out.put_slice(if is_short { &bytes } else { b"" });
                let rest = if is_short { VecDeque::new() } else { [bytes].into() };
                Unary { first: out.freeze(), ..Unary::from_chunks(rest, trailers) }
            }
            Message::Batch(batch) if batch.pieces.is_empty() => {
                Unary { first: batch.open.freeze(), ..Unary::from_chunks(VecDeque::new(), trailers) }
            }
            Message::Batch(batch) => Unary::from_chunks(batch.into_pieces(), trailers),
            Message::List { head, records, tail } => {
                let mut out =
                    BytesMut::with_capacity((FRAME_HEADER_BYTES + len).min(CHUNK_BYTES + FRAME_BYTES));
                put_frame_header(&mut out, len);
                out.put_slice(&head);
                let mut unary =
                    Unary { records, tail, ..Unary::from_chunks(VecDeque::with_capacity(2), trailers) };
                unary.fill(out);
                unary
            }
        }
    }

    fn from_chunks(ready: VecDeque<Bytes>, trailers: Trailers) -> Unary {
        Unary {
            first: Bytes::new(),
            ready,
            partial_chunk: Vec::new(),
            records: Vec::new().into(),
            tail: Bytes::new(),
            trailers,
            error: None,
            memory: None,
        }
    }

    /// Appends the next chunk to `ready`, and possibly a large record after it.
    fn fill(&mut self, mut out: BytesMut) {
        if let Records::Lazy(range) = &mut self.records {
            if let Err(error) = range.read(&mut out, CHUNK_BYTES) {
                // The frame header has announced more bytes than will follow. The status explains why.
                self.error = Some(error);
                self.tail = Bytes::new();
            } else if range.remaining() > 0 {
                self.ready.push_back(out.freeze());
                return;
            }
            // Release the resources of the source.
            self.records = Vec::new().into();
        }

        while let Records::InMemory(records) = &mut self.records
            && let Some(record) = records.next()
        {
            put_record_header(&mut out, record.len());
            if record.len() >= FRAME_BYTES {
                self.ready.push_back(out.freeze());
                self.ready.push_back(record);
                return;
            }
            out.put_slice(&record);
            if out.len() >= CHUNK_BYTES {
                // The excess would need an HTTP/2 frame of its own, so it becomes the beginning of the next chunk.
                self.partial_chunk.extend_from_slice(&out[CHUNK_BYTES..]);
                out.truncate(CHUNK_BYTES);
                self.ready.push_back(out.freeze());
                return;
            }
        }

        out.put_slice(&std::mem::take(&mut self.tail));
        if !out.is_empty() {
            self.ready.push_back(out.freeze());
        }
    }

    /// Returns the buffers in memory.
    fn pieces(&self) -> impl Iterator<Item = &Bytes> {
        let records = match &self.records {
            Records::InMemory(records) => records.as_slice(),
            Records::Lazy(_) => &[],
        };
        std::iter::once(&self.first).chain(&self.ready).chain(records)
    }

    /// Returns whether all of the message is in `first` and `ready`.
    fn is_encoded(&self) -> bool {
        self.partial_chunk.is_empty() && self.records.is_empty() && self.tail.is_empty()
    }

    /// Returns whether the message is in memory and small enough to be compressed on the event loop.
    fn is_compressible(&self) -> bool {
        let ready: usize = self.ready.iter().map(Bytes::len).sum();
        self.is_encoded() && self.error.is_none() && self.first.len() + ready <= COMPRESS_MAX_BYTES
    }

    fn next(&mut self) -> Option<Bytes> {
        let mut piece = self.next_buffer()?;
        if let Some(memory) = &self.memory {
            if piece.len() > RESERVED_PIECE_BYTES {
                self.first = piece.split_off(RESERVED_PIECE_BYTES);
            }
            memory.count_moved(piece.len());
        }
        Some(piece)
    }

    #[inline]
    fn next_buffer(&mut self) -> Option<Bytes> {
        if !self.first.is_empty() {
            return Some(std::mem::take(&mut self.first));
        }
        if self.ready.is_empty() && !self.is_encoded() {
            let mut out = BytesMut::with_capacity(CHUNK_BYTES + FRAME_BYTES);
            out.put_slice(&self.partial_chunk);
            self.partial_chunk.clear();
            self.fill(out);
        }
        self.ready.pop_front()
    }
}

/// Returns the memory that is freed when a chunk is dropped. Events that are shared with other streams or the store do
/// not count.
fn owned_len(piece: &Bytes) -> usize {
    if piece.len() < ZERO_COPY_MIN_BYTES || piece.is_unique() { piece.len() } else { 0 }
}

impl Chunks for Stream {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Chunk> {
        loop {
            if let Some(unary) = &mut self.current {
                if let Some(bytes) = unary.next() {
                    self.last_chunk_bytes = owned_len(&bytes);
                    return Poll::Ready(Chunk::Data(bytes));
                }
                self.status = unary.error.take().map(Err);
                self.current = None;
                self.last_chunk_bytes = 0;
            }

            if let Some(status) = self.status.take() {
                self.done = true;
                return Poll::Ready(Chunk::Status(status));
            }
            if self.done {
                return Poll::Ready(Chunk::End);
            }

            match std::task::ready!((self.source)(cx)) {
                Some(Ok(message)) if message.count() == 0 => return Poll::Ready(Chunk::Data(Bytes::new())),
                Some(Ok(message)) => {
                    self.stats.count_sent(message.count(), message.encoded_len());
                    self.current = Some(Unary::new(message, Trailers::None));
                }
                Some(Err(status)) => self.status = Some(Err(status)),
                None => self.status = Some(Ok(())),
            }
        }
    }

    fn buffered_bytes(&self) -> usize {
        if let Some(Unary { memory: Some(memory), .. }) = &self.current {
            return memory.bytes();
        }
        self.last_chunk_bytes + self.current.iter().flat_map(Unary::pieces).map(owned_len).sum::<usize>()
    }
}

impl Body {
    /// Returns the next chunk of a body that is not [`Body::Boxed`].
    pub fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Chunk> {
        if let Some(bytes) = self.next_chunk() {
            return Poll::Ready(Chunk::Data(bytes));
        }
        match self {
            Body::Unary(Unary { trailers: trailers @ Trailers::Pending, error, .. }) => {
                *trailers = Trailers::None;
                Poll::Ready(Chunk::Status(error.take().map_or(Ok(()), Err)))
            }
            Body::Stream(stream) => stream.poll(cx),
            _ => Poll::Ready(Chunk::End),
        }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            Body::Boxed(body) => body.as_mut().poll_frame(cx),
            body => body.poll_chunk(cx).map(|chunk| chunk.into_frame().map(Ok)),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Body::Empty | Body::Plain(None) => true,
            Body::Plain(Some(bytes)) => bytes.is_empty(),
            _ => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Empty | Body::Plain(None) => SizeHint::with_exact(0),
            Body::Plain(Some(bytes)) => SizeHint::with_exact(bytes.len() as u64),
            _ => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Batch;

    fn drain(mut unary: Unary) -> (Vec<u8>, usize) {
        let (mut all, mut longest) = (Vec::new(), 0);
        while let Some(bytes) = unary.next() {
            longest = longest.max(bytes.len());
            all.extend_from_slice(&bytes);
        }
        (all, longest)
    }

    #[test]
    fn batch_holds_an_owner_until_its_last_piece_is_sent() {
        for len in [10, 100_000] {
            let owner = Arc::new(());
            let mut batch = Batch::default();
            batch.add(0, |_| (), &[vec![7; len].into()]);
            batch.hold(owner.clone());
            let mut body = Body::unary(Message::Batch(batch));
            let mut sent = 0;
            while let Some(piece) = body.next_chunk() {
                assert_eq!(Arc::strong_count(&owner), 2);
                sent += piece.len();
            }
            assert_eq!((sent, Arc::strong_count(&owner)), (FRAME_HEADER_BYTES + len, 1));
        }
    }

    #[test]
    fn list_is_sent_as_the_encoded_message_in_small_chunks() {
        for record_len in [0_usize, 1, 300, FRAME_BYTES - 1, FRAME_BYTES, 100_000] {
            let records: Vec<Bytes> = (0..50).map(|i| Bytes::from(vec![i as u8; record_len])).collect();
            let mut whole = Vec::from(&b"\x0a\x00"[..]);
            for record in &records {
                put_record_header(&mut whole, record.len());
                whole.put_slice(record);
            }
            whole.put_slice(b"\x20\x32");
            let list = Message::List {
                head: Bytes::from_static(b"\x0a\x00"),
                records: records.into(),
                tail: Bytes::from_static(b"\x20\x32"),
            };
            let (sent, longest) = drain(Unary::new(list, Trailers::Pending));
            assert_eq!(sent[0], 0);
            assert_eq!(sent[1..5], u32::try_from(whole.len()).unwrap().to_be_bytes());
            assert_eq!(&sent[5..], &whole[..]);
            assert!(longest <= (CHUNK_BYTES + FRAME_BYTES + 16).max(record_len), "{longest}");
        }
    }

    #[test]
    fn batch_contains_copied_and_shared_parts_in_order() {
        let mut batch = Batch::default();
        let rests: [&[usize]; 4] = [&[], &[3], &[ZERO_COPY_MIN_BYTES, 2, ZERO_COPY_MIN_BYTES + 1], &[1, 1]];
        let mut expected = Vec::new();
        for (n, rest) in rests.iter().enumerate() {
            let rest: Vec<Bytes> = rest.iter().map(|len| vec![n as u8; *len].into()).collect();
            batch.add(2, |out| out.put_slice(b"ab"), &rest);
            put_frame_header(&mut expected, 2 + rest.iter().map(Bytes::len).sum::<usize>());
            expected.extend(b"ab");
            rest.iter().for_each(|piece| expected.extend(&piece[..]));
        }
        let message = Message::Batch(batch);
        assert_eq!((message.count(), message.encoded_len() + 4 * 5), (4, expected.len()));
        assert_eq!(drain(Unary::new(message, Trailers::None)).0, expected);
    }
}
