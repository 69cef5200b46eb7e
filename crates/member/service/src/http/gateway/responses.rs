//! Converts the response of a gRPC call to chunks of JSON, as fast as the client reads them.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use engine::grpc_status::{Code, Status};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::future::{MaybeDone, maybe_done};
use grpc::memory::{Account, Reservation, Stage};
use grpc::response_body::{Body, Chunk, Chunks};
use proto::methods::Method;
use tokio::sync::OwnedSemaphorePermit;

use super::errors::ErrorFormat;
use crate::json::{self, Progress};

/// Length of the JSON that is written without yielding, and of a chunk of a unary response.
const STEP_BYTES: usize = 128 * 1024;
/// Capacity that is added to the output for each chunk of input, at least.
const RESERVE_BYTES_MIN: usize = 256;

/// The JSON of a call. Each message of a stream is one chunk, as in Go, because clients parse each chunk on its own. A long
/// unary response is split.
pub struct Responses {
    /// `Err` holds the error of a call without messages. `Ok(None)` follows the end.
    grpc: Result<Option<Body>, Status>,
    /// Memory that the rest of a unary `grpc` takes.
    unary_bytes: usize,
    converter: json::Responses,
    out: Vec<u8>,
    account: Account,
    /// The memory for `out`, once the message of a stream has turned out to be long.
    memory: Option<MaybeDone<BoxFuture<'static, Reservation>>>,
    /// The place of a stream in `--max-concurrent-streams`. `None` for a unary call.
    stream: Option<OwnedSemaphorePermit>,
    /// Returns an error that ends the stream early.
    interruption: Option<BoxFuture<'static, Status>>,
}

impl Responses {
    /// `stream` must be set if the method streams its responses.
    pub fn new(
        method: Method,
        grpc: Result<Body, Status>,
        stream: Option<OwnedSemaphorePermit>,
        interruption: Option<BoxFuture<'static, Status>>,
        account: Account,
    ) -> Responses {
        let unary_bytes = grpc.as_ref().map_or(0, Body::buffered_bytes);
        Responses {
            grpc: grpc.map(Some),
            unary_bytes,
            converter: json::Responses::new(method),
            out: Vec::new(),
            account,
            memory: None,
            stream,
            interruption,
        }
    }

    /// Returns whether the method streams its responses.
    pub fn is_stream(&self) -> bool {
        self.stream.is_some()
    }

    /// Returns whether nothing follows.
    pub fn has_ended(&self) -> bool {
        matches!(self.grpc, Ok(None))
    }

    /// Returns the next chunk, or the error that ends the call. Nothing is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Counts the bytes of a unary response that have not been returned yet, by converting a copy of it.
    pub fn count_rest(&self) -> impl Future<Output = Result<usize, Status>> + use<> {
        let mut rest = if let Ok(Some(grpc)) = &self.grpc { grpc.fork() } else { Body::Empty };
        let mut counter = self.converter.counter();
        async move {
            loop {
                match counter.count(STEP_BYTES).map_err(conversion_error)? {
                    Progress::NeedsInput => match poll_fn(|cx| rest.poll_chunk(cx)).await {
                        Chunk::Data(bytes) => counter.push(bytes),
                        Chunk::Status(Err(status)) => return Err(status),
                        Chunk::Status(Ok(())) | Chunk::End => return Ok(counter.total_bytes()),
                    },
                    Progress::Paused => tokio::task::yield_now().await,
                    Progress::Complete => return Ok(counter.total_bytes()),
                }
            }
        }
    }

    /// Returns a body that consists of `first` and all further chunks.
    pub fn into_body(self, first: Option<Bytes>, errors: ErrorFormat) -> Body {
        Body::Stream(Box::new(JsonBody { first, responses: self, errors, last_chunk_bytes: 0 }))
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let mut next = self.poll_chunk(cx);
        // The responses to the earlier requests come first, as far as they are ready.
        if matches!(next, Poll::Pending | Poll::Ready(Ok(None)))
            && let Some(Poll::Ready(status)) = self.interruption.as_mut().map(|end| end.as_mut().poll(cx))
        {
            next = Poll::Ready(Err(status));
        }

        let next = ready!(next).transpose();
        if !matches!(next, Some(Ok(_))) {
            self.grpc = Ok(None);
            self.interruption = None;
            self.memory = None;
        }
        Poll::Ready(next)
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        let is_stream = self.is_stream();
        let Some(grpc) = self.grpc.as_mut().map_err(|status| status.clone())? else {
            return Poll::Ready(Ok(None));
        };

        if is_stream && self.out.is_empty() {
            self.out.extend_from_slice(br#"{"result":"#);
        }
        if let Some(memory) = &mut self.memory {
            ready!(memory.poll_unpin(cx));
        }

        let len_max = self.out.len() + STEP_BYTES;
        loop {
            match self.converter.write(&mut self.out, len_max).map_err(conversion_error)? {
                Progress::NeedsInput => match ready!(grpc.poll_chunk(cx)) {
                    Chunk::Data(bytes) => {
                        self.unary_bytes = self.unary_bytes.saturating_sub(bytes.len());
                        // The chunk of a stream may contain many messages.
                        let expected_bytes = if is_stream { 0 } else { bytes.len().min(STEP_BYTES) * 2 };
                        self.out.reserve(RESERVE_BYTES_MIN + expected_bytes);
                        self.converter.push(bytes);
                        continue;
                    }
                    Chunk::Status(Err(status)) => return Poll::Ready(Err(status)),
                    Chunk::Status(Ok(())) | Chunk::End => return Poll::Ready(Ok(None)),
                },
                Progress::Paused if !is_stream => {}
                Progress::Paused => {
                    if self.memory.is_none() {
                        self.memory = Some(maybe_done(self.reserve()));
                    }
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                Progress::Complete if is_stream => self.out.extend_from_slice(b"}\n"),
                Progress::Complete => self.grpc = Ok(None),
            }

            let chunk = std::mem::take(&mut self.out);
            return Poll::Ready(Ok(Some(match self.memory.take() {
                Some(MaybeDone::Done(memory)) => memory.attach_to(chunk),
                _ => chunk.into(),
            })));
        }
    }

    /// Reserves the memory for the whole JSON of a long message.
    fn reserve(&self) -> BoxFuture<'static, Reservation> {
        let account = self.account.clone();
        let bytes = self.converter.expected_bytes(self.out.len());
        async move { account.reserve(Stage::Conversion, bytes).await }.boxed()
    }
}

fn conversion_error(error: json::Error) -> Status {
    Status::new(Code::Internal, error.to_string())
}

/// The body of a response whose head is sent. An error becomes its last line. In a unary response, that line follows an
/// incomplete object, so that no client mistakes the result for a complete one.
struct JsonBody {
    first: Option<Bytes>,
    responses: Responses,
    errors: ErrorFormat,
    last_chunk_bytes: usize,
}

impl Chunks for JsonBody {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Chunk> {
        self.last_chunk_bytes = 0;
        let next = match self.first.take() {
            Some(first) => Some(Ok(first)),
            None => ready!(self.responses.poll_next(cx)),
        };

        let Some(next) = next else { return Poll::Ready(Chunk::End) };
        let separator = if self.responses.is_stream() { "" } else { "\n" };
        let bytes = next.unwrap_or_else(|status| format!("{separator}{}", self.errors.line(&status)).into());
        self.last_chunk_bytes = bytes.len();
        Poll::Ready(Chunk::Data(bytes))
    }

    fn buffered_bytes(&self) -> usize {
        let Responses { grpc, unary_bytes, converter, out, .. } = &self.responses;
        let grpc_bytes =
            if let Ok(Some(Body::Stream(stream))) = grpc { stream.buffered_bytes() } else { *unary_bytes };
        self.last_chunk_bytes + out.len() + converter.input_len() + grpc_bytes
    }
}
