//! The errors of a start.

use engine::end_reason::{Fatal, StartError};
use engine::opened_member::LaunchError;
use replica::{Classify, DataDirError, Finding};
use thiserror::Error;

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

    /// Returns the error as programs get it.
    pub fn into_boxed(self) -> StartError {
        match self {
            Error::Other(error) => error,
            Error::Repair(fatal) => fatal.into(),
            error => error.into(),
        }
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
