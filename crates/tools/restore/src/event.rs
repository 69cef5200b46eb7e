//! What a restore reports to its caller.

use std::path::Path;

use store::Member;

/// Receives the events of a restore. It may cancel the restore.
pub type Observer<'a> = &'a mut dyn FnMut(Event<'_>);

/// Progress of a restore. The variants are in the order in which they occur.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// See [`crate::better_source`].
    BetterSource {
        /// A sentence that names the source.
        text: &'a str,
    },
    /// The target is checked and locked.
    Started {
        /// The WAL directory to create.
        wal_dir: &'a Path,
    },
    /// Reading the snapshot begins.
    CopyStarted {
        /// Size of the database.
        total_bytes: u64,
    },
    /// A part of the snapshot was read.
    Copied {
        /// Size of the part.
        bytes: u64,
    },
    /// The whole snapshot was read.
    CopyFinished,
    /// The check of all pages begins. [`backend::scanned_bytes`] increases with its progress.
    CheckStarted {
        /// Size of the database.
        total_bytes: u64,
    },
    /// All pages are valid.
    CheckFinished,
    /// The database is that of a data directory, which may lack writes or have wrong ones.
    Warning {
        /// The findings.
        text: &'a str,
    },
    /// The database is that of a data directory, whose log is being applied.
    ApplyingLog {
        /// The directory of the log.
        dir: &'a Path,
        /// Number of entries that the database lacks.
        entries: usize,
    },
    /// The members of the old cluster are being removed.
    RemovingMembers,
    /// The snapshot has the alarm NOSPACE, and so has the new cluster.
    KeptNospace,
    /// The snapshot has the alarm CORRUPT, and so has the new cluster.
    KeptCorrupt,
    /// The latest revision is being raised, and the history marked as compacted.
    BumpingRevision {
        /// Latest revision of the snapshot.
        latest: i64,
        /// Latest revision of the new cluster.
        bumped: i64,
        /// The revision of the compaction.
        compacted: i64,
    },
    /// A member of the new cluster was added.
    MemberAdded {
        /// Id of the new cluster.
        cluster_id: u64,
        /// The added member.
        member: &'a Member,
    },
    /// All files are durable under their final names.
    Finished {
        /// The WAL directory that was created.
        wal_dir: &'a Path,
    },
}
