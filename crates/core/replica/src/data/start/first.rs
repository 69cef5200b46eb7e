//! The first start of a member, which bootstraps a cluster or joins one.

use backend::{Backend, Bucket, schema};
use raft::Index;
use store::{Member, Store};

use super::log::Log;
use super::{
    DataDir, DataDirError, FirstStart, Ids, Result, StartEnv, StartEvent, StartedMember, consistent_index,
};
use crate::{Bootstrapped, Database, Explanation, LogStatus};

impl DataDir {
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
    pub(super) fn create(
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

        let bootstrapped = match (applied, members) {
            (Index(0), [_]) => Bootstrapped::Alone,
            (Index(0), _) => Bootstrapped::WithOthers,
            _ => Bootstrapped::No,
        };
        let (store, mut log) =
            self.create_files(env, backend, ids, LogStatus { bootstrapped, ..log_status })?;
        log.seed(members)?;
        Ok(log.into_started(ids, store))
    }

    /// Opens the database for a first start. A recovery tool may have held its lock, and put new files in place meanwhile.
    fn open_without_log(&self, env: &impl StartEnv) -> Result<Backend> {
        let backend = env.open_backend(&self.database)?;
        if self.is_initialized() {
            let dir = self.log.dir.display();
            let cause = Explanation::new(format!("a log has appeared in {dir} during the start"));
            return Err(DataDirError::Damaged(cause.with_advice("; start the member again")));
        }
        Ok(backend)
    }

    fn missing_log(&self, applied: Index) -> DataDirError {
        let cause = format!(
            "the database {} contains entries up to index {applied}, but there is no log in {}: mount its volume, or start \
             with the --wal-dir that contains the log",
            self.database.path().display(),
            self.log.dir.display()
        );
        let advice = format!(
            ". If it is lost, run '{}', or for the only member '{} --in-place'",
            crate::replace_command(self.database.member_name()),
            self.salvage_command()
        );
        DataDirError::Damaged(Explanation::new(cause).with_advice(advice))
    }

    /// Starts a member that joins a running cluster. Its log and database are empty, because the leader replicates all
    /// data. The database of an earlier member is renamed and kept.
    pub(super) fn join(&self, env: &impl StartEnv, ids: Ids, log_status: LogStatus) -> Result<StartedMember> {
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

    fn rename_database(&self, env: &impl StartEnv) -> Result<()> {
        let Database { disk, dir, .. } = &self.database;
        let from = self.database.path();
        let to = from.with_extension("replaced");
        env.report(StartEvent::RenamingDatabase { from: &from, to: &to });
        let renamed = disk.rename(&from, &to).and_then(|()| disk.sync_dir(dir));
        renamed.map_err(|error| DataDirError::Disk(format!("cannot rename {}", from.display()), error))
    }
}

/// Removes the members and the consistent index, because a new log starts at index 1 and adds the members again.
fn reset_members_and_index(backend: &mut Backend) -> Result<()> {
    for bucket in [Bucket::Members, Bucket::MembersRemoved] {
        let keys: Vec<_> =
            backend.range(bucket, b"", None).map(|record| Ok(record?.0)).collect::<Result<_>>()?;
        for key in &keys {
            backend.delete(bucket, key);
        }
    }
    backend.delete(Bucket::Meta, schema::meta::CONSISTENT_INDEX);
    Ok(())
}
