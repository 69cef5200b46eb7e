//! The system calls that only Linux has, and what other systems do instead.

#[cfg(target_os = "linux")]
pub(crate) use linux::*;
#[cfg(not(target_os = "linux"))]
pub(crate) use other::*;

/// The file systems whose use of space differs.
#[derive(Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code))]
pub(crate) enum FileSystem {
    Ext4OrTmpfs,
    Xfs,
    CopyOnWrite,
    Other,
}

#[cfg(target_os = "linux")]
mod linux {
    use std::fs::{File, OpenOptions};
    use std::io;
    use std::os::unix::fs::OpenOptionsExt;
    use std::path::Path;

    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc;
    use rustix::fs::{AtFlags, FallocateFlags, StatxFlags};

    use super::FileSystem;

    // The magic numbers of file systems, as `statfs` reports them.
    const EXT4: u32 = 0xef53;
    const TMPFS: u32 = 0x0102_1994;
    const XFS: u32 = 0x5846_5342;
    const BTRFS: u32 = 0x9123_683e;
    const ZFS: u32 = 0x2fc1_2fc1;
    const BCACHEFS: u32 = 0xca45_1a4e;
    const NILFS: u32 = 0x3434;

    /// Opens a file for direct writes. Also returns the required alignments in the file and in memory.
    pub fn open_direct(path: &Path) -> Option<(File, usize, usize)> {
        let file = OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(path).ok()?;
        let stat = rustix::fs::statx(&file, c"", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
        let is_reported = stat.stx_mask & StatxFlags::DIOALIGN.bits() != 0;
        is_reported.then_some((file, stat.stx_dio_offset_align as usize, stat.stx_dio_mem_align as usize))
    }

    /// Reserves blocks for the first `len` bytes.
    pub fn allocate(file: &File, len: u64) -> rustix::io::Result<()> {
        rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len)
    }

    pub fn file_system(dir: &Path) -> FileSystem {
        match rustix::fs::statfs(dir).map(|stat| stat.f_type as u32) {
            Ok(EXT4 | TMPFS) => FileSystem::Ext4OrTmpfs,
            Ok(XFS) => FileSystem::Xfs,
            Ok(BTRFS | ZFS | BCACHEFS | NILFS) => FileSystem::CopyOnWrite,
            _ => FileSystem::Other,
        }
    }

    /// Tries to take an open file description lock. Returns `None` if the kernel does not have these locks.
    pub fn ofd_lock(file: &File) -> Option<io::Result<bool>> {
        match set_lock(file, libc::F_WRLCK) {
            Ok(_) => Some(Ok(true)),
            Err(nix::Error::EAGAIN | nix::Error::EACCES) => Some(Ok(false)),
            Err(nix::Error::EINVAL) => None,
            Err(error) => Some(Err(error.into())),
        }
    }

    pub fn ofd_unlock(file: &File) {
        let _ = set_lock(file, libc::F_UNLCK);
    }

    fn set_lock(file: &File, kind: libc::c_int) -> nix::Result<libc::c_int> {
        let l_type = kind as libc::c_short;
        let l_whence = libc::SEEK_SET as libc::c_short;
        let whole_file = libc::flock { l_type, l_whence, l_start: 0, l_len: 0, l_pid: 0 };
        fcntl(file, FcntlArg::F_OFD_SETLK(&whole_file))
    }
}

/// Writes go through the page cache, files grow without reserved blocks, and all locks are `flock`s.
#[cfg(not(target_os = "linux"))]
mod other {
    use std::fs::File;
    use std::io;
    use std::path::Path;

    pub fn open_direct(_: &Path) -> Option<(File, usize, usize)> {
        None
    }

    pub fn allocate(_: &File, _: u64) -> rustix::io::Result<()> {
        Err(rustix::io::Errno::OPNOTSUPP)
    }

    /// APFS and ZFS are the usual file systems.
    pub fn file_system(_: &Path) -> super::FileSystem {
        super::FileSystem::CopyOnWrite
    }

    pub fn ofd_lock(_: &File) -> Option<io::Result<bool>> {
        None
    }

    pub fn ofd_unlock(_: &File) {}
}
