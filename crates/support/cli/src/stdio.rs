//! Blocking access to the standard streams.
//!
//! Any process that shares a stream can set `O_NONBLOCK` on it at any time, as Node.js does. Clearing the flag would
//! break that process, so reads and writes wait until the stream is ready.

use std::io::{self, BufReader, Read, Stdin, Write};
use std::os::fd::AsFd;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::io::Errno;

/// A descriptor whose reads and writes block, whatever its flags. It bypasses the buffers and locks of std's handles,
/// which also hide the error `EBADF`.
pub struct Blocking<F>(pub F);

impl<F: AsFd> Blocking<F> {
    fn retry(&self, event: PollFlags, mut call: impl FnMut() -> Result<usize, Errno>) -> io::Result<usize> {
        loop {
            match rustix::io::retry_on_intr(&mut call) {
                Err(Errno::AGAIN) => match poll(&mut [PollFd::new(self.0.as_fd(), event)], PollTimeout::NONE)
                {
                    Ok(_) | Err(nix::Error::EINTR) => {}
                    Err(error) => return Err(error.into()),
                },
                result => return Ok(result?),
            }
        }
    }
}

impl<F: AsFd> Read for Blocking<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.retry(PollFlags::POLLIN, || rustix::io::read(&self.0, &mut *buffer))
    }
}

impl<F: AsFd> Write for Blocking<F> {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        self.retry(PollFlags::POLLOUT, || rustix::io::write(&self.0, part))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Locks the buffered standard input.
pub fn input() -> MutexGuard<'static, BufReader<Blocking<Stdin>>> {
    static INPUT: LazyLock<Mutex<BufReader<Blocking<Stdin>>>> =
        LazyLock::new(|| Mutex::new(BufReader::new(Blocking(io::stdin()))));
    INPUT.lock().unwrap_or_else(PoisonError::into_inner)
}
