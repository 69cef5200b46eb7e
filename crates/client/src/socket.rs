//! A socket that checks whether the server uses HTTP/2.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// A TCP or Unix socket, or a TLS session over one.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// Result of the check of the server's first bytes: `None` until they have arrived, `Ok` if they are HTTP/2.
pub(crate) type ProtocolCheck = Option<Result<(), String>>;

/// Error of the check if the server responds with HTTP/1.
pub(crate) const HTTP_1: &str = "HTTP/1 response";

/// A socket or TLS session that checks the first bytes it receives, and reports the result once. The channel
/// of that result closes with the socket.
pub(crate) struct CheckedSocket {
    socket: Box<dyn Socket>,
    check: watch::Sender<ProtocolCheck>,
    is_checked: bool,
}

impl CheckedSocket {
    pub fn new(socket: Box<dyn Socket>) -> (CheckedSocket, watch::Receiver<ProtocolCheck>) {
        let (sender, receiver) = watch::channel(None);
        (CheckedSocket { socket, check: sender, is_checked: false }, receiver)
    }

    fn report(&mut self, check: Result<(), String>) {
        if !self.is_checked {
            self.is_checked = true;
            self.check.send_replace(Some(check));
        }
    }

    fn check_write(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Err(error)) = &written {
            self.report(Err(tls::error_text(error)));
        }
        written
    }
}

impl Drop for CheckedSocket {
    fn drop(&mut self) {
        self.report(Err("connection closed".to_owned()));
    }
}

impl AsyncRead for CheckedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = ready!(Pin::new(&mut self.socket).poll_read(cx, buffer));
        if !self.is_checked {
            self.report(match (&result, buffer.filled().get(before)) {
                (Err(error), _) => Err(tls::error_text(error)),
                (Ok(()), None) => Err("EOF".to_owned()),
                // A server's first frame begins with its length in three bytes, of which the first one is 0.
                (Ok(()), Some(0)) => Ok(()),
                (Ok(()), Some(b'H')) => Err(HTTP_1.to_owned()),
                (Ok(()), Some(_)) => Err("unknown protocol".to_owned()),
            });
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for CheckedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(cx, bytes);
        self.check_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
        self.check_write(written)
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
