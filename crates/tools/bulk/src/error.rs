//! Why a state cannot be read or written.

// Parts of messages that a member sends. They are protocol, and have no code of their own.
/// A message exceeds the size limit of gRPC.
pub(crate) const MESSAGE_TOO_LARGE: &str = "larger than max";
const TOO_MANY_REQUESTS: &str = "too many requests";
const DEADLINE_EXCEEDED: &str = "deadline exceeded";
/// A member puts this between the cause of an error and its advice.
const ADVICE_SEPARATOR: &str = "; ";

const NO_SPACE: &str = "database space exceeded with these keys, so none was written";
const SPACE_ADVICE: &str = "`etcdctl diagnostic` says how to make room";

/// The result of a call of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation has failed. The text never contains the value of a key.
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
    #[error("{}; {}", NO_SPACE, SPACE_ADVICE)]
    NoSpace,
    /// The remaining keys would fill the database. Has the number of keys that were written.
    #[error("{}; {}", describe_no_space_left(*.0), SPACE_ADVICE)]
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
        matches!(self, Error::Cluster(error) if error.server_message().contains(part))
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

    /// Returns the text of an error [about a quota](Error::is_over_quota) without its advice, for a caller with its own.
    pub fn without_quota_advice(&self) -> String {
        match self {
            Error::NoSpace => NO_SPACE.to_owned(),
            Error::NoSpaceLeft(written) => describe_no_space_left(*written),
            Error::Cluster(error) => {
                let message = error.to_string();
                message.split(ADVICE_SEPARATOR).next().unwrap_or_default().to_owned()
            }
            _ => self.to_string(),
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
                    || self.has(TOO_MANY_REQUESTS)
                    || self.has(DEADLINE_EXCEEDED)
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

fn describe_no_space_left(written: usize) -> String {
    format!("database space exceeded with more keys, so writing stopped after {}", crate::count_keys(written))
}

impl From<backend::Error> for Error {
    fn from(error: backend::Error) -> Error {
        Error::damaged(error)
    }
}
