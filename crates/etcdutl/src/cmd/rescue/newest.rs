//! The end of a cluster's continuous backup, as one more copy that a rescue compares with the member.
use std::path::Path;
use std::time::Duration;

use backup::{Mark, Replay, Span, Target};
use cli::flag::{Flag, flag};
use cli::{Failure, Flags, Kind};
use salvage::Position;

use super::{REVISION_BUMP, failure};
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

/// The latest state of a cluster in its backup.
pub struct Newest {
    backup: Backup,
    /// Position in the spans of the catalog.
    span: usize,
}

impl Newest {
    /// Returns `None` if the flags name no backup, or it has nothing of the cluster. Fails if it cannot be read.
    pub fn find(flags: &Flags, cluster_id: Option<u64>) -> Result<Option<Newest>, Failure> {
        let Some(backup) = open(flags)? else { return Ok(None) };
        let spans = backup.catalog.spans.iter().enumerate();
        let own = spans.filter(|(_, span)| cluster_id.is_none_or(|id| span.cluster_id == id));
        let span = own.max_by_key(|(_, span)| (span.timeline, span.last.index)).map(|(at, _)| at);
        Ok(span.map(|span| Newest { backup, span }))
    }

    fn span(&self) -> &Span {
        &self.backup.catalog.spans[self.span]
    }

    pub fn end(&self) -> Position {
        let Mark { term, index, revision, .. } = self.span().last;
        Position { term, index, revision }
    }

    /// Returns whether a member that ends at `other` lacks entries of the backup.
    pub fn is_after(&self, other: Position) -> bool {
        let own = self.end();
        // An earlier rescue has counted terms and entries anew, and has raised the revision. Without a database, that is unknown.
        if other.revision > 0 && own.revision.abs_diff(other.revision) > REVISION_BUMP / 2 {
            return own.revision > other.revision;
        }
        (own.term, own.index) > (other.term, other.index) && own.revision >= other.revision
    }

    /// Fails if the backup still grows. That reveals a majority which this machine cannot reach.
    pub fn refuse_growth(&self, flags: &Flags) -> Result<(), Failure> {
        let span = self.span();
        let age_ms = chrono::Utc::now().timestamp_millis().unsigned_abs().saturating_sub(span.last.time_ms);
        let quiet = 2 * flags.duration("backup-interval");
        let progress = cli::progress::spinner("checking that nobody writes to the backup");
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
        let (archive, scratch) = (self.backup.archive(), work::scratch(db.into()));
        let replay = Replay::to(archive, self.span(), Target::Latest, &scratch, &mut work::progress())?;
        let checked = check(replay.store())?;
        replay.finish()?;
        Ok(checked)
    }
}

fn open(flags: &Flags) -> Result<Option<Backup>, Failure> {
    let url = flags.text("backup-url");
    if url.is_empty() {
        return Ok(None);
    }
    let unreadable = |what: String| {
        failure(format!(
            "the backup may be newer, but cannot be read: {what}. To go on without it, add --backup-url="
        ))
    };
    let backup = Backup::open(flags, &url.to_owned().into())
        .map_err(|failure| unreadable(failure.text.unwrap_or_default()))?;
    if backup.catalog.spans.is_empty() {
        return Err(unreadable(
            backup.catalog.problems.first().map_or("it is empty".into(), ToString::to_string),
        ));
    }
    Ok(Some(backup))
}
