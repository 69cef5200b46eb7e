//! gRPC message frames and request headers, with the checks and error texts of gRPC for Go.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use golang::quote;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use prost::{Message, Name};
use proto::lenient::{self, Malformed};

use super::gzip;
use crate::MessageCounter;
use crate::memory::{Account, Reservation, Stage, UPLOAD_TIMEOUT};
use crate::request_body::{Aborted, RequestBody};
use crate::status::{Code, Status};

const HEADER_BYTES: usize = 5;

/// Maximum decompressed size of messages that are decompressed on the event loop. Larger ones can have a compression
/// ratio of 1000 and would block it, so they are decompressed on a background thread.
const DECOMPRESSED_INLINE_BYTES: usize = 32 * 1024;
/// Maximum compressed size on the event loop. Thousands of concatenated empty gzip streams decompress to nothing, but
/// take long.
const COMPRESSED_INLINE_BYTES: usize = 8 * 1024;
/// Data after a message is copied to a new buffer if it is at most this long, or shorter than the message.
const REST_COPIED_BYTES: usize = 4096;

/// A longer request waits for memory. A shorter one arrives anyway, in the first window of its stream.
pub const UNRESERVED_BYTES_MAX: usize = 64 * 1024;

/// The error for a long request that cannot even wait.
pub const TOO_MANY_UPLOADS: Status = Status::from_static(
    Code::ResourceExhausted,
    "too many large requests wait for the memory of the server; send fewer at a time, or raise its memory limit",
);

/// The error for a long request that has stalled with memory that others need.
pub const UPLOAD_STALLED: Status = Status::from_static(
    Code::ResourceExhausted,
    "the rest of the request did not arrive, and others wait for its memory; check the client and its network",
);

/// A gRPC message as received.
struct Frame {
    is_compressed: bool,
    data: Bytes,
}

/// Reads the messages of a request body. At most one of `chunk` and `buffered` contains data.
pub struct Messages {
    body: RequestBody,
    /// The last chunk, without copying. It may contain several messages.
    chunk: Bytes,
    /// The beginning of an incomplete message.
    buffered: BytesMut,
    limit_bytes: usize,
    ended: bool,
    /// Set if messages may be compressed.
    decompressor: Option<Decompressor>,
    decompression: Option<Decompression>,
    stats: Arc<dyn MessageCounter>,
}

/// Calls [`gzip::decompress`] with a message and its limit on another thread.
pub type Decompressor =
    Box<dyn Fn(Bytes, usize) -> BoxFuture<'static, Result<Option<Vec<u8>>, Status>> + Send + Sync>;

type Decompression = Pin<Box<dyn Future<Output = Result<Bytes, Status>> + Send>>;

/// Returns the length of the message that begins with `head`.
#[inline]
fn announced_len(head: &[u8]) -> Option<usize> {
    let [_, len @ ..] = *head.first_chunk::<HEADER_BYTES>()?;
    Some(u32::from_be_bytes(len) as usize)
}

impl Messages {
    /// Messages larger than `limit_bytes` are rejected.
    pub fn new(body: RequestBody, limit_bytes: usize, stats: Arc<dyn MessageCounter>) -> Messages {
        Messages {
            body,
            chunk: Bytes::new(),
            buffered: BytesMut::new(),
            limit_bytes,
            ended: false,
            decompressor: None,
            decompression: None,
            stats,
        }
    }

    /// Accepts messages that are compressed with gzip. `decompressor` gets those that would block the event loop.
    pub fn with_gzip(self, decompressor: Decompressor) -> Messages {
        Messages { decompressor: Some(decompressor), ..self }
    }

    /// Returns the next message of a stream, or `None` at its end.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        self.poll_message(cx, Code::Internal)
    }

    /// Returns the next message. `truncated` is the code of the error if the body ends within a message.
    fn poll_message(&mut self, cx: &mut Context<'_>, truncated: Code) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            if let Some(decompression) = &mut self.decompression {
                let message = ready!(decompression.as_mut().poll(cx));
                self.decompression = None;
                let message = message?;
                self.stats.count_received(message.len());
                return Poll::Ready(Ok(Some(message)));
            }

            match self.take_frame()? {
                Some(Frame { is_compressed: false, data }) => {
                    self.body.release_capacity();
                    self.stats.count_received(data.len());
                    return Poll::Ready(Ok(Some(data)));
                }
                Some(Frame { is_compressed: true, data }) => {
                    self.body.release_capacity();
                    self.decompression = Some(self.decompress(data)?);
                    continue;
                }
                None if self.ended => {
                    return Poll::Ready(match self.pending_len() {
                        0 => Ok(None),
                        _ => Err(Status::from_static(truncated, "unexpected EOF")),
                    });
                }
                None => {}
            }

            ready!(self.poll_input(cx))?;
        }
    }

    /// Takes the next data of the body, or notes its end.
    #[inline]
    fn poll_input(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        if !self.chunk.is_empty() {
            // Copy the data, because an incomplete message must not keep its large read buffer in memory.
            self.buffered.extend_from_slice(&std::mem::take(&mut self.chunk));
        }
        match ready!(self.body.poll_data(cx)) {
            Ok(Some(data)) if self.buffered.is_empty() => self.chunk = data,
            Ok(Some(data)) => self.buffered.extend_from_slice(&data),
            Ok(None) => self.ended = true,
            Err(Aborted) => return Poll::Ready(Err(crate::status::CANCELED)),
        }
        Poll::Ready(Ok(()))
    }

    /// Waits for the next message; see [`poll_next`](Self::poll_next).
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        std::future::poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Returns the message of a unary call. Returns an error if there is none.
    pub fn poll_one(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        let next = self.poll_message(cx, Code::Unknown);
        next.map(|next| next?.ok_or(Status::from_static(Code::Unknown, "EOF")))
    }

    /// Returns the message of a unary call if the whole body has arrived with the headers.
    #[inline]
    pub fn try_one(&mut self) -> Poll<Result<Bytes, Status>> {
        match self.body {
            RequestBody::Full(_) => self.poll_one(&mut Context::from_waker(std::task::Waker::noop())),
            _ => Poll::Pending,
        }
    }

    /// Returns the message of a unary call. The client can only send a long one when its memory is reserved.
    pub async fn one(&mut self, account: &Account) -> Result<(Bytes, Option<Reservation>), Status> {
        while self.pending_len() < HEADER_BYTES && !self.ended && self.decompression.is_none() {
            std::future::poll_fn(|cx| self.poll_input(cx)).await?;
        }

        let is_awaited =
            |len: &usize| *len > UNRESERVED_BYTES_MAX.max(self.pending_len()) && *len <= self.limit_bytes;
        let mut memory = match announced_len(self.pending()).filter(is_awaited) {
            Some(len) if account.is_budget_critical() => {
                Some(account.try_reserve(Stage::Request, len).ok_or(TOO_MANY_UPLOADS)?)
            }
            Some(len) => Some(account.reserve(Stage::Request, len).await),
            None => None,
        };

        if let Some(memory) = &mut memory {
            memory.set_awaits_client(true);
            Box::pin(self.receive_reserved(memory)).await?;
            memory.set_awaits_client(false);
        }

        let message = std::future::poll_fn(|cx| self.poll_one(cx)).await?;
        Ok((message, memory))
    }

    /// Waits until the message for which `memory` is reserved has arrived, or the body has ended.
    async fn receive_reserved(&mut self, memory: &Reservation) -> Result<(), Status> {
        while self.pending_len() < HEADER_BYTES + memory.bytes() && !self.ended {
            let before = self.pending_len();
            let input = std::future::poll_fn(|cx| self.poll_input(cx));
            match tokio::time::timeout(UPLOAD_TIMEOUT / 4, input).await {
                Ok(input) => input?,
                Err(_) if memory.is_abandoned() => return Err(UPLOAD_STALLED),
                Err(_) => {}
            }
            memory.count_moved(self.pending_len() - before);
        }
        Ok(())
    }

    fn pending(&self) -> &[u8] {
        if self.chunk.is_empty() { &self.buffered } else { &self.chunk }
    }

    fn pending_len(&self) -> usize {
        self.chunk.len() + self.buffered.len()
    }

    /// Returns the next message if it is complete.
    fn take_frame(&mut self) -> Result<Option<Frame>, Status> {
        let head = self.pending();
        let Some(len) = announced_len(head) else { return Ok(None) };

        if len > self.limit_bytes {
            return Err(Status::new(
                Code::ResourceExhausted,
                format!("grpc: received message larger than max ({len} vs. {})", self.limit_bytes),
            ));
        }
        if head.len() < HEADER_BYTES + len {
            return Ok(None);
        }

        let is_compressed = match head[0] {
            0 => false,
            1 if self.decompressor.is_some() => true,
            1 => {
                return Err(Status::from_static(
                    Code::Internal,
                    "grpc: compressed flag set with identity or empty encoding",
                ));
            }
            other => {
                return Err(Status::new(
                    Code::Internal,
                    format!("grpc: received unexpected payload format {other}"),
                ));
            }
        };

        let data = if self.chunk.is_empty() {
            self.buffered.advance(HEADER_BYTES);
            let message = self.buffered.split_to(len).freeze();
            if self.buffered.len() <= len.max(REST_COPIED_BYTES) {
                // The remaining data may stay for long, and must not keep the memory of the message.
                self.buffered = BytesMut::from(&self.buffered[..]);
            }
            message
        } else {
            self.chunk.advance(HEADER_BYTES);
            self.chunk.split_to(len)
        };
        Ok(Some(Frame { is_compressed, data }))
    }

    fn decompress(&self, compressed: Bytes) -> Result<Decompression, Status> {
        let limit = self.limit_bytes;
        if let Some(message) = decompress_inline(&compressed, limit)? {
            return Ok(Box::pin(std::future::ready(Ok(message.into()))));
        }

        let decompressed = self.decompressor.as_ref().map(|decompress| decompress(compressed, limit));
        Ok(Box::pin(async move {
            let message = match decompressed {
                Some(decompressed) => decompressed.await?,
                None => None,
            };
            message.map(Bytes::from).ok_or_else(|| {
                let text = format!("grpc: received message after decompression larger than max {limit}");
                Status::new(Code::ResourceExhausted, text)
            })
        }))
    }
}

/// Decompresses a message if that is fast enough for the event loop.
fn decompress_inline(compressed: &[u8], limit_bytes: usize) -> Result<Option<Vec<u8>>, Status> {
    match compressed.len() <= COMPRESSED_INLINE_BYTES {
        true => gzip::decompress(compressed, limit_bytes.min(DECOMPRESSED_INLINE_BYTES)),
        false => Ok(None),
    }
}

/// Decodes the request of a unary call. Copies the fields, because a call may take long and must not keep the read
/// buffer in memory.
pub fn decode_unary<M: Message + Name + Default>(bytes: &[u8]) -> Result<M, Status> {
    lenient::decode_copied(bytes).map_err(malformed)
}

/// Returns the error for a unary request that cannot be decoded.
pub fn malformed(reason: Malformed) -> Status {
    Status::new(Code::Internal, format!("grpc: error unmarshalling request: {reason}"))
}

/// Decodes a message of a streaming call. Copies the fields like [`decode_unary`].
pub fn decode_streamed<M: Message + Name + Default>(bytes: &[u8]) -> Result<M, Status> {
    lenient::decode_copied(bytes).map_err(|reason| {
        Status::new(Code::Internal, format!("grpc: failed to unmarshal the received message: {reason}"))
    })
}

/// Checks the headers of a call. Returns its timeout.
pub fn check_headers(method: &Method, headers: &HeaderMap) -> Result<Option<Duration>, (StatusCode, Status)> {
    let refuse = |http: StatusCode, code: Code, text: String| (http, Status::new(code, text));

    let content_type = headers.get(header::CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    if !is_grpc(content_type) {
        let text = format!("invalid gRPC request content-type {}", quote(content_type));
        return Err(refuse(StatusCode::UNSUPPORTED_MEDIA_TYPE, Code::InvalidArgument, text));
    }

    if method != Method::POST {
        let text =
            format!("Received a HEADERS frame with :method {:?} which should be POST", method.as_str());
        return Err(refuse(StatusCode::METHOD_NOT_ALLOWED, Code::Internal, text));
    }

    let timeout = match headers.get("grpc-timeout").map(HeaderValue::as_bytes).map(parse_timeout) {
        None => None,
        Some(Ok(timeout)) => Some(timeout),
        Some(Err(text)) => {
            return Err(refuse(
                StatusCode::BAD_REQUEST,
                Code::Internal,
                format!("malformed grpc-timeout: {text}"),
            ));
        }
    };

    match headers.get("grpc-encoding").map(HeaderValue::as_bytes) {
        None | Some(b"" | b"identity" | b"gzip") => Ok(timeout),
        Some(other) => Err(refuse(
            StatusCode::OK,
            Code::Unimplemented,
            format!("grpc: Decompressor is not installed for grpc-encoding {}", quote(other)),
        )),
    }
}

/// Accepts `application/grpc`, optionally followed by `+subtype` or `;parameter`.
pub fn is_grpc(content_type: &[u8]) -> bool {
    const GRPC: &[u8] = b"application/grpc";

    match content_type.get(..GRPC.len()) {
        Some(start) if start.eq_ignore_ascii_case(GRPC) => {
            matches!(content_type.get(GRPC.len()), None | Some(b'+' | b';'))
        }
        _ => false,
    }
}

/// Parses a `grpc-timeout`: at most eight digits and a unit.
fn parse_timeout(text: &[u8]) -> Result<Duration, String> {
    const DIGITS_MAX: usize = 8;

    if text.len() > DIGITS_MAX + 1 {
        return Err(format!("transport: timeout string is too long: {}", quote(text)));
    }
    parse_amount_and_unit(text)
}

/// Parses a timeout with any number of digits.
pub fn parse_amount_and_unit(text: &[u8]) -> Result<Duration, String> {
    if text.len() < 2 {
        return Err(format!("transport: timeout string is too short: {}", quote(text)));
    }

    let (digits, unit) = text.split_at(text.len() - 1);
    let amount = std::str::from_utf8(digits)
        .ok()
        .filter(|d| d.bytes().all(|b| b.is_ascii_digit()))
        .and_then(|d| d.parse::<u64>().ok());

    let seconds = |n: u64| amount.map(|a| Duration::from_secs(a.saturating_mul(n)));
    let parsed = match unit {
        b"H" => seconds(3600),
        b"M" => seconds(60),
        b"S" => seconds(1),
        b"m" => amount.map(Duration::from_millis),
        b"u" => amount.map(Duration::from_micros),
        b"n" => amount.map(Duration::from_nanos),
        _ => return Err(format!("transport: timeout unit is not recognized: {}", quote(text))),
    };
    parsed.ok_or_else(|| format!("strconv.ParseUint: parsing {}: invalid syntax", quote(digits)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_messages_are_decompressed_on_the_event_loop() {
        let inline_len = |compressed: &[u8]| {
            decompress_inline(compressed, usize::MAX).map(|message| message.map(|m| m.len()))
        };
        assert_eq!(
            inline_len(&gzip::compress(&[7; DECOMPRESSED_INLINE_BYTES])),
            Ok(Some(DECOMPRESSED_INLINE_BYTES))
        );
        assert_eq!(inline_len(&gzip::compress(&[7; DECOMPRESSED_INLINE_BYTES + 1])), Ok(None));
        assert_eq!(inline_len(&gzip::compress(b"").repeat(100)), Ok(Some(0)));
        assert_eq!(inline_len(&gzip::compress(b"").repeat(1000)), Ok(None));
    }

    #[test]
    fn timeouts_are_parsed_with_the_error_texts_of_grpc_go() {
        assert_eq!(parse_timeout(b"7S"), Ok(Duration::from_secs(7)));
        assert_eq!(parse_timeout(b"99999999m"), Ok(Duration::from_millis(99_999_999)));
        assert_eq!(parse_timeout(b"5u"), Ok(Duration::from_micros(5)));
        assert_eq!(parse_timeout(b"2H"), Ok(Duration::from_secs(7200)));
        assert!(parse_timeout(b"7x").unwrap_err().contains("not recognized"));
        assert!(parse_timeout(b"S").unwrap_err().contains("too short"));
        assert!(parse_timeout(b"123456789S").unwrap_err().contains("too long"));
        assert!(parse_timeout(b"-1S").is_err());
    }

    #[test]
    fn only_grpc_content_types_are_accepted() {
        assert!(is_grpc(b"application/grpc"));
        assert!(is_grpc(b"application/grpc+proto"));
        assert!(is_grpc(b"application/grpc;charset=utf-8"));
        assert!(!is_grpc(b"application/grpcweb"));
        assert!(!is_grpc(b"application/json"));
        assert!(!is_grpc(b""));
    }
}
