//! A connection that fails when the certificate of the other side is revoked, or its CA is removed.

use std::io::{self, IoSlice};
use std::ops::Deref;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::recheck::Registration;

/// A TLS connection. Once the certificate of the other side is revoked, all reads and writes fail, and the task that
/// polled the connection last is woken.
#[derive(Debug)]
pub struct Revocable<T> {
    inner: T,
    /// `None` if there is no certificate, or no file to check it against.
    registration: Option<Registration>,
}

impl<T> Revocable<T> {
    pub(crate) fn new(inner: T, registration: Option<Registration>) -> Revocable<T> {
        Revocable { inner, registration }
    }

    /// Returns the connection of rustls, which is not affected by later revocations.
    pub fn into_unchecked(self) -> T {
        self.inner
    }

    fn checked(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut T>>
    where
        T: Unpin,
    {
        match self.registration.as_mut().map(|registration| registration.poll_revoked(cx)) {
            Some(Poll::Ready(error)) => Err(io::Error::new(io::ErrorKind::ConnectionAborted, error)),
            _ => Ok(Pin::new(&mut self.inner)),
        }
    }
}

impl<T> Deref for Revocable<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.inner
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Revocable<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked(cx)?.poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Revocable<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().checked(cx)?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().checked(cx)?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked(cx)?.poll_shutdown(cx)
    }
}
