//! Stops the system calls that write or sync files until this process answers; see `seccomp_unotify(2)`.
//!
//! `write` is left alone, because sockets use it too. A program that writes files with it stops at its next sync.
#![allow(unsafe_code, reason = "libc has no safe interface for seccomp")]

pub use system::{Listener, hide_minimum_rto};

/// A system call that waits for an answer.
pub struct Syscall {
    id: u64,
    /// The file, or an empty string if the caller has ended.
    pub path: String,
    pub is_sync: bool,
    pub is_allocation: bool,
    /// The length of a `pwrite`, and otherwise 0.
    pub bytes: u64,
}

#[cfg(target_os = "linux")]
mod system {
    use std::io;
    use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

    use libc::c_long;

    use super::Syscall;

    const SYNCS: [c_long; 2] = [libc::SYS_fsync, libc::SYS_fdatasync];
    const WRITES: [c_long; 4] =
        [libc::SYS_pwrite64, libc::SYS_pwritev, libc::SYS_pwritev2, libc::SYS_fallocate];

    /// Makes `TCP_RTO_MIN_US` fail as before Linux 6.15, for the calling thread and all that it starts.
    pub fn hide_minimum_rto() -> io::Result<()> {
        const TCP_RTO_MIN_US: u32 = 45;
        let instruction = |code: u32, jf, k| libc::sock_filter { code: code as u16, jt: 0, jf, k };
        let mut filter = Vec::new();
        // The offsets are those of the number of the call, and of its second and third argument.
        for (offset, wanted, to_end) in
            [(0, libc::SYS_setsockopt as u32, 5), (24, libc::IPPROTO_TCP as u32, 3), (32, TCP_RTO_MIN_US, 1)]
        {
            filter.push(instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, offset));
            filter.push(instruction(libc::BPF_JMP | libc::BPF_JEQ, to_end, wanted));
        }
        filter.push(instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::ENOPROTOOPT as u32));
        filter.push(instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW));
        let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        // SAFETY: `program` and `filter` outlive the call, which copies them.
        let result =
            unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const program) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    /// The receiver of stopped calls.
    pub struct Listener(OwnedFd);

    impl Listener {
        /// Filters the calling thread for the rest of its life, and all processes that it starts.
        pub fn install() -> io::Result<Listener> {
            let instruction = |code: u32, jf, k| libc::sock_filter { code: code as u16, jt: 0, jf, k };
            // The number of the call is at offset 0.
            let mut filter = vec![instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0)];
            for number in SYNCS.into_iter().chain(WRITES) {
                filter.push(instruction(libc::BPF_JMP | libc::BPF_JEQ, 1, number as u32));
                filter.push(instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_USER_NOTIF));
            }
            filter.push(instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW));
            let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
            // As with a real disk, only a fatal signal ends the wait.
            let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
            // SAFETY: `program` and `filter` outlive the call, which copies them.
            let fd = unsafe {
                libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
            };
            if fd < 0 {
                return Err(io::Error::last_os_error());
            }
            // SAFETY: The descriptor is new and has no other owner.
            Ok(Listener(unsafe { OwnedFd::from_raw_fd(fd as i32) }))
        }

        /// Waits for a call. Fails once all filtered processes have ended.
        pub fn receive(&self, timeout_ms: i32) -> io::Result<Option<Syscall>> {
            let mut poll = libc::pollfd { fd: self.0.as_raw_fd(), events: libc::POLLIN, revents: 0 };
            // SAFETY: The pointer refers to one `pollfd`.
            unsafe { libc::poll(&raw mut poll, 1, timeout_ms) };
            if poll.revents & libc::POLLHUP != 0 {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            if poll.revents & libc::POLLIN == 0 {
                return Ok(None);
            }

            let data = libc::seccomp_data { nr: 0, arch: 0, instruction_pointer: 0, args: [0; 6] };
            let mut call = libc::seccomp_notif { id: 0, pid: 0, flags: 0, data };
            // SAFETY: This request fills one `seccomp_notif`.
            if unsafe { libc::ioctl(poll.fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) } < 0 {
                return Ok(None);
            }

            let path = std::fs::read_link(format!("/proc/{}/fd/{}", call.pid, call.data.args[0]));
            let number = c_long::from(call.data.nr);
            Ok(Some(Syscall {
                id: call.id,
                path: path.unwrap_or_default().display().to_string(),
                is_sync: SYNCS.contains(&number),
                is_allocation: number == libc::SYS_fallocate,
                bytes: if number == libc::SYS_pwrite64 { call.data.args[2] } else { 0 },
            }))
        }

        /// Lets a call proceed, or fail with `errno`. Does nothing if the caller has ended.
        pub fn answer(&self, call: &Syscall, errno: Option<i32>) {
            let flags = if errno.is_none() { libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32 } else { 0 };
            let mut answer =
                libc::seccomp_notif_resp { id: call.id, val: 0, error: -errno.unwrap_or(0), flags };
            // SAFETY: This request reads one `seccomp_notif_resp`.
            unsafe { libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut answer) };
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::io;

    use super::Syscall;

    pub fn hide_minimum_rto() -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Only Linux has seccomp.
    pub enum Listener {}

    impl Listener {
        pub fn install() -> io::Result<Listener> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub fn receive(&self, _: i32) -> io::Result<Option<Syscall>> {
            match *self {}
        }

        pub fn answer(&self, _: &Syscall, _: Option<i32>) {}
    }
}
