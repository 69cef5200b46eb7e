//! Builds a database from the damaged files of a member, and says how good it is (docs/recovery.md).
//!
//! This crate is internal to Balsa. Its API may change in any release.
//!
//! `evidence` reads what is left. `replay` applies the log to the most trustworthy tree. `history` compares the result with
//! the log once more, key by key. If something is amiss, `keys` and `tables` piece together the rest.

mod evidence;
mod history;
mod keys;
mod patch;
mod replay;
mod report;
mod survivor;
mod tables;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, MemDisk, Open};

pub use self::evidence::Evidence;
use self::history::History;
use self::keys::Keys;
use self::replay::Replayed;
pub use self::report::{Finding, Report, Verdict};
pub use self::survivor::Survivor;

/// An error whose text says what to do.
pub type Error = Box<dyn std::error::Error + Send + Sync>;
/// The result of a call of this crate.
pub type Result<T> = std::result::Result<T, Error>;
/// Begins a step with a name and a number of bytes, or 0 if that is unknown. Returns a counter of the bytes that are done.
pub type Progress = fn(&'static str, u64) -> Box<dyn Fn(u64)>;

/// The files to read. None of them is written.
#[derive(Clone)]
pub struct Input {
    /// The disk with the input and the output.
    pub disk: Arc<dyn Disk>,
    /// The database or snapshot. It may be missing.
    pub database: PathBuf,
    /// The directory of the log. It may be missing, and is `None` for a snapshot.
    pub wal_dir: Option<PathBuf>,
    /// An older snapshot of the same cluster.
    pub snapshot: Option<PathBuf>,
    /// Whether authentication is turned off if its users are lost.
    pub drops_lost_auth: bool,
    /// Shows progress.
    pub progress: Progress,
}

impl Input {
    /// Describes a data directory, without progress.
    pub fn of_dir(disk: Arc<dyn Disk>, dir: &Path) -> Input {
        let (database, wal_dir) = (restore::snap_dir(dir).join("db"), Some(restore::wal_dir(dir)));
        Input {
            disk,
            database,
            wal_dir,
            snapshot: None,
            drops_lost_auth: false,
            progress: |_, _| Box::new(drop),
        }
    }
}

impl Evidence {
    /// Writes the best possible database to `out`, for a restore. It is not synced.
    pub fn salvage(&self, out: &Path) -> Result<Report> {
        let (mut report, mut replayed) = (Report::default(), None);
        for tree in self.starts() {
            if let Some(found) = replay::run(self, tree, out)? {
                replayed = Some(found);
                break;
            }
        }
        self.explain_end(replayed.as_ref(), &mut report);
        // A lost end of the log may have enabled authentication.
        let is_guarded = |replayed: &Replayed| !self.log.has_damaged_end || !replayed.is_auth_prepared;
        let is_current =
            replayed.as_ref().is_some_and(|replayed| self.is_reached_by(replayed) && is_guarded(replayed));
        if let Some(Replayed { is_proven: true, keys, revision, index, .. }) = replayed
            && is_current
        {
            return Ok(Report { keys, revision, index, ..report }.conclude(Verdict::Exact));
        }
        let doubts = report.doubts.len();
        let tables = tables::gather(self, replayed.as_ref().filter(|_| is_current), &mut report)?;
        let has_same_tables = doubts == report.doubts.len();
        let (mut keys, history) =
            (Keys::gather(self, replayed.as_ref(), is_current, &mut report), History::read(self, &tables));
        history.correct(&mut keys, &mut report);
        report.index = self.last_index();
        if let Some(replayed) = replayed.as_ref().filter(|_| {
            is_current && has_same_tables && report.findings.is_empty() && keys.have_leases(&tables)
        }) {
            return Ok(Report { keys: replayed.keys, revision: replayed.revision, ..report }
                .conclude(Verdict::Complete));
        }
        // The result of the replay stays open as a source.
        if self.input.disk.exists(out) {
            self.input.disk.remove(out)?;
        }
        patch::write(self, keys, &tables, out, &mut report)?;
        Ok(report.conclude(Verdict::Lossy))
    }
}

/// Salvages arbitrary bytes as a database and as a log. A result must open.
pub fn fuzz(bytes: &[u8]) {
    let run = || -> Result<()> {
        let (disk, dir, out) = (Arc::new(MemDisk::new(0)), Path::new("/d"), Path::new("/out"));
        let input = Input { drops_lost_auth: true, ..Input::of_dir(disk.clone(), dir) };
        for path in [&input.database, &restore::wal_dir(dir).join("0000000000000000-0000000000000000.wal")] {
            disk::create_dir_synced(&*disk, disk::parent(path), 0o700)?;
            disk.open(path, Open::truncate(0o600))?.write_at(bytes, 0)?;
        }
        Evidence::read(input)?.salvage(out)?;
        assert!(store::Store::inspect(replay::open(disk, out)?).is_ok(), "the result does not open");
        Ok(())
    };
    let _ = run();
}
