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
pub(crate) type ProtocolCheck = Option<Result<(), NoHttp2>>;

/// Why the check has failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum NoHttp2 {
    #[error("HTTP/1 response")]
    Http1,
    #[error("unknown protocol")]
    OtherProtocol,
    #[error(transparent)]
    Failed(tls::Error),
}

/// Returns an error of a connection that has no known cause.
pub(crate) fn other(text: &str) -> tls::Error {
    tls::Error::of(tls::ErrorKind::Other, text)
}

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

    fn report(&mut self, check: Result<(), NoHttp2>) {
        if !self.is_checked {
            self.is_checked = true;
            self.check.send_replace(Some(check));
        }
    }

    fn check_write(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Err(error)) = &written {
            self.report(Err(NoHttp2::Failed(error.into())));
        }
        written
    }
}

impl Drop for CheckedSocket {
    fn drop(&mut self) {
        self.report(Err(NoHttp2::Failed(other("connection closed"))));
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
                (Err(error), _) => Err(NoHttp2::Failed(error.into())),
                (Ok(()), None) => Err(NoHttp2::Failed(other("EOF"))),
                // A server's first frame begins with its length in three bytes, of which the first one is 0.
                (Ok(()), Some(0)) => Ok(()),
                (Ok(()), Some(b'H')) => Err(NoHttp2::Http1),
                (Ok(()), Some(_)) => Err(NoHttp2::OtherProtocol),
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
