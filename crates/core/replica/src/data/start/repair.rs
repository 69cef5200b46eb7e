//! Replaces the database of a stopped member with a copy from a quorum. The member keeps its id, vote and log.
//!
//! | step | after a crash |
//! |---|---|
//! | create the marker `db.needs-repair` | the next start tries a repair first |
//! | receive the copy, sync it and check its digest | the temporary file is removed |
//! | rename the copy to `db.repaired.TIME` | the next start does the remaining steps, without other members |
//! | record the copy in the WAL, like a snapshot from the leader | the same |
//! | rename `db` to `db.damaged.TIME`, note the copy, and remove the marker | the same |
//! | rename the copy to `db` | the repair is complete |

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use raft::{HardState, Index, MemberId, Snapshot, Term};
use store::{Digest, Members, Store};

use super::log::{Locking, ReadLog};
use super::{DataDir, DataDirError, Ids, Result, StartEnv, damage};
use crate::data::admission::{Record, conf_changes};
use crate::files::EncodedSnapshot;
use crate::upkeep::comparison::is_same_state;
use crate::{Database, Mutation, ReceivedDatabase, conf_state};

const REPAIRED: &str = "db.repaired.";
const DAMAGED: &str = "db.damaged.";
/// Number of damaged files that are kept, and of repairs within [`PERIOD_S`].
const REPAIRS_MAX: usize = 2;
const PERIOD_S: u64 = 24 * 3600;

impl Database {
    /// Checks, while the member still serves, that it can take a copy of `size_bytes` at the Unix time `now_s`.
    ///
    /// # Errors
    /// The member was repaired too often, or the copy does not fit on the disk.
    pub fn check_repair(&self, now_s: u64, size_bytes: u64) -> Result<()> {
        self.check_repair_limit(now_s)?;
        if self.mutation.is(Mutation::RepairIgnoresSpace) {
            return Ok(());
        }
        // Only an allocation shows a quota of the file system. The file is removed on drop.
        let probe =
            ReceivedDatabase::create(self.disk.clone(), self.dir.clone(), Index(0), now_s, size_bytes);
        probe.and_then(|probe| probe.file.allocate(size_bytes)).map_err(|error| {
            let advice = format!("make room in {} for a copy of the database and 64 MiB", self.dir.display());
            DataDirError::Disk(advice, error)
        })
    }

    /// Returns whether an earlier process has found damage, and has left no copy that a start would install.
    pub fn needs_copy(&self) -> bool {
        self.load_status().is_ok_and(|data_status| data_status.is_damaged())
            && self.times(REPAIRED).is_ok_and(|copies| copies.is_empty())
    }

    /// Returns the Unix time of the last repair whose damaged file still exists.
    pub fn last_repair_s(&self) -> Option<u64> {
        self.times(DAMAGED).ok()?.pop_last()
    }

    fn check_repair_limit(&self, now_s: u64) -> Result<()> {
        if self.times(DAMAGED)?.range(now_s.saturating_sub(PERIOD_S)..).count() < REPAIRS_MAX {
            return Ok(());
        }
        let cause = format!(
            "the database was repaired {REPAIRS_MAX} times within a day: check the disk and the memory of this \
             machine, then move {}* away to permit another repair",
            self.dir.join(DAMAGED).display()
        );
        Err(DataDirError::Damaged(cause.into()))
    }

    /// Returns the times in the names of the files with `prefix`.
    fn times(&self, prefix: &str) -> Result<BTreeSet<u64>> {
        let names = self.disk.list(&self.dir).map_err(|error| self.disk_error(error))?;
        Ok(names.iter().filter_map(|name| name.strip_prefix(prefix)?.parse().ok()).collect())
    }

    fn timed_path(&self, prefix: &str, time_s: u64) -> PathBuf {
        self.dir.join(format!("{prefix}{time_s}"))
    }

    /// Makes a change of the directory durable.
    fn synced(&self, change: io::Result<()>) -> Result<()> {
        change.and_then(|()| self.disk.sync_dir(&self.dir)).map_err(|error| self.disk_error(error))
    }

    pub(super) fn disk_error(&self, error: io::Error) -> DataDirError {
        DataDirError::Disk(format!("cannot access {}", self.dir.display()), error)
    }
}

impl DataDir {
    /// Begins a repair at the Unix time `now_s`.
    ///
    /// # Errors
    /// The member was repaired too often, or its WAL is damaged or in use.
    pub fn begin_repair(&self, now_s: u64) -> Result<Repair<'_>> {
        let database = &self.database;
        self.admit(crate::Purpose::Repair)?;
        database.check_repair_limit(now_s)?;
        let earliest_s = database.last_repair_s().map_or(0, |last_s| last_s.saturating_add(1));
        let repair = Repair::open(self, now_s.max(earliest_s)).map_err(|error| self.with_advice(error))?;

        let backend = database.has_content(&database.path()).then(|| database.open().ok()).flatten();
        let applied = backend.and_then(|backend| super::consistent_index(&backend).ok());
        damage::check_log(&repair.log)?;
        damage::check_log_reaches(applied.unwrap_or_default(), &repair.log)?;

        wal::snap::remove_leftovers(database.disk.as_ref(), &database.dir)?;
        Ok(repair)
    }

    /// Completes a repair that was interrupted after its copy was checked.
    pub(super) fn resume_repair(&self, env: &impl StartEnv) -> Result<()> {
        let database = &self.database;
        let Some(time_s) = database.times(REPAIRED)?.pop_last() else { return Ok(()) };
        let repair = Repair::open(self, time_s)?;
        let path = database.timed_path(REPAIRED, time_s);

        // The process may have ended between a rename and its sync.
        database.synced(Ok(()))?;
        let snapshot = repair.open_copy(env, &path).map(|store| snapshot_of(&store));
        match snapshot.map_err(|error| self.with_advice(error)) {
            Ok(snapshot) if repair.accepts(snapshot.index) => repair.install(CheckedCopy(snapshot)).map(drop),
            // Go etcd has used the directory in the meantime, or the copy is damaged too.
            Ok(_) | Err(DataDirError::DamagedDatabase(_)) => database.synced(database.disk.remove(&path)),
            Err(error) => Err(error),
        }
    }
}

/// A running repair. It locks the WAL.
pub struct Repair<'a> {
    /// The ids that are stored in the WAL.
    pub ids: Ids,
    dir: &'a DataDir,
    log: ReadLog,
    time_s: u64,
}

/// A durable copy with the state of a quorum.
pub struct CheckedCopy(Snapshot);

impl Repair<'_> {
    fn open(dir: &DataDir, time_s: u64) -> Result<Repair<'_>> {
        Ok(Repair { ids: dir.log.ids()?, log: dir.log.read(Locking::Locked)?, dir, time_s })
    }

    /// Returns the members according to the newest `.snap` file and the WAL, which have checksums.
    pub fn members(&self) -> Members {
        let mut members = store::v2::decode(&self.dir.newest_snapshot(&self.log).data).unwrap_or_default();
        for change in conf_changes(self.log.entries.iter()) {
            members.replay(&change);
        }
        members
    }

    /// Returns whether a copy at `index` contains all entries that this member knows to be committed.
    pub fn accepts(&self, index: Index) -> bool {
        index >= self.log.hard_state.commit
    }

    /// Creates the file for a copy at `index` with about `size_bytes`.
    pub fn receive(&self, index: Index, size_bytes: u64) -> io::Result<ReceivedDatabase> {
        let Database { disk, dir, .. } = &self.dir.database;
        ReceivedDatabase::create(disk.clone(), dir.clone(), index, self.time_s, size_bytes)
    }

    /// Loads a complete copy as a start would, and compares it with the digest of a quorum. Once this has succeeded,
    /// the repair takes effect even after a crash.
    pub fn check(&self, env: &impl StartEnv, copy: ReceivedDatabase, agreed: &Digest) -> Result<CheckedCopy> {
        let database = &self.dir.database;
        let mutation = self.dir.log.mutation;
        if !mutation.is(Mutation::RepairCopyUnsynced) {
            copy.file.sync().map_err(|error| database.disk_error(error))?;
        }

        let store = self.open_copy(env, &copy.path)?;
        let is_agreed = store.pin().digest(&|| false)?.is_some_and(|found| is_same_state(&found, agreed));
        if !(is_agreed || mutation.is(Mutation::RepairCopyUnchecked)) || !self.accepts(Index(agreed.index)) {
            return Err(DataDirError::Damaged(
                "the copy does not have the current data of the quorum".into(),
            ));
        }

        let snapshot = snapshot_of(&store);
        let inspection = store::Inspection::of(store.backend())?;
        let voters = self.dir.newest_snapshot(&self.log).conf_state.voters;
        Record::of(&snapshot)
            .check_promotions(&inspection, voters.iter().map(|id| id.0))
            .map_err(|cause| DataDirError::Damaged(cause.into()))?;

        // The copy of a failed installation must not be resumed after this newer one.
        for time_s in database.times(REPAIRED)? {
            database.synced(database.disk.remove(&database.timed_path(REPAIRED, time_s)))?;
        }
        database.synced(database.disk.rename(&copy.path, &database.timed_path(REPAIRED, self.time_s)))?;
        Ok(CheckedCopy(snapshot))
    }

    /// Makes the copy the database. Returns the new path of the damaged file. Each step can be repeated.
    pub fn install(self, CheckedCopy(snapshot): CheckedCopy) -> Result<PathBuf> {
        let database = &self.dir.database;
        let mutation = self.dir.log.mutation;
        let Database { disk, dir, .. } = database;
        let mut log = self.dir.log.open(self.log)?;

        // The WAL keeps the vote, and the entries that can follow the snapshot.
        let record = EncodedSnapshot::new(snapshot).save(disk.as_ref(), dir)?;
        if mutation.is(Mutation::RepairForgetsVote) {
            log.wal.append(Some(&HardState { vote: MemberId::NONE, ..log.hard_state }), &[])?;
        }
        if !mutation.is(Mutation::RepairNotRecorded) {
            log.wal.save_snapshot(&record)?;
        }

        let kept = database.timed_path(DAMAGED, self.time_s);
        if disk.exists(&database.path()) && !disk.exists(&kept) {
            database.synced(disk.rename(&database.path(), &kept))?;
        }
        for time_s in database.times(DAMAGED)?.into_iter().rev().skip(REPAIRS_MAX) {
            database.synced(disk.remove(&database.timed_path(DAMAGED, time_s)))?;
        }

        // The old file is put aside, so its markers can be removed before the last step.
        database.replace_with_copy(|| Ok(())).map_err(|error| database.disk_error(error))?;
        database.synced(disk.rename(&database.timed_path(REPAIRED, self.time_s), &database.path()))?;
        Ok(kept)
    }

    fn open_copy(&self, env: &impl StartEnv, path: &Path) -> Result<Store> {
        Ok(env.open_store(self.dir.database.open_at(path)?, self.ids)?)
    }
}

pub(super) fn snapshot_of(store: &Store) -> Snapshot {
    let index = Index(store.consistent_index());
    let term = Term(store.consistent_term());
    Snapshot { index, term, conf_state: conf_state(store), data: store.snapshot_data() }
}
