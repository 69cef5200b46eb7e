//! State of a connection.

mod budget;
mod receive;
mod send;

use std::collections::{BTreeSet, VecDeque};
use std::io::IoSlice;
use std::sync::Arc;

use budget::Budget;
use bytes::{BufMut, Bytes, BytesMut};

use crate::frame::{self, Reason};
use crate::head::{Head, HeadDecoder};
use crate::output::Output;
use crate::stream::{Stream, StreamId, StreamMap};

/// Maximum size of a flow-control window (RFC 9113, 6.9.1).
const WINDOW_MAX: i64 = 0x7fff_ffff;
/// Initial size of all windows, until changed by SETTINGS or WINDOW_UPDATE.
const WINDOW_DEFAULT: i64 = 65_535;
/// Identifier of the setting for the windows of streams.
const INITIAL_WINDOW_SIZE: u16 = 4;
/// Payload of an [`Event::BandwidthPing`].
const BANDWIDTH_PING: [u8; 8] = [2, 4, 16, 16, 9, 14, 7, 7];
/// Payload of the ping that follows the first GOAWAY frame of a shutdown.
const SHUTDOWN_PING: [u8; 8] = *b"shutdown";
/// The highest stream id.
const STREAM_ID_MAX: StreamId = 0x7fff_ffff;
/// Default size of the output buffer above which data stays queued in its stream. See
/// [`set_output_max`](Connection::set_output_max).
pub const OUTPUT_MAX: usize = 256 * 1024;

/// Limits for a client.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of concurrent streams. `None` announces no limit and accepts 100,000.
    pub streams_max: Option<u32>,
    /// Maximum length of a header list, including 32 bytes per field.
    pub header_list_bytes: usize,
    /// Window of each stream. Longer messages get [more](Limits::body_windows_bytes).
    pub stream_window_bytes: u32,
    /// Window of the connection.
    pub connection_window_bytes: u32,
    /// Total size of the additional windows for long bodies. When it is exhausted, only one long body at a time gets
    /// more.
    pub body_windows_bytes: usize,
    /// Maximum total size of the heads and unreleased bodies of open requests. A request that exceeds it is reset.
    pub requests_bytes: usize,
}

/// Event caused by a client.
#[derive(Debug)]
pub enum Event {
    /// The head of a request was received.
    Request {
        /// The stream.
        stream: StreamId,
        /// The head. Shared by requests with equal heads.
        head: Arc<Head>,
        /// Whether the request is complete.
        end: bool,
    },
    /// Part of a request's body. It counts against the stream's window until it is [released](Connection::release) or
    /// the body is complete.
    Data {
        /// The stream.
        stream: StreamId,
        /// The data. May be empty if `end` is set.
        bytes: Bytes,
        /// Whether the request is complete.
        end: bool,
    },
    /// The stream has ended early, because the client canceled it or violated the protocol.
    Reset {
        /// The stream.
        stream: StreamId,
    },
    /// A ping was received. Its acknowledgement is queued already.
    Ping,
    /// A ping was received with which gRPC for Go measures the bandwidth. The caller chooses when to
    /// [acknowledge](Connection::acknowledge_bandwidth_ping) it.
    BandwidthPing,
}

/// The flow of data to the client.
#[derive(Clone, Copy, Debug)]
pub struct SendFlow {
    /// Payload of all DATA frames so far.
    pub sent_bytes: u64,
    /// Window that the client grants to each stream.
    pub window_bytes: u64,
    /// Whether a window is exhausted.
    pub is_blocked: bool,
}

/// Server side of a connection.
#[derive(Debug)]
pub struct Connection {
    limits: Limits,
    head_decoder: HeadDecoder,
    streams: StreamMap<Stream>,
    /// Highest stream id used by the client.
    last_stream: StreamId,
    /// An incomplete header block.
    block: Option<OpenBlock>,
    output: Output,
    output_max: usize,
    send_window: i64,
    /// Initial send window of new streams, from the client's SETTINGS.
    send_window_initial: i64,
    receive_window: i64,
    /// Received bytes that have not been returned to the connection's window yet.
    released: u32,
    budget: Budget,
    /// Streams that wait for the connection's window or for space in the output buffer.
    send_queue: VecDeque<StreamId>,
    /// Streams that wait for their own windows, sorted by [`send_credit`](crate::stream::Stream::send_credit).
    blocked: BTreeSet<(i64, StreamId)>,
    /// Streams whose queued data has been written since the last [`Connection::take_drained`].
    drained: Vec<StreamId>,
    /// Streams that this side has reset recently.
    recent_resets: VecDeque<StreamId>,
    /// Requests that were canceled before their response in this interval, minus the responses.
    canceled: u32,
    /// Highest stream id of earlier intervals.
    last_before_interval: StreamId,
    pongs: u64,
    /// Streams that a limit has reset since the last [`Connection::take_refused`].
    refused: u32,
    table_size: TableSize,
    preface_received: bool,
    /// The last stream that will be processed, as announced in GOAWAY.
    goaway_last_stream: Option<StreamId>,
    has_ended: bool,
}

/// State of the dynamic table size update. This side uses no dynamic table. After a client has announced a smaller
/// table than the default, the next header block must start with a size update (RFC 7541, 4.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TableSize {
    Default,
    UpdatePending,
    UpdateSent,
}

#[derive(Debug)]
struct OpenBlock {
    stream: StreamId,
    end: bool,
    bytes: BytesMut,
    frames: usize,
}

impl Connection {
    /// Creates a connection with its SETTINGS queued.
    pub fn new(limits: Limits) -> Connection {
        let mut output = Output::default();
        output.put(|out| put_settings(out, &limits));
        Connection {
            head_decoder: HeadDecoder::new(limits.header_list_bytes),
            streams: StreamMap::default(),
            last_stream: 0,
            block: None,
            output,
            output_max: OUTPUT_MAX,
            send_window: WINDOW_DEFAULT,
            send_window_initial: WINDOW_DEFAULT,
            receive_window: i64::from(limits.connection_window_bytes).max(WINDOW_DEFAULT),
            released: 0,
            budget: Budget::new(&limits),
            send_queue: VecDeque::new(),
            blocked: BTreeSet::new(),
            drained: Vec::new(),
            recent_resets: VecDeque::new(),
            canceled: 0,
            last_before_interval: 0,
            pongs: 0,
            refused: 0,
            table_size: TableSize::Default,
            preface_received: false,
            goaway_last_stream: None,
            has_ended: false,
            limits,
        }
    }

    /// Queues a ping.
    pub fn ping(&mut self) {
        self.put_ping(0, &[0; frame::PING_LEN]);
    }

    /// Queues the acknowledgement of an [`Event::BandwidthPing`].
    pub fn acknowledge_bandwidth_ping(&mut self) {
        self.put_ping(frame::ACK, &BANDWIDTH_PING);
    }

    fn put_ping(&mut self, flags: u8, payload: &[u8]) {
        self.output.put(|out| {
            frame::put_head(out, frame::PING_LEN, frame::PING, flags, 0);
            out.put_slice(payload);
        });
    }

    /// Returns the state of the client's flow control.
    pub fn send_flow(&self) -> SendFlow {
        SendFlow {
            sent_bytes: self.output.data_bytes,
            window_bytes: self.send_window_initial.unsigned_abs(),
            is_blocked: self.send_window <= 0 || !self.blocked.is_empty(),
        }
    }

    /// Returns the number of acknowledged pings.
    pub fn pongs(&self) -> u64 {
        self.pongs
    }

    /// Returns how many streams a limit has reset since the last call.
    pub fn take_refused(&mut self) -> u32 {
        std::mem::take(&mut self.refused)
    }

    /// Returns whether a frame of a response was queued since the last call. Clients answer such frames with pings to
    /// measure the bandwidth, and a single message may have thousands of frames.
    pub fn take_has_responded(&mut self) -> bool {
        std::mem::take(&mut self.output.has_response_frames)
    }

    /// Begins a new interval of the limit on rapid resets. Only requests that start and are canceled in the same
    /// interval count, so that a client may give up any number of requests that it has waited for.
    pub fn begin_interval(&mut self) {
        self.canceled = 0;
        self.last_before_interval = self.last_stream;
    }

    /// Tells the client to begin no more requests, but accepts those that are on their way (RFC 9113, 6.8). The connection
    /// [shuts down](Connection::shut_down) when the client has acknowledged a ping that follows.
    pub fn announce_shutdown(&mut self) {
        if self.goaway_last_stream.is_none() {
            self.output.put(|out| frame::put_goaway(out, STREAM_ID_MAX, Reason::NoError, b""));
            self.put_ping(0, &SHUTDOWN_PING);
        }
    }

    /// Shuts down gracefully: open requests are still processed, new ones are rejected.
    pub fn shut_down(&mut self) {
        if self.goaway_last_stream.is_none() {
            let last = self.last_stream;
            self.goaway_last_stream = Some(last);
            self.output.put(|out| frame::put_goaway(out, last, Reason::NoError, b""));
        }
    }

    /// Returns the number of incomplete responses, once the connection has shut down.
    pub fn last_responses(&self) -> Option<usize> {
        self.goaway_last_stream.map(|_| self.streams.values().filter(|stream| !stream.local_closed).count())
    }

    /// Ends the connection without a further frame.
    pub fn close(&mut self) {
        self.has_ended = true;
    }

    /// Ends the connection. Further input is ignored. The caller must send the remaining output and close the socket.
    pub fn end(&mut self, reason: Reason, text: &[u8]) {
        if !self.has_ended {
            self.has_ended = true;
            let last = self.goaway_last_stream.unwrap_or(self.last_stream);
            self.output.put(|out| frame::put_goaway(out, last, reason, text));
        }
    }

    /// Returns whether the socket can be closed after the remaining output is sent.
    pub fn is_finished(&self) -> bool {
        self.has_ended
            || (self.goaway_last_stream.is_some() && self.streams.values().all(|stream| stream.local_closed))
    }

    /// Returns the number of open streams.
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// Sets the size of the output buffer above which data stays queued in its stream.
    pub fn set_output_max(&mut self, bytes: usize) {
        self.output_max = bytes;
    }

    /// Returns whether the output buffer has reached its maximum size.
    pub fn is_output_full(&self) -> bool {
        self.output.len() >= self.output_max
    }

    /// Returns the number of bytes to be sent.
    pub fn output_len(&self) -> usize {
        self.output.len()
    }

    /// Fills `into` with the next bytes to be sent. Returns the number of slices filled.
    pub fn output<'a>(&'a self, into: &mut [IoSlice<'a>]) -> usize {
        self.output.slices(into)
    }

    /// Removes `len` bytes from the output buffer after they were sent.
    pub fn consume_output(&mut self, len: usize) {
        self.output.sent(len);
        if !self.send_queue.is_empty() || !self.blocked.is_empty() {
            self.resume_sending();
        }
    }
}

/// Writes the SETTINGS, and a WINDOW_UPDATE if the window of the connection is larger than the default.
fn put_settings(out: &mut BytesMut, limits: &Limits) {
    const MAX_CONCURRENT_STREAMS: u16 = 3;
    const MAX_HEADER_LIST_SIZE: u16 = 6;

    let mut settings = vec![
        (INITIAL_WINDOW_SIZE, limits.stream_window_bytes),
        (MAX_HEADER_LIST_SIZE, u32::try_from(limits.header_list_bytes).unwrap_or(u32::MAX)),
    ];
    settings.extend(limits.streams_max.map(|max| (MAX_CONCURRENT_STREAMS, max)));
    frame::put_head(out, settings.len() * frame::SETTING_LEN, frame::SETTINGS, 0, 0);
    for (name, value) in settings {
        out.put_u16(name);
        out.put_u32(value);
    }

    let more = i64::from(limits.connection_window_bytes) - WINDOW_DEFAULT;
    if let Ok(more @ 1..) = u32::try_from(more) {
        frame::put_window_update(out, 0, more);
    }
}
