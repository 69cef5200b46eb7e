//! Decides whether the disk has space for optional writes to the database file.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::Disk;

/// The effect of a smaller write on the free space cannot be distinguished from that of other writers.
const OBSERVED_BYTES_MIN: u64 = 1 << 20;

/// Size of a write.
#[derive(Clone, Copy)]
pub(super) struct WriteSize {
    /// Bytes beyond the high-water mark.
    pub added_bytes: u64,
    pub overwritten_bytes: u64,
}

/// The file system of the database.
pub(super) struct DiskSpace {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Whether the last large overwrite has taken space, as it does in a file with a reflink copy on XFS.
    has_copied: bool,
}

impl DiskSpace {
    pub fn new(disk: Arc<dyn Disk>, file: &Path) -> DiskSpace {
        DiskSpace { disk, dir: disk::parent(file).into(), has_copied: false }
    }

    pub fn free_bytes(&self) -> u64 {
        self.disk.free_bytes(&self.dir).unwrap_or(u64::MAX)
    }

    /// Returns the free space that an optional write needs, including the reserve.
    pub fn needed_bytes(&self, size: WriteSize) -> u64 {
        let copies = self.has_copied || self.disk.copies_on_write(&self.dir);
        disk::with_reserve(size.added_bytes + if copies { size.overwritten_bytes } else { 0 })
    }

    /// Records whether a synced write has taken space for the bytes that it overwrote. `free_bytes` were free before it.
    pub fn observe(&mut self, size: WriteSize, free_bytes: u64) {
        if size.overwritten_bytes >= OBSERVED_BYTES_MIN {
            let taken_bytes = free_bytes.saturating_sub(self.free_bytes());
            self.has_copied = taken_bytes > size.added_bytes + size.overwritten_bytes / 2;
        }
    }
}
