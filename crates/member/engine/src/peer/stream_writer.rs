//! Sends messages to a peer over a stream that the peer has opened. A stream is the endless body of a response. It is
//! written without hyper, so that any thread can send a message.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use grpc::listener::Socket;
use http::{Response, Version};
use logging as log;
use parking_lot::Mutex;
use raft::Message;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::MissedTickBehavior;

use super::client::Host;
use super::codec::{ChunkBuffer, Encoder, Kind};
use super::peer_state::Sink;
use super::{Peer, Peers};

/// Interval of keep-alives: a third of the shortest read timeout that a member can have.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(5000 / 3);
/// The most pieces in one write.
const SLICES_MAX: usize = 16;

/// A request of a peer for a stream.
pub struct StreamRequest {
    /// The peer.
    pub peer: Arc<Peer>,
    /// The kind of the stream.
    pub kind: Kind,
    /// The address from which the request came.
    pub host: Host,
}

struct Writer {
    peers: Peers,
    peer: Arc<Peer>,
    kind: Kind,
    stream: u64,
    socket: Socket,
    /// False for a proxy that speaks HTTP/1.0.
    is_chunked: bool,
    encoder: Encoder,
    taken: Vec<Message>,
    /// Encoded messages for the next chunk.
    pieces: ChunkBuffer,
    /// Bytes for the socket.
    output: VecDeque<Bytes>,
    has_ended: bool,
}

/// Writes `head`, and then messages until the stream ends.
pub async fn run(peers: Peers, request: StreamRequest, head: Response<()>, socket: Socket) {
    let runtime = request.peer.runtime.clone();
    peers.run_on(&runtime, write(peers.clone(), request, head, socket)).await;
}

async fn write(peers: Peers, request: StreamRequest, head: Response<()>, socket: Socket) {
    let StreamRequest { peer, kind, host } = request;
    let is_from_peer_host = peer.host() == Some(host);
    let stream = peer.link.lock().attach(kind, is_from_peer_host, peer.now());
    if socket.has_small_segments() {
        peer.link.lock().note_small_segments(kind, stream);
    }
    // Waiting proposals can take this stream, although an earlier request still hangs.
    peer.lanes[link::Lane::Proposals as usize].notify_one();

    log::info!(
        "set message encoder",
        "from" = peers.identity().id.to_string(),
        "to" = peer.id.to_string(),
        "stream-type" = kind.name()
    );
    log_established(&peer, &peers, kind);

    let writer = Arc::new(Mutex::new(Writer {
        peers,
        peer: peer.clone(),
        kind,
        stream,
        socket,
        is_chunked: head.version() != Version::HTTP_10,
        encoder: Encoder::new(kind),
        taken: Vec::new(),
        pieces: ChunkBuffer::default(),
        output: [encode_head(&head).into()].into(),
        has_ended: false,
    }));
    if let Some((.., handle)) = peer.link.lock().writers(kind).find(|(number, ..)| *number == stream) {
        handle.sink = Some(Arc::<Mutex<Writer>>::downgrade(&writer));
    }

    let mut keep_alives = tokio::time::interval(KEEP_ALIVE_INTERVAL);
    keep_alives.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let serving = std::future::poll_fn(|cx| {
        let writer = &mut *writer.lock();
        // Keep-alives are sent even between other messages, because etcd expects them.
        while keep_alives.poll_tick(cx).is_ready() {
            if writer.pieces.is_empty() {
                writer.encoder.put_heartbeat(&mut writer.pieces);
            }
        }
        if writer.poll_write(cx).is_ready() { Poll::Ready(()) } else { writer.poll_closed(cx) }
    });
    serving.await;
}

fn encode_head(head: &Response<()>) -> Vec<u8> {
    let mut out = format!("{:?} {}\r\n", head.version(), head.status()).into_bytes();
    for (name, value) in head.headers() {
        out.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].into_iter().flatten());
    }
    if head.version() != Version::HTTP_10 {
        out.extend(b"transfer-encoding: chunked\r\n");
    }
    out.extend(b"\r\n");
    out
}

fn log_established(peer: &Peer, peers: &Peers, kind: Kind) {
    log::info!(
        "established TCP streaming connection with remote peer",
        "stream-writer-type" = kind.name(),
        "local-member-id" = peers.identity().id.to_string(),
        "remote-peer-id" = peer.id.to_string()
    );
}

fn log_lost(peer: &Peer, peers: &Peers, kind: Kind) {
    log::warning!(
        "lost TCP streaming connection with remote peer",
        "stream-writer-type" = kind.name(),
        "local-member-id" = peers.identity().id.to_string(),
        "remote-peer-id" = peer.id.to_string()
    );
}

impl Writer {
    /// Writes until the queue is empty or the socket is full. Returns ready when the stream has ended.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while !self.output.is_empty() {
                ready!(self.poll_write_output(cx))?;
            }
            ready!(Pin::new(&mut self.socket).poll_flush(cx))?;
            if self.has_ended {
                return Pin::new(&mut self.socket).poll_shutdown(cx);
            }
            ready!(self.poll_chunk(cx));
        }
    }

    /// Writes a part of the output, without joining its pieces first.
    fn poll_write_output(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let count = self.output.len().min(SLICES_MAX);
        for (slice, piece) in slices.iter_mut().zip(&self.output) {
            *slice = IoSlice::new(piece);
        }

        let mut written = ready!(Pin::new(&mut self.socket).poll_write_vectored(cx, &slices[..count]))?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        while let Some(piece) = self.output.pop_front_if(|piece| piece.len() <= written) {
            written -= piece.len();
        }
        if let Some(piece) = self.output.front_mut() {
            piece.advance(written);
        }
        Poll::Ready(Ok(()))
    }

    /// Fills the output with the next chunk, which is empty at the end of the stream.
    fn poll_chunk(&mut self, cx: &Context<'_>) -> Poll<()> {
        let is_open = match self.peer.link.lock().take(self.kind, self.stream, &mut self.taken) {
            Some(handle) if self.taken.is_empty() => {
                handle.task = Some(cx.waker().clone());
                true
            }
            handle => handle.is_some(),
        };
        for message in self.taken.drain(..) {
            self.encoder.put(&message, &mut self.pieces);
        }

        if self.pieces.is_empty() && is_open {
            return Poll::Pending;
        }
        self.has_ended = self.pieces.is_empty();
        self.peer.sent_bytes.add(self.pieces.len() as u64);
        if self.is_chunked {
            self.pieces.frame_as_chunk();
        }
        self.output.extend(std::iter::from_fn(|| self.pieces.next_piece()));
        Poll::Ready(())
    }

    /// Returns ready when the peer has closed the connection. It sends nothing after its request.
    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.socket).poll_read(cx, &mut ReadBuf::new(&mut [0])).map(drop)
    }
}

impl Sink for Mutex<Writer> {
    fn write_now(&self, task: &Waker) {
        // The task is woken if the writer is busy, or to meet the error or the end of the stream itself.
        let needs_task = match self.try_lock() {
            Some(mut writer) => writer.poll_write(&mut Context::from_waker(task)).is_ready(),
            None => true,
        };
        if needs_task {
            task.wake_by_ref();
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let detached = self.peer.link.lock().detach(self.kind, self.stream);
        self.peer.lanes[link::Lane::Proposals as usize].notify_one();
        if let Some(lost) = detached {
            if lost || !self.output.is_empty() {
                self.peers.report_unreachable(self.peer.id);
            }
            log_lost(&self.peer, &self.peers, self.kind);
        }
    }
}
