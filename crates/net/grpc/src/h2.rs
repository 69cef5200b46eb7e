//! An HTTP/2 connection: connects a socket, the protocol state machine of [`http2::Connection`], and the handlers of
//! the streams.
//!
//! A single task reads frames, polls the handlers and writes their responses with few system calls. While a client does
//! not read responses, nothing is read from it.

use std::future::Future;
use std::io::IoSlice;
use std::iter::Peekable;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::vec::Drain;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, StatusCode};
use http2::{Connection, Event, OUTPUT_MAX, Reason, StreamId, StreamMap};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::{Instant, Sleep};

use super::bandwidth_ping::BandwidthPings;
use super::connections::{ConnectionHandle, Limits, Notice, STALL_TIMEOUT_MIN};
use super::keepalive::{Action, Keepalive};
use super::listener::Client;
use super::message_ends::MessageEnds;
use super::refusals::{self, Limit};
use super::request_body::{BodySender, ReleasedCapacity, RequestBody};
use super::response_body::{Body, Chunk, Chunks, StreamResponse, StreamResponseFuture};
use super::status::{Code, Referral, Status};
use super::stream_set::StreamSet;
use super::trailers::{ok_trailers, status_trailers};
use super::{header_blocks, single_stream};

/// Size of a read from the socket.
const READ_BYTES: usize = 64 * 1024;
/// Input that a connection processes before it yields to other connections of its event loop.
const INPUT_PER_TURN_BYTES: usize = READ_BYTES;
/// Maximum size of the header list of a request.
const HEADER_LIST_BYTES: usize = 16 << 20;
/// Initial flow control windows of streams and connections. Long request bodies get larger windows.
const STREAM_WINDOW_BYTES: u32 = 64 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Windows for long request bodies: enough for several requests of the usual maximum size.
const BODY_WINDOWS_BYTES: usize = 16 << 20;
/// Limit on the heads and incomplete bodies of one connection, unless the budget of all connections is small.
const REQUESTS_BYTES_MAX: usize = 384 << 20;
/// Memory of a usual stream. It is limited by the number of streams, because a healthy watch or lock keeps it for long.
const STREAM_BYTES: usize = 4096;
const TOO_MANY_STREAMS: Status = Status::from_static(
    Code::ResourceExhausted,
    "too many streams are open for the memory limit of the server; put several watches on one stream, or raise that limit",
);
/// Maximum number of buffers in a vectored write.
const WRITE_SLICES: usize = 64;
/// Maximum output buffer of a connection, if the buffers of all connections of the event loop together stay below
/// `LOOP_OUTPUT_BYTES`. A few large writes cost both sides less than many small ones.
const CONNECTION_OUTPUT_BYTES: usize = 1 << 20;
const LOOP_OUTPUT_BYTES: usize = 8 << 20;
/// Output after which the thread yields its core (decision 15). This process and the kernel take about a microsecond to
/// copy 4 KiB.
const YIELD_BYTES: usize = 256 * (4 << 10);

/// Interval over which rapid resets are counted: requests that a client starts and cancels at once.
const RESET_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which a shutdown waits for requests that are on their way, if the client does not acknowledge a ping.
const SHUTDOWN_PING_TIMEOUT: Duration = Duration::from_millis(800);

/// Maximum capacity that the vector `released` keeps between polls.
const RELEASED_KEPT: usize = 64;

/// Handles a request of HTTP/2.
pub type StreamHandler =
    Arc<dyn Fn(Arc<http2::Head>, RequestBody, &Client) -> StreamResponseFuture + Send + Sync>;

/// What a stream is waiting for.
enum StreamTask {
    /// The handler.
    Handler(StreamId, StreamResponseFuture),
    /// The next frame of the response body.
    Body(StreamId, Box<dyn Chunks>),
}

#[allow(clippy::large_enum_variant, reason = "moved twice; a box would cost more")]
enum TaskOutput {
    Response(StreamResponse),
    Chunk(Chunk),
}

/// A stream whose response is not complete.
#[derive(Default)]
struct OpenStream {
    slot: Option<usize>,
    body_sender: Option<BodySender>,
    /// A response body that waits for the flow control window.
    blocked_body: Option<Box<Body>>,
    /// Memory that the current message of the blocked body takes.
    unread_bytes: usize,
    /// When the body was last blocked.
    blocked_at: Option<Instant>,
    /// Whether the client has sent nothing but the headers of an unfinished request.
    is_silent: bool,
    /// The headers of a stream of messages, which wait for the first message as in gRPC for Go.
    unsent_headers: Option<&'static [u8]>,
    /// Set for a stream of messages.
    message_ends: Option<MessageEnds>,
}

/// Serves a connection until it is closed or, after a shutdown was requested, its last stream has ended.
pub struct Http2Connection<S> {
    socket: S,
    client: Client,
    handler: StreamHandler,
    connection: Connection,
    input: BytesMut,
    /// Bytes read during the current poll of the connection.
    turn_input: usize,
    /// Whether the socket has run out of input during the current poll. It wakes the task when there is more.
    awaits_input: bool,
    events: Vec<Event>,
    streams: StreamMap<OpenStream>,
    /// Sum of `unread_bytes` of all streams.
    unread_bytes: usize,
    tasks: StreamSet<StreamTask>,
    done: Vec<(StreamTask, TaskOutput)>,
    released_capacity: Arc<ReleasedCapacity>,
    released: Vec<(StreamId, usize)>,
    keepalive: Keepalive,
    bandwidth_pings: BandwidthPings,
    /// End of the interval in which rapid resets are counted.
    interval_end: Instant,
    /// Waits for `interval_end` after too many rapid resets.
    pause: Option<Pin<Box<Sleep>>>,
    handle: ConnectionHandle,
    /// The waker that is registered with `handle`.
    notice_waker: Option<Waker>,
    /// The state last reported to `handle`. `None` if a request has started since.
    was_idle: Option<bool>,
    /// Close the connection after this poll, even if the client has not read the GOAWAY frame.
    is_closing: bool,
    /// Set once a shutdown has been announced.
    shutdown_timer: Option<Pin<Box<Sleep>>>,
    /// Streams that have ended with [`Referral::Stop`], and whose client has not been told yet.
    stopped_streams: Vec<(StreamId, Status)>,
    /// Whether the client was sent to another server.
    is_dismissed: bool,
    /// Time of the first [`StreamResponse::Redirected`].
    redirected_at: Option<Instant>,
    /// Output since the thread last yielded its core.
    unyielded_bytes: usize,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Http2Connection<S> {
    /// `input` contains bytes that were already read from the socket.
    pub fn new(
        socket: S,
        input: BytesMut,
        client: Client,
        handler: StreamHandler,
        limits: Limits,
        handle: ConnectionHandle,
    ) -> Http2Connection<S> {
        let connection = Connection::new(http2::Limits {
            streams_max: limits.streams_max,
            header_list_bytes: HEADER_LIST_BYTES,
            stream_window_bytes: STREAM_WINDOW_BYTES,
            connection_window_bytes: CONNECTION_WINDOW_BYTES,
            body_windows_bytes: BODY_WINDOWS_BYTES,
            requests_bytes: limits.memory_max_bytes.saturating_mul(6).min(REQUESTS_BYTES_MAX),
        });
        Http2Connection {
            socket,
            client,
            handler,
            connection,
            input,
            turn_input: 0,
            awaits_input: false,
            events: Vec::new(),
            streams: StreamMap::default(),
            unread_bytes: 0,
            tasks: StreamSet::new(),
            done: Vec::new(),
            released_capacity: Arc::default(),
            released: Vec::new(),
            keepalive: Keepalive::new(&limits),
            bandwidth_pings: BandwidthPings::default(),
            interval_end: Instant::now(),
            pause: None,
            handle,
            notice_waker: None,
            was_idle: Some(true),
            is_closing: false,
            shutdown_timer: None,
            stopped_streams: Vec::new(),
            is_dismissed: false,
            redirected_at: None,
            unyielded_bytes: 0,
        }
    }

    /// Returns the socket if this side has ended the connection, and has written all output.
    pub fn into_finished_socket(self) -> Option<S> {
        (self.connection.is_finished() && self.connection.output_len() == 0).then_some(self.socket)
    }

    /// Reads from the socket once and processes the input. Returns false if no input is available.
    fn read(&mut self, cx: &mut Context<'_>) -> Result<bool, Closed> {
        if self.awaits_input {
            return Ok(false);
        }
        // Apply backpressure to clients that do not read their responses.
        if self.connection.is_output_full() || self.connection.is_finished() {
            return Ok(false);
        }
        if self.connection.is_canceling_rapidly() {
            let pause =
                self.pause.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(self.interval_end)));
            if pause.as_mut().poll(cx).is_pending() {
                return Ok(false);
            }
        }

        self.input.reserve(READ_BYTES);
        let Poll::Ready(read) = pin!(self.socket.read_buf(&mut self.input)).poll(cx) else {
            self.awaits_input = true;
            if self.input.is_empty() {
                // Idle connections keep no buffer.
                self.input = BytesMut::new();
            }
            return Ok(false);
        };
        match read {
            Ok(0) | Err(_) => return Err(Closed),
            Ok(len) => {
                self.turn_input += len;
                self.handle.memory().count_transferred(len);
            }
        }

        self.keepalive.on_read();
        if self.keepalive.last_read() >= self.interval_end {
            self.interval_end = self.keepalive.last_read() + RESET_INTERVAL;
            self.pause = None;
            self.connection.begin_interval();
        }
        self.process_input();
        Ok(true)
    }

    /// Processes all complete frames in the input buffer.
    fn process_input(&mut self) {
        let mut events = std::mem::take(&mut self.events);
        // On an error, a GOAWAY frame has been queued. The output is still written before the connection is closed.
        let failed = self.connection.receive(&mut self.input, &mut events).is_err();

        let mut rest = events.drain(..).peekable();
        while let Some(event) = rest.next() {
            match event {
                Event::Request { stream, head, end } => {
                    let body = if end { Some(Bytes::new()) } else { complete_body(stream, &mut rest) };
                    self.start_handler(stream, head, body);
                }
                Event::Data { stream, bytes, end } => self.push_data(stream, bytes, end),
                Event::Reset { stream } => self.remove_stream(stream),
                Event::Ping => self.check_ping_rate(),
                Event::BandwidthPing => self.receive_bandwidth_ping(),
            }
        }
        drop(rest);
        self.events = events;

        for _ in 0..self.connection.take_refused() {
            self.report(refusals::STREAMS);
        }
        if failed {
            self.report(refusals::PROTOCOL);
            self.streams.clear();
            self.unread_bytes = 0;
            self.tasks = StreamSet::new();
        }
    }

    fn report(&self, limit: Limit) {
        self.handle.report(limit, self.client.remote);
    }

    fn receive_bandwidth_ping(&mut self) {
        if self.bandwidth_pings.receive(self.keepalive.last_read()) {
            self.connection.acknowledge_bandwidth_ping();
        }
        self.acknowledge_due_ping();
        self.check_ping_rate();
    }

    fn acknowledge_due_ping(&mut self) {
        if self.bandwidth_pings.take_due(self.connection.send_flow(), Instant::now) {
            self.connection.acknowledge_bandwidth_ping();
        }
    }

    /// Ends the connection if the client pings too often. As in etcd, clients with TLS may ping at any rate.
    fn check_ping_rate(&mut self) {
        if self.connection.take_has_responded() {
            self.keepalive.on_send();
        }
        if !self.client.is_encrypted && self.keepalive.is_ping_flood(self.connection.streams()) {
            self.connection.end(Reason::EnhanceYourCalm, b"too_many_pings");
            self.report(refusals::PINGS);
        }
    }

    /// Starts the handler of a request. `complete_body` is the request body if it was received completely.
    fn start_handler(&mut self, stream: StreamId, head: Arc<http2::Head>, complete_body: Option<Bytes>) {
        if !self.handle.memory().may_open_stream() {
            self.report(refusals::STREAMS);
            return self.send_response(stream, StreamResponse::Rejected(StatusCode::OK, TOO_MANY_STREAMS));
        }

        self.was_idle = None;
        let mut open = OpenStream::default();
        let body = match complete_body {
            Some(bytes) => RequestBody::Full(bytes),
            None => {
                let (sender, body) = RequestBody::channel(stream, self.released_capacity.clone());
                open.body_sender = Some(sender);
                // Balsa's client never waits for the headers, and needs a refusal in their place.
                open.is_silent = !head.fields.contains_key(proto::refusal::HAS_ALTERNATIVE);
                body
            }
        };

        let response = (self.handler)(head, body, &self.client);
        open.slot = Some(self.tasks.insert(StreamTask::Handler(stream, response)));
        self.streams.insert(stream, open);
    }

    fn push_data(&mut self, stream: StreamId, bytes: Bytes, end: bool) {
        let len = bytes.len();
        let is_taken = match self.streams.get_mut(&stream) {
            Some(open) => {
                open.is_silent = false;
                open.body_sender.as_ref().is_some_and(|sender| sender.push(bytes, end))
            }
            None => false,
        };
        if !is_taken {
            // The handler has dropped the body.
            self.connection.release(stream, len);
        }
    }

    fn remove_stream(&mut self, stream: StreamId) {
        let Some(open) = self.streams.remove(&stream) else { return };
        self.unread_bytes -= open.unread_bytes;
        if let Some(slot) = open.slot {
            self.tasks.remove(slot);
        }
    }

    /// Polls handlers and response bodies that were woken. Returns false if there were none.
    fn poll_streams(&mut self, cx: &mut Context<'_>) -> bool {
        self.release_capacity(None);

        let mut done = std::mem::take(&mut self.done);
        let woken = single_stream::with_streams(self.streams.len(), || {
            self.tasks.poll(cx, StreamTask::poll, &mut done)
        });
        for (task, output) in done.drain(..) {
            match (task, output) {
                (StreamTask::Handler(stream, _), TaskOutput::Response(response)) => {
                    self.send_response(stream, response)
                }
                (StreamTask::Body(stream, body), TaskOutput::Chunk(chunk)) => {
                    self.send_chunk(stream, body, chunk)
                }
                _ => {}
            }
        }
        self.done = done;

        let drained = self.connection.take_drained();
        let has_progress = woken || !drained.is_empty();
        for stream in drained {
            let Some(open) = self.streams.get_mut(&stream) else { continue };
            self.unread_bytes -= std::mem::take(&mut open.unread_bytes);
            if let Some(body) = open.blocked_body.take() {
                self.send_body(stream, *body);
            }
        }

        has_progress || self.release_capacity(Some(cx.waker()))
    }

    /// Returns the capacity released by handlers to the flow control windows. Returns false if there was none. `waker`
    /// is then woken by the next release.
    fn release_capacity(&mut self, waker: Option<&Waker>) -> bool {
        self.released_capacity.take(&mut self.released, waker);
        let has_released = !self.released.is_empty();
        for (stream, len) in self.released.drain(..) {
            match len {
                // The handler needs more data before it can release any.
                0 => self.connection.extend_window(stream),
                len => self.connection.release(stream, len),
            }
        }
        self.released.shrink_to(RELEASED_KEPT);
        has_released
    }

    fn send_response(&mut self, stream: StreamId, response: StreamResponse) {
        let trailers = match response {
            StreamResponse::Body(body) => {
                return self.send_messages(stream, &header_blocks::RESPONSE_HEADERS, body);
            }
            StreamResponse::CompressibleBody(body) => {
                return self.send_messages(stream, &header_blocks::GZIP_RESPONSE_HEADERS, body);
            }
            StreamResponse::Http(response) => {
                let (head, body) = response.into_parts();
                let block = header_blocks::http_headers(head.status, &head.headers);
                if matches!(body, Body::Plain(_) | Body::Stream(_)) {
                    self.connection.send_headers(stream, &block);
                    return self.send_body(stream, body);
                }
                block
            }
            StreamResponse::Rejected(http @ StatusCode::UNSUPPORTED_MEDIA_TYPE, status) => {
                // Clients that do not speak gRPC expect a body, even an empty one.
                self.connection.send_headers(stream, &header_blocks::trailers_only(http, &status));
                Bytes::new()
            }
            StreamResponse::Redirected(status) => {
                let redirected_for = self.redirected_at.get_or_insert_with(Instant::now).elapsed();
                if redirected_for >= super::dismissals::REDIRECT_TIME {
                    self.connection.shut_down();
                }
                header_blocks::trailers_only(StatusCode::OK, &status)
            }
            StreamResponse::Refused { dismisses } => return self.refuse(stream, dismisses),
            StreamResponse::Status(status) => header_blocks::trailers_only(StatusCode::OK, &status),
            StreamResponse::Rejected(http, status) => header_blocks::trailers_only(http, &status),
        };
        self.connection.send_trailers(stream, trailers);
        self.streams.remove(&stream);
    }

    #[cold]
    fn refuse(&mut self, stream: StreamId, dismisses: bool) {
        // GOAWAY comes first, so that the client does not retry the call on this connection.
        if dismisses && !self.is_dismissed {
            self.is_dismissed = true;
            self.handle.dismissals().add(self.client.remote);
            self.connection.shut_down();
        }
        self.connection.reset(stream, Reason::RefusedStream);
        self.streams.remove(&stream);
    }

    /// Begins a gRPC response with messages.
    fn send_messages(&mut self, stream: StreamId, headers: &'static [u8], body: Body) {
        let mut headers = Some(headers);
        if matches!(body, Body::Stream(_))
            && let Some(open) = self.streams.get_mut(&stream)
        {
            open.message_ends = Some(MessageEnds::default());
            // A silent client may wait for the headers before it sends its first request.
            open.unsent_headers = headers.take_if(|_| !open.is_silent);
        }
        if let Some(headers) = headers {
            self.connection.send_headers(stream, headers);
        }
        self.send_body(stream, body);
    }

    /// Sends as much of a body as the flow control window permits.
    fn send_body(&mut self, stream: StreamId, body: Body) {
        let mut body = match body {
            Body::Stream(body) => return self.send_streaming_body(stream, body),
            body => body,
        };
        let Some(open) = self.streams.get_mut(&stream) else { return };
        // The task that occupied the slot has completed.
        open.slot = None;

        let mut last_len = 0;
        // These bodies are in memory or read from the store, and never pending.
        while self.connection.is_drained(stream) {
            let Some(bytes) = body.next_chunk() else {
                let end = match &body {
                    Body::Plain(_) => Bytes::new(),
                    body => match body.error_trailers() {
                        Some(trailers) => header_blocks::trailers(&trailers),
                        None => header_blocks::OK_TRAILERS.clone(),
                    },
                };
                self.connection.send_trailers(stream, end);
                self.streams.remove(&stream);
                return;
            };
            last_len = bytes.len();
            match body.has_more() {
                true => self.connection.send_part(stream, bytes),
                false => self.connection.send_data(stream, bytes),
            }
        }

        open.unread_bytes = last_len + body.buffered_bytes();
        self.unread_bytes += open.unread_bytes;
        open.blocked_at = Some(Instant::now());
        open.blocked_body = Some(Box::new(body));
    }

    fn send_streaming_body(&mut self, stream: StreamId, body: Box<dyn Chunks>) {
        let Some(open) = self.streams.get_mut(&stream) else { return };
        if self.connection.is_drained(stream) {
            open.slot = Some(self.tasks.insert(StreamTask::Body(stream, body)));
        } else {
            open.slot = None;
            open.unread_bytes = body.buffered_bytes();
            self.unread_bytes += open.unread_bytes;
            open.blocked_at = Some(Instant::now());
            open.blocked_body = Some(Box::new(Body::Stream(body)));
        }
    }

    /// Sends a chunk of a streaming body.
    fn send_chunk(&mut self, stream: StreamId, body: Box<dyn Chunks>, chunk: Chunk) {
        let Some(open) = self.streams.get_mut(&stream) else { return };
        match chunk {
            Chunk::Data(bytes) => {
                if let Some(headers) = open.unsent_headers.take() {
                    self.connection.send_headers(stream, headers);
                }
                match &mut open.message_ends {
                    Some(ends) => ends.send(&mut self.connection, stream, bytes),
                    None => self.connection.send_data(stream, bytes),
                }
                self.send_streaming_body(stream, body);
            }
            Chunk::Status(Err(status)) if status.referral == Some(Referral::Stop) => {
                open.slot = None;
                self.stopped_streams.push((stream, status));
                self.announce_shutdown();
            }
            Chunk::Status(Err(status)) => self.end_streaming_body(stream, status_trailers(&status)),
            Chunk::Status(Ok(())) => self.end_streaming_body(stream, ok_trailers()),
            Chunk::End => self.end_streaming_body(stream, HeaderMap::new()),
        }
    }

    fn end_streaming_body(&mut self, stream: StreamId, trailers: HeaderMap) {
        let Some(open) = self.streams.remove(&stream) else { return };
        let block = match open.unsent_headers {
            Some(_) => header_blocks::grpc_headers(StatusCode::OK, &trailers),
            None => header_blocks::trailers(&trailers),
        };
        self.connection.send_trailers(stream, block);
        if open.message_ends.is_some() {
            // As in gRPC for Go, the stream also ends for a client that has not closed its side.
            self.connection.reset(stream, Reason::NoError);
        }
    }

    fn announce_shutdown(&mut self) {
        if self.shutdown_timer.is_none() {
            self.shutdown_timer = Some(Box::pin(tokio::time::sleep(SHUTDOWN_PING_TIMEOUT)));
            self.connection.announce_shutdown();
        }
    }

    /// After the last GOAWAY frame, ends the stopped streams: as in Go etcd together with the connection, or else with
    /// trailers. The client etcdex watches again after a closed connection, but trailers crash it.
    fn continue_shutdown(&mut self, cx: &mut Context<'_>) {
        let Some(timer) = &mut self.shutdown_timer else { return };
        if timer.as_mut().poll(cx).is_ready() {
            self.connection.shut_down();
        }
        let Some(responses) = self.connection.last_responses() else { return };

        self.stopped_streams.retain(|(stream, _)| self.streams.contains_key(stream));
        if responses == self.stopped_streams.len() {
            return self.connection.close();
        }
        for (stream, status) in std::mem::take(&mut self.stopped_streams) {
            self.end_streaming_body(stream, status_trailers(&status));
        }
    }

    /// Writes the output to the socket, and returns whether all of it was sent. Fails if the connection is closed.
    fn write_output(&mut self, cx: &mut Context<'_>) -> Result<bool, Closed> {
        self.acknowledge_due_ping();
        while self.connection.output_len() > 0 {
            let mut slices = [IoSlice::new(&[]); WRITE_SLICES];
            let count = self.connection.output(&mut slices);
            match Pin::new(&mut self.socket).poll_write_vectored(cx, &slices[..count]) {
                Poll::Pending => return Ok(false),
                Poll::Ready(Ok(0) | Err(_)) => return Err(Closed),
                Poll::Ready(Ok(sent)) => {
                    // Nothing is read while the output is full, not even the answer to a ping. A client that takes
                    // the output is alive, however slow it is.
                    if self.connection.is_output_full() {
                        self.keepalive.on_read();
                    }
                    self.connection.consume_output(sent);
                    self.acknowledge_due_ping();
                    self.handle.memory().count_transferred(sent);
                }
            }
        }

        // TLS takes more than a full socket does, and keeps the rest until the next write or flush.
        match Pin::new(&mut self.socket).poll_flush(cx) {
            Poll::Pending => Ok(false),
            Poll::Ready(flushed) => flushed.map(|()| true).map_err(|_| Closed),
        }
    }

    fn check_notices(&mut self, cx: &mut Context<'_>) -> Result<(), Closed> {
        match self.handle.notice(cx.waker(), &mut self.notice_waker) {
            Notice::None => {}
            Notice::CloseIfIdle if !self.streams.is_empty() => {}
            Notice::Shutdown => self.announce_shutdown(),
            Notice::CloseIfIdle => {
                self.connection.shut_down();
                self.is_closing = true;
            }
            Notice::ForceClose if self.reset_unread_stream() => {
                self.report(refusals::STALLED_CLIENT);
                self.handle.stay_open();
            }
            Notice::ForceClose => {
                self.report(refusals::STALLED_CLIENT);
                self.connection.end(
                    Reason::EnhanceYourCalm,
                    b"unfinished requests and unread responses took too much memory; read or cancel each call",
                );
                self.is_closing = true;
            }
        }

        match self.keepalive.poll(cx, self.connection.pongs()) {
            Action::None => Ok(()),
            Action::Ping => {
                self.connection.ping();
                Ok(())
            }
            Action::Close => {
                self.report(refusals::SILENT_CLIENT);
                Err(Closed)
            }
        }
    }

    /// Ends the stream with the longest stalled response, if the client still reads its connection and has other calls,
    /// such as the renewals of a lease. Returns false if the whole connection must end.
    fn reset_unread_stream(&mut self) -> bool {
        let advances = |open: &OpenStream| open.blocked_at.is_some_and(|at| at.elapsed() < STALL_TIMEOUT_MIN);
        let has_other_calls = self.streams.values().any(|open| open.unread_bytes == 0);
        let is_waiting = has_other_calls && self.connection.output_len() == 0;
        let is_in_use = is_waiting || self.streams.values().any(advances);
        if !is_in_use || self.handle.memory().is_budget_critical() {
            return false;
        }

        let unread = self.streams.iter().filter(|(_, open)| open.unread_bytes > 0);
        let worst = unread.max_by_key(|(_, open)| (!advances(open), open.unread_bytes));
        let Some((&stream, _)) = worst else { return false };

        // After a reset with this code, clients resume a watch, and do not retry a write.
        self.connection.reset(stream, Reason::Internal);
        self.remove_stream(stream);
        true
    }

    /// Reports memory usage and idleness to the connection tracker.
    fn update_tracker(&mut self) {
        let streams = self.connection.streams();
        let request_bytes = self.connection.held_bytes().saturating_sub(streams * STREAM_BYTES);
        self.handle.set_memory_bytes(request_bytes + self.unread_bytes);
        self.handle.memory().set_streams(streams);

        let is_idle = self.streams.is_empty();
        if self.was_idle != Some(is_idle) {
            self.was_idle = Some(is_idle);
            match is_idle {
                true => self.handle.set_idle(self.keepalive.last_read()),
                false => self.handle.set_busy(),
            }
        }
    }

    fn drive(&mut self, cx: &mut Context<'_>) -> Result<(), Closed> {
        self.tasks.clear_waker();
        self.turn_input = 0;
        self.awaits_input = false;
        self.connection.set_short_of_memory(self.handle.memory().is_budget_exceeded());
        self.connection.set_output_max(output_max(single_stream::connections()));

        if !self.input.is_empty() {
            self.process_input();
        }

        // Process input before the keep-alive timeout is checked.
        let mut has_input = self.read(cx)?;
        self.check_notices(cx)?;

        loop {
            let mut has_progress = std::mem::take(&mut has_input) || self.read(cx)?;
            has_progress |= self.poll_streams(cx);
            self.continue_shutdown(cx);
            let was_full = self.connection.is_output_full();
            if has_progress && !was_full && self.turn_input < INPUT_PER_TURN_BYTES {
                continue;
            }

            if self.write_output(cx)? && self.connection.is_finished() {
                return Err(Closed);
            }

            let can_read_again = was_full && !self.connection.is_output_full();
            if !can_read_again && !self.connection.has_drained() {
                if has_progress {
                    // No waker is registered yet for the next events.
                    cx.waker().wake_by_ref();
                }
                return Ok(());
            }

            if was_full {
                self.unyielded_bytes += output_max(single_stream::connections());
                if self.unyielded_bytes >= YIELD_BYTES {
                    self.unyielded_bytes = 0;
                    std::thread::yield_now();
                }
                // There is more output, but other connections must get their turn.
                cx.waker().wake_by_ref();
                return Ok(());
            }
        }
    }
}

/// Returns the maximum output buffer for each of `connections` connections of an event loop.
fn output_max(connections: usize) -> usize {
    (LOOP_OUTPUT_BYTES / connections.max(1)).clamp(OUTPUT_MAX, CONNECTION_OUTPUT_BYTES)
}

/// The connection was closed, or must be closed.
struct Closed;

impl<S: AsyncRead + AsyncWrite + Unpin> Future for Http2Connection<S> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let connection = self.get_mut();
        match connection.drive(cx) {
            Ok(()) if connection.is_closing => Poll::Ready(()),
            Ok(()) => {
                connection.update_tracker();
                Poll::Pending
            }
            Err(Closed) => Poll::Ready(()),
        }
    }
}

impl StreamTask {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<TaskOutput> {
        match self {
            StreamTask::Handler(_, response) => response.as_mut().poll(cx).map(TaskOutput::Response),
            StreamTask::Body(_, body) => body.poll(cx).map(TaskOutput::Chunk),
        }
    }
}

/// Returns the request body if it was received together with the headers, which is usual for small requests. The
/// handler then need not wait for it.
fn complete_body(stream: StreamId, rest: &mut Peekable<Drain<'_, Event>>) -> Option<Bytes> {
    let is_whole_body =
        |event: &Event| matches!(event, Event::Data { stream: id, end: true, .. } if *id == stream);
    match rest.next_if(is_whole_body) {
        Some(Event::Data { bytes, .. }) => Some(bytes),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
