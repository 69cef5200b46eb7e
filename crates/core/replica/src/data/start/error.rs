//! The errors of a start.

use std::io;

use thiserror::Error;

use crate::Explanation;

/// The reason why the files of a member cannot be created or used.
#[derive(Debug, Error)]
#[allow(missing_docs)]
pub enum DataDirError {
    #[error("{0}: {1}")]
    Disk(String, #[source] io::Error),
    #[error(transparent)]
    Wal(#[from] wal::Error),
    #[error(transparent)]
    Backend(#[from] backend::Error),
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error("{0}")]
    Damaged(Explanation),
    #[error("{0}")]
    DamagedDatabase(Explanation),
    #[error("{0}")]
    DamagedLog(Explanation),
    /// The log may have entries that were committed without a quorum.
    #[error("{0}")]
    FalseMembers(Explanation),
    /// The first start was interrupted after the log was created and before the first entries were written.
    #[error(
        "the log of member {0:x} is empty and --initial-cluster does not name that member: \
         start with the flags of the first start, or remove the data directory"
    )]
    Unseeded(u64),
    /// `--force-new-cluster` cannot make this member a voter.
    #[error(
        "cannot force a new cluster with member {member_id:x}, because {reason}: use the data directory of another \
         member. If there is none, run '{salvage} --dry-run' to see what these files have"
    )]
    CannotForce { member_id: u64, reason: String, salvage: String },
    #[error(
        "the files have keys of the v2 API, or recent writes of such keys. Balsa would delete them, and a rollback would \
         not bring them back: move them to v3 with Go etcd if you need them. Then start with \
         --v2-deprecation=write-only-drop-data"
    )]
    V2Keys,
    #[error(
        "entry {0} is a transaction that only an older Go etcd executes: start with the exact release of the Go members, \
         as in --emulated-version=3.5.16 (docs/switching.md#stricter-permissions)"
    )]
    Contested(u64),
}
