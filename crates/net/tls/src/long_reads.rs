//! A socket that is read in long pieces. rustls asks for only 4 KiB at a time, which is less than a Kubernetes Pod object.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const READ_BYTES: usize = 32 << 10;

thread_local! {
    /// Unlike with a `BufReader`, an idle connection has no buffer of its own.
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The socket below a TLS session.
#[derive(Debug)]
pub struct LongReads<S> {
    socket: S,
    /// The buffer of the last read, until the caller has taken the bytes at `unread`.
    buffer: Vec<u8>,
    unread: Range<usize>,
}

impl<S> LongReads<S> {
    /// Wraps a socket before the handshake.
    pub fn new(socket: S) -> LongReads<S> {
        LongReads { socket, buffer: Vec::new(), unread: 0..0 }
    }

    /// Returns the socket.
    pub fn get_ref(&self) -> &S {
        &self.socket
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LongReads<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let LongReads { socket, buffer, unread } = self.get_mut();
        let mut result = Poll::Ready(Ok(()));
        if buffer.is_empty() {
            *buffer = BUFFER.take();
            buffer.resize(READ_BYTES, 0);
            let mut long = ReadBuf::new(buffer);
            result = Pin::new(socket).poll_read(cx, &mut long);
            *unread = 0..long.filled().len();
        }

        let len = unread.len().min(buf.remaining());
        buf.put_slice(&buffer[unread.start..][..len]);
        unread.start += len;
        if unread.start == unread.end {
            BUFFER.set(std::mem::take(buffer));
        }
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LongReads<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn short_reads_of_two_sockets_return_their_own_bytes_in_order() {
        let sent = [251, 241].map(|period| Vec::from_iter((0..100_000_u32).map(|n| (n % period) as u8)));
        let mut sockets = sent.each_ref().map(|bytes| LongReads::new(&bytes[..]));
        let mut received = [Vec::new(), Vec::new()];
        for round in 0..30 {
            for (socket, received) in sockets.iter_mut().zip(&mut received) {
                let mut piece = [0; 4000];
                let len = socket.read(&mut piece).await.unwrap();
                received.extend_from_slice(&piece[..len]);
            }
            if round < 8 {
                assert_eq!(sockets[0].socket.len(), 100_000 - READ_BYTES, "the socket was read once");
            }
        }
        assert_eq!(received, sent);
        assert_eq!(sockets[0].buffer.capacity(), 0);
    }
}
