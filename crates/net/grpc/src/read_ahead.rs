//! A socket that can be read ahead of hyper. hyper does not read between the end of a request and the end of its
//! response, so it would not notice that the client of a watch or of a waiting lock has left.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::listener::Socket;
use super::memory::Account;

/// Maximum number of bytes that are read ahead.
const AHEAD_BYTES_MAX: usize = 32 * 1024;
/// With this many bytes read ahead, more are likely to wait in the socket.
const LONG_BYTES: usize = 4096;

/// A handle of a socket. All clones must be used by one task.
#[derive(Clone)]
pub struct ReadAhead(Arc<Mutex<State>>);

struct State {
    socket: Socket,
    ahead: BytesMut,
    /// Whether the last read had to wait. The reader then notices the end of the connection itself.
    is_reader_waiting: bool,
    /// When the reader got the first byte since the last write.
    unanswered_since: Option<Instant>,
    /// Maximum length of one read. hyper doubles its buffer after each read that fills it, and keeps it.
    read_bytes_max: usize,
    /// Counts the progress of the client.
    memory: Account,
}

impl ReadAhead {
    /// `ahead` contains bytes that were already read from the socket.
    pub(crate) fn new(socket: Socket, ahead: BytesMut, read_bytes_max: usize, memory: Account) -> ReadAhead {
        ReadAhead(Arc::new(Mutex::new(State {
            socket,
            ahead,
            is_reader_waiting: false,
            unanswered_since: None,
            read_bytes_max,
            memory,
        })))
    }

    /// Returns the socket, unless another handle still uses it.
    pub fn into_socket(self) -> Option<Socket> {
        Arc::into_inner(self.0).map(|state| state.into_inner().socket)
    }

    /// Gives back bytes that the reader has not used.
    pub(crate) fn unread(&self, bytes: &[u8]) {
        let ahead = &mut self.0.lock().ahead;
        *ahead = bytes.iter().chain(&ahead[..]).collect();
    }

    /// Returns when the reader got the first byte since the last write.
    pub(crate) fn unanswered_since(&self) -> Option<Instant> {
        self.0.lock().unanswered_since
    }

    /// Returns ready if the client has closed the connection. Must be called after each poll of the reader.
    pub(crate) fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<()> {
        let State { socket, ahead, is_reader_waiting, .. } = &mut *self.0.lock();
        if std::mem::take(is_reader_waiting) {
            return Poll::Pending;
        }

        while ahead.len() < AHEAD_BYTES_MAX {
            // The first read is short, so that an idle connection has no large buffer.
            if !ahead.is_empty() && ahead.len() == ahead.capacity() {
                ahead.reserve(AHEAD_BYTES_MAX);
            }
            let read = ready!(pin!(socket.read_buf(ahead)).poll(cx));
            if !matches!(read, Ok(1..)) {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }
}

/// Reads what is available. After an error, the next read fails or finds the end of the connection.
fn fill(socket: &mut Socket, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) {
    while let free_bytes @ 1.. = buf.remaining() {
        let read = Pin::new(&mut *socket).poll_read(cx, buf);
        if !matches!(read, Poll::Ready(Ok(()))) || buf.remaining() == free_bytes {
            return;
        }
    }
}

impl AsyncRead for ReadAhead {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        let read_bytes_max = state.read_bytes_max as u64;
        pin!((&mut *state).take(read_bytes_max)).poll_read(cx, buf)
    }
}

impl AsyncRead for State {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let State { socket, ahead, is_reader_waiting, unanswered_since, memory, .. } = self.get_mut();
        let free_bytes = buf.remaining();

        let read = if ahead.is_empty() {
            Pin::new(socket).poll_read(cx, buf)
        } else {
            let len = ahead.len().min(buf.remaining());
            buf.put_slice(&ahead[..len]);
            ahead.advance(len);
            if ahead.is_empty() {
                *ahead = BytesMut::new();
            }
            // A long body, such as a snapshot, would otherwise all pass through `ahead`, in small pieces.
            if len >= LONG_BYTES {
                fill(socket, cx, buf);
            }
            Poll::Ready(Ok(()))
        };

        *is_reader_waiting = read.is_pending();
        if buf.remaining() < free_bytes {
            unanswered_since.get_or_insert_with(Instant::now);
        }
        memory.count_transferred(free_bytes - buf.remaining());
        read
    }
}

impl AsyncWrite for ReadAhead {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let State { socket, unanswered_since, memory, .. } = &mut *self.0.lock();
        let written = ready!(Pin::new(socket).poll_write_vectored(cx, bufs))?;
        *unanswered_since = None;
        memory.count_transferred(written);
        Poll::Ready(Ok(written))
    }

    /// hyper would otherwise copy the chunks of a response, and their memory would not be counted.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().socket).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().socket).poll_shutdown(cx)
    }
}
