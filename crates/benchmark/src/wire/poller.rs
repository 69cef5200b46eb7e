//! Waits until sockets are ready: with epoll on Linux, elsewhere with `poll`, whose cost grows with their number.

pub(super) use system::Poller;

#[cfg(target_os = "linux")]
mod system {
    use std::os::fd::{AsFd, BorrowedFd};
    use std::time::Duration;

    use nix::poll::{PollFd, PollFlags, ppoll};
    use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};

    /// Maximum number of connections read per poll. With more, the first responses would wait for the last.
    const READY_MAX: usize = 16;

    pub struct Poller(Epoll);

    impl Poller {
        pub fn new<'a>(sockets: impl Iterator<Item = BorrowedFd<'a>>) -> nix::Result<Poller> {
            let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
            for (index, socket) in sockets.enumerate() {
                epoll.add(socket, EpollEvent::new(EpollFlags::EPOLLIN, index as u64))?;
            }
            Ok(Poller(epoll))
        }

        /// Sets whether a socket is also reported when it is writable.
        pub fn set_full(&mut self, index: usize, socket: BorrowedFd<'_>, is_full: bool) -> nix::Result<()> {
            let out = if is_full { EpollFlags::EPOLLOUT } else { EpollFlags::empty() };
            self.0.modify(socket, &mut EpollEvent::new(EpollFlags::EPOLLIN | out, index as u64))
        }

        /// Waits until a socket is ready, with a timeout that is finer than the milliseconds of epoll.
        pub fn wait_precisely(&self, timeout: Duration) -> nix::Result<()> {
            match ppoll(&mut [PollFd::new(self.0.0.as_fd(), PollFlags::POLLIN)], Some(timeout.into()), None) {
                Err(nix::errno::Errno::EINTR) => Ok(()),
                other => other.map(drop),
            }
        }

        /// Appends the index of each socket that is ready, and whether it must be read.
        pub fn wait<'a>(
            &self,
            _sockets: impl Iterator<Item = BorrowedFd<'a>>,
            timeout: nix::poll::PollTimeout,
            ready: &mut Vec<(usize, bool)>,
        ) -> nix::Result<()> {
            let mut events = [EpollEvent::empty(); READY_MAX];
            let count = self.0.wait(&mut events, timeout)?;
            let must_read = |event: &EpollEvent| event.events().intersects(!EpollFlags::EPOLLOUT);
            ready.extend(events[..count].iter().map(|event| (event.data() as usize, must_read(event))));
            Ok(())
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::os::fd::BorrowedFd;

    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    /// The events of interest for each socket.
    pub struct Poller(Vec<PollFlags>);

    impl Poller {
        pub fn new<'a>(sockets: impl Iterator<Item = BorrowedFd<'a>>) -> nix::Result<Poller> {
            Ok(Poller(sockets.map(|_| PollFlags::POLLIN).collect()))
        }

        pub fn set_full(&mut self, index: usize, _socket: BorrowedFd<'_>, is_full: bool) -> nix::Result<()> {
            self.0[index].set(PollFlags::POLLOUT, is_full);
            Ok(())
        }

        pub fn wait<'a>(
            &self,
            sockets: impl Iterator<Item = BorrowedFd<'a>>,
            timeout: PollTimeout,
            ready: &mut Vec<(usize, bool)>,
        ) -> nix::Result<()> {
            let mut polled: Vec<_> =
                sockets.zip(&self.0).map(|(fd, flags)| PollFd::new(fd, *flags)).collect();
            poll(&mut polled, timeout)?;
            let events = polled.iter().map(|fd| fd.revents().unwrap_or(PollFlags::POLLERR)).enumerate();
            let events = events.filter(|(_, events)| !events.is_empty());
            ready.extend(events.map(|(index, events)| (index, events != PollFlags::POLLOUT)));
            Ok(())
        }
    }
}
