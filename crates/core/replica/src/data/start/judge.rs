//! Reads the files of a member and decides whether they can be true. Nothing here changes the database or the log, so
//! a refused start leaves a rollback and every kind of recovery possible.

use raft::{Index, Snapshot};
use store::{Inspection, Member, Members, Store};

use super::log::{Locking, ReadLog};
use super::{
    DataDir, DataDirError, Ids, RestartOptions, Result, StartEnv, consistent_index, damage, etcd_3_5,
};
use crate::data::admission::{Record, conf_changes, same_roles};

/// The files of a member that may start.
pub struct Judged {
    pub(super) ids: Ids,
    pub(super) log: ReadLog,
    /// `None` if there is no database, and the log has all entries for a new one.
    pub(super) store: Option<Store>,
    /// The index of `db`, if the store is that of a received database which must replace it.
    pub(super) outdated: Option<Index>,
    /// Whether the database had other voters or learners than the store has now.
    pub(super) had_false_members: bool,
    pub(super) has_v2_keys: bool,
    /// Whether Go etcd was the last to write the database.
    pub(super) is_switch: bool,
    /// The first entry whose result no earlier run of Balsa has decided.
    pub(super) first_new: u64,
}

impl DataDir {
    pub(super) fn judge(&self, env: &impl StartEnv, options: RestartOptions<'_>) -> Result<Judged> {
        let database = &self.database;
        let backend = database.has_content(&database.path()).then(|| env.open_backend(database)).transpose();
        // A recovery tool may have held the lock of the database, so nothing is read before that lock is taken.
        self.check_fence()?;
        let ids = self.log.ids()?;
        let backend = backend?;

        let applied = backend.as_ref().map_or(Ok(Index(0)), consistent_index)?;
        let lacks_fingerprints = backend.as_ref().is_some_and(|backend| !backend.had_fingerprints());
        let locking = if database.options.read_only { Locking::Unlocked } else { Locking::Locked };
        let load = || backend.map(|backend| env.open_store(backend, ids)).transpose();
        let (log, store) = env.run_both(|| self.log.read(locking), load);
        let log = log?;
        self.check_restored_log(applied, &log)?;
        if store.is_err() {
            damage::check_log_reaches(applied, &log)?;
        }

        let snapshot = self.newest_snapshot(&log);
        let outdated = (applied < snapshot.index).then_some(applied);
        let store = match outdated {
            None => store?,
            // The previous process has recorded a snapshot of the leader, but has not replaced its database.
            Some(_) if database.has_content(&database.received_path(snapshot.index)) => {
                let own = store.ok().flatten().and_then(|store| store.own_emulation());
                let mut received = self.open_received(env, ids, &snapshot)?;
                received.inherit_emulation(own);
                Some(received)
            }
            Some(_) => {
                store?;
                return Err(DataDirError::DamagedDatabase(
                    "failed to recover v3 backend from snapshot: failed to find database snapshot file (snap: snapshot \
                     file doesn't exist)"
                        .into(),
                ));
            }
        };

        // The copy of a snapshot or a repair has no fingerprints either, until its first commit.
        let is_fresh_copy = applied <= snapshot.index && database.has_copy_marker();
        let is_switch = lacks_fingerprints && !is_fresh_copy;
        // A replayed entry must get the result that it had, or that the Go members gave it. So the emulated release
        // applies to all entries after Go etcd, to the unapplied ones after an interrupted switch, and otherwise only to
        // those that this log does not have yet.
        let first_new = if is_switch || store.is_none() {
            0
        } else if applied.0 < database.last_switch().map_err(|error| database.disk_error(error))? {
            applied.0 + 1
        } else {
            log.last_index().0 + 1
        };

        let mut judged = Judged {
            ids,
            log,
            store,
            outdated,
            is_switch,
            first_new,
            had_false_members: false,
            has_v2_keys: false,
        };

        judged.compare(&snapshot, options)?;
        self.check_end(&judged.log, judged.members(), ids)?;
        if judged.is_switch && judged.has_v2_keys && !options.drops_v2_keys {
            return Err(DataDirError::V2Keys);
        }

        let contested = database.last_contested().map_err(|error| database.disk_error(error))?;
        if let Some(index) = contested.filter(|index| *index > applied.max(snapshot.index).0) {
            if !options.names_release {
                return Err(DataDirError::Contested(index));
            }
            judged.first_new = judged.first_new.min(index);
        }
        Ok(judged)
    }

    /// Checks and loads the database that was received with `snapshot`.
    fn open_received(&self, env: &impl StartEnv, ids: Ids, snapshot: &Snapshot) -> Result<Store> {
        let backend = self.database.open_at(&self.database.received_path(snapshot.index))?;
        Record::of(snapshot)
            .admit(&Inspection::of(&backend)?)
            .map_err(|cause| DataDirError::DamagedDatabase(cause.into()))?;
        Ok(env.open_store(backend, ids)?)
    }

    /// Judges the log as [`DataDir::judge`] does, for a tool that cannot rely on the database.
    pub(crate) fn judge_log(&self) -> Result<()> {
        let ids = self.log.ids()?;
        let log = self.log.read(Locking::Unlocked)?;
        let snapshot = self.newest_snapshot(&log);
        let voters =
            snapshot.conf_state.voters.iter().map(|id| (id.0, Member { id: id.0, ..Member::default() }));
        self.check_end(&log, (Members { list: voters.collect(), ..Members::default() }, snapshot.index), ids)
    }

    /// Checks that the log has lost no committed entry. `members` are those at the entry `applied`.
    fn check_end(&self, log: &ReadLog, (members, applied): (Members, Index), ids: Ids) -> Result<()> {
        damage::check_log(log)?;
        // Without syncs, holes are what the operator has agreed to.
        if !self.database.options.unsafe_no_sync {
            damage::check_remains(log, members, applied, ids.member)?;
        }
        Ok(())
    }

    /// Returns the newest snapshot of the log. It has no data if its file is lost.
    pub(super) fn newest_snapshot(&self, log: &ReadLog) -> Snapshot {
        let record = log.snapshots.last().cloned().unwrap_or_default();
        let file =
            wal::snap::find(self.database.disk.as_ref(), &self.database.dir, &record).unwrap_or_default();
        Snapshot {
            index: record.index,
            term: record.term,
            conf_state: record.conf_state.unwrap_or(file.conf_state),
            data: file.data,
        }
    }
}

impl Judged {
    /// Returns the store, if this is the first start on the data of Go etcd.
    pub fn switched_store(&self) -> Option<&Store> {
        self.store.as_ref().filter(|_| self.is_switch)
    }

    /// Returns the id of the member, and the members after the last entry of its log.
    pub fn latest_members(&self) -> (u64, Members) {
        let (mut members, applied) = self.members();
        for change in conf_changes(self.log.entries.iter().filter(|entry| entry.index > applied)) {
            members.replay(&change);
        }
        (self.ids.member, members)
    }

    /// Returns the members of the store, and its index.
    pub fn members(&self) -> (Members, Index) {
        self.store
            .as_ref()
            .map(|store| (store.members().clone(), Index(store.consistent_index())))
            .unwrap_or_default()
    }

    /// Compares the database with the log, and corrects its members in memory. A comparison with other members would come
    /// too late: a member that has lost their records would elect itself.
    fn compare(&mut self, snapshot: &Snapshot, options: RestartOptions<'_>) -> Result<()> {
        let Some(store) = &mut self.store else { return Ok(()) };
        let log = &self.log;
        let mut database = Inspection::of(store.backend())?;
        if Index(database.index) > log.last_index()
            && database.members.is_known_id(self.ids.member)
            && damage::may_be_ahead(store, &database, log)
        {
            return Ok(());
        }

        // Only a restore takes a snapshot before the first election. etcdctl 3.4 resets the index of the database, and leaves
        // the term and the members of the old cluster.
        if snapshot.term.0 == 1 && snapshot.index.0 == database.index && database.term > 1 {
            database.term = 0;
            database.is_legacy = true;
            database.conf_state = None;
        }
        damage::check_position(&database, log, options.repairs)?;

        let stored = database.members.clone();
        if database.is_legacy {
            self.has_v2_keys = etcd_3_5::has_v2_keys(snapshot, &log.entries);
            etcd_3_5::seed_members(store, snapshot, &log.entries)?;
            database.members.list.extend(store.members().list.clone());
            database.members.cluster_version = store.members().cluster_version;
        }

        let record =
            Record { snapshot, entries: &log.entries, learners_max: store.options_mut().learners_max };
        if !options.force_new_cluster {
            let voters =
                log.snapshots.iter().flat_map(|record| &record.conf_state).flat_map(|state| &state.voters);
            record
                .check_promotions(&database, voters.map(|id| id.0))
                .map_err(|cause| DataDirError::FalseMembers(cause.into()))?;
        }

        let members =
            record.members(&database).map_err(|cause| DataDirError::DamagedDatabase(cause.into()))?;
        self.had_false_members = !same_roles(&members, &stored);
        if self.had_false_members && database.is_legacy && etcd_3_5::lacks_v2_store(snapshot) {
            return Err(etcd_3_5::missing_file("the members in the database differ from those in the log"));
        }
        if members != stored || members != *store.members() {
            store.correct_members(members);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
