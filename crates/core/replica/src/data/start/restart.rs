//! A start on existing files.

use raft::Index;
use store::{Member, Store};

use super::force::{self, Force};
use super::log::Log;
use super::{
    DataDir, DataDirError, Ids, Judged, RestartOptions, Result, StartEnv, StartEvent, StartedMember, repair,
};
use crate::files::EncodedSnapshot;
use crate::{Finding, LogStatus, OwnAlarmFile, Purpose};

impl DataDir {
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
        let is_first_force = options.force_new_cluster && !self.database.is_forced();
        let purpose = if is_first_force { Purpose::Force } else { Purpose::Serve };
        for finding in self.admit(purpose)? {
            env.report(StartEvent::Warning(finding));
        }

        let options = RestartOptions { force_new_cluster: is_first_force, ..options };
        self.resume_repair(env)
            .and_then(|()| self.judge(env, options))
            .map_err(|error| self.with_advice(error))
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

    fn load(
        &self,
        env: &impl StartEnv,
        options: RestartOptions<'_>,
        mut judged: Judged,
    ) -> Result<StartedMember> {
        let ids = judged.ids;
        let seed = missing_seed(&judged, options)?;
        let store = match judged.store.take() {
            Some(store) => store,
            None => self.open_store(env, ids)?,
        };
        judged.log.raise_commit(Index(store.consistent_index()));

        let force = Force::decide(options.force_new_cluster, self, &judged.log, &store, ids.member);
        if force.acts() && seed.is_none() {
            force::plan(self, &judged.log, &store, ids.member)?;
        }

        // The member may start, so the files may change from here on.
        let (mut store, mut log) = self.reconcile(env, judged, store)?;
        if let Some(members) = seed {
            log.seed(members)?;
        }
        let alarm_file =
            OwnAlarmFile::new(self.database.disk.clone(), disk::parent(&self.database.dir).into());
        alarm_file.recover(&mut store, &log.entries, self.log.mutation);

        match force {
            Force::First | Force::AfterFailedJoin => self.force(env, force, &mut log, &store, ids.member)?,
            Force::NotAsked | Force::Ignored => self.note_start(env, &log, force == Force::Ignored)?,
        }
        Ok(log.into_started(ids, store))
    }

    fn open_store(&self, env: &impl StartEnv, ids: Ids) -> Result<Store> {
        Ok(env.open_store(env.open_backend(&self.database)?, ids)?)
    }

    /// Finishes what a crash or Go etcd has left undone, so that the log continues the database. Opens the log for
    /// appending.
    fn reconcile(&self, env: &impl StartEnv, judged: Judged, mut store: Store) -> Result<(Store, Log)> {
        let disk_error = |error| self.database.disk_error(error);
        let applied = Index(store.consistent_index());
        let last = judged.log.last_index();

        self.database.note_switch(&store, last.max(applied)).map_err(disk_error)?;
        wal::snap::remove_leftovers(self.database.disk.as_ref(), &self.database.dir)?;
        self.report_changes(env, &judged)?;
        let mut log = self.log.open(judged.log)?;

        if let Some(applied) = judged.outdated {
            let (snapshot, term) = log.snapshot();
            env.report(StartEvent::AdoptingSnapshot { applied, snapshot });
            // The next start can no longer tell that Go etcd has written the log.
            store.emulate_from(judged.first_new);
            store.commit_at(snapshot.0, term.0)?;
            drop(store);
            self.database.adopt_received(snapshot).map_err(disk_error)?;
            store = self.open_store(env, judged.ids)?;
        }
        if applied > last {
            env.report(StartEvent::AdoptingDatabase { applied, last });
            self.record_snapshot(&mut log, &store)?;
        }
        self.forget_regained_loss(&log)?;

        if store.emulate_from(judged.first_new) {
            store.commit()?;
        }
        env.defragment_if_due(store.backend_mut())?;
        Ok((store, log))
    }

    /// Tells the operator what the start discards or corrects.
    fn report_changes(&self, env: &impl StartEnv, judged: &Judged) -> Result<()> {
        if let Some(wal::Remains { file, offset, entries, .. }) = &judged.log.wal.remains {
            env.report(StartEvent::RepairedLog { path: file, offset: *offset });
            if *entries > 0 {
                env.report(StartEvent::DroppedEntries { count: *entries });
            }
        }
        if judged.had_false_members {
            env.report(StartEvent::CorrectedMembers);
        }
        if judged.has_v2_keys {
            env.report(StartEvent::DroppingV2Keys);
        }
        if self.database.has_refused_marker().map_err(|error| self.database.disk_error(error))? {
            env.report(StartEvent::MayLackTxn);
        }
        Ok(())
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

    /// Clears a stored loss that has ended. Go etcd may have caught up on these files, or may have been forced, and it
    /// does not remove the marker.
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
}

/// Returns the members with which the log must still begin, because the first start was interrupted.
fn missing_seed<'a>(judged: &Judged, options: RestartOptions<'a>) -> Result<Option<&'a [Member]>> {
    let own_id = judged.ids.member;
    match options.initial_members.filter(|_| judged.log.is_unseeded()) {
        Some(members) if members.iter().all(|member| member.id != own_id) => {
            Err(DataDirError::Unseeded(own_id))
        }
        seed => Ok(seed),
    }
}
