//! Write access to the state machine, owned by the apply thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use backend::schema::{cluster, meta};
use backend::{Backend, Bucket, Committer};
use bytes::Bytes;
use mvcc::{CompactProgress, Kv};
use parking_lot::Mutex;

use crate::alarm::Alarms;
use crate::auth::{self, AuthState};
use crate::lease::LeaseTable;
use crate::reader::{FinishedCompaction, Shared};
use crate::record::{damaged, decode_u64};
use crate::{ConfState, Emulation, Error, Members, Options, StoreReader, Version, membership, v2};

/// The replicated state of one member.
pub struct Store {
    pub(crate) backend: Backend,
    pub(crate) kv: Kv,
    pub(crate) options: Options,
    pub(crate) shared: Arc<Shared>,
    pub(crate) auth: Arc<AuthState>,
    pub(crate) members: Arc<Members>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) emulation: Arc<Emulation>,
    /// Position of the last applied entry.
    pub(crate) position: Position,
    /// Position that was last put into the bucket `meta`. It may not be committed yet.
    written: Position,
    conf_state: Option<ConfState>,
    /// Whether the members come from a v2 store, so that replayed entries must update them.
    pub(crate) is_seeded: bool,
    #[cfg(feature = "mutations")]
    seals_without_index: bool,
}

/// Index and term of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Position {
    pub index: u64,
    pub term: u64,
}

/// The position and the membership that a database records.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The consistent index.
    pub index: u64,
    /// The term of that entry, or 0.
    pub term: u64,
    /// The stored members.
    pub members: Members,
    /// The configuration after the last conf change. After a restore, it is that of the old cluster.
    pub conf_state: Option<ConfState>,
    /// Whether the file has the format of etcd 3.5 or older, where the v2 store has the authoritative members.
    pub is_legacy: bool,
}

impl Inspection {
    /// Reads these facts from a database.
    pub fn of(backend: &Backend) -> Result<Inspection, Error> {
        let Position { index, term } = load_position(backend)?;
        let decode = |json: Bytes| {
            ConfState::from_json(&json)
                .ok_or_else(|| damaged(Bucket::Meta, meta::CONF_STATE, "not a configuration"))
        };
        Ok(Inspection {
            index,
            term,
            members: membership::load(backend)?,
            conf_state: backend.get(Bucket::Meta, meta::CONF_STATE)?.map(decode).transpose()?,
            is_legacy: backend.get(Bucket::Meta, meta::STORAGE_VERSION)?.is_none(),
        })
    }
}

impl Store {
    /// Fails if the database names a version that no Balsa member accepts. Reads no other records.
    pub fn check_version(backend: &Backend) -> Result<(), Error> {
        for (bucket, key) in [(Bucket::Meta, meta::STORAGE_VERSION), (Bucket::Cluster, cluster::VERSION)] {
            let version =
                backend.get(bucket, key)?.and_then(|value| Version::parse(str::from_utf8(&value).ok()?));
            if let Some(version) = version.filter(|version| *version > Version::V3_7) {
                return Err(Error::UnsupportedStorageVersion(version));
            }
        }
        Ok(())
    }

    /// Finds the damage for which [`Store::open`] would refuse a database, without building the index in memory.
    pub fn inspect(mut backend: Backend) -> Result<Inspection, Error> {
        Store::check_tables(&mut backend)?;
        mvcc::check_records(&backend.read())?;
        Inspection::of(&backend)
    }

    /// Like [`Store::inspect`], but returns the hash of the readable records, which is computed in the same pass.
    pub fn inspect_and_hash(mut backend: Backend) -> Result<u32, Error> {
        Store::check_tables(&mut backend)?;
        let readable = mvcc::hash_readable_records(&backend.read())?;
        readable.completeness?;
        Inspection::of(&backend)?;
        Ok(readable.hash)
    }

    fn check_tables(backend: &mut Backend) -> Result<(), Error> {
        load_tables(backend, 0)?;
        Emulation::load(backend)?;
        Ok(())
    }

    /// Loads the state from the database, and checks all that it reads. Does not change the file.
    pub fn open(mut backend: Backend, options: Options) -> Result<Self, Error> {
        let storage_version = check_storage_version(&backend, options.emulated_version)?;
        let kv = Kv::open_with_quotas(&mut backend, &options.prefix_quotas)?;
        kv.check_complete()?;

        let (mut leases, alarms, auth) = load_tables(&mut backend, options.lease_ttl_min)?;
        kv.for_each_leased(|key, lease| leases.move_key(key, 0, lease));
        let leases = Mutex::new(leases);
        let alarms = Arc::new(alarms);
        let auth = Arc::new(auth);

        let members = Arc::new(membership::load(&backend)?);
        check_cluster_version(members.cluster_version, options.emulated_version)?;
        let position = load_position(&backend)?;
        let emulation = Arc::new(Emulation::load(&backend)?);

        let compaction_done = if kv.is_compacting() { -1 } else { kv.compact_revision() };
        let shared = Arc::new(Shared {
            options: options.clone(),
            applied_index: AtomicU64::new(position.index),
            compaction_done: AtomicI64::new(compaction_done),
            compactions: Mutex::default(),
            auth: ArcSwap::new(auth.clone()),
            members: ArcSwap::new(members.clone()),
            alarms: ArcSwap::new(alarms.clone()),
            emulation: ArcSwap::new(emulation.clone()),
            owns_nospace: false.into(),
            may_have_diverged: false.into(),
            volume_limit_bytes: u64::MAX.into(),
            leases,
            storage_version: Mutex::new(storage_version),
        });

        Ok(Self {
            backend,
            kv,
            options,
            shared,
            auth,
            members,
            alarms,
            emulation,
            position,
            written: position,
            conf_state: None,
            is_seeded: false,
            #[cfg(feature = "mutations")]
            seals_without_index: false,
        })
    }

    /// Makes [`Store::seal`] omit the consistent index. The simulator uses this to show that it detects the fault.
    #[doc(hidden)]
    #[cfg(feature = "mutations")]
    pub fn seal_without_index(&mut self) {
        self.seals_without_index = true;
    }

    /// Replaces the state with a snapshot from the leader. `backend` contains the state at the entry `index`. Existing
    /// readers see the new state.
    ///
    /// # Errors
    /// Returns the errors of [`Store::open`] and leaves the state unchanged.
    pub fn restore(&mut self, backend: Backend, index: u64, term: u64) -> Result<(), Error> {
        self.replace(Store::open(backend, self.options.clone())?, index, term)
    }

    /// Like [`Store::restore`], for a store that was opened with the options of this one.
    pub fn replace(&mut self, mut opened: Store, index: u64, term: u64) -> Result<(), Error> {
        opened.inherit_emulation(self.own_emulation());
        opened.write_position();
        let Store { backend, kv, shared, auth, members, alarms, emulation, position, written, .. } = opened;

        // Replace permissions first, so that new data is never read with old permissions.
        self.auth = auth;
        self.publish_auth();

        self.kv.replace(kv, &mut self.backend, backend);
        std::mem::swap(&mut *self.shared.leases.lock(), &mut *shared.leases.lock());
        self.members = members;
        self.alarms = alarms;
        self.shared.emulation.store(emulation.clone());
        self.emulation = emulation;
        self.shared.owns_nospace.store(false, Ordering::Release);
        self.publish_members();
        self.publish_alarms();

        *self.shared.storage_version.lock() = *shared.storage_version.lock();
        let done = shared.compaction_done.load(Ordering::Acquire);
        self.shared.compaction_done.store(done, Ordering::Release);

        self.position = position;
        self.written = written;
        self.conf_state = None;
        self.is_seeded = false;
        self.commit_at(index, term)
    }

    /// Commits a received database as the state after the entry `index`. etcd 3.5 may have stored an earlier index.
    pub fn commit_at(&mut self, index: u64, term: u64) -> Result<(), Error> {
        self.advance(index, term);
        self.commit()
    }

    /// Returns the consistent index: the index of the last entry whose changes are in the backend, including its write
    /// buffer.
    #[must_use]
    pub fn consistent_index(&self) -> u64 {
        self.position.index
    }

    /// Returns the term of the entry at the consistent index, or 0 if it is unknown.
    #[must_use]
    pub fn consistent_term(&self) -> u64 {
        self.position.term
    }

    /// Returns a reader for other threads.
    #[must_use]
    pub fn reader(&self) -> StoreReader {
        StoreReader {
            kv: self.kv.reader(&self.backend),
            backend: self.backend.reader(),
            shared: self.shared.clone(),
        }
    }

    /// Returns the options with which later entries are applied. Readers keep the original ones.
    pub fn options_mut(&mut self) -> &mut Options {
        &mut self.options
    }

    /// Returns the current members.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Returns the current revision.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.kv.current_revision()
    }

    /// Sets the raft configuration after a conf change. It is stored with the next commit.
    pub fn set_conf_state(&mut self, state: ConfState) {
        self.conf_state = Some(state);
    }

    /// Returns the number of changes in the open write buffer.
    #[must_use]
    pub fn pending_ops(&self) -> usize {
        self.backend.pending_ops()
    }

    /// Returns the size of the keys and values in the open write buffer.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.backend.pending_bytes()
    }

    /// Seals the write buffer and its consistent index for the commit thread. Returns false if the buffer is empty or
    /// the previous commit is still running.
    pub fn seal(&mut self) -> bool {
        self.backend.set_position(self.position.index);
        #[cfg(feature = "mutations")]
        if self.seals_without_index {
            return self.backend.seal();
        }
        self.write_position();
        self.backend.seal()
    }

    /// Returns the handle with which the commit thread commits sealed buffers.
    #[must_use]
    pub fn committer(&self) -> Committer {
        self.backend.committer()
    }

    /// Seals the write buffer and commits it on this thread. After an error the process must stop.
    pub fn commit(&mut self) -> Result<(), Error> {
        self.write_position();
        Ok(self.backend.commit()?)
    }

    /// Returns whether [`Self::maintain`] has work to do.
    #[must_use]
    pub fn needs_maintenance(&self) -> bool {
        self.kv.is_compacting()
    }

    /// See [`Kv::is_compaction_overdue`].
    #[must_use]
    pub fn is_maintenance_overdue(&self) -> bool {
        self.kv.is_compaction_overdue()
    }

    /// See [`Kv::compaction_step_records`].
    #[must_use]
    pub fn maintenance_step_records(&self) -> usize {
        self.kv.compaction_step_records()
    }

    /// See [`Kv::prepare_compact_step`].
    pub fn prepare_maintenance(&mut self, budget: usize) -> mvcc::NextStep {
        self.kv.prepare_compact_step(&self.backend, budget)
    }

    /// Processes at most `budget` records of a compaction (up to 1000). Returns whether there is more to do.
    pub fn maintain(&mut self, budget: usize) -> Result<bool, Error> {
        let progress = self.kv.compact_step(&mut self.backend, budget)?;
        if let CompactProgress::Done { revision, deleted, hash } = progress {
            self.shared.compactions.lock().add(FinishedCompaction { revision, deleted, hash });
            self.shared.compaction_done.store(revision, Ordering::Release);
        }
        Ok(self.kv.is_compacting())
    }

    /// Starts a defragmentation. Each of the following commits moves a few pages.
    pub fn start_defragment(&self) {
        self.backend.start_defragment();
    }

    /// Returns the database for a defragmentation. Records must not be changed through it.
    pub fn backend_mut(&mut self) -> &mut Backend {
        &mut self.backend
    }

    /// Panics if the parts of the state contradict each other. Visits all leased keys, so only tests call it.
    pub fn assert_invariants(&self) {
        self.kv.assert_invariants();
        self.shared.leases.lock().assert_matches(&self.kv);
        assert!(self.written.index <= self.position.index, "the stored index is ahead of the applied one");
        assert!(
            self.members.list.keys().all(|id| !self.members.removed.contains(id)),
            "a removed member is listed"
        );
        assert!(**self.shared.members.load() == *self.members, "readers see other members than entries do");
        assert_eq!(
            self.shared.auth.load().revision,
            self.auth.revision,
            "readers see other permissions than entries do"
        );
        // A member clears its own alarm automatically, so a false claim could later clear the alarm of an operator.
        assert!(
            !self.shared.owns_nospace.load(Ordering::Acquire) || self.has_nospace(self.options.member_id),
            "the member owns an alarm that is not raised"
        );
    }

    /// Returns whether a defragmentation is running.
    #[must_use]
    pub fn is_defragmenting(&self) -> bool {
        self.backend.is_defragmenting()
    }

    /// Returns the membership as v2 store for a `.snap` file.
    #[must_use]
    pub fn snapshot_data(&self) -> Bytes {
        v2::encode(&self.members)
    }

    /// Closes the store and returns its database.
    #[must_use]
    pub fn into_backend(self) -> Backend {
        self.backend
    }

    /// Returns the database, for tools and tests.
    #[must_use]
    pub fn backend(&self) -> &Backend {
        &self.backend
    }

    /// Migrates the storage version of the file to the cluster version. Called every few seconds, as in etcd. The
    /// storage version never exceeds the emulated version, nor falls below `wal_version`, the version that the log
    /// entries since the last snapshot require. Returns the new version if it has changed.
    ///
    /// # Errors
    /// Returns [`Error::Migrate`] if the log requires a newer version than the cluster version.
    pub fn migrate_storage(&mut self, wal_version: Version) -> Result<Option<Version>, Error> {
        let Some(target) = self.members.cluster_version.filter(|v| *v != Version::V3_0) else {
            return Ok(None);
        };
        let present = *self.shared.storage_version.lock();
        let from = present.unwrap_or(Version::V3_5);
        let is_supported = Version::V3_5 <= target && target <= self.options.emulated_version;
        if from == target || !is_supported {
            return Ok(None);
        }

        if target < from && wal_version > target {
            let reason = format!("log entries need {wal_version}: take a snapshot first");
            return Err(Error::Migrate { from, to: target, reason });
        }

        if target < Version::V3_6 {
            self.backend.delete(Bucket::Meta, meta::STORAGE_VERSION);
        } else {
            self.put_meta(meta::STORAGE_VERSION, target.to_string().into());
        }
        *self.shared.storage_version.lock() = Some(target);
        Ok(Some(target))
    }

    fn write_position(&mut self) {
        if let Some(state) = self.conf_state.take() {
            self.put_meta(meta::CONF_STATE, state.to_json().into());
        }

        if self.position == self.written || self.position.index == 0 {
            return;
        }
        let Position { index, term } = self.position;
        assert!(
            index >= self.written.index,
            "the consistent index would fall from {} to {index}",
            self.written.index
        );

        self.put_meta(meta::CONSISTENT_INDEX, Bytes::copy_from_slice(&index.to_be_bytes()));
        if term != 0 {
            self.put_meta(meta::TERM, Bytes::copy_from_slice(&term.to_be_bytes()));
        }
        self.written = self.position;
    }

    pub(crate) fn put_meta(&mut self, key: &'static [u8], value: Bytes) {
        self.backend.put(Bucket::Meta, Bytes::from_static(key), value);
    }

    pub(crate) fn publish_auth(&self) {
        self.shared.auth.store(self.auth.clone());
    }

    pub(crate) fn publish_members(&self) {
        self.shared.members.store(self.members.clone());
    }

    pub(crate) fn publish_alarms(&self) {
        self.shared.alarms.store(self.alarms.clone());
    }
}

fn load_tables(backend: &mut Backend, lease_ttl_min: i64) -> Result<(LeaseTable, Alarms, AuthState), Error> {
    backend.read().check_buckets()?;
    Ok((LeaseTable::load(backend, lease_ttl_min)?, Alarms::load(backend)?, auth::record::load(backend)?))
}

fn load_position(backend: &Backend) -> Result<Position, Error> {
    let number = |key: &'static [u8]| -> Result<u64, Error> {
        let value = backend.get(Bucket::Meta, key)?;
        value.map_or(Ok(0), |v| decode_u64(Bucket::Meta, key, &v))
    };
    Ok(Position { index: number(meta::CONSISTENT_INDEX)?, term: number(meta::TERM)? })
}

/// Returns the storage version, or an error if it is too new. Files of etcd 3.5 have none, but they have a `term` key.
fn check_storage_version(backend: &Backend, own: Version) -> Result<Option<Version>, Error> {
    if let Some(value) = backend.get(Bucket::Meta, meta::STORAGE_VERSION)? {
        let parsed = std::str::from_utf8(&value).ok().and_then(Version::parse);
        let version = parsed.ok_or_else(|| damaged(Bucket::Meta, meta::STORAGE_VERSION, "not a version"))?;
        return if version > own {
            Err(Error::UnsupportedStorageVersion(version))
        } else {
            Ok(Some(version))
        };
    }
    let has_term = backend.get(Bucket::Meta, meta::TERM)?.is_some();
    Ok(has_term.then_some(Version::V3_5))
}

pub(crate) fn check_cluster_version(cluster: Option<Version>, own: Version) -> Result<(), Error> {
    match cluster {
        Some(cluster) if cluster > own => Err(Error::ClusterVersionTooHigh { cluster, server: own }),
        _ => Ok(()),
    }
}
