//! Recognizes damaged files during a start, and tells a damaged database from a damaged WAL.
use backend::{Bucket, schema};
use raft::Index;
use store::Store;

use super::{DataDirError, Log, Result};
use crate::{Cause, Classify, conf_state};

/// A database that is further ahead of the WAL has a damaged index. If it is less far ahead, the WAL may have lost
/// entries and a vote, so the member must not return with its id.
const LOST_ENTRIES_MAX: u64 = 1 << 31;

/// Replaces the errors about damaged files with those that say what to do.
pub(super) fn with_advice(error: DataDirError) -> DataDirError {
    if matches!(error, DataDirError::DamagedDatabase(_) | DataDirError::DamagedLog(_)) {
        return error;
    }
    match error.classify() {
        Cause::DamagedDatabase => DataDirError::DamagedDatabase(error.to_string()),
        Cause::DamagedLog => DataDirError::DamagedLog(error.to_string()),
        Cause::UnsupportedVersion | Cause::Disk | Cause::Other => error,
    }
}

/// Fails if the WAL may have lost entries that the database has. A repair must not hide that, whatever else is damaged.
pub(super) fn check_log_reaches(applied: Index, log: &Log) -> Result<()> {
    let start = log.snapshot().0;
    let last = log.entries.last().map_or(start, |entry| entry.index).max(start);
    if applied > last && applied.0 - start.0 <= LOST_ENTRIES_MAX {
        return Err(DataDirError::DamagedLog(format!(
            "the WAL ends at entry {last}, but the database has entry {applied}"
        )));
    }
    Ok(())
}

/// Checks what Raft takes from the database. A comparison would come too late: a member that has lost the records of
/// the others would elect itself.
pub(super) fn check_raft_state(store: &Store, log: &Log) -> Result<()> {
    let damaged = |what: &str| Err(DataDirError::DamagedDatabase(format!("the database has {what}")));
    let (applied, (start, start_term)) = (Index(store.consistent_index()), log.snapshot());
    let entry = log.entries.iter().find(|entry| entry.index == applied);
    match entry.map(|entry| entry.term).or((applied == start).then_some(start_term)) {
        None if applied.0.saturating_sub(start.0) > LOST_ENTRIES_MAX => {
            damaged("an impossible consistent index")
        }
        // Raft refuses this log.
        None => Ok(()),
        Some(term) if term.0 != store.consistent_term() => damaged("another term than the log at its index"),
        Some(_) if applied == Index(0) && !store.members().list.is_empty() => {
            damaged("members, but no consistent index")
        }
        Some(_) if applied > Index(0) && !are_members_confirmed(store, log)? => {
            damaged("contradictory lists of members")
        }
        Some(_) => Ok(()),
    }
}

/// Returns whether the voters equal those in the bucket `meta`, or in the newest snapshot. After a restore, only the
/// snapshot has the new members.
fn are_members_confirmed(store: &Store, log: &Log) -> Result<bool> {
    let stored = store.backend().get(Bucket::Meta, schema::meta::CONF_STATE)?;
    let Some(stored) = stored.and_then(|json| store::ConfState::from_json(&json)) else { return Ok(true) };
    let recorded = log.snapshots.last().and_then(|record| record.conf_state.as_ref());
    Ok(store.members().voters().eq(stored.voters)
        || recorded.is_some_and(|recorded| recorded.voters == conf_state(store).voters))
}
