//! The errors of a start.

use engine::end_reason::{Fatal, StartError};
use engine::opened_member::LaunchError;
use replica::{Classify, DataDirError, Explanation, Finding};
use thiserror::Error;
use upkeep::BackupError;

use crate::registry;

/// An error that prevents a member from starting.
#[derive(Debug, Error)]
pub enum Error {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("{0}")]
    Config(String),
    #[error("error setting up initial cluster: {0}")]
    InvalidList(replica::bootstrap::Error),
    #[error(transparent)]
    InitialCluster(#[from] replica::bootstrap::Error),
    #[error("cannot fetch cluster info from peer urls: {0}")]
    NoAnswer(String),
    #[error("error validating peerURLs {cluster}: {reason}")]
    OtherMembers { cluster: String, reason: String, is_unresolved: bool },
    #[error("incompatible with current running cluster")]
    Incompatible,
    #[error("member {0:x} has already been bootstrapped")]
    AlreadyBootstrapped(u64),
    #[error("failed to join discovery cluster ({0})")]
    Discovery(#[from] registry::Error),
    #[error("this member advertises {advertised}, but its data belongs to the member at {stored}")]
    Moved { advertised: String, stored: String },
    /// The start must begin anew.
    #[error("the files of the member have changed while it waited")]
    FilesChanged,
    /// A repair has given up.
    #[error(transparent)]
    Repair(Fatal),
    #[error(transparent)]
    Other(#[from] StartError),
}

impl Error {
    /// Wraps an error that says nothing about the data.
    pub fn other(error: impl Into<StartError>) -> Error {
        Error::Other(error.into())
    }

    /// Returns what is wrong with the data, if that is the cause.
    pub fn finding(&self) -> Option<Finding> {
        match self {
            Error::DataDir(error) => error.finding(),
            Error::Moved { .. } => Some(Finding::Moved),
            Error::Repair(fatal) => fatal.finding(),
            _ => None,
        }
    }

    /// Returns whether the start has failed because the system is at its limit of threads.
    pub fn lacks_threads(&self) -> bool {
        let Error::Other(error) = self else { return false };
        let first: &(dyn std::error::Error + 'static) = error.as_ref();
        std::iter::successors(Some(first), |&error| error.source()).any(is_lack_of_threads)
    }

    /// Returns the text of the error. Errors about the data and its volumes keep their advice apart.
    pub fn explain(&self) -> Explanation {
        match self {
            Error::DataDir(error) => error.explain(),
            Error::Repair(fatal) => fatal.explain(),
            Error::Other(error) => explain_boxed(error),
            _ => Explanation::new(self),
        }
    }

    /// Returns the error as programs get it.
    pub fn into_boxed(self) -> StartError {
        match self {
            Error::Other(error) => error,
            Error::Repair(fatal) => fatal.into(),
            error => error.into(),
        }
    }
}

/// Examines one error of a chain. The errors of TLS and of backups have no source, because they can be cloned.
fn is_lack_of_threads(error: &(dyn std::error::Error + 'static)) -> bool {
    if let Some(error) = error.downcast_ref::<std::io::Error>() {
        nonblocking::blocking::is_lack_of_threads(error)
    } else if let Some(error) = error.downcast_ref::<tls::Error>() {
        *error.kind() == tls::ErrorKind::LackOfThreads
    } else {
        matches!(error.downcast_ref(), Some(BackupError::LackOfThreads(_)))
    }
}

/// Like [`Error::explain`], for an error of any type.
pub(crate) fn explain_boxed(error: &StartError) -> Explanation {
    if let Some(error) = error.downcast_ref::<DataDirError>() {
        error.explain()
    } else if let Some(explanation) = error.downcast_ref::<Explanation>() {
        explanation.clone()
    } else {
        Explanation::new(error)
    }
}

impl From<LaunchError> for Error {
    fn from(error: LaunchError) -> Error {
        match error {
            LaunchError::Data(error) => error.into(),
            LaunchError::System(error) => Error::other(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::listeners::ClientTlsError;

    use super::*;

    #[test]
    fn lack_of_threads_is_recognized_by_type_and_not_by_text() {
        let refusal = std::io::Error::from(rustix::io::Errno::AGAIN);
        assert!(!Error::other(refusal.to_string()).lacks_threads());
        assert!(Error::from(LaunchError::System(refusal)).lacks_threads());

        let of_tls = tls::Error::of(tls::ErrorKind::LackOfThreads, "");
        assert!(Error::other(of_tls.clone()).lacks_threads());
        assert!(Error::other(ClientTlsError::from(of_tls)).lacks_threads());
        assert!(Error::other(BackupError::LackOfThreads(String::new())).lacks_threads());
    }
}
