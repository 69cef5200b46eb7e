//! The process that serves a [`Cache`] as a single file through FUSE, until the power fails.
//!
//! Its standard input is the FUSE device, and its standard output is the control socket of a [`super::Drive`].
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use fastrand::Rng;
use fuser::{
    Config, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, LockOwner, OpenFlags, ReplyAttr,
    ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, Session, SessionACL, WriteFlags,
};
use parking_lot::{Condvar, Mutex};

use super::cache::Cache;
use crate::{Result, sandbox};

/// Time after which the power fails without a flush.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(1);

struct State {
    cache: Cache,
    /// The power fails in the next flush of at least this size.
    fatal_flush_bytes: usize,
}

#[derive(Clone)]
struct Server {
    size_bytes: u64,
    state: Arc<Mutex<State>>,
    fatal_flush: Arc<Condvar>,
}

/// Serves `image` until the process is killed.
pub fn run(image: &str) -> Result<bool> {
    let image = super::open(image)?;
    // The copies of the mounts in this namespace would keep the file systems of other drives alive.
    sandbox::run("umount --lazy /run")?;
    let server = Server {
        size_bytes: image.metadata()?.len(),
        state: Arc::new(Mutex::new(State { cache: Cache::new(image), fatal_flush_bytes: usize::MAX })),
        fatal_flush: Arc::default(),
    };
    let fuse = io::stdin().as_fd().try_clone_to_owned()?;
    let _session = Session::from_fd(server.clone(), fuse, SessionACL::All, Config::default())?.spawn()?;

    let mut control = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    let mut seed = [0; 8];
    if control.read_exact(&mut seed).is_err() {
        // The round is over, but its report may still read files.
        hang();
    }
    let mut rng = Rng::with_seed(u64::from_le_bytes(seed));
    let mut state = server.state.lock();
    // Most flushes are small appends to the WAL. Larger ones have commits of the database, snapshots or large values.
    state.fatal_flush_bytes = [1, 8 << 10, 32 << 10][rng.usize(..3)];
    server.fatal_flush.wait_for(&mut state, FLUSH_WAIT_MAX);
    let unflushed_bytes = state.cache.unflushed_bytes();
    let lost_bytes = state.cache.lose_power(&mut rng)?;
    writeln!(control, "lost power and {lost_bytes} of {unflushed_bytes} bytes in the write cache")?;
    // The state stays locked, so no further I/O completes.
    hang()
}

fn hang() -> ! {
    loop {
        std::thread::park();
    }
}

impl Filesystem for Server {
    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = FileAttr {
            ino,
            size: self.size_bytes,
            blocks: self.size_bytes / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        reply.attr(&Duration::from_secs(3600), &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.state.lock().cache.read(offset, size as usize) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.state.lock().cache.write(offset, data);
        reply.written(data.len() as u32);
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let mut state = self.state.lock();
        if state.cache.unflushed_bytes() >= state.fatal_flush_bytes {
            drop(state);
            self.fatal_flush.notify_one();
            hang();
        }
        match state.cache.flush() {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(error.into()),
        }
    }
}
