//! An HTTP/1.1 connection, served by hyper. Reports the memory of its request and response, and can hand the socket
//! over to another protocol.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http::{HeaderValue, Request, Response, header};
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep};

use super::connections::{ConnectionHandle, Limits};
use super::listener::{Client, Socket};
pub use super::read_ahead::ReadAhead;
use super::refusals;
use super::request_body::{Aborted, BodySource, RequestBody};
use super::response_body::Body;

/// Time for an idle connection to close after a graceful shutdown was requested.
const IDLE_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for a response to begin after the client has closed its sending side. It exceeds the default request timeout.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which the unread rest of a request is discarded before the response. Many clients cannot read a response while
/// they send, and hyper closes a connection with an unread body.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);
/// Shorter chunks of a response are not counted as memory. hyper queues at most 16 chunks.
const COUNTED_CHUNK_BYTES_MIN: usize = 4096;

/// The future of an HTTP/1.1 response.
pub type ResponseFuture = BoxFuture<'static, Response<Body>>;
/// Handles a request of HTTP/1.1.
pub type HttpHandler = Arc<dyn Fn(Request<Incoming>, &Arc<Http1Connection>) -> ResponseFuture + Send + Sync>;

/// Limit of what hyper gets from a client at a time. Its buffer begins with 8 KiB, doubles whenever a read fills it, and never
/// shrinks. Long reads from the socket go through the buffer of [`ReadAhead`] instead, which is freed when it is empty.
const CLIENT_READ_BYTES_MAX: usize = 8 * 1024 - 1;

/// Serves a socket in place of hyper.
type Takeover = Box<dyn FnOnce(ReadAhead) -> BoxFuture<'static, ()> + Send>;

/// The parts of a connection that a handler may use.
pub struct Http1Connection {
    /// The client.
    pub client: Client,
    handle: ConnectionHandle,
    memory_bytes: AtomicUsize,
    /// A body that the handler has dropped before its end.
    unread_body: Mutex<Option<Incoming>>,
    /// See [`Http1Connection::take_over`].
    takeover: Mutex<Option<Takeover>>,
    has_input_ended: watch::Sender<bool>,
    stage: Mutex<Stage>,
}

/// How far the latest request of a connection has come.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Handling,
    Responding,
    StreamingToPeer,
}

/// The end of the input of a connection. The client has either left, or only closed its sending side, and TCP does not
/// tell which. Its request is therefore still answered, but a handler that may wait without a limit must give up.
#[derive(Clone)]
pub struct InputEnd(Option<Arc<Http1Connection>>);

impl InputEnd {
    /// For HTTP/2, where the handler is dropped when its client leaves.
    pub const NEVER: InputEnd = InputEnd(None);

    /// Waits until the client has closed its sending side.
    pub async fn wait(&self) {
        match &self.0 {
            Some(connection) => _ = connection.has_input_ended.subscribe().wait_for(|ended| *ended).await,
            None => std::future::pending().await,
        }
    }
}

impl Http1Connection {
    /// Returns a handle to wait for the end of the input.
    pub fn input_end(self: &Arc<Self>) -> InputEnd {
        InputEnd(Some(self.clone()))
    }

    /// Lets `connection` answer the requests that came before the end of its input. A response that has begun needs no
    /// time limit, because writing it fails if the client has left.
    async fn finish(&self, mut connection: impl Future + Unpin) {
        self.has_input_ended.send_replace(true);
        let stage = || *self.stage.lock();
        if stage() == Stage::StreamingToPeer {
            return;
        }
        while tokio::time::timeout(HALF_CLOSED_TIMEOUT, &mut connection).await.is_err() {
            if stage() != Stage::Responding {
                return;
            }
        }
    }

    /// Returns a share of the memory of this connection, of 0 bytes at first.
    pub fn memory(self: &Arc<Self>) -> Memory {
        Memory { connection: self.clone(), bytes: 0 }
    }

    /// Returns a request whose body need not be read: its rest is discarded before the response, as in Go.
    pub fn request(self: &Arc<Self>, request: Request<Incoming>) -> Request<RequestBody> {
        let is_coming = !request.headers().contains_key(header::EXPECT);
        request.map(|body| self.body(Discardable { body: Some(body), is_coming, connection: self.clone() }))
    }

    /// Returns a request body whose data counts as memory of this connection until it is released.
    pub fn body(self: &Arc<Self>, source: impl BodySource + 'static) -> RequestBody {
        RequestBody::Other(Box::new(CountedSource { source, memory: self.memory() }))
    }

    /// Passes the socket to `respond`, which writes the whole response itself. Never returns.
    pub async fn take_over<T>(
        &self,
        respond: impl FnOnce(ReadAhead) -> BoxFuture<'static, ()> + Send + 'static,
    ) -> T {
        *self.takeover.lock() = Some(Box::new(respond));
        std::future::pending().await
    }

    /// Closes a socket that was taken over, without losing its last output.
    pub async fn close(&self, socket: ReadAhead) {
        super::linger::close(socket, &self.handle, Duration::ZERO).await;
    }

    /// Returns whether the connection can serve another request.
    async fn discard_unread_body(&self) -> bool {
        let Some(body) = self.unread_body.lock().take() else { return true };
        let discard = RequestBody::Other(Box::new(body)).discard();
        Box::pin(tokio::time::timeout(DISCARD_TIMEOUT, discard)).await.is_ok()
    }
}

/// Memory that counts towards the budget of all connections until this is dropped.
pub struct Memory {
    connection: Arc<Http1Connection>,
    bytes: usize,
}

impl Memory {
    /// Changes the size of this share.
    pub fn set(&mut self, bytes: usize) {
        let change = bytes.wrapping_sub(self.bytes);
        self.bytes = bytes;
        if change != 0 {
            let total = self.connection.memory_bytes.fetch_add(change, Relaxed).wrapping_add(change);
            self.connection.handle.set_memory_bytes(total);
        }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.set(0);
    }
}

struct CountedSource<S> {
    source: S,
    memory: Memory,
}

impl<S: BodySource> BodySource for CountedSource<S> {
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Aborted>> {
        let data = ready!(self.source.poll_data(cx))?;
        self.memory.set(self.memory.bytes + data.as_ref().map_or(0, Bytes::len));
        Poll::Ready(Ok(data))
    }

    fn release_capacity(&mut self) {
        self.memory.set(0);
    }
}

impl BodySource for Incoming {
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Aborted>> {
        let frame = ready!(Pin::new(self).poll_frame(cx)).transpose().map_err(|_| Aborted)?;
        // Only trailers are not data, and they end the body.
        Poll::Ready(Ok(frame.and_then(|frame| frame.into_data().ok())))
    }
}

/// See [`Http1Connection::request`].
struct Discardable {
    body: Option<Incoming>,
    /// False while the client waits for `100 Continue`, which the first read sends.
    is_coming: bool,
    connection: Arc<Http1Connection>,
}

impl BodySource for Discardable {
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Aborted>> {
        self.is_coming = true;
        self.body.as_mut().map_or(Poll::Ready(Ok(None)), |body| body.poll_data(cx))
    }
}

impl Drop for Discardable {
    fn drop(&mut self) {
        let must_discard = self.is_coming && *self.connection.stage.lock() == Stage::Handling;
        *self.connection.unread_body.lock() = self.body.take_if(|body| must_discard && !body.is_end_stream());
    }
}

/// A response body that reports its memory, and marks the connection as idle when it is dropped.
struct TrackedBody {
    body: Body,
    memory: Memory,
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let TrackedBody { body, memory } = self.get_mut();
        let frame = Pin::new(&mut *body).poll_frame(cx);
        match body {
            // The streams to peers have their own limits.
            Body::Boxed(_) => return frame,
            Body::Stream(stream) => {
                // The chunk is counted below, until the socket has taken it.
                let chunk = if let Poll::Ready(Some(Ok(frame))) = &frame { frame.data_ref() } else { None };
                memory.set(stream.buffered_bytes().saturating_sub(chunk.map_or(0, Bytes::len)));
            }
            _ => {}
        }

        let count = |bytes: Bytes| {
            if bytes.len() < COUNTED_CHUNK_BYTES_MIN {
                return bytes;
            }
            let mut memory = memory.connection.memory();
            memory.set(bytes.len());
            // hyper drops the chunk when the socket has taken it.
            crate::message::holding(bytes, memory)
        };
        frame.map_ok(|frame| frame.map_data(count))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for TrackedBody {
    fn drop(&mut self) {
        self.memory.connection.handle.set_idle(Instant::now());
    }
}

/// Serves a connection until it is closed. `buffered` contains bytes that were already read from the socket.
pub async fn serve(
    (socket, buffered): (Socket, BytesMut),
    client: Client,
    handler: HttpHandler,
    limits: Limits,
    handle: ConnectionHandle,
) {
    // Only the connections of peers expire. They are few, and carry snapshots.
    let read_bytes_max = if limits.idle_timeout.is_some() { usize::MAX } else { CLIENT_READ_BYTES_MAX };
    let socket = ReadAhead::new(socket, buffered, read_bytes_max, handle.memory().clone());
    let shared = Arc::new(Http1Connection {
        client,
        handle: handle.clone(),
        memory_bytes: AtomicUsize::new(0),
        unread_body: Mutex::default(),
        takeover: Mutex::default(),
        has_input_ended: Default::default(),
        stage: Mutex::default(),
    });

    let service = service_fn(|request| {
        handle.set_busy();
        *shared.stage.lock() = Stage::Handling;
        let response = handler(request, &shared);
        let memory = shared.memory();
        async move {
            let mut response = response.await;
            if !memory.connection.discard_unread_body().await {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            *memory.connection.stage.lock() = match response.body() {
                Body::Boxed(_) => Stage::StreamingToPeer,
                _ => Stage::Responding,
            };
            Ok::<_, Infallible>(response.map(|body| TrackedBody { body, memory }))
        }
    });
    let mut connection = http1::Builder::new()
        .half_close(true)
        .title_case_headers(true)
        .timer(TokioTimer::new())
        .header_read_timeout(limits.idle_timeout)
        .serve_connection(TokioIo::new(socket.clone()), service);

    let mut has_responded = false;
    let serving = async {
        let mut connection = Pin::new(&mut connection);
        // An error means that the client disconnected or violated the protocol. hyper has already sent a response if
        // possible.
        tokio::select! {
            biased;
            ended = connection.as_mut() => {
                if ended.as_ref().is_err_and(hyper::Error::is_parse_too_large) {
                    handle.report(refusals::PROTOCOL, shared.client.remote);
                }
                has_responded = ended.err().is_none_or(|error| error.is_parse());
            }
            // The handler has just run in this task, so no waker is needed.
            () = std::future::poll_fn(|_| if shared.takeover.lock().is_some() { Poll::Ready(()) } else { Poll::Pending }) => {}
            () = std::future::poll_fn(|cx| socket.poll_closed(cx)) => shared.finish(connection.as_mut()).await,
            () = head_timeout(&socket, &handle, limits.header_read_timeout) => {}
            () = handle.close_requested() => {
                connection.as_mut().graceful_shutdown();
                // Requests in progress are completed. Without one, the connection only has a short time to close.
                let limit = if handle.is_idle() { IDLE_CLOSE_TIMEOUT } else { Duration::MAX };
                has_responded = matches!(tokio::time::timeout(limit, connection.as_mut()).await, Ok(Ok(())));
            }
        }
    };
    tokio::select! {
        () = serving => {}
        () = handle.force_close_requested() => handle.report(refusals::STALLED_CLIENT, shared.client.remote),
    }

    socket.unread(&connection.into_parts().read_buf);
    let takeover = shared.takeover.lock().take();
    if let Some(respond) = takeover {
        tokio::select! {
            () = respond(socket) => {}
            () = handle.force_close_requested() => handle.report(refusals::STALLED_CLIENT, shared.client.remote),
        }
    } else if has_responded {
        super::linger::close(socket, &handle, Duration::ZERO).await;
    }
}

/// Returns when the head of a request has begun, and is not complete within `timeout`. hyper's timer would also run between
/// requests. Must be polled after each poll of hyper.
async fn head_timeout(socket: &ReadAhead, handle: &ConnectionHandle, timeout: Duration) {
    let mut timer: Option<Pin<Box<Sleep>>> = None;
    std::future::poll_fn(|cx| {
        let Some(begun) = socket.unanswered_since().filter(|_| handle.is_idle()) else {
            return Poll::Pending;
        };
        timer.insert(Box::pin(tokio::time::sleep_until(begun + timeout))).as_mut().poll(cx)
    })
    .await;
}
