//! Why a member does not start.

use supervisor::End;

/// The reason why a member does not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting is invalid.
    #[error("invalid settings: {0}")]
    Settings(String),
    /// Files, certificates or listeners cannot be opened, or the cluster does not accept the member.
    #[error("cannot start the member: {0}")]
    Start(Box<dyn std::error::Error + Send + Sync>),
    /// The member has ended before it served clients.
    #[error(transparent)]
    Ended(#[from] End),
}

/// The cause of an [`Error`]. Later releases may give a kind of their own to errors that are `Other`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A setting is invalid.
    InvalidSettings,
    /// The member was asked to stop.
    Stopped,
    /// The member was removed from its cluster.
    Removed,
    /// The data of the member differs from that of the others.
    Inconsistent,
    /// Any other error.
    Other,
}

impl Error {
    /// Returns the cause of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Settings(_) => ErrorKind::InvalidSettings,
            Error::Ended(End::Stopped) => ErrorKind::Stopped,
            Error::Ended(End::Removed) => ErrorKind::Removed,
            Error::Ended(End::Inconsistent(_)) => ErrorKind::Inconsistent,
            Error::Start(_) | Error::Ended(_) => ErrorKind::Other,
        }
    }
}
