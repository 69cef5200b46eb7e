//! What a salvage has found out about its result.
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;

/// How good a result is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// All data comes from the log, or from a snapshot with a hash, up to a clean end of the log.
    Exact,
    /// A whole tree and the log after it pass all checks. As at any start, a stale page can go unnoticed.
    Complete,
    /// Writes may be missing or wrong.
    #[default]
    Lossy,
}

/// What is wrong or unsure about a key, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "`explanation` describes each variant")]
pub enum Finding {
    Damaged,
    Missing,
    OwnerMissing,
    Outdated,
    MayBeDamaged,
    MayBeDeleted,
    LeaseLost,
    FromLog,
    DeletedByLog,
    Repaired,
}

impl Finding {
    /// Returns the finding in words.
    pub fn explanation(self) -> &'static str {
        match self {
            Finding::Damaged => {
                "left out, because the value is damaged and no copy was found; add a --snapshot or --backup-url that has it, or create them again"
            }
            Finding::Missing => "missing, unless they were deleted or refused; create them again",
            Finding::OwnerMissing => {
                "their owner or claim is missing, so Kubernetes will delete them; take care of them before the controller manager starts"
            }
            Finding::Outdated => "may have an older value, or have been deleted",
            Finding::MayBeDamaged => "the value may be damaged",
            Finding::MayBeDeleted => "found outside of the tree, so they may be outdated or deleted",
            Finding::LeaseLost => "their lease is lost; they expire in an hour unless it is renewed",
            Finding::FromLog => {
                "taken from the log, because the database has an older value or none; a transaction among them may have failed"
            }
            Finding::DeletedByLog => "left out, because the log deletes them",
            Finding::Repaired => "had a damaged record, which an intact copy or a later write replaces",
        }
    }
}

/// Where a copy of the data ends.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    /// The term of the last entry.
    pub term: u64,
    /// The last entry.
    pub index: u64,
    /// The highest revision that is known. A log may add some.
    pub revision: i64,
}

impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "term {}, index {}, revision {}", self.term, self.index, self.revision)
    }
}

/// The description of a result.
#[derive(Debug, Default)]
pub struct Report {
    /// How good it is.
    pub verdict: Verdict,
    /// Whether no replay has reached the end, so that the index says nothing about older keys.
    pub is_pieced_together: bool,
    /// Number of keys.
    pub keys: usize,
    /// Number of values that no checksum confirms.
    pub unchecked_values: usize,
    /// The latest revision, before it is raised.
    pub revision: i64,
    /// The last entry of which there is a trace.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The highest revision of which there is a trace.
    pub last_revision: i64,
    /// Sentences about losses that cannot be tied to a key.
    pub doubts: Vec<String>,
    /// The worst finding for each key.
    pub findings: BTreeMap<Bytes, Finding>,
}

impl Report {
    /// Describes the `store` of a backup that is newer than the member's `files`.
    pub fn of_backup(store: &store::Store, backup: Position, files: Position) -> crate::Result<Report> {
        Ok(Report {
            keys: crate::replay::count_keys(store)?,
            revision: backup.revision,
            index: files.index,
            term: files.term,
            last_revision: files.revision,
            doubts: vec![
                "The data is that of the backup, which is newer than the files. Writes after it are lost."
                    .into(),
            ],
            ..Report::default()
        })
    }

    pub(crate) fn add(&mut self, key: &[u8], finding: Finding) {
        self.findings
            .entry(Bytes::copy_from_slice(key))
            .and_modify(|known| *known = finding.min(*known))
            .or_insert(finding);
    }

    pub(crate) fn conclude(self, at_best: Verdict) -> Report {
        Report { verdict: if self.doubts.is_empty() { at_best } else { Verdict::Lossy }, ..self }
    }
}
