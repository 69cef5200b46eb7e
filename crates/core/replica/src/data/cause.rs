//! Classifies the errors that end a member or its start. The matches have no wildcard, so a new error must be placed.
use crate::{Action, DataDirError, Finding, Purpose};

/// The kind of a fatal error. It decides whether a repair is attempted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The database has content that no member has written.
    DamagedDatabase,
    /// The database names a version that is too new. If that is not damage, a copy has the same version and is refused.
    UnsupportedVersion,
    /// The WAL is damaged, so votes may be lost.
    DamagedLog,
    /// The disk has failed or is full.
    Disk,
    /// Settings, a lock, or a bug.
    Other,
}

impl Cause {
    /// Returns the row of the table for an error that the files have caused.
    pub fn finding(self) -> Option<Finding> {
        match self {
            Cause::DamagedDatabase | Cause::UnsupportedVersion => Some(Finding::DamagedDatabase),
            Cause::DamagedLog => Some(Finding::DamagedLog),
            Cause::Disk | Cause::Other => None,
        }
    }

    /// Returns whether a copy of another member's database may remove the cause.
    pub fn is_repairable(self) -> bool {
        self.finding().is_some_and(|finding| finding.action(Purpose::Repair) == Action::Go)
    }
}

/// An error that can end a member.
pub trait Classify: std::fmt::Display {
    /// Returns the kind of the error.
    fn classify(&self) -> Cause;
}

impl Classify for std::io::Error {
    fn classify(&self) -> Cause {
        Cause::Disk
    }
}

impl Classify for backend::Error {
    fn classify(&self) -> Cause {
        match self {
            // The store creates no nested buckets, and checks the sizes in requests. Both come from the file.
            Self::Damaged { .. } | Self::NotBolt(_) | Self::NestedBucket | Self::BadSize => {
                Cause::DamagedDatabase
            }
            Self::Disk { .. } | Self::Poisoned => Cause::Disk,
            Self::Locked(_) => Cause::Other,
        }
    }
}

impl Classify for mvcc::Error {
    fn classify(&self) -> Cause {
        match self {
            // A wrong revision is only fatal if it was read from the file.
            Self::Damaged(_) | Self::Compacted | Self::FutureRevision | Self::TooLong => {
                Cause::DamagedDatabase
            }
            Self::Backend(error) => error.classify(),
        }
    }
}

impl Classify for store::Error {
    fn classify(&self) -> Cause {
        match self {
            Self::Backend(error) => error.classify(),
            Self::Mvcc(error) => error.classify(),
            Self::Damaged { .. } => Cause::DamagedDatabase,
            Self::UnsupportedStorageVersion(_) | Self::ClusterVersionTooHigh { .. } => {
                Cause::UnsupportedVersion
            }
            Self::Migrate { .. } => Cause::Other,
        }
    }
}

impl From<store::FatalKind> for Cause {
    fn from(kind: store::FatalKind) -> Cause {
        match kind {
            store::FatalKind::UnreadableRecord => Cause::DamagedDatabase,
            store::FatalKind::UnsupportedEntry => Cause::Other,
        }
    }
}

impl Classify for wal::Error {
    fn classify(&self) -> Cause {
        match self {
            Self::Damaged { .. } => Cause::DamagedLog,
            Self::Io { .. } | Self::Poisoned => Cause::Disk,
            Self::Locked { .. }
            | Self::Exists { .. }
            | Self::NotFound { .. }
            | Self::SnapshotNotFound { .. }
            | Self::SnapshotMismatch { .. }
            | Self::NoConfState { .. } => Cause::Other,
        }
    }
}

impl Classify for DataDirError {
    fn classify(&self) -> Cause {
        match self {
            Self::Disk(..) => Cause::Disk,
            Self::Wal(error) => error.classify(),
            Self::Backend(error) => error.classify(),
            Self::Store(error) => error.classify(),
            Self::DamagedDatabase(_) => Cause::DamagedDatabase,
            Self::DamagedLog(_) | Self::FalseMembers(_) => Cause::DamagedLog,
            Self::Damaged(_)
            | Self::Unseeded(_)
            | Self::CannotForce { .. }
            | Self::V2Keys
            | Self::Contested(_) => Cause::Other,
        }
    }
}

impl Classify for crate::Fatal {
    fn classify(&self) -> Cause {
        self.cause
    }
}
