//! Errors of the WAL and of `.snap` files.

use std::io;
use std::path::{Path, PathBuf};

use raft::{Index, Term};

/// Error while creating, reading or writing the WAL or a `.snap` file.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed. After a failed write or sync, the WAL is [`Error::Poisoned`].
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// Attempted operation.
        what: &'static str,
        /// File or directory.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The file contains invalid data. The member must be restored from its peers or a backup.
    #[error("{} is damaged at offset {offset}: {what}", file.display())]
    Damaged {
        /// Segment or snapshot file.
        file: PathBuf,
        /// Offset of the invalid record.
        offset: u64,
        /// Description of the problem.
        what: String,
    },
    /// Another process uses the WAL.
    #[error("{} is locked by another process", file.display())]
    Locked {
        /// Locked segment.
        file: PathBuf,
    },
    /// The directory already contains a WAL.
    #[error("{} already contains a WAL", dir.display())]
    Exists {
        /// Directory of the WAL.
        dir: PathBuf,
    },
    /// There is no WAL, or it begins after the requested index.
    #[error("no WAL in {} that contains index {index}", dir.display())]
    NotFound {
        /// Directory of the WAL.
        dir: PathBuf,
        /// Requested index.
        index: Index,
    },
    /// The WAL has no snapshot record at the requested index.
    #[error("WAL has no snapshot record at index {index}")]
    SnapshotNotFound {
        /// Requested index.
        index: Index,
    },
    /// The snapshot record at the requested index has another term.
    #[error("WAL snapshot record at index {index} has term {found}, expected {wanted}")]
    SnapshotMismatch {
        /// Requested index.
        index: Index,
        /// Expected term.
        wanted: Term,
        /// Term in the WAL.
        found: Term,
    },
    /// A snapshot record above index 0 has no membership. etcd does not write such records.
    #[error("the snapshot record at index {index} has no conf state")]
    NoConfState {
        /// Index of the record.
        index: Index,
    },
    /// An earlier write or sync failed, so the state of the file is unknown. The process must exit and read the WAL
    /// again.
    #[error("WAL accepts no more writes after an earlier failure")]
    Poisoned,
}

impl Error {
    /// Returns whether the cause is a full disk.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Error::Io { source, .. } if disk::is_full(source))
    }

    /// Returns a conversion for `map_err` that adds the operation and the path.
    pub(crate) fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io { what, path: path.to_owned(), source }
    }

    pub(crate) fn damaged(file: &Path, offset: u64, what: impl Into<String>) -> Error {
        Error::Damaged { file: file.to_owned(), offset, what: what.into() }
    }
}
