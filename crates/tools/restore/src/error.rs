//! Why a restore fails.

use std::io;
use std::path::{Path, PathBuf};

/// Error while restoring or reading a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// [`Cancel::cancel`](crate::Cancel::cancel) was called.
    #[error("restore was canceled")]
    Canceled,
    /// The members of the new cluster are invalid, or do not include the member to create.
    #[error("{0}")]
    Members(replica::bootstrap::Error),
    /// The data directory has files.
    #[error("data-dir {} not empty or could not be read", golang::quote(.0))]
    NotEmpty(String),
    /// The data directory or the WAL directory is in use or unsuitable.
    #[error("{0}")]
    Target(String),
    /// The function that builds the database has failed.
    #[error("{0}")]
    Build(String),
    /// The snapshot has no hash.
    #[error("snapshot has no hash")]
    MissingHash,
    /// A stream is empty, or does not end with the hash of its content.
    #[error("the snapshot is incomplete or damaged: it ends after {bytes} bytes without a matching hash")]
    BrokenStream {
        /// Length of the stream.
        bytes: u64,
    },
    /// The hash of the snapshot does not match its content.
    #[error("expected sha256 {}, got {}", bytes_text(.expected), bytes_text(.found))]
    WrongHash {
        /// The hash at the end of the snapshot.
        expected: Vec<u8>,
        /// The hash of the content.
        found: Vec<u8>,
    },
    /// The bumped revision would leave too few revisions for further writes.
    #[error("bump of {bump} is too high for revision {latest}")]
    BumpTooHigh {
        /// The requested amount.
        bump: u64,
        /// Latest revision of the snapshot.
        latest: i64,
    },
    /// A bolt file is invalid, or cannot be read or written.
    #[error("{}", database_text(.path, .source))]
    Database {
        /// The file that the message names, even if the error concerns a copy of it.
        path: PathBuf,
        /// Error of the backend.
        source: backend::Error,
    },
    /// The records of a database cannot be true.
    #[error("{}: {what}", .path.display())]
    Content {
        /// The original file.
        path: PathBuf,
        /// Description of the problem.
        what: String,
    },
    /// A file operation failed. The text is like that of Go's file functions: `open FILE: no such file or directory`.
    #[error("{operation} {}: {}", .path.display(), golang::io_error(.source))]
    File {
        /// Attempted operation.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// A path cannot be made absolute.
    #[error(transparent)]
    Path(io::Error),
    /// The log or the `.snap` file cannot be written.
    #[error(transparent)]
    Wal(#[from] wal::Error),
}

impl Error {
    pub(crate) fn content(path: &Path, what: impl std::fmt::Display) -> Error {
        Error::Content { path: path.to_owned(), what: what.to_string() }
    }

    /// Creates an [`Error::File`].
    pub fn file(operation: &'static str, path: &Path, source: io::Error) -> Error {
        Error::File { operation, path: path.to_owned(), source }
    }

    /// Creates an [`Error::Database`].
    pub fn database(path: &Path, source: backend::Error) -> Error {
        Error::Database { path: path.to_owned(), source }
    }
}

fn database_text(path: &Path, error: &backend::Error) -> String {
    match error {
        backend::Error::NotBolt(_) => backend::Error::NotBolt(path.to_owned()).to_string(),
        backend::Error::Locked(_) => error.to_string(),
        _ => format!("{}: {error}", path.display()),
    }
}

/// Formats bytes like Go's `%v`.
fn bytes_text(bytes: &[u8]) -> String {
    format!("[{}]", bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(" "))
}
