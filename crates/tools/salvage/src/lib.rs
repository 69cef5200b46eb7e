//! Builds a database from the damaged files of a member, and reports how good it is (docs/recovery.md).
//!
//! This crate is internal to Balsa. Its API may change in any release.
//!
//! `evidence` reads what is left. `replay` applies the log to the most trustworthy tree. `traces` reveals trees that
//! only look whole. If no replay reaches the end, `keys`, `tables` and `history` piece together the rest.
//! `repairs` finds copies of records that fail their checksums, and `lost` deals with values that have no copy.
//! `stale` finds keys that a whole tree has lost.

mod evidence;
mod history;
mod keys;
mod lost;
mod patch;
mod repairs;
mod replay;
mod report;
mod requests;
mod stale;
mod survivor;
mod tables;
mod traces;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, MemDisk, Open};

pub use self::evidence::Evidence;
use self::evidence::Tree;
use self::keys::Keys;
use self::repairs::Repairs;
use self::replay::Replayed;
pub use self::report::{Finding, Position, Report, Verdict};
pub use self::survivor::Survivor;

/// An error whose text tells the operator what to do.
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
    /// Where that snapshot comes from.
    pub snapshot_origin: SnapshotOrigin,
    /// Whether authentication is turned off if its users are lost.
    pub drops_lost_auth: bool,
    /// Shows progress.
    pub progress: Progress,
}

/// What is known about [`Input::snapshot`] apart from its contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotOrigin {
    /// Nothing. The file is trusted only if it ends with a valid hash.
    Unknown,
    /// It was built from a continuous backup, whose hashes were verified.
    Backup,
    /// Like `Backup`, and the log of the member has the same entries as that backup.
    BackupOfLog,
}

impl Input {
    /// Describes a data directory, without progress.
    pub fn of_dir(disk: Arc<dyn Disk>, dir: &Path) -> Input {
        let database = restore::snap_dir(dir).join("db");
        let wal_dir = Some(restore::wal_dir(dir));
        Input {
            disk,
            database,
            wal_dir,
            snapshot: None,
            snapshot_origin: SnapshotOrigin::Unknown,
            drops_lost_auth: false,
            progress: |_, _| Box::new(drop),
        }
    }
}

impl Evidence {
    /// Writes the best possible database to `out`, for a restore. It is not synced.
    pub fn salvage(&self, out: &Path) -> Result<Report> {
        if let Some(tree) = self.trees.first() {
            tree.check_version()?;
        }
        let mut report = self.write_best(out)?;
        // The result may have other sources than the member's tree. Keys that it has lost keep their worse finding.
        if let Some(tree) = self.trees.iter().find(|tree| Arc::ptr_eq(&tree.file, &self.files[0])) {
            for key in Repairs::of_tree(self, tree).damaged_keys(tree) {
                report.add(&key, Finding::Repaired);
            }
        }
        Ok(report)
    }

    fn write_best(&self, out: &Path) -> Result<Report> {
        let mut report = Report { term: self.last_term(), ..Report::default() };
        let replayed = self.replay_best(out, &mut report)?;
        let replayed = replayed.map(|own| self.prefer_snapshot(own, out)).transpose()?;
        report.last_revision = replayed.as_ref().map_or(0, |replayed| replayed.revision).max(self.revision);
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

        report.is_pieced_together = !is_current;
        let doubts = report.doubts.len();
        let tables = tables::gather(self, replayed.as_ref().filter(|_| is_current), &mut report)?;
        let has_same_tables = doubts == report.doubts.len();

        let mut keys = Keys::gather(self, replayed.as_ref(), is_current, &mut report);
        if is_current {
            stale::fill_from_log(self, &tables, &mut keys, &mut report)?;
        }
        stale::fill_from_snapshot(self, replayed.as_ref(), &mut keys, &mut report);
        if !is_current {
            history::follow(self, &tables, &mut keys, &mut report)?;
        }
        keys.drop_damaged(replayed.as_ref(), &mut report);
        history::confirm(self, &mut keys, &mut report);

        report.index = self.last_index();
        if let Some(replayed) = &replayed
            && is_current
            && has_same_tables
            && report.findings.is_empty()
            && keys.have_leases(&tables)
        {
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

    /// Replaces the replay of the member's `own` tree with that of the snapshot, which has no stale pages. The log may
    /// have no write that ties it to the snapshot, so both replays must end with the same revision, leases and users.
    fn prefer_snapshot(&self, own: Replayed, out: &Path) -> Result<Replayed> {
        let is_continued = |tree: &&Tree| {
            let reaches_end = tree.index > 0 && self.log.reach(tree.index) == own.index;
            tree.is_proven && reaches_end && !self.log.contradicts(tree.index, tree.term)
        };
        let Some(tree) = self.snapshot.as_ref().filter(is_continued).filter(|_| !own.is_proven) else {
            return Ok(own);
        };

        let disk = &self.input.disk;
        let second = out.with_extension("second");
        let agrees = |other: &Replayed| {
            let has_same_end = (other.index, other.revision) == (own.index, own.revision);
            other.is_proven && has_same_end && tables::are_equal(&other.tree, &own.tree)
        };
        if let Some(other) = replay::run(self, Some(tree), &second)?.filter(agrees) {
            disk.rename(&second, out)?;
            return Ok(other);
        }
        if disk.exists(&second) {
            disk.remove(&second)?;
        }
        Ok(own)
    }

    /// Replays the log on the best tree. The last commit is the one that a disk tears, so the commit before it must agree.
    fn replay_best(&self, out: &Path, report: &mut Report) -> Result<Option<Replayed>> {
        let disk = &self.input.disk;
        let second = out.with_extension("second");
        let mut best: Option<Replayed> = None;
        for tree in self.starts() {
            let Some(first) = &best else {
                best = replay::run(self, tree, out)?;
                continue;
            };

            let is_stored = tree.is_some_and(|tree| tree.root.is_stored);
            let is_reached = self.is_reached_by(first);
            if first.is_proven || (is_reached && !is_stored) {
                break;
            }

            let other = match replay::run(self, tree, &second) {
                Err(error) if is_reached => {
                    report
                        .doubts
                        .push(format!("The last two commits of the database were not compared: {error}."));
                    break;
                }
                other => other?.filter(|other| self.is_reached_by(other)),
            };
            let Some(other) = other else { continue };

            if is_reached {
                let newer = Keys::living(&first.tree);
                let older = Keys::living(&other.tree);
                if newer == older && tables::are_equal(&first.tree, &other.tree) {
                    break;
                }
                report.doubts.push(
                    "The last two commits of the database lead to different keys, leases or users. The older one was used."
                        .into(),
                );
                for key in newer.keys().chain(older.keys()).filter(|key| newer.get(*key) != older.get(*key)) {
                    report
                        .add(key, if older.contains_key(key) { Finding::Outdated } else { Finding::Missing });
                }
            }
            disk.rename(&second, out)?;
            return Ok(Some(other));
        }

        if disk.exists(&second) {
            disk.remove(&second)?;
        }
        Ok(best)
    }
}

/// Salvages arbitrary bytes as a database and as a log. A result must open.
pub fn fuzz(bytes: &[u8]) {
    let run = || -> Result<()> {
        let disk = Arc::new(MemDisk::new(0));
        let dir = Path::new("/d");
        let out = Path::new("/out");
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
