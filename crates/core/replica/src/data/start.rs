//! Creates the files of a member at its first start, and restores its state from them at later starts.
//!
//! A restart first judges the files ([`judge`]), and changes them only if the member may start.

mod damage;
mod etcd_3_5;
mod force;
mod judge;
mod log;
mod repair;
mod restored;

use std::io;
use std::path::{Path, PathBuf};

use backend::{Backend, Bucket, schema};
use raft::{Index, RestoredState};
use store::{Member, Store};
use thiserror::Error;
use wal::Wal;

pub use self::judge::Judged;
use self::log::{Log, LogFiles};
pub use self::repair::{CheckedCopy, Repair};
use crate::files::EncodedSnapshot;
use crate::mutation::InjectedMutation;
use crate::{Classify, DataStatus, Database, Finding, Findings, LogStatus, Mutation, Origin, Purpose};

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

/// The reason why the files of a member cannot be created or used.
#[derive(Debug, Error)]
#[allow(missing_docs)]
pub enum DataDirError {
    #[error("{0}: {1}")]
    Disk(String, #[source] io::Error),
    #[error(transparent)]
    Wal(#[from] wal::Error),
    #[error(transparent)]
    Backend(#[from] backend::Error),
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error("{0}")]
    Damaged(String),
    #[error("{0}")]
    DamagedDatabase(String),
    #[error("{0}")]
    DamagedLog(String),
    /// The log may have entries that were committed without a quorum.
    #[error("{0}")]
    FalseMembers(String),
    /// The first start was interrupted after the log was created and before the first entries were written.
    #[error(
        "the log of member {0:x} is empty and --initial-cluster does not name that member: \
         start with the flags of the first start, or remove the data directory"
    )]
    Unseeded(u64),
    /// `--force-new-cluster` cannot make this member a voter.
    #[error(
        "cannot force a new cluster with member {member_id:x}, because {reason}: use the data directory of another \
         member. If there is none, run '{salvage} --dry-run' to see what these files have"
    )]
    CannotForce { member_id: u64, reason: String, salvage: String },
    #[error(
        "the files have keys of the v2 API, or recent writes of such keys. Balsa would delete them, and a rollback would \
         not bring them back: move them to v3 with Go etcd if you need them. Then start with \
         --v2-deprecation=write-only-drop-data"
    )]
    V2Keys,
    #[error(
        "entry {0} is a transaction that only an older Go etcd executes: start with the exact release of the Go members, \
         as in --emulated-version=3.5.16 (docs/switching.md#stricter-permissions)"
    )]
    Contested(u64),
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
    /// The flags with which a rescue finds the backup of the member.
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

    /// Creates the files of a member that has no WAL. Blocks on disk I/O, and needs the directory of
    /// [`Database::create_dir`]. With `is_forced`, later starts ignore `--force-new-cluster`.
    ///
    /// # Errors
    /// The files cannot be created, or there is a WAL.
    pub fn first_start(
        &self,
        env: &impl StartEnv,
        start: FirstStart,
        is_forced: bool,
    ) -> Result<StartedMember> {
        let log_status = LogStatus { is_forced, ..LogStatus::default() };
        match start {
            FirstStart::Create(ids, members) => self.create(env, ids, &members, log_status),
            FirstStart::Join(ids) => self.join(env, ids, log_status),
        }
    }

    /// Starts a member of a new cluster. The first entries of its log add `members`.
    ///
    /// A database may exist already, after a restore with another `--wal-dir`. Its keys are kept.
    ///
    /// # Errors
    /// Fails if that database has applied more entries than the new log begins with. It then belongs to another log,
    /// which may contain writes that are missing in the database.
    fn create(
        &self,
        env: &impl StartEnv,
        ids: Ids,
        members: &[Member],
        log_status: LogStatus,
    ) -> Result<StartedMember> {
        let mut backend = self.open_without_log(env)?;
        let applied = consistent_index(&backend)?;
        if applied > Index(members.len() as u64) {
            return Err(self.missing_log(applied));
        }
        if applied > Index(0) {
            reset_members_and_index(&mut backend)?;
        }
        let origin = match (applied, members) {
            (Index(0), [_]) => Origin::Founder,
            (Index(0), _) => Origin::Cofounder,
            _ => Origin::Other,
        };
        let (store, mut log) = self.create_files(env, backend, ids, LogStatus { origin, ..log_status })?;
        log.seed(members)?;
        Ok(log.into_started(ids, store))
    }

    /// Opens the database for a first start. A rescue may have held its lock, and put new files in place meanwhile.
    fn open_without_log(&self, env: &impl StartEnv) -> Result<Backend> {
        let backend = env.open_backend(&self.database)?;
        if self.is_initialized() {
            let dir = self.log.dir.display();
            return Err(DataDirError::Damaged(format!(
                "a log has appeared in {dir} during the start; start the member again"
            )));
        }
        Ok(backend)
    }

    fn missing_log(&self, applied: Index) -> DataDirError {
        DataDirError::Damaged(format!(
            "the database {} contains entries up to index {applied}, but there is no log in {}: mount its volume, or start \
             with the --wal-dir that contains the log. If it is lost, run '{}', or for the only member \
             '{} --in-place'",
            self.database.path().display(),
            self.log.dir.display(),
            crate::replace_command(self.database.member_name()),
            self.salvage_command()
        ))
    }

    /// Starts a member that joins a running cluster. Its log and database are empty, because the leader replicates all
    /// data. The database of an earlier member is renamed and kept.
    fn join(&self, env: &impl StartEnv, ids: Ids, log_status: LogStatus) -> Result<StartedMember> {
        let mut backend = self.open_without_log(env)?;
        let applied = consistent_index(&backend)?;
        if backend.get(Bucket::Members, format!("{:x}", ids.member).as_bytes())?.is_some() {
            return Err(self.missing_log(applied));
        }
        if applied > Index(0) || backend.range(Bucket::Key, b"", None).next().is_some() {
            drop(backend);
            self.rename_database(env)?;
            backend = env.open_backend(&self.database)?;
        }
        let (store, log) = self.create_files(env, backend, ids, log_status)?;
        Ok(log.into_started(ids, store))
    }

    /// Starts a member from its existing files. Blocks on disk I/O.
    ///
    /// # Errors
    /// The files cannot be used.
    pub fn restart(&self, env: &impl StartEnv, options: RestartOptions<'_>) -> Result<StartedMember> {
        self.finish_restart(env, options, self.begin_restart(env, options)?)
    }

    /// Makes the checks of [`DataDir::restart`]. The caller can still refuse the start, and leave the files unchanged.
    ///
    /// # Errors
    /// The files cannot be used.
    pub fn begin_restart(&self, env: &impl StartEnv, options: RestartOptions<'_>) -> Result<Judged> {
        let options = RestartOptions { force_new_cluster: self.forces(options), ..options };
        let purpose = if options.force_new_cluster { Purpose::Force } else { Purpose::Serve };
        for finding in self.admit(purpose)? {
            env.report(StartEvent::Warning(finding));
        }
        self.resume_repair(env)
            .and_then(|()| self.judge(env, options))
            .map_err(|error| self.with_advice(error))
    }

    fn forces(&self, options: RestartOptions<'_>) -> bool {
        options.force_new_cluster && !self.database.is_forced()
    }

    /// Starts the member after [`DataDir::begin_restart`].
    ///
    /// # Errors
    /// The files cannot be used.
    pub fn finish_restart(
        &self,
        env: &impl StartEnv,
        options: RestartOptions<'_>,
        judged: Judged,
    ) -> Result<StartedMember> {
        self.load(env, options, judged).map_err(|error| self.with_advice(error))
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

    /// Fails while a rescue exchanges the files.
    fn check_fence(&self) -> Result<()> {
        if self.log.disk.exists(&self.log.dir.join(wal::FENCE)) {
            return Err(DataDirError::Damaged(
                "'etcdutl recover' or 'salvage' is exchanging the files; if it was interrupted, run it again"
                    .into(),
            ));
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

    fn load(
        &self,
        env: &impl StartEnv,
        options: RestartOptions<'_>,
        judged: Judged,
    ) -> Result<StartedMember> {
        let Judged { ids, mut log, store, outdated, had_false_members, has_v2_keys, first_new, .. } = judged;
        let seed = options.initial_members.filter(|_| log.is_unseeded());
        if seed.is_some_and(|members| members.iter().all(|member| member.id != ids.member)) {
            return Err(DataDirError::Unseeded(ids.member));
        }
        let mut store = match store {
            Some(store) => store,
            None => env.open_store(env.open_backend(&self.database)?, ids)?,
        };
        let (applied, last, (snapshot, term)) =
            (Index(store.consistent_index()), log.last_index(), log.snapshot());
        // The commit index in the WAL may be outdated, because a change of it alone is not synced.
        log.hard_state.commit = log.hard_state.commit.max(snapshot).max(applied);
        let forces = self.forces(options);
        if forces && seed.is_none() {
            force::plan(self, &log, &store, ids.member)?;
        }

        // The member may start, so the files may change from here on.
        self.database
            .note_switch(&store, last.max(applied))
            .map_err(|error| self.database.disk_error(error))?;
        wal::snap::remove_leftovers(self.database.disk.as_ref(), &self.database.dir)?;
        if let Some(wal::Remains { file, offset, entries, .. }) = &log.wal.remains {
            env.report(StartEvent::RepairedLog { path: file, offset: *offset });
            if *entries > 0 {
                env.report(StartEvent::DroppedEntries { count: *entries });
            }
        }
        let mut log = self.log.open(log)?;
        if let Some(applied) = outdated {
            env.report(StartEvent::AdoptingSnapshot { applied, snapshot });
            // The next start can no longer tell that Go etcd has written the log.
            store.emulate_from(first_new);
            store.commit_at(snapshot.0, term.0)?;
            drop(store);
            let adopted = self.database.adopt_received(snapshot);
            adopted.map_err(|error| self.database.disk_error(error))?;
            store = env.open_store(env.open_backend(&self.database)?, ids)?;
        }
        if applied > last {
            env.report(StartEvent::AdoptingDatabase { applied, last });
            self.record_snapshot(&mut log, &store)?;
        }
        self.forget_regained_loss(&log)?;
        if had_false_members {
            env.report(StartEvent::CorrectedMembers);
        }
        if has_v2_keys {
            env.report(StartEvent::DroppingV2Keys);
        }
        if self.database.has_refused_marker().map_err(|error| self.database.disk_error(error))? {
            env.report(StartEvent::MayLackTxn);
        }
        if store.emulate_from(first_new) {
            store.commit()?;
        }
        env.defragment_if_due(store.backend_mut())?;
        seed.map_or(Ok(()), |members| log.seed(members))?;
        let origin =
            crate::OriginFile::new(self.database.disk.clone(), disk::parent(&self.database.dir).into());
        origin.recover(&mut store, &log.entries, self.log.mutation);
        if forces {
            let forced = force::plan(self, &log, &store, ids.member)?;
            force::write(env, &mut log, forced)?;
            // The operator has chosen this database.
            let log_status = LogStatus {
                is_forced: true,
                rewound_s: Some(LogStatus::JUST_REWOUND),
                ..LogStatus::default()
            };
            self.reset_status(log_status)?;
        } else {
            self.note_start(env, &log, options.force_new_cluster)?;
        }
        Ok(log.into_started(ids, store))
    }

    /// Stores what a start that is not forced shows: a restore, or that `--force-new-cluster` was removed.
    fn note_start(&self, env: &impl StartEnv, log: &Log, has_force_flag: bool) -> Result<()> {
        if has_force_flag {
            env.report(StartEvent::IgnoringForce);
        }
        let (snapshot, snapshot_term) = log.snapshot();
        let last_term = log.entries.last().map_or(snapshot_term, |entry| entry.term);
        self.update_log_status(|log_status| {
            log_status.is_forced = has_force_flag;
            if log_status.is_just_restored(snapshot, last_term) {
                log_status.rewound_s = Some(LogStatus::JUST_REWOUND);
            }
        })
    }

    fn update_log_status(&self, change: impl FnOnce(&mut LogStatus)) -> Result<()> {
        self.database.update_log_status(change).map_err(|error| self.database.disk_error(error))
    }

    /// Go etcd may have caught up on these files, or may have been forced. It leaves the marker.
    fn forget_regained_loss(&self, log: &Log) -> Result<()> {
        let committed = log.entries.iter().rfind(|entry| entry.index <= log.hard_state.commit);
        let term = committed.map_or(log.snapshot().1, |entry| entry.term);
        let is_regained = |loss: &mut raft::Loss| !loss.leader.is_none() && loss.term < term;
        if self.database.stored_findings().is_ok_and(|findings| findings.contains(&Finding::LostEntries)) {
            self.update_log_status(|log_status| _ = log_status.loss.take_if(is_regained))?;
        }
        Ok(())
    }

    /// Continues the log after the state of the store, as after a snapshot from the leader.
    fn record_snapshot(&self, log: &mut Log, store: &Store) -> Result<()> {
        let record = EncodedSnapshot::new(repair::snapshot_of(store))
            .save(self.database.disk.as_ref(), &self.database.dir)?;
        log.wal.save_snapshot(&record)?;
        log.snapshots.push(record);
        log.entries.clear();
        Ok(())
    }

    /// Writes the database, then creates the WAL, whose existence marks the member as initialized.
    fn create_files(
        &self,
        env: &impl StartEnv,
        backend: Backend,
        ids: Ids,
        log_status: LogStatus,
    ) -> Result<(Store, Log)> {
        // Until the database is locked, another process may still be writing temporary files.
        wal::snap::remove_leftovers(self.database.disk.as_ref(), &self.database.dir)?;
        let mut store = env.open_store(backend, ids)?;
        store.emulate_from(0);
        store.commit()?;
        env.defragment_if_due(store.backend_mut())?;
        self.reset_status(log_status)?;
        Ok((store, self.log.create(ids)?))
    }

    fn reset_status(&self, log_status: LogStatus) -> Result<()> {
        let new = DataStatus { log_status, ..DataStatus::default() };
        let forgotten = self.database.update_status(|data_status| *data_status = new);
        forgotten.map_err(|error| self.database.disk_error(error))
    }

    fn rename_database(&self, env: &impl StartEnv) -> Result<()> {
        let Database { disk, dir, .. } = &self.database;
        let from = self.database.path();
        let to = from.with_extension("replaced");
        env.report(StartEvent::RenamingDatabase { from: &from, to: &to });
        let renamed = disk.rename(&from, &to).and_then(|()| disk.sync_dir(dir));
        renamed.map_err(|error| DataDirError::Disk(format!("cannot rename {}", from.display()), error))
    }
}

/// Returns the index of the last entry that is applied to the database.
fn consistent_index(backend: &Backend) -> Result<Index> {
    let stored = backend.get(Bucket::Meta, schema::meta::CONSISTENT_INDEX)?;
    let index = stored.and_then(|v| <[u8; 8]>::try_from(&v[..]).ok()).map_or(0, u64::from_be_bytes);
    Ok(Index(index))
}

/// Removes the members and the consistent index, because a new log starts at index 1 and adds the members again.
fn reset_members_and_index(backend: &mut Backend) -> Result<()> {
    for bucket in [Bucket::Members, Bucket::MembersRemoved] {
        let keys: Vec<_> =
            backend.range(bucket, b"", None).map(|record| Ok(record?.0)).collect::<Result<_>>()?;
        keys.iter().for_each(|key| backend.delete(bucket, key));
    }
    backend.delete(Bucket::Meta, schema::meta::CONSISTENT_INDEX);
    Ok(())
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
