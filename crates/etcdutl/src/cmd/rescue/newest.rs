//! The end of a cluster's continuous backup, as one more copy that a rescue compares with the member.
use std::path::Path;
use std::time::Duration;

use backend::{Backend, Bucket};
use backup::{Error, History, Mark, Relation, Span, Target};
use cli::flag::{Flag, flag};
use cli::{Failure, Flags, Kind};
use pitr::Replay;
use salvage::{Evidence, Position, SnapshotOrigin};

use super::failure;
use crate::cmd::backup::{Backup, work};

pub const BACKUP_URL: Flag = flag(
    "backup-url",
    Kind::Text,
    "",
    "continuous backup, whose data is taken if it is newer than the member",
);
pub const BACKUP_INTERVAL: Flag = flag(
    "backup-interval",
    Kind::Duration,
    "10s",
    "that of the members; a newer backup must not grow for twice as long",
);

/// The latest state of a member's history in its backup, or that of `--timeline`.
pub struct Newest {
    backup: Backup,
    span: Span,
    pub relation: Relation,
    /// Whether the log of the member has the same entries.
    is_of_log: bool,
}

impl Newest {
    /// Returns `None` if the flags name no backup, or it has nothing for the member. Fails if it cannot be read, or if
    /// the operator must choose a timeline.
    pub fn find(flags: &Flags, evidence: &Evidence) -> Result<Option<Newest>, Failure> {
        let timeline = flags.changed("timeline").then(|| flags.uint("timeline"));
        let Some(backup) = open(flags)? else {
            return match timeline {
                Some(_) => Err(Failure::args("--timeline needs --backup-url")),
                None => Ok(None),
            };
        };
        backup.warn_of_problems();

        let end = evidence.end();
        let entry = |index| evidence.entry(index);
        let member = History {
            cluster_id: evidence.cluster_id(),
            term: end.term,
            index: end.index,
            revision: end.revision.max(evidence.compacted_revision()),
            commit: evidence.commit(),
            entry: &entry,
        };
        let (span, relation) = match backup.catalog.select_for(backup.archive(), timeline, &member) {
            Ok(Some((span, relation))) => (span.clone(), relation),
            Ok(None) => {
                eprintln!(
                    "The backup is left out, because it has only other histories; see 'etcdutl backup list'."
                );
                return Ok(None);
            }
            Err(Error::NotCovered(question)) => {
                return Err(backup.ask(format!(
                    "{question}\nThe member ends with {end}. A timeline of another history replaces its data."
                )));
            }
            Err(error) => return Err(unreadable(&error)),
        };

        backup.note_choice(&span);
        if relation == Relation::Foreign {
            eprintln!(
                "Warning: timeline {} has another history, which replaces the data of this member.",
                span.timeline
            );
        }
        let is_of_log =
            member.shares_entries_with(backup.archive(), &span).map_err(|error| unreadable(&error))?;
        Ok(Some(Newest { backup, span, relation, is_of_log }))
    }

    pub fn end(&self) -> Position {
        let Mark { term, index, revision, .. } = self.span.last;
        Position { term, index, revision }
    }

    /// Returns whether a rescue takes the data of the backup instead of the member's.
    pub fn replaces_member(&self) -> bool {
        self.relation != Relation::Older
    }

    /// Returns by how much the revision of the result may be below those that clients of the member have seen.
    pub fn revisions_behind(&self, evidence: &Evidence) -> u64 {
        let own = evidence.end().revision.max(evidence.compacted_revision());
        u64::try_from(own.saturating_sub(self.span.last.revision)).unwrap_or(0)
    }

    /// Fails if the backup still grows. That reveals a majority which this machine cannot reach.
    pub fn refuse_growth(&self, flags: &Flags) -> Result<(), Failure> {
        let span = &self.span;
        let age_ms = chrono::Utc::now().timestamp_millis().unsigned_abs().saturating_sub(span.last.time_ms);
        let quiet = 2 * flags.duration("backup-interval");
        let progress = terminal::progress::spinner("checking that nobody writes to the backup");
        std::thread::sleep(quiet.saturating_sub(Duration::from_millis(age_ms)));
        drop(progress);

        let is_later = |other: &Span| other.timeline == span.timeline && other.last.index > span.last.index;
        if open(flags)?.is_some_and(|backup| backup.catalog.spans.iter().any(is_later)) {
            return Err(failure(
                "the backup still grows, so the other members run; mend the network to them instead",
            ));
        }
        Ok(())
    }

    /// Builds the database at `db`. `check` can refuse its contents.
    pub fn write<T>(
        &self,
        db: &Path,
        check: impl FnOnce(&store::Store) -> salvage::Result<T>,
    ) -> salvage::Result<T> {
        let archive = self.backup.archive();
        let scratch = work::scratch(db.into());
        let replay = Replay::to(archive, &self.span, Target::Latest, &scratch, &mut work::progress())?;
        let checked = check(replay.store())?;
        replay.finish()?;
        Ok(checked)
    }

    /// Builds the database at `db` as a state to which the log of the member can be applied.
    pub fn write_for_replay(&self, db: &Path) -> salvage::Result<SnapshotOrigin> {
        let (revision, alarms) = self.write(db, |store| {
            let alarms = store.backend().range(Bucket::Alarm, b"", None).collect::<Result<Vec<_>, _>>()?;
            Ok((store.revision(), alarms))
        })?;

        // A restore removes the alarms, but they decide whether the next entries were refused.
        if !alarms.is_empty() {
            let scratch = work::scratch(db.into());
            let mut backend = Backend::open(scratch.disk, db, scratch.options)?;
            for (key, value) in alarms {
                backend.put(Bucket::Alarm, key, value);
            }
            backend.commit()?;
        }

        if revision != self.span.last.revision {
            return Ok(SnapshotOrigin::Unknown);
        }
        Ok(if self.is_of_log { SnapshotOrigin::BackupOfLog } else { SnapshotOrigin::Backup })
    }
}

fn open(flags: &Flags) -> Result<Option<Backup>, Failure> {
    let url = flags.text("backup-url");
    if url.is_empty() {
        return Ok(None);
    }
    let backup = Backup::open(flags, &url.to_owned().into()).map_err(|error| unreadable(&error))?;
    if backup.catalog.spans.is_empty() {
        let empty = Error::Failed("it is empty".into());
        return Err(unreadable(backup.catalog.problems.first().unwrap_or(&empty)));
    }
    Ok(Some(backup))
}

fn unreadable(error: &Error) -> Failure {
    // If access is denied, the backup exists, so the error must not suggest going on without it.
    let advice =
        if matches!(error, Error::Denied(_)) { "" } else { ". To go on without it, add --backup-url=" };
    failure(format!("the backup may be newer, but cannot be read: {error}{advice}"))
}
