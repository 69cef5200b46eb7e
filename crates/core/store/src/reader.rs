//! Read access to the store for other threads. Readers and the apply thread block each other only for a short time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use mvcc::{HashKv, KvReader};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::raftpb;

use crate::alarm::Alarms;
use crate::auth::{AuthState, Identity, Session};
use crate::lease::{Lease, LeaseTable, PAGE_MAX, collect_in_pages};
use crate::permission::PermissionCheck;
use crate::quota::Quota;
use crate::request::{self, Kind, Request};
use crate::{ApplyError, Emulation, Member, MemberChange, Members, Options, Version, membership, nested};

/// Number of finished compactions for which details are kept.
const COMPACTIONS_MAX: usize = 10;
/// An upper bound for the size of the write buffers. With it, most writes need not measure the buffers.
const BUFFERED_BYTES_MAX: u64 = 1 << 30;
/// The size of the write buffers is reported in whole pages of this size.
const REPORTED_PAGE_BYTES: u64 = 4096;

/// State that the apply thread publishes to readers.
pub(crate) struct Shared {
    pub options: Options,
    pub applied_index: AtomicU64,
    pub compaction_done: AtomicI64,
    pub compactions: Mutex<Compactions>,
    pub auth: ArcSwap<AuthState>,
    pub members: ArcSwap<Members>,
    pub alarms: ArcSwap<Alarms>,
    pub emulation: ArcSwap<Emulation>,
    pub owns_nospace: AtomicBool,
    pub may_have_diverged: AtomicBool,
    /// See [`Quota::volume_limit_bytes`]. The maximum stands for `None`.
    pub volume_limit_bytes: AtomicU64,
    pub leases: Mutex<LeaseTable>,
    pub storage_version: Mutex<Option<Version>>,
}

/// Result of a finished compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FinishedCompaction {
    /// The compact revision.
    pub revision: i64,
    /// Number of deleted records.
    pub deleted: u64,
    /// Hash of the key space at the compact revision, if it was computed.
    pub hash: Option<HashKv>,
}

/// The newest finished compactions, and the number of records deleted since the start.
#[derive(Default)]
pub(crate) struct Compactions {
    newest_last: VecDeque<FinishedCompaction>,
    deleted: u64,
}

impl Compactions {
    pub fn add(&mut self, done: FinishedCompaction) {
        self.deleted += done.deleted;
        self.newest_last.push_back(done);
        if self.newest_last.len() > COMPACTIONS_MAX {
            self.newest_last.pop_front();
        }
    }
}

/// Reader of the store. Cheap to clone. Remains valid when a snapshot replaces the state of the store.
#[derive(Clone)]
pub struct StoreReader {
    pub(crate) kv: KvReader,
    pub(crate) backend: backend::Reader,
    pub(crate) shared: Arc<Shared>,
}

impl StoreReader {
    /// Returns the reader of the key-value store. Check permissions first.
    #[must_use]
    pub fn kv(&self) -> &KvReader {
        &self.kv
    }

    /// Returns the reader of the database file.
    #[must_use]
    pub fn backend(&self) -> &backend::Reader {
        &self.backend
    }

    /// Returns the index of the last applied entry.
    #[must_use]
    pub fn applied_index(&self) -> u64 {
        self.shared.applied_index.load(Ordering::Acquire)
    }

    /// Returns the current revision.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.kv.current_revision()
    }

    /// Returns the releases whose checks apply to txns.
    #[must_use]
    pub fn emulation(&self) -> Arc<Emulation> {
        self.shared.emulation.load_full()
    }

    /// Returns whether Go etcd may have given another result to an entry that was applied since the last call.
    #[must_use]
    pub fn take_divergence_risk(&self) -> bool {
        self.shared.may_have_diverged.swap(false, Ordering::AcqRel)
    }

    /// Returns whether the cluster version admits members of Go etcd 3.5 or 3.6.
    #[must_use]
    pub fn admits_older_members(&self) -> bool {
        self.shared.members.load().cluster_version < Some(Version::V3_7)
    }

    /// Checks a request that another member has forwarded to this one for proposal.
    ///
    /// # Errors
    /// Returns the reason why a member could not apply the entry.
    pub fn check_proposal(&self, data: &Bytes) -> Result<(), String> {
        request::check_forwarded(data, self.shared.options.emulated_version, &self.members())
    }

    /// Checks a membership change that another member has forwarded. Returns the member that is added or updated, so
    /// that the caller can check its peer URLs.
    ///
    /// # Errors
    /// Returns the reason why a member could not apply the entry.
    pub fn check_conf_change(&self, change: &raftpb::ConfChange) -> Result<Option<Member>, String> {
        match membership::plan(&self.members(), change, self.shared.options.learners_max) {
            Ok(MemberChange::Added(member) | MemberChange::Updated(member)) => Ok(Some(member)),
            Err(error @ (ApplyError::InvalidEntry(_) | ApplyError::LastVoter)) => Err(error.to_string()),
            // All members reject the other changes when they apply them.
            _ => Ok(None),
        }
    }

    /// Returns the compact revision, or -1 if there was no compaction.
    #[must_use]
    pub fn compact_revision(&self) -> i64 {
        self.kv.compact_revision()
    }

    /// Returns the newest revision whose compaction has finished deleting records.
    #[must_use]
    pub fn compaction_done(&self) -> i64 {
        self.shared.compaction_done.load(Ordering::Acquire)
    }

    /// Returns the result of the compaction at `revision` if it is one of the newest.
    #[must_use]
    pub fn finished_compaction(&self, revision: i64) -> Option<FinishedCompaction> {
        self.shared.compactions.lock().newest_last.iter().find(|done| done.revision == revision).copied()
    }

    /// Returns the number of records deleted by compactions since the start.
    #[must_use]
    pub fn compacted_records(&self) -> u64 {
        self.shared.compactions.lock().deleted
    }

    /// Returns the auth state.
    #[must_use]
    pub fn auth(&self) -> Arc<AuthState> {
        self.shared.auth.load_full()
    }

    /// Returns whether authentication is enabled. Cheaper than [`StoreReader::auth`], whose reference count all threads
    /// change.
    #[must_use]
    pub fn is_auth_enabled(&self) -> bool {
        self.shared.auth.load().enabled
    }

    /// Returns whether the member is a learner. Cheaper than [`StoreReader::members`].
    #[must_use]
    pub fn is_learner(&self, id: u64) -> bool {
        self.shared.members.load().list.get(&id).is_some_and(|member| member.is_learner)
    }

    /// Returns the members and the cluster version.
    #[must_use]
    pub fn members(&self) -> Arc<Members> {
        self.shared.members.load_full()
    }

    /// Returns the active alarms.
    #[must_use]
    pub fn alarms(&self) -> Arc<Alarms> {
        self.shared.alarms.load_full()
    }

    /// Returns the storage version of the file, or `None` if it is unknown.
    #[must_use]
    pub fn storage_version(&self) -> Option<Version> {
        *self.shared.storage_version.lock()
    }

    /// Returns a lease.
    #[must_use]
    pub fn lease(&self, id: i64) -> Option<Lease> {
        self.shared.leases.lock().get(id)
    }

    /// Returns the keys attached to a lease in ascending order.
    #[must_use]
    pub fn lease_keys(&self, id: i64) -> Vec<Bytes> {
        collect_in_pages(|last| self.shared.leases.lock().keys_after(id, last).take(PAGE_MAX).collect())
    }

    /// Returns the number of keys that are attached to a lease.
    #[must_use]
    pub fn lease_key_count(&self, id: i64) -> usize {
        self.shared.leases.lock().keys(id).map_or(0, |keys| keys.len())
    }

    /// Returns a counter of the keys that were attached to leases. A snapshot resets it.
    #[must_use]
    pub fn lease_attachments(&self) -> u64 {
        self.shared.leases.lock().attachments
    }

    /// Returns the number of leases.
    #[must_use]
    pub fn lease_count(&self) -> usize {
        self.shared.leases.lock().len()
    }

    /// Returns all leases, sorted by id.
    #[must_use]
    pub fn leases(&self) -> Vec<Lease> {
        collect_in_pages(|last: Option<&Lease>| {
            self.shared.leases.lock().after(last.map(|lease| lease.id)).take(PAGE_MAX).collect()
        })
    }

    /// Returns whether this member has a NOSPACE alarm that no operator has raised. The database does not record that, so
    /// the result is false after a snapshot from the leader.
    #[must_use]
    pub fn owns_nospace(&self) -> bool {
        self.shared.owns_nospace.load(Ordering::Acquire)
    }

    /// Returns a number that changes with each commit to the file.
    #[must_use]
    pub fn txid(&self) -> u64 {
        self.backend.read().txid()
    }

    /// Returns the size of the file in bytes, including free pages.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.backend.size()
    }

    /// Returns the size of the used pages in bytes.
    #[must_use]
    pub fn size_in_use_bytes(&self) -> u64 {
        self.backend.read().size_in_use()
    }

    /// Returns the size that the file needs for its data and for the older pages that readers hold.
    #[must_use]
    pub fn size_held_bytes(&self) -> u64 {
        self.backend.read().size_held()
    }

    /// Returns the size of the file and that of its used pages, with the whole pages that the write buffers will fill.
    #[must_use]
    pub fn reported_sizes(&self) -> (u64, u64) {
        let tx = self.backend.read();
        let in_use = tx.size_in_use() + tx.buffered_bytes() / REPORTED_PAGE_BYTES * REPORTED_PAGE_BYTES;
        (tx.size().max(in_use), in_use)
    }

    /// Returns the limits for requests that are not proposed yet.
    #[must_use]
    pub fn quota(&self) -> Quota {
        let limit = self.shared.volume_limit_bytes.load(Ordering::Relaxed);
        let volume_limit_bytes = (limit != u64::MAX).then_some(limit);
        let tombstone_bytes = self.kv().future_tombstone_bytes();
        Quota { volume_limit_bytes, tombstone_bytes, ..Quota::new(self.shared.options.quota_bytes) }
    }

    /// Sets [`Quota::volume_limit_bytes`]. The limit does not affect the result of any entry.
    pub fn set_volume_limit(&self, bytes: Option<u64>) {
        self.shared.volume_limit_bytes.store(bytes.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Returns the quota in force in bytes, or `None` if it is disabled.
    #[must_use]
    pub fn quota_bytes(&self) -> Option<u64> {
        self.quota().limit()
    }

    /// Returns whether a request of this cost (see [`crate::quota`]) fits the quota. Called before a request is
    /// proposed.
    #[must_use]
    pub fn has_space(&self, cost_bytes: u64) -> bool {
        let quota = self.quota();
        let size_bytes = self.size_bytes();
        if !quota.has_space(|| self.backend.charged_size(), cost_bytes) {
            return false;
        }
        if cost_bytes == 0 {
            return true;
        }

        // As in etcd, the write buffers may exceed the quota. They must not exceed the volumes.
        let Some(limit) = quota.configured_bytes.and(quota.usable_bytes()) else { return true };
        size_bytes + BUFFERED_BYTES_MAX < limit || self.reported_sizes().0 + cost_bytes < limit
    }

    /// Returns how many bytes of tombstones a delete may add now, or `None` if even those of all keys fit.
    #[must_use]
    pub fn tombstone_bytes_max(&self) -> Option<u64> {
        let (size_bytes, in_use_bytes) = self.reported_sizes();
        let bytes_max = self.quota().tombstone_bytes_max(size_bytes, in_use_bytes);
        // A tombstone is shorter than the record of its key, but its estimate may be up to twice that.
        (bytes_max < 2 * in_use_bytes).then_some(bytes_max)
    }

    /// Checks permissions. `check` calls the method of [`PermissionCheck`] for the request.
    pub fn check(
        &self,
        identity: Identity<'_>,
        check: impl FnOnce(&PermissionCheck<'_>) -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        let auth = self.shared.auth.load();
        if !auth.enabled {
            return Ok(());
        }
        check(&PermissionCheck::new(&auth, &self.shared.leases, identity))
    }

    /// Returns whether the data of an applied normal entry may have been a txn that only older checks permit.
    #[must_use]
    pub fn may_have_been_contested(&self, data: &Bytes) -> bool {
        let auth = self.auth();
        let leases = &self.shared.leases;
        let is_contested = |request: Request| {
            let permission = PermissionCheck::new(&auth, leases, request.identity());
            matches!(&request.kind, Kind::Txn(txn) if permission.may_have_been_contested(txn))
        };
        match Request::decode(data) {
            Some(request) => is_contested(request),
            None => {
                nested::on_large_stack(data.len(), || Request::decode_leniently(data).is_ok_and(is_contested))
            }
        }
    }

    /// Checks the permissions for a Range.
    pub fn check_range(&self, identity: Identity<'_>, r: &pb::RangeRequest) -> Result<(), ApplyError> {
        self.check(identity, |permission| permission.range(r))
    }

    /// Checks that a user has the role root.
    pub fn check_admin(&self, identity: Identity<'_>) -> Result<(), ApplyError> {
        self.check(identity, |permission| permission.admin())
    }

    /// Starts a session for the user of a long-running request.
    pub fn begin_session(&self, identity: Identity<'_>) -> Result<Session, ApplyError> {
        self.shared.auth.load().begin_session(identity)
    }

    /// Starts a session for a user with the role root. As for all requests that need this role, the token may have an
    /// older auth revision.
    pub fn begin_admin_session(&self, identity: Identity<'_>) -> Result<Session, ApplyError> {
        let auth = self.shared.auth.load();
        auth.check_admin(identity)?;
        auth.begin_session(Identity { revision: auth.revision, ..identity })
    }

    /// Like [`StoreReader::check`], for the user of a long-running request.
    pub fn check_session(
        &self,
        session: &Session,
        check: impl FnOnce(&PermissionCheck<'_>) -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        let auth = self.shared.auth.load();
        check(&PermissionCheck::new(&auth, &self.shared.leases, auth.identity_of(session)?))
    }

    /// Checks that the auth state has not changed since the user was authenticated. Called after a read.
    pub fn check_still_current(&self, identity: Identity<'_>) -> Result<(), ApplyError> {
        self.shared.auth.load().check_still_current(identity)
    }
}
