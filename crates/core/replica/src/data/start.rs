//! Creates the files of a member at its first start, and restores its state from them at later starts.
//!
//! [`first`] creates the files. A [`restart`] first judges them ([`judge`]), and changes them only if the member may
//! start. [`force`] adds what `--force-new-cluster` does.

mod damage;
mod error;
mod etcd_3_5;
mod first;
mod force;
mod judge;
mod log;
mod repair;
mod restart;
mod restored;

use std::io;
use std::path::{Path, PathBuf};

use backend::{Backend, Bucket, schema};
use raft::{Index, RestoredState};
use store::{Member, Store};
use wal::Wal;

pub use self::error::DataDirError;
pub use self::judge::Judged;
use self::log::{Log, LogFiles};
pub use self::repair::{CheckedCopy, Repair};
use crate::mutation::InjectedMutation;
use crate::{Classify, DataStatus, Database, Explanation, Finding, Findings, LogStatus, Mutation, Purpose};

/// The ids of a member and of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ids {
    /// Id of the member.
    pub member: u64,
    /// Id of the cluster.
    pub cluster: u64,
}

/// The parts of a start that need the configuration, a clock or a thread.
pub trait StartEnv {
    /// Loads the store from the database.
    fn open_store(&self, backend: Backend, ids: Ids) -> Result<Store, store::Error>;

    /// Opens the database. May wait until another process has released its lock.
    fn open_backend(&self, database: &Database) -> Result<Backend, backend::Error> {
        database.open()
    }

    /// Defragments the open database if the configuration asks for it.
    fn defragment_if_due(&self, _backend: &mut Backend) -> Result<(), backend::Error> {
        Ok(())
    }

    /// Calls both functions once, in any order or in parallel.
    fn run_both<L: Send, S>(
        &self,
        read_log: impl Fn() -> L + Sync,
        load_store: impl FnOnce() -> S,
    ) -> (L, S) {
        (read_log(), load_store())
    }

    /// Called when data is replaced or discarded.
    fn report(&self, _event: StartEvent<'_>) {}
}

/// A change during a start that the operator should know about.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum StartEvent<'a> {
    /// The member starts despite this finding.
    Warning(Finding),
    /// A joining member renames the database of an earlier member.
    RenamingDatabase { from: &'a Path, to: &'a Path },
    /// The database is at index `applied`. It is replaced by the one that was received with the newer `snapshot`.
    AdoptingSnapshot { applied: Index, snapshot: Index },
    /// `--force-new-cluster` commits the last `count` entries, which were not known to be committed.
    CommittingEntries { count: usize },
    /// `--force-new-cluster` has had its effect at an earlier start.
    IgnoringForce,
    /// An incomplete write was removed from the segment at `path`, which now ends at `offset`.
    RepairedLog { path: &'a Path, offset: u64 },
    /// That write had `count` intact entries, which a disk that loses synced data leaves too.
    DroppedEntries { count: usize },
    /// The database had other voters or learners than the log.
    CorrectedMembers,
    /// Go etcd has applied the entries up to `applied`, but has saved only those up to `last`.
    AdoptingDatabase { applied: Index, last: Index },
    /// The files of etcd 3.5 contain keys of the v2 API, which are not loaded.
    DroppingV2Keys,
    /// Release 0.1.3 has refused a txn that a peer may have executed.
    MayLackTxn,
}

type Result<T, E = DataDirError> = std::result::Result<T, E>;

/// The state of a member after its start.
pub struct StartedMember {
    /// The ids that are stored in the WAL.
    pub ids: Ids,
    /// The WAL, open for appending.
    pub wal: Wal,
    /// The applied state.
    pub store: Store,
    /// The initial state of Raft.
    pub restored: RestoredState,
}

impl StartedMember {
    /// Returns whether the member has applied its own removal before this start. It must then stop, because there may
    /// be no other member left to report the removal.
    pub fn is_removed(&self) -> bool {
        self.store.members().removed.contains(&self.ids.member)
    }

    /// Returns whether the node must get [`node::Input::ForceSnapshot`]. This is the case if the log contains v2
    /// requests, which etcd 3.7 cannot read. A new snapshot makes them obsolete.
    pub fn needs_snapshot(&self) -> bool {
        self.restored.entries.iter().any(etcd_3_5::is_v2_request)
    }

    /// Returns the number of ticks with which the node is stepped at once. The only voter of a cluster has no leader to
    /// wait for, so it campaigns at the next tick, as in etcd.
    pub fn initial_ticks(&self, election_ticks: u32) -> u32 {
        let is_sole_voter = match self.restored.conf_state.voters.len() {
            0 => self.restored.entries.iter().filter(|entry| entry.changes_members()).count() == 1,
            voters => voters == 1,
        };
        if is_sole_voter { election_ticks.saturating_sub(1) } else { 0 }
    }
}

/// The flags that affect a restart.
#[derive(Clone, Copy, Debug, Default)]
pub struct RestartOptions<'a> {
    /// The members of a new cluster, or `None` if this member has joined an existing one. Only used if the first start
    /// was interrupted.
    pub initial_members: Option<&'a [Member]>,
    /// Whether to remove all other members, unless [that was done](Database::is_forced).
    pub force_new_cluster: bool,
    /// Whether the caller repairs a damaged database. The start then also refuses one that it could load.
    pub repairs: bool,
    /// Whether keys of the v2 API may be lost.
    pub drops_v2_keys: bool,
    /// Whether the store has an [`store::Options::emulated_release`].
    pub names_release: bool,
}

/// How a member starts if it has no WAL yet.
#[derive(Clone, Debug)]
pub enum FirstStart {
    /// Creates a cluster with these members.
    Create(Ids, Vec<Member>),
    /// Joins a running cluster.
    Join(Ids),
}

/// The database and the WAL of a member that has not started yet.
pub struct DataDir {
    database: Database,
    log: LogFiles,
    /// The flags with which a recovery tool finds the backup of the member.
    backup_flags: Vec<String>,
}

impl DataDir {
    /// Describes the files. Does not access the disk.
    pub fn new(database: Database, wal_dir: PathBuf, options: wal::Options) -> DataDir {
        let log = LogFiles {
            disk: database.disk.clone(),
            dir: wal_dir,
            options,
            mutation: InjectedMutation::default(),
        };
        DataDir { database, log, backup_flags: Vec::new() }
    }

    /// Adds flags for the backup to the commands in errors.
    #[must_use]
    pub fn with_backup_flags(self, backup_flags: Vec<String>) -> DataDir {
        DataDir { backup_flags, ..self }
    }

    /// Injects a bug. Has no effect without the feature `mutations`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.log.mutation = InjectedMutation::new(mutation);
    }

    /// Returns whether the WAL exists.
    pub fn is_initialized(&self) -> bool {
        Wal::exists(self.log.disk.as_ref(), &self.log.dir)
    }

    /// Reads the files as [`DataDir::restart`] does, without changing them.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn inspect(&self, env: &impl StartEnv) -> io::Result<Findings> {
        let mut findings = Findings::stored(&self.database)?;
        if let Err(error) = self.judge(env, RestartOptions::default()) {
            let is_of_database = error.finding().is_some_and(Finding::is_repairable);
            let finding = if is_of_database { Finding::DamagedDatabase } else { Finding::DamagedLog };
            findings.add(finding, self.with_advice(error).to_string());
        }
        Ok(findings)
    }

    /// Fails while `etcdutl recover` or `etcdutl salvage` exchanges the files.
    fn check_fence(&self) -> Result<()> {
        if self.log.disk.exists(&self.log.dir.join(wal::FENCE)) {
            let cause = Explanation::new("'etcdutl recover' or 'salvage' is exchanging the files");
            return Err(DataDirError::Damaged(cause.with_advice("; if it was interrupted, run it again")));
        }
        Ok(())
    }

    /// Fails if a stored finding forbids `purpose`. Returns those that call for a warning.
    fn admit(&self, purpose: Purpose) -> Result<Vec<Finding>> {
        self.check_fence()?;
        let findings = Findings::stored(&self.database).map_err(|error| self.database.disk_error(error))?;
        match findings.admit(purpose) {
            Ok(warnings) => Ok(warnings.into_iter().map(|problem| problem.finding).collect()),
            Err(problem) => {
                Err(DataDirError::FalseMembers(problem.finding.explain(self.database.member_name())))
            }
        }
    }

    fn reset_status(&self, log_status: LogStatus) -> Result<()> {
        let new = DataStatus { log_status, ..DataStatus::default() };
        let forgotten = self.database.update_status(|data_status| *data_status = new);
        forgotten.map_err(|error| self.database.disk_error(error))
    }
}

/// Returns the index of the last entry that is applied to the database.
fn consistent_index(backend: &Backend) -> Result<Index> {
    let stored = backend.get(Bucket::Meta, schema::meta::CONSISTENT_INDEX)?;
    let index = stored.and_then(|v| <[u8; 8]>::try_from(&v[..]).ok()).map_or(0, u64::from_be_bytes);
    Ok(Index(index))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use disk::{Disk, MemDisk, Open};

    use super::*;

    pub struct Env;

    impl StartEnv for Env {
        fn open_store(&self, backend: Backend, ids: Ids) -> Result<Store, store::Error> {
            Store::open(backend, store::Options { member_id: ids.member, ..store::Options::default() })
        }
    }

    pub fn data_dir(disk: &MemDisk) -> DataDir {
        let options =
            backend::Options { growth_bytes: 32 << 10, map_min_bytes: 256 << 10, ..Default::default() };
        let database = Database::new(Arc::new(disk.clone()), "/snap".into(), options);
        database.create_dir().unwrap();
        DataDir::new(database, "/wal".into(), wal::Options { segment_bytes: 8 << 10 })
    }

    pub fn restart(disk: &MemDisk) -> Result<StartedMember> {
        data_dir(disk).restart(&Env, RestartOptions::default())
    }

    #[test]
    fn cause_stays_whole_if_its_path_has_punctuation() {
        let dir = data_dir(&MemDisk::new(0));
        let damage = backend::Error::NotBolt("/mnt/disk no. 2; old/db".into());

        let error = dir.with_advice(damage.into());

        let cause = "no valid bolt meta page in /mnt/disk no. 2; old/db";
        assert_eq!(error.explain().without_advice(), cause);
        assert!(
            error.to_string().starts_with(&format!("{cause}; if a quorum of the other members")),
            "{error}"
        );
    }

    #[test]
    fn advice_for_a_newer_version_is_no_part_of_the_cause() {
        let newer = store::Version::new(3, 9);
        let error = DataDirError::from(store::Error::UnsupportedStorageVersion(newer));

        let cause = r#"version "3.9.0" is not supported"#;
        assert_eq!(error.explain().without_advice(), cause);
        assert_eq!(error.explain().to_string(), error.to_string());
        assert!(error.to_string().starts_with(&format!("{cause}. Balsa opens data")), "{error}");
    }

    #[test]
    fn first_start_changes_nothing_if_a_log_has_appeared() {
        let disk = MemDisk::new(0);
        let ids = Ids { member: 1, cluster: 1 };
        drop(data_dir(&disk).join(&Env, ids, Default::default()).unwrap());
        for start in [FirstStart::Create(ids, vec![Member::default()]), FirstStart::Join(ids)] {
            let error = data_dir(&disk).first_start(&Env, start, false).err().unwrap();
            assert!(error.to_string().contains("start the member again"), "{error}");
        }
        assert_eq!(data_dir(&disk).database.load_status().unwrap(), DataStatus::default());
    }

    #[test]
    fn second_process_does_not_remove_a_snapshot_that_the_first_is_receiving() {
        let (disk, partial) = (MemDisk::new(0), Path::new("/snap/tmp1"));
        let first = data_dir(&disk).join(&Env, Ids { member: 1, cluster: 1 }, Default::default()).unwrap();
        disk.open(partial, Open::create_new(0o600)).unwrap();
        assert!(matches!(restart(&disk), Err(DataDirError::Backend(backend::Error::Locked(_)))));
        assert!(disk.exists(partial));
        drop(first);
        restart(&disk).unwrap();
        assert!(!disk.exists(partial));
    }
}
