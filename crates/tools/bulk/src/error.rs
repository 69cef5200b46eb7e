//! Why a state cannot be read or written.

/// The result of a call of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// An error. Its text has no values.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster has refused a request, or does not respond.
    #[error(transparent)]
    Cluster(#[from] client::Error),
    /// A snapshot lacks a revision, or is damaged.
    #[error(transparent)]
    File(#[from] mvcc::Error),
    /// `etcdutl` has failed, and has printed the reason.
    #[error("etcdutl has failed")]
    Reported,
    /// The keys would fill the database.
    #[error(
        "database space exceeded with these keys, so none was written; `etcdctl diagnostic` says how to make room"
    )]
    NoSpace,
    /// The remaining keys would fill the database. Has the number of keys that were written.
    #[error(
        "database space exceeded with more keys, so writing stopped after {}; `etcdctl diagnostic` says how to make room",
        crate::count_keys(*.0)
    )]
    NoSpaceLeft(usize),
    /// The user may not read or write this key.
    #[error("etcdserver: permission denied for the key {0}")]
    Denied(String),
    /// Any other error. The text says what to do.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    /// Returns whether this is an error of etcd whose text contains `part`.
    pub fn has(&self, part: &str) -> bool {
        matches!(self, Error::Cluster(error) if error.to_string().contains(part))
    }

    fn has_kind(&self, kind: client::ErrorKind) -> bool {
        matches!(self, Error::Cluster(error) if error.kind() == kind)
    }

    /// Returns whether the quota of the database or of a prefix has no room for the keys.
    pub fn is_over_quota(&self) -> bool {
        match self {
            Error::NoSpace | Error::NoSpaceLeft(_) => true,
            Error::Cluster(error) => error.kind() == client::ErrorKind::QuotaExceeded,
            _ => false,
        }
    }

    /// Returns whether the revision is too old.
    pub fn is_compacted(&self) -> bool {
        matches!(self, Error::File(mvcc::Error::Compacted)) || self.has_kind(client::ErrorKind::Compacted)
    }

    /// Returns whether the revision does not exist yet.
    pub fn is_future_revision(&self) -> bool {
        matches!(self, Error::File(mvcc::Error::FutureRevision))
            || self.has_kind(client::ErrorKind::FutureRevision)
    }

    /// Returns whether the user lacks a permission.
    pub fn is_denied(&self) -> bool {
        matches!(self, Error::Denied(_)) || self.has_kind(client::ErrorKind::PermissionDenied)
    }

    /// Returns whether the same request may succeed later. A write may have taken effect nevertheless.
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Cluster(client::Error::Deadline) => true,
            Error::Cluster(client::Error::Server(status)) => {
                client::code_name(status.code()) == "Unavailable"
                    || self.has("too many requests")
                    || self.has("deadline exceeded")
            }
            _ => false,
        }
    }

    pub(crate) fn damaged(cause: impl std::fmt::Display) -> Error {
        Error::Failed(format!("the snapshot cannot be read: {cause}; check it with `etcdutl check`"))
    }

    pub(crate) fn temporary_file(cause: std::io::Error) -> Error {
        let cause = golang::io_error(&cause);
        Error::Failed(format!(
            "cannot use a temporary file: {cause}; set TMPDIR to a directory with free space"
        ))
    }
}

impl From<backend::Error> for Error {
    fn from(error: backend::Error) -> Error {
        Error::damaged(error)
    }
}
