//! Earlier states of the source, from its own history or from a continuous backup.
//!
//! Each query of a backup replays it from a base, so the results are cached.
use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Instant;

use bulk::revert::history::Change;
use bulk::{Backup, Coverage, Exported, SnapshotFile, State};
use http::StatusCode;
use kubernetes::registry::Registry;
use serde::Deserialize;
use tokio::sync::{Mutex, MutexGuard};

use crate::problem::{Problem, Result};
use crate::source::Source;

/// Each one has the size of the database. Two suffice to compare versions.
const EXPORTS_MAX: usize = 2;
/// Older changes are dropped beyond this size.
const LOG_BYTES_MAX: usize = 128 << 20;
/// The log is reused for this multiple of the time that it took to read.
const LOG_REUSE: u32 = 4;

/// A state of the keys.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default)]
pub struct Moment {
    /// 0 for the present.
    pub revision: i64,
    /// A timeline of the backup. With 0, the backup is only used for a compacted revision.
    pub timeline: u64,
}

/// Where a console finds earlier states.
pub struct Past {
    pub(crate) registry: Registry,
    /// From when on the changes in the backup are listed.
    pub(crate) since: String,
    backup: Option<Backup>,
    exports: RefCell<VecDeque<Export>>,
    exporting: Mutex<()>,
    log: Mutex<Log>,
}

struct Export {
    file: SnapshotFile,
    /// The requested timeline, which may be 0, and the actual one.
    timelines: [u64; 2],
}

/// The requests that an export serves later.
enum Timeline {
    /// The export was requested without a timeline, so it also serves other such requests.
    Unnamed,
    /// It serves only requests that name its timeline.
    Named,
}

/// The recent changes in the backup, oldest first.
#[derive(Default)]
pub struct Log {
    pub changes: VecDeque<Change>,
    /// Whether older changes were dropped.
    pub is_cut: bool,
    expires: Option<Instant>,
}

impl Past {
    /// `since` is a time for `etcdutl backup log`.
    pub fn new(registry: Registry, backup: Option<Backup>, since: String) -> Past {
        Past {
            registry,
            since,
            backup,
            exports: RefCell::default(),
            exporting: Mutex::default(),
            log: Mutex::default(),
        }
    }

    /// Returns what a visitor without the role root gets.
    pub(crate) fn without_backup(&self) -> Past {
        Past::new(self.registry.clone(), None, self.since.clone())
    }

    pub(crate) fn has_backup(&self) -> bool {
        self.backup.is_some()
    }

    /// Opens a state. The user must be permitted to read `key`, also if the state is from the backup.
    pub(crate) async fn state(&self, source: &Source, moment: Moment, key: &[u8]) -> Result<State> {
        let Moment { revision, timeline } = moment;
        let own = source.state().at(revision);
        if revision <= 0 || (timeline == 0 && !self.has_backup()) {
            return Ok(own);
        }
        match own.at(if timeline == 0 { revision } else { 0 }).latest_revision(key).await {
            Ok(_) if timeline == 0 => return Ok(own),
            Err(error) if !error.is_compacted() => return Err(error.into()),
            _ => {}
        }

        if let Some(state) = self.exported(moment) {
            return Ok(state);
        }
        let _guard = self.exporting.lock().await;
        match self.exported(moment) {
            Some(state) => Ok(state),
            None => {
                let mut flags = vec![format!("--at-revision={revision}")];
                if timeline > 0 {
                    flags.push(format!("--timeline={timeline}"));
                }
                let requested = if timeline == 0 { Timeline::Unnamed } else { Timeline::Named };
                Ok(self.export(self.backup()?, &flags, requested).await?.0)
            }
        }
    }

    /// Returns the last state up to a time. It can be much older, because an idle cluster records nothing.
    pub(crate) async fn at_time(&self, time: &str) -> Result<Exported> {
        let _guard = self.exporting.lock().await;
        let backup = self.backup()?;
        let at_time = vec![format!("--at-time={time}")];
        let flags = match backup.coverage(&at_time).await? {
            Coverage::Covered => at_time,
            Coverage::After { timeline, index } => {
                vec![format!("--timeline={timeline}"), format!("--at-index={index}")]
            }
            Coverage::BeforeAll => {
                let advice = "Choose a later one. `etcdutl backup list` shows where it begins.";
                return Err(Problem::new(
                    StatusCode::NOT_FOUND,
                    "The backup does not cover this moment.",
                    advice,
                ));
            }
        };
        Ok(self.export(backup, &flags, Timeline::Named).await?.1)
    }

    /// Returns the log. One that reaches revision `needed` is not read again.
    pub(crate) async fn log(&self, needed: Option<i64>) -> Result<MutexGuard<'_, Log>> {
        let backup = self.backup()?;
        let mut log = self.log.lock().await;

        let suffices = needed.is_some() && log.changes.back().map(|change| change.revision) >= needed;
        if !suffices && log.expires < Some(Instant::now()) {
            *log = Log::default();
            let start = Instant::now();
            let mut new = Log::default();
            let mut bytes = 0;
            let size = |change: &Change| size_of::<Change>() + change.key.len();
            let add = |change: Change| {
                bytes += size(&change);
                new.changes.push_back(change);
                while bytes > LOG_BYTES_MAX
                    && let Some(oldest) = new.changes.pop_front()
                {
                    bytes -= size(&oldest);
                    new.is_cut = true;
                }
            };

            backup.changes(&[format!("--since={}", self.since)], add).await?;
            *log = Log { expires: Some(Instant::now() + start.elapsed() * LOG_REUSE), ..new };
        }
        Ok(log)
    }

    fn exported(&self, Moment { revision, timeline }: Moment) -> Option<State> {
        let has_moment = |Export { file, timelines }: &&Export| {
            timelines.contains(&timeline)
                && (file.kv.compact_revision()..=file.kv.current_revision()).contains(&revision)
        };
        self.exports.borrow().iter().find(has_moment).map(|export| export.file.state().at(revision))
    }

    async fn export(
        &self,
        backup: &Backup,
        flags: &[String],
        timeline: Timeline,
    ) -> bulk::Result<(State, Exported)> {
        self.exports.borrow_mut().truncate(EXPORTS_MAX - 1);
        let (file, exported) = backup.export(flags).await?;
        let requested = match timeline {
            Timeline::Unnamed => 0,
            Timeline::Named => exported.timeline,
        };
        let state = file.state();
        self.exports.borrow_mut().push_front(Export { file, timelines: [requested, exported.timeline] });
        Ok((state, exported))
    }

    fn backup(&self) -> Result<&Backup> {
        let advice = "Give a revision. For times, start the console for a cluster with `--backup-url`.";
        self.backup
            .as_ref()
            .ok_or_else(|| Problem::new(StatusCode::CONFLICT, "This needs a continuous backup.", advice))
    }
}
