//! Recognizes damaged files during a start, and tells a damaged database from a damaged WAL.

use raft::Index;
use store::{Inspection, Members, Store};

use super::log::ReadLog;
use super::{DataDirError, Result};
use crate::data::admission::conf_changes;
use crate::data::advice::{replace_command, shell_word};
use crate::{Classify, Explanation, Finding};

/// A database that is further ahead of the WAL has a damaged index. If it is less far ahead, the WAL may have lost
/// entries and a vote, so the member must not return with its id.
const LOST_ENTRIES_MAX: u64 = 1 << 31;

impl super::DataDir {
    /// Adds the remedy that this member has to an error about damaged files.
    pub(super) fn with_advice(&self, error: DataDirError) -> DataDirError {
        use wal::Error::{NoConfState, NotFound, SnapshotMismatch, SnapshotNotFound};
        let is_incomplete = matches!(
            error,
            DataDirError::Wal(
                NoConfState { .. } | NotFound { .. } | SnapshotMismatch { .. } | SnapshotNotFound { .. }
            )
        );
        let replace = replace_command(self.database.member_name());
        let without_log =
            format!("run '{replace}', because a member cannot keep its id without an intact log");

        let (variant, with_others): (fn(Explanation) -> DataDirError, _) = match error.finding() {
            Some(Finding::DamagedDatabase) => (
                DataDirError::DamagedDatabase,
                format!("start this one with --auto-repair or run '{replace}'"),
            ),
            Some(Finding::FalseMembers) => (DataDirError::FalseMembers, without_log),
            finding if finding == Some(Finding::DamagedLog) || is_incomplete => {
                (DataDirError::DamagedLog, without_log)
            }
            _ => return error,
        };

        let salvage = self.salvage_command();
        let voter_count =
            wal::LogScan::read(&*self.log.disk, &self.log.dir).ok().and_then(|log| log.voter_count());
        let advice = if voter_count == Some(1) {
            format!("; this is the only voter, so run '{salvage} --in-place', which keeps the old files")
        } else {
            format!(
                "; if a quorum of the other members is intact, {with_others}. Otherwise run '{salvage} --dry-run' to see \
                 what these files still have, and compare that with 'etcdctl diagnostic'"
            )
        };
        variant(error.explain().with_advice(advice))
    }

    /// Returns the command that salvages these files, without its mode.
    pub fn salvage_command(&self) -> String {
        let member_dir = disk::parent(&self.database.dir);
        let mut words = vec![disk::parent(member_dir).display().to_string()];
        if self.log.dir != member_dir.join("wal") {
            words.extend(["--old-wal-dir".into(), self.log.dir.display().to_string()]);
        }
        let words = Vec::from_iter(words.iter().chain(&self.backup_flags).map(|word| shell_word(word)));
        format!("etcdutl salvage {}", words.join(" "))
    }
}

/// Fails if the WAL may have lost entries that the database has. A repair must not hide that, whatever else is damaged.
pub(super) fn check_log_reaches(applied: Index, log: &ReadLog) -> Result<()> {
    let start = log.snapshot().0;
    let last = log.last_index();
    if applied > last && applied.0 - start.0 <= LOST_ENTRIES_MAX {
        let cause = format!(
            "the WAL ends at entry {last}, but the database has entry {applied}: log entries were lost"
        );
        return Err(DataDirError::DamagedLog(cause.into()));
    }
    Ok(())
}

/// Returns whether a crash of Go etcd explains a database that is ahead of the WAL. Since 3.6, a follower applies the
/// entries that others have committed while it still saves them. It has acknowledged none of them.
pub(super) fn may_be_ahead(store: &Store, database: &Inspection, log: &ReadLog) -> bool {
    /// More entries than a follower saves in one write.
    const BATCH_ENTRIES_MAX: u64 = 100_000;

    let is_written_by_go_etcd = !store.backend().had_fingerprints();
    if !is_written_by_go_etcd || database.is_legacy || database.members.list.len() <= 1 {
        return false;
    }

    let has_all_voters = database
        .conf_state
        .as_ref()
        .is_none_or(|state| state.voters.len() <= database.members.voters().count());
    // A later term would show that the WAL has lost a hard state, and perhaps a vote.
    let has_same_term = database.term == log.hard_state.term.0;
    has_all_voters && has_same_term && database.index - log.last_index().0 <= BATCH_ENTRIES_MAX
}

/// Checks that the log has the entry at which the database stands.
pub(super) fn check_position(database: &Inspection, log: &ReadLog, repairs: bool) -> Result<()> {
    let damaged = |what: &str| Err(DataDirError::DamagedDatabase(format!("the database has {what}").into()));
    let applied = Index(database.index);
    let (start, start_term) = log.snapshot();
    check_log_reaches(applied, log)?;
    if applied > log.last_index() {
        return damaged("an impossible consistent index");
    }

    let must_have_index = !database.members.list.is_empty() && (database.term > 0 || !database.is_legacy);
    if applied == Index(0) && must_have_index {
        return damaged("members, but no consistent index");
    }

    let term = log.entries.iter().find(|entry| entry.index == applied).map_or(start_term, |entry| entry.term);
    // etcd 3.4 stores no term, and early releases of 3.5 can keep an old one.
    let has_term = database.term > 0 && applied >= start && (repairs || !database.is_legacy);
    if has_term && applied > Index(0) && term.0 != database.term {
        return damaged("another term than the log at its index");
    }
    Ok(())
}

/// Checks that the log has all entries that it calls committed.
pub(super) fn check_log(log: &ReadLog) -> Result<()> {
    let commit = log.hard_state.commit;
    let last = log.last_index();
    if commit > last {
        let cause =
            format!("the WAL ends at entry {last}, but its commit index is {commit}: log entries were lost");
        return Err(DataDirError::DamagedLog(cause.into()));
    }
    Ok(())
}

/// Fails if the unreadable end of the log was synced. The only voter commits an entry after it has synced it, so a later
/// commit index proves the sync. The commit index of a follower proves nothing, because it may rest on the syncs of
/// other members. `members` are those at the entry `applied`.
pub(super) fn check_remains(log: &ReadLog, mut members: Members, applied: Index, own: u64) -> Result<()> {
    let Some(remains) = &log.wal.remains else { return Ok(()) };
    let last = log.last_index();
    for change in conf_changes(log.entries.iter().filter(|entry| entry.index > applied)) {
        members.replay(&change);
    }

    // etcd 3.5 and `--force-new-cluster` put entries and their commit index into one write.
    if remains.commit > last && remains.has_several_writes && members.voters().eq([own]) {
        let cause = format!(
            "{} is damaged at offset {}: the disk has lost a synced write, and the committed entries {} to {} follow it",
            remains.file.display(),
            remains.offset,
            last.next(),
            remains.commit
        );
        return Err(DataDirError::DamagedLog(cause.into()));
    }
    Ok(())
}
