//! Why a backup cannot be written or read.

/// An error of a backup. Its text never contains keys or credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An object is missing, changed or foreign.
    #[error("object {name} {what}")]
    Damaged {
        /// Name of the object.
        name: String,
        /// Description of the problem.
        what: String,
    },
    /// An object needs another key or a later release.
    #[error("object {name} {what}")]
    Unreadable {
        /// Name of the object.
        name: String,
        /// Description of the problem.
        what: String,
    },
    /// The object with this name is in a storage class that cannot be read at once.
    #[error(
        "object {0} is archived; bring it back with the tools of the store, and check the lifecycle rules"
    )]
    Archived(String),
    /// The backup does not contain the requested moment, or contains it more than once.
    #[error("{0}")]
    NotCovered(String),
    /// The object store refuses access.
    #[error("{0}")]
    Denied(String),
    /// The database of a replay cannot be written, usually because its disk is full.
    #[error("{0}")]
    Scratch(String),
    /// The system is at its limit of threads.
    #[error("{0}")]
    LackOfThreads(String),
    /// The object store, a local file or the member has failed.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    pub fn damaged(name: impl ToString, what: impl Into<String>) -> Error {
        Error::Damaged { name: name.to_string(), what: what.into() }
    }

    /// Returns whether the error concerns only one object, so that others may still be usable.
    pub fn is_of_one_object(&self) -> bool {
        self.object().is_some()
    }

    /// Returns whether the error concerns an object that is no part of any backup.
    pub fn is_stray(&self) -> bool {
        self.object().is_some_and(|name| crate::name::Name::parse(name).is_none())
    }

    pub(crate) fn object(&self) -> Option<&str> {
        match self {
            Error::Damaged { name, .. } | Error::Unreadable { name, .. } | Error::Archived(name) => {
                Some(name)
            }
            Error::NotCovered(_)
            | Error::Denied(_)
            | Error::Scratch(_)
            | Error::LackOfThreads(_)
            | Error::Failed(_) => None,
        }
    }

    /// Returns the value, or adds the error to `problems` if it concerns only one object.
    pub fn collect<T>(result: Result<T, Error>, problems: &mut Vec<Error>) -> Result<Option<T>, Error> {
        match result {
            Err(error) if error.is_of_one_object() => {
                if !problems.contains(&error) {
                    problems.push(error);
                }
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}
