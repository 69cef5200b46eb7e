//! The real file system.

use std::fs;
use std::io::{self, IoSlice};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::FlockOperation;
use rustix::io::Errno;

use crate::direct::Direct;
use crate::map::FileLen;
use crate::system::{self, FileSystem};
use crate::{Disk, File, Lock, Map, Open, StableBorrows, Volume, parent};

/// Space freed per step when a large file is removed. On ext4 with `discard`, freeing 64 MiB took at least 13 ms, and 4
/// MiB took 2 ms.
const FREE_STEP_BYTES: u64 = 4 << 20;
/// Pause between these steps, in which other writes can proceed.
const FREE_STEP_PAUSE: Duration = Duration::from_millis(5);
/// ext4 counts blocks as free that not even root can use: 2 % of the device, and at most this many.
const INTERNAL_BLOCKS_MAX: u64 = 4096;
/// Number of times that an allocation is tried while signals interrupt it.
const ALLOCATE_ATTEMPTS: usize = 3;

/// The file system of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsDisk;

struct OsFile {
    file: Arc<fs::File>,
    /// Lower bound of the file length, for memory maps and direct I/O.
    known_len: Arc<AtomicU64>,
    locked: AtomicBool,
    /// Direct I/O, for files that are written sequentially.
    direct: Option<Mutex<Direct>>,
}

impl Disk for OsDisk {
    fn open(&self, path: &Path, options: Open) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new()
            .read(true)
            .write(options.write)
            .create(options.create)
            .truncate(options.truncate)
            .create_new(options.create_new)
            .mode(options.mode)
            .open(path)?;
        let len = file.metadata()?.len();
        let direct = if options.sequential { Direct::open(path) } else { None };
        Ok(Arc::new(OsFile {
            file: Arc::new(file),
            known_len: Arc::new(AtomicU64::new(len)),
            locked: AtomicBool::new(false),
            direct: direct.map(Mutex::new),
        }))
    }

    fn create_dir_all(&self, path: &Path, mode: u32) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(mode).create(path)
    }

    fn permissions(&self, path: &Path) -> io::Result<u32> {
        Ok(fs::metadata(path)?.mode() & 0o777)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_in_steps(&self, path: &Path) -> io::Result<()> {
        let file = fs::OpenOptions::new().write(true).open(path)?;
        fs::remove_file(path)?;
        // The removal must be durable before the file is truncated, because a crash could restore the name.
        self.sync_dir(parent(path))?;

        // A file with another hard link, such as a backup, must keep its content.
        let mut len = file.metadata().map_or(0, |meta| if meta.nlink() == 0 { meta.len() } else { 0 });
        while len > 0 {
            len = len.saturating_sub(FREE_STEP_BYTES);
            if file.set_len(len).is_err() {
                break;
            }
            std::thread::sleep(FREE_STEP_PAUSE);
        }
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            names.extend(entry?.file_name().into_string().ok());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let stat = match rustix::fs::statvfs(dir) {
            Ok(stat) if stat.f_blocks > 0 && stat.f_frsize > 0 => stat,
            Err(Errno::NOENT) => return Err(Errno::NOENT.into()),
            // The file system has no size or does not report it, or seccomp refuses the call. Writes may still work.
            _ => return Ok(u64::MAX),
        };

        let mut blocks = stat.f_bavail;
        // Root may use reserved blocks. In btrfs, the difference between the two counts is space for metadata instead.
        if rustix::process::geteuid().is_root() && !self.copies_on_write(dir) {
            blocks = blocks.max(stat.f_bfree.saturating_sub(INTERNAL_BLOCKS_MAX.min(stat.f_blocks / 40)));
        }
        Ok(blocks.saturating_mul(stat.f_frsize))
    }

    fn volume(&self, dir: &Path) -> Volume {
        let (Ok(stat), Ok(metadata)) = (rustix::fs::statvfs(dir), fs::metadata(dir)) else {
            return Volume::UNKNOWN;
        };
        let root_blocks = stat.f_bfree.saturating_sub(stat.f_bavail);
        let bytes = stat.f_blocks.saturating_sub(root_blocks).saturating_mul(stat.f_frsize);
        let (bytes, is_uncompressed) = match system::file_system(dir) {
            FileSystem::Ext4OrTmpfs => (bytes, true),
            // XFS counts what it sets aside for its trees as used space.
            FileSystem::Xfs => (bytes - (bytes / 50 + (16 << 20)).min(bytes / 10), true),
            FileSystem::CopyOnWrite | FileSystem::Other => (bytes, false),
        };
        if bytes == 0 { Volume::UNKNOWN } else { Volume { bytes, device: metadata.dev(), is_uncompressed } }
    }

    fn copies_on_write(&self, dir: &Path) -> bool {
        system::file_system(dir) == FileSystem::CopyOnWrite
    }
}

impl OsFile {
    fn raise_known_len(&self, end: u64) {
        self.known_len.fetch_max(end, Ordering::AcqRel);
    }

    fn flock(&self, operation: FlockOperation) -> io::Result<bool> {
        match rustix::fs::flock(&*self.file, operation) {
            Ok(()) => Ok(true),
            Err(Errno::WOULDBLOCK) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Tries to take an open file description lock. Falls back to `flock` if the system does not have these locks.
    fn ofd_lock(&self) -> io::Result<bool> {
        system::ofd_lock(&self.file).unwrap_or_else(|| self.flock(FlockOperation::NonBlockingLockExclusive))
    }
}

/// Unlocks explicitly, because a mapping of the file would keep the lock after the file is closed.
impl Drop for OsFile {
    fn drop(&mut self) {
        if self.locked.load(Ordering::Relaxed) {
            let _ = rustix::fs::flock(&*self.file, FlockOperation::NonBlockingUnlock);
            system::ofd_unlock(&self.file);
        }
    }
}

impl File for OsFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        loop {
            match self.file.read_at(buf, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => return other,
            }
        }
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        if let Some(direct) = &self.direct {
            let len = self.known_len.load(Ordering::Acquire);
            if direct.lock().write(&self.file, buf, offset, len)? {
                return Ok(());
            }
        }
        self.file.write_all_at(buf, offset)?;
        self.raise_known_len(offset + buf.len() as u64);
        Ok(())
    }

    fn write_vectored_at(&self, bufs: &[IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        const SLICES_MAX: usize = 1024; // IOV_MAX
        if let Some(direct) = &self.direct {
            direct.lock().invalidate();
        }

        let mut owned = bufs.to_vec();
        let mut rest = &mut owned[..];
        // Skip leading empty slices: a write of only empty slices returns 0, which would be reported as `WriteZero`.
        IoSlice::advance_slices(&mut rest, 0);
        while !rest.is_empty() {
            let n = match rustix::io::pwritev(&*self.file, &rest[..rest.len().min(SLICES_MAX)], offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(n) => n,
                Err(Errno::INTR) => continue,
                Err(error) => return Err(error.into()),
            };
            offset += n as u64;
            IoSlice::advance_slices(&mut rest, n);
        }
        self.raise_known_len(offset);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        // On macOS, std uses `F_FULLFSYNC` here and in `sync_dir`, because `fsync` does not flush the drive's cache.
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn identity(&self) -> u64 {
        let Ok(metadata) = self.file.metadata() else { return 0 };
        // Inodes are reused. Not all file systems have a time of birth.
        let born = metadata.created().ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        metadata.ino() ^ born.map_or(0, |since| since.as_nanos() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        if let Some(direct) = &self.direct {
            direct.lock().invalidate();
        }
        // Lower the bound before truncating, so that it never exceeds the length of the file.
        self.known_len.fetch_min(len, Ordering::AcqRel);
        self.file.set_len(len)?;
        self.known_len.store(len, Ordering::Release);
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        if len == 0 {
            return Ok(());
        }
        // tmpfs starts over after each signal, and would never finish while a CPU profile is recorded.
        let mut attempts = (0..ALLOCATE_ATTEMPTS).map(|_| system::allocate(&self.file, len));
        match attempts.find(|result| *result != Err(Errno::INTR)).unwrap_or(Err(Errno::INTR)) {
            Ok(()) => {}
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM | Errno::INTR) => {
                if self.len()? < len {
                    self.file.set_len(len)?;
                }
            }
            Err(error) => return Err(error.into()),
        }
        self.raise_known_len(len);
        Ok(())
    }

    fn lock(&self, kind: Lock) -> io::Result<bool> {
        let acquired = match kind {
            Lock::Flock => self.flock(FlockOperation::NonBlockingLockExclusive)?,
            Lock::FlockShared => self.flock(FlockOperation::NonBlockingLockShared)?,
            Lock::Ofd => self.ofd_lock()?,
        };
        self.locked.fetch_or(acquired, Ordering::Relaxed);
        Ok(acquired)
    }

    fn map(&self, len: u64, promise: StableBorrows) -> io::Result<Map> {
        let len = usize::try_from(len).map_err(|_| io::ErrorKind::OutOfMemory)?;
        let file_len = FileLen { cached: self.known_len.clone(), file: Arc::downgrade(&self.file) };
        Map::from_file(&self.file, len, file_len, promise)
    }
}
