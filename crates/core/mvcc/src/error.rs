//! Errors of this crate.

use crate::Revision;

/// The advice for a client whose request has met damage.
pub const DAMAGE_REMEDY: &str = "use another member and repair this one with --auto-repair, or run 'etcdutl salvage' if it \
                                 is the only one; 'etcdctl diagnostic' prints the command";

/// The errors of reads, writes, compaction and restore.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The requested revision is older than the compact revision, or the revision to compact is not newer than it.
    #[error("required revision has been compacted")]
    Compacted,
    /// The requested revision is newer than the current one.
    #[error("required revision is a future revision")]
    FutureRevision,
    /// The records exceed [`crate::RangeQuery::bytes_max`].
    #[error("the result is too long")]
    TooLong,
    /// Stored records are malformed or inconsistent; the text names the record and the problem.
    #[error("damaged key-value store: {0}")]
    Damaged(String),
    /// The backend failed.
    #[error(transparent)]
    Backend(#[from] backend::Error),
}

impl Error {
    /// Returns whether a page or a record is unreadable.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Error::Damaged(_) | Error::Backend(backend::Error::Damaged { .. }))
    }

    /// Returns whether the pages are readable, but lack a record as the index knows it.
    #[must_use]
    pub fn is_lost_record(&self) -> bool {
        matches!(self, Error::Damaged(_))
    }

    pub(crate) fn greatest_revision() -> Error {
        Error::Damaged("the newest revision is the greatest possible one".into())
    }

    pub(crate) fn keys_too_long() -> Error {
        Error::Damaged("the keys of consecutive records exceed 4 GiB".into())
    }

    pub(crate) fn repeated_revision(revision: Revision) -> Error {
        Error::Damaged(format!("a key has two records at revision {revision}"))
    }

    /// The index refers to a record that the backend does not have.
    pub(crate) fn missing(revision: Revision) -> Error {
        Error::Damaged(format!("the index refers to revision {revision}, which has no record"))
    }
}
