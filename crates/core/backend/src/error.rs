//! Errors of the backend.

use std::io;
use std::path::PathBuf;

/// Error of the backend. After a failed commit the process must exit.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A page of the file is invalid.
    #[error("bolt page {page} is damaged: {what}")]
    Damaged {
        /// Number of the page.
        page: u64,
        /// Description of the problem.
        what: &'static str,
    },
    /// Neither of the two meta pages is valid. The file is not a bolt file, or its beginning is damaged.
    #[error("no valid bolt meta page in {}", .0.display())]
    NotBolt(PathBuf),
    /// Another process uses the file.
    #[error("{} is locked by another process", .0.display())]
    Locked(PathBuf),
    /// A file operation failed.
    #[error("{doing}: {source}")]
    Disk {
        /// Attempted operation.
        doing: &'static str,
        /// Error of the operating system. Shared, so that it can be returned to all waiting callers.
        source: std::sync::Arc<io::Error>,
    },
    /// The key is empty or longer than 32768 bytes, or the value exceeds the limit of the file format.
    #[error("key is empty, or key or value is too large")]
    BadSize,
    /// The change would replace a nested bucket by a record, or delete a nested bucket.
    #[error("incompatible value: the key belongs to a nested bucket")]
    NestedBucket,
    /// An earlier commit failed, so the backend accepts no more writes.
    #[error("backend accepts no more writes after a failed commit")]
    Poisoned,
}

/// The reason why a defragmentation has left free pages in the file. The backend remains usable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DefragmentError {
    /// A long read has kept pages from being reused.
    #[error(
        "defragmentation is incomplete, because a snapshot transfer or a long read still uses old pages: try again when \
         it has ended"
    )]
    Pinned,
    /// The disk is full, or would have become too full.
    #[error(
        "defragmentation is incomplete, because there is no space left on device for it: try again with at least {} MiB \
         free",
        needed_bytes.div_ceil(1 << 20)
    )]
    DiskFull {
        /// Free space that the refused work needs.
        needed_bytes: u64,
    },
}

impl Error {
    pub(crate) fn is_disk_full(&self) -> bool {
        matches!(self, Error::Disk { source, .. } if disk::is_full(source))
    }

    pub(crate) fn damaged(page: u64, what: &'static str) -> Error {
        Error::Damaged { page, what }
    }

    /// Converts the error of a read. Only a bad sector counts as damage.
    pub(crate) fn unreadable(page: u64, doing: &'static str, error: io::Error) -> Error {
        if disk::is_bad_sector(&error) {
            Error::damaged(page, "the disk cannot read it (input/output error), so check the disk too")
        } else {
            Error::disk(doing)(error)
        }
    }

    pub(crate) fn disk(doing: &'static str) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Disk { doing, source: std::sync::Arc::new(source) }
    }
}
