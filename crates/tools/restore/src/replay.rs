//! Brings the copy of a member's database up to date with the log beside the original, which has the newest writes.

use std::path::{Path, PathBuf};

use backend::Backend;
use disk::OsDisk;
use raft::{Entry, Index};
use store::{Inspection, Store};
use wal::{Content, Wal};

use crate::{Cancel, Error, Event, Observer};

/// Size of the changes after which they are committed.
const BUFFER_BYTES: usize = 16 << 20;

/// Returns the directory of the log if `db` is the database in a data directory.
pub fn log_beside(db: &Path) -> Option<PathBuf> {
    let db = std::path::absolute(db).ok().filter(|db| db.ends_with("snap/db"))?;
    Some(db.parent()?.with_file_name("wal")).filter(|dir| Wal::exists(&OsDisk, dir))
}

/// What a log has after the index of a database.
#[derive(Default)]
struct Tail {
    /// The entries that directly follow.
    entries: Vec<Entry>,
    commit: Index,
    /// The member that has written the log.
    member: u64,
    /// Whether the log has begun on restored data, as a snapshot before the first election shows.
    is_restored: bool,
    /// Why there may have been more entries.
    problem: Option<String>,
}

impl Tail {
    fn read(dir: &Path, database: &Inspection) -> Tail {
        let (mut tail, applied, mut term) = (Tail::default(), Index(database.index), None);
        let read = wal::records(&OsDisk, dir, |record| match record.content() {
            Ok(Content::Entry(entry)) => {
                term = if entry.index == applied { Some(entry.term) } else { term };
                tail.entries.truncate(tail.entries.partition_point(|earlier| earlier.index < entry.index));
                if entry.index.0.checked_sub(1 + tail.entries.len() as u64) == Some(applied.0) {
                    tail.entries.push(entry);
                }
            }
            Ok(Content::Snapshot(snapshot)) if snapshot.index >= applied => {
                tail.is_restored |= snapshot.term.0 == 1;
                term = if snapshot.index == applied { Some(snapshot.term) } else { term };
                // A snapshot from the leader does not commit the entries that it replaces.
                if !tail
                    .entries
                    .iter()
                    .any(|entry| (entry.index, entry.term) == (snapshot.index, snapshot.term))
                {
                    tail.entries.retain(|entry| {
                        entry.index <= tail.commit
                            || (snapshot.index == applied && entry.term >= snapshot.term)
                    });
                }
            }
            Ok(Content::State(state)) => tail.commit = state.commit,
            Ok(Content::Metadata(data)) => {
                tail.member = wal::codec::decode_metadata(&data).unwrap_or_default().0.0
            }
            Ok(Content::Crc | Content::Snapshot(_)) => {}
            Err(problem) => tail.problem = Some(problem),
        });
        let is_foreign = term.is_some_and(|term| database.term > 0 && term.0 != database.term)
            || (applied.0 > 0 && !database.members.is_known_id(tail.member));
        let problem = match read {
            Err(error) if tail.entries.is_empty() => Some(error.to_string()),
            _ if is_foreign => {
                tail.entries.clear();
                Some("the log does not belong to the database".into())
            }
            Err(error) => Some(error.to_string()),
            Ok(Some(end)) => {
                Some(format!("{} is unreadable from offset {} on", end.file.display(), end.offset))
            }
            Ok(None) if tail.commit.0.saturating_sub(applied.0) > tail.entries.len() as u64 => {
                Some(format!("the log lacks some of the entries up to {}", tail.commit))
            }
            Ok(None) => None,
        };
        Tail { problem: problem.or(tail.problem), ..tail }
    }
}

/// Applies the entries in `dir` that the member would apply at its next start. `source` is the original database.
pub fn apply(
    backend: Backend,
    source: &Path,
    dir: &Path,
    observer: Observer<'_>,
    cancel: &Cancel,
) -> Result<Backend, Error> {
    let failed = |error: store::Error| Error::content(source, error);
    let database = Inspection::of(&backend).map_err(failed)?;
    let Tail { mut entries, commit, member, is_restored, problem } = Tail::read(dir, &database);
    if database.index == 0 && commit.0 > 0 && (problem.is_some() || is_restored) {
        return Err(Error::content(
            source,
            "the database is empty, and the log beside it cannot rebuild it; use a backup",
        ));
    }
    let mut members = database.members;
    let changes = entries.iter().filter(|entry| entry.changes_members()).flat_map(wal::codec::conf_change_of);
    changes.for_each(|(_, change)| members.replay(&change));
    // The only voter commits all that it has saved.
    if !members.voters().eq([member]) {
        entries.retain(|entry| entry.index <= commit);
    }
    observer(Event::ApplyingLog { dir, entries: entries.len(), problem: problem.as_deref() });
    if entries.is_empty() {
        return Ok(backend);
    }
    let options = store::Options { quota_bytes: -1, lease_ttl_min: 0, ..store::Options::default() };
    let mut store = Store::open(backend, options).map_err(failed)?;
    // The restore replaces the members.
    for Entry { index, term, data, .. } in entries.iter().filter(|entry| !entry.changes_members()) {
        cancel.check()?;
        let outcome = store.apply(store::Entry { index: index.0, term: term.0, data }, |_| false);
        if let Some(error) = outcome.result.err().filter(store::ApplyError::is_fatal) {
            return Err(Error::content(
                source,
                format!(
                    "cannot apply entry {index} of the log: {error}; to ignore the log, restore a copy of the file"
                ),
            ));
        }
        if store.pending_bytes() >= BUFFER_BYTES {
            store.commit().map_err(failed)?;
        }
    }
    store.commit().map_err(failed)?;
    Ok(store.into_backend())
}
