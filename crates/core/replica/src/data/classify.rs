//! Maps errors to findings about the data. The matches have no wildcard, so each new error must be classified.

use crate::{DataDirError, Explanation, Finding};

/// An error that can end a member.
pub trait Classify: std::fmt::Display {
    /// Returns what is wrong with the data, or `None` if the cause is the disk, a setting, a lock or a bug.
    fn finding(&self) -> Option<Finding>;

    /// Returns the text of the error. An error that has both a finding and advice must keep that advice apart.
    fn explain(&self) -> Explanation {
        Explanation::new(self)
    }
}

impl Classify for std::io::Error {
    fn finding(&self) -> Option<Finding> {
        None
    }
}

impl Classify for backend::Error {
    fn finding(&self) -> Option<Finding> {
        match self {
            // The store creates no nested buckets, and checks the sizes in requests. Both come from the file.
            Self::Damaged { .. } | Self::NotBolt(_) | Self::NestedBucket | Self::BadSize => {
                Some(Finding::DamagedDatabase)
            }
            Self::Disk { .. } | Self::Poisoned | Self::Locked(_) => None,
        }
    }
}

impl Classify for mvcc::Error {
    fn finding(&self) -> Option<Finding> {
        match self {
            // A wrong revision is only fatal if it was read from the file.
            Self::Damaged(_) | Self::Compacted | Self::FutureRevision | Self::TooLong => {
                Some(Finding::DamagedDatabase)
            }
            Self::Backend(error) => error.finding(),
        }
    }
}

impl Classify for store::Error {
    fn finding(&self) -> Option<Finding> {
        match self {
            Self::Backend(error) => error.finding(),
            Self::Mvcc(error) => error.finding(),
            Self::Damaged { .. } => Some(Finding::DamagedDatabase),
            Self::UnsupportedStorageVersion(_) | Self::ClusterVersionTooHigh { .. } => {
                Some(Finding::UnsupportedVersion)
            }
            Self::Migrate { .. } => None,
        }
    }

    fn explain(&self) -> Explanation {
        Explanation::new(self.without_advice()).with_advice(self.advice())
    }
}

impl Classify for wal::Error {
    fn finding(&self) -> Option<Finding> {
        match self {
            Self::Damaged { .. } => Some(Finding::DamagedLog),
            Self::Io { .. }
            | Self::Poisoned
            | Self::Locked { .. }
            | Self::Exists { .. }
            | Self::NotFound { .. }
            | Self::SnapshotNotFound { .. }
            | Self::SnapshotMismatch { .. }
            | Self::NoConfState { .. } => None,
        }
    }
}

impl Classify for DataDirError {
    fn finding(&self) -> Option<Finding> {
        match self {
            Self::Wal(error) => error.finding(),
            Self::Backend(error) => error.finding(),
            Self::Store(error) => error.finding(),
            Self::DamagedDatabase(_) => Some(Finding::DamagedDatabase),
            Self::DamagedLog(_) => Some(Finding::DamagedLog),
            Self::FalseMembers(_) => Some(Finding::FalseMembers),
            Self::Damaged(_) => Some(Finding::Refused),
            Self::Disk(..)
            | Self::Unseeded(_)
            | Self::CannotForce { .. }
            | Self::V2Keys
            | Self::Contested(_) => None,
        }
    }

    fn explain(&self) -> Explanation {
        match self {
            Self::Store(error) => error.explain(),
            Self::Damaged(explanation)
            | Self::DamagedDatabase(explanation)
            | Self::DamagedLog(explanation)
            | Self::FalseMembers(explanation) => explanation.clone(),
            Self::Disk(..)
            | Self::Wal(_)
            | Self::Backend(_)
            | Self::Unseeded(_)
            | Self::CannotForce { .. }
            | Self::V2Keys
            | Self::Contested(_) => Explanation::new(self),
        }
    }
}
