//! Response bodies: complete messages, lists of stored records, and streams of messages. Data is only read and encoded
//! as fast as flow control permits.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body::{Frame, SizeHint};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message as _;
use tokio::sync::mpsc;

use crate::MessageCounter;
use crate::memory::Reservation;
use crate::status::{Code, Status};

/// Target size of a chunk, unless it contains a large record: two HTTP/2 frames of the default size.
const CHUNK_BYTES: usize = 32 * 1024;
/// A message with a reservation is sent in pieces of at most this size, each of which shows that the client reads.
const RESERVED_PIECE_BYTES: usize = 64 * 1024;
/// Parts of a [`Batch`] of at least this size are not copied. Smaller ones are cheaper to copy into a chunk.
pub const ZERO_COPY_MIN_BYTES: usize = 8 * 1024;
/// The same for other messages. A message that fits into one frame must be one chunk, as in gRPC for Go.
const FRAME_BYTES: usize = http2::PAYLOAD_MAX;

/// Maximum size of messages that are compressed. gRPC permits uncompressed messages in any stream, and compressing
/// large ones would block the event loop.
const COMPRESS_MAX_BYTES: usize = 32 * 1024;

/// The response of a unary handler.
pub trait Reply: Send {
    /// Returns the response message.
    fn into_message(self) -> Message;
}

impl<M: prost::Message> Reply for M {
    fn into_message(self) -> Message {
        Message::of(&self)
    }
}

impl Reply for Message {
    fn into_message(self) -> Message {
        self
    }
}

/// One or several response messages. Long lists are encoded when the transport requests data.
pub enum Message {
    /// An encoded message without its gRPC frame header.
    Encoded(Bytes),
    /// An encoded message with its gRPC frame header.
    Framed(Bytes),
    /// A message that consists of `head`, the records as field 2 (length-delimited), and `tail`.
    List {
        /// Encoded fields before the records.
        head: Bytes,
        /// Encoded `mvccpb.KeyValue` messages.
        records: Records,
        /// Encoded fields after the records.
        tail: Bytes,
    },
    /// Several messages of a stream.
    Batch(Batch),
    /// A message that keeps its memory reserved until it has been sent.
    Reserved(Box<(Message, Reservation)>),
}

/// The records of a list.
pub enum Records {
    /// Records in memory.
    InMemory(std::vec::IntoIter<Bytes>),
    /// Records that are read when the transport requests data.
    Lazy(Box<dyn LazyRecords>),
}

/// Records whose size is known before they are read.
pub trait LazyRecords: Send {
    /// Returns the number of records that were not read yet.
    fn remaining(&self) -> usize;

    /// Returns the size of all records in bytes, including the field headers.
    fn encoded_len(&self) -> usize;

    /// Returns the key of the last record, if it is known.
    fn last_key(&self) -> Option<Bytes>;

    /// Appends records with their field headers until `out` has `until` bytes.
    ///
    /// # Errors
    /// The records cannot be read any more. The call ends with this status.
    fn read(&mut self, out: &mut BytesMut, until: usize) -> Result<(), Status>;

    /// Returns a second reader of the records that were not read yet.
    fn fork(&self) -> Box<dyn LazyRecords>;
}

impl Records {
    /// Returns whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        match self {
            Records::InMemory(records) => records.len(),
            Records::Lazy(range) => range.remaining(),
        }
    }

    /// Returns the key of the last record. For [`LazyRecords`], it may be unknown.
    pub fn last_key(&self) -> Option<Bytes> {
        match self {
            Records::InMemory(records) => {
                let last = records.as_slice().last()?;
                proto::mvccpb::KeyValue::decode(last.clone()).ok().map(|kv| kv.key)
            }
            Records::Lazy(range) => range.last_key(),
        }
    }

    /// Returns the size in bytes, including the field headers.
    pub fn encoded_len(&self) -> usize {
        match self {
            Records::InMemory(records) => {
                records.as_slice().iter().map(|record| framed_len(record.len())).sum()
            }
            Records::Lazy(range) => range.encoded_len(),
        }
    }
}

impl From<Vec<Bytes>> for Records {
    fn from(records: Vec<Bytes>) -> Records {
        Records::InMemory(records.into_iter())
    }
}

/// Several messages of a stream with their gRPC frame headers. Large parts are not copied.
#[derive(Default)]
pub struct Batch {
    messages: usize,
    len_bytes: usize,
    pieces: Vec<Bytes>,
    open: BytesMut,
}

/// Returns `bytes` in a form that keeps `owner` alive until they are sent.
pub(crate) fn holding(bytes: impl AsRef<[u8]> + Send + 'static, owner: impl Send + 'static) -> Bytes {
    struct Held<B, T>(B, T);

    impl<B: AsRef<[u8]>, T> AsRef<[u8]> for Held<B, T> {
        fn as_ref(&self) -> &[u8] {
            self.0.as_ref()
        }
    }
    Bytes::from_owner(Held(bytes, owner))
}

impl Batch {
    /// Creates an empty batch with a buffer of `bytes` for the parts that are copied.
    pub fn with_capacity(bytes: usize) -> Batch {
        Batch { open: BytesMut::with_capacity(bytes), ..Batch::default() }
    }

    /// Appends a message: `head_len` bytes that `head` writes, followed by `rest`.
    pub fn add(&mut self, head_len: usize, head: impl FnOnce(&mut BytesMut), rest: &[Bytes]) {
        let len = head_len + rest.iter().map(Bytes::len).sum::<usize>();
        if self.open.capacity() == 0 {
            // A single message gets a buffer of exactly its size.
            let copied = rest.iter().map(Bytes::len).filter(|len| *len < ZERO_COPY_MIN_BYTES).sum::<usize>();
            self.open.reserve(FRAME_HEADER_BYTES + head_len + copied);
        }
        self.messages += 1;
        self.len_bytes += len;
        put_frame_header(&mut self.open, len);
        head(&mut self.open);
        for piece in rest {
            if piece.len() < ZERO_COPY_MIN_BYTES {
                self.open.extend_from_slice(piece);
            } else {
                self.pieces.push(self.open.split().freeze());
                self.pieces.push(piece.clone());
            }
        }
    }

    /// Keeps `owner` alive until the messages that were added so far have been sent.
    pub fn hold(&mut self, owner: impl Send + 'static) {
        let last = match self.pieces.pop_if(|_| self.open.is_empty()) {
            Some(piece) => piece,
            None => self.open.split().freeze(),
        };
        self.pieces.push(holding(last, owner));
    }

    /// Returns the number of messages.
    pub fn len(&self) -> usize {
        self.messages
    }

    /// Returns whether there are no messages.
    pub fn is_empty(&self) -> bool {
        self.messages == 0
    }

    fn into_pieces(mut self) -> VecDeque<Bytes> {
        if !self.open.is_empty() {
            self.pieces.push(self.open.freeze());
        }
        self.pieces.into()
    }
}

impl Message {
    /// Encodes a message with its gRPC frame header.
    pub fn of(message: &impl prost::Message) -> Message {
        let len = message.encoded_len();
        let mut out = Vec::with_capacity(FRAME_HEADER_BYTES + len);
        put_frame_header(&mut out, len);
        message.encode_raw(&mut out);
        Message::Framed(out.into())
    }

    /// Returns no message. A stream sends its headers then, which otherwise wait for its first message.
    pub fn none() -> Message {
        Message::Batch(Batch::default())
    }

    /// Keeps `memory` reserved until this message has been sent.
    #[inline]
    #[must_use]
    pub fn holding(self, memory: Option<Reservation>) -> Message {
        let Some(mut memory) = memory else { return self };
        memory.set_awaits_client(true);
        Message::Reserved(Box::new((self, memory)))
    }

    /// Returns the size of the encoded messages in bytes, without gRPC frame headers.
    pub fn encoded_len(&self) -> usize {
        match self {
            Message::Encoded(bytes) => bytes.len(),
            Message::Framed(bytes) => bytes.len().saturating_sub(FRAME_HEADER_BYTES),
            Message::List { head, records, tail } => list_len(head, records, tail),
            Message::Batch(batch) => batch.len_bytes,
            Message::Reserved(reserved) => reserved.0.encoded_len(),
        }
    }

    /// Returns the number of messages.
    pub fn count(&self) -> usize {
        match self {
            Message::Batch(batch) => batch.messages,
            Message::Reserved(reserved) => reserved.0.count(),
            _ => 1,
        }
    }
}

/// Size of a gRPC frame header.
pub const FRAME_HEADER_BYTES: usize = 5;

/// Writes the tag and length of a record: field 2, wire type 2.
fn put_record_header(out: &mut impl BufMut, len: usize) {
    out.put_u8(0x12);
    prost::encoding::encode_varint(len as u64, out);
}

/// Returns the size of a [`Message::List`] in bytes.
pub fn list_len(head: &Bytes, records: &Records, tail: &Bytes) -> usize {
    head.len() + tail.len() + records.encoded_len()
}

fn framed_len(len: usize) -> usize {
    1 + prost::encoding::encoded_len_varint(len as u64) + len
}

/// Writes a gRPC frame header: the flag for uncompressed messages, and the length.
pub fn put_frame_header(out: &mut impl BufMut, len: usize) {
    let mut header = [0; FRAME_HEADER_BYTES];
    header[1..].copy_from_slice(&u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());
    out.put_slice(&header);
}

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
    /// A status after which the client repeats the call. If that goes on, the connection ends gracefully, so that a load
    /// balancer can choose another server.
    Redirected(Status),
    /// `REFUSED_STREAM`. gRPC repeats the call once, so it must not have had any effect.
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
    trailers: bool,
    /// Why the remaining records could not be read.
    error: Option<Status>,
    memory: Option<Reservation>,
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
        Body::Unary(Unary::new(message, true))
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
        matches!(self, Body::Unary(unary) if !(unary.first.is_empty() && unary.ready.is_empty() && unary.is_encoded()))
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
    fn new(message: Message, trailers: bool) -> Unary {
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
                let mut out = BytesMut::with_capacity((5 + len).min(CHUNK_BYTES + FRAME_BYTES));
                put_frame_header(&mut out, len);
                out.put_slice(&head);
                let mut unary =
                    Unary { records, tail, ..Unary::from_chunks(VecDeque::with_capacity(2), trailers) };
                unary.fill(out);
                unary
            }
        }
    }

    fn from_chunks(ready: VecDeque<Bytes>, trailers: bool) -> Unary {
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
                (self.current, self.last_chunk_bytes) = (None, 0);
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
                    self.current = Some(Unary::new(message, false));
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
            Body::Unary(Unary { trailers: trailers @ true, error, .. }) => {
                *trailers = false;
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

/// Returns the trailers of a successful call. gRPC for Go sends the empty `grpc-message` too, and eetcd waits for it.
pub fn ok_trailers() -> HeaderMap {
    status_trailers(&Status::from_static(Code::Ok, ""))
}

/// Returns the trailers of a call: `grpc-status` and `grpc-message`.
pub fn status_trailers(status: &Status) -> HeaderMap {
    let mut map = HeaderMap::with_capacity(2);
    map.insert("grpc-status", HeaderValue::from(status.code as u16));
    if let Ok(text) = HeaderValue::from_str(&percent_encode(&status.message)) {
        map.insert("grpc-message", text);
    }
    map
}

/// Encodes a `grpc-message`: printable ASCII characters except `%` are not escaped.
fn percent_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let (sent, longest) = drain(Unary::new(list, true));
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
        assert_eq!(drain(Unary::new(message, false)).0, expected);
    }

    #[test]
    fn status_messages_are_percent_encoded() {
        assert_eq!(percent_encode("a%b\n\u{e9}"), "a%25b%0A%C3%A9");
        assert_eq!(percent_encode("etcdserver: no leader"), "etcdserver: no leader");
    }
}
