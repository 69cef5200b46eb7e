//! The handle of a running member that request handlers and tasks share: reads of the store, proposals, leadership.

mod assemble;
mod freshness;
mod leader_transfer;
mod propose;
mod reads;
mod sickness;
mod space;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use node::Input;
use proto::etcdserverpb as pb;
use replica::{Database, FileJob, PinRequest};
use settings::Config;
use store::{Identity, Session, Store, StoreReader};
use tokio::sync::{Notify, Semaphore, oneshot, watch};

use crate::copy::PinnedCopy;
use crate::end_reason::Failure;
use crate::grpc_status::{self, OrStatus, Status};
use crate::host::Host;
use crate::peer::Peers;
use crate::published_state::{AppliedState, Leadership};
use crate::stats::Stats;
use crate::thread::background::Background;
use crate::thread::leases::Leases;
use crate::thread::mailbox::Sender;
use crate::thread::watch::Hub;
use crate::thread::{jobs, raft};
use crate::waiters::{RequestIds, Waiters};
pub use assemble::{Hooks, Parts, Threads, assemble};
pub use reads::ReadRounds;
pub use sickness::movable;

pub use crate::stats::Field;

impl Field {
    /// Returns whether the member itself needs the result, or an operator who examines it.
    pub(crate) fn is_upkeep(self) -> bool {
        use Field::{
            Alarm, AuthStatus, Authenticate, ClusterMemberAttrSet, ClusterVersionSet, DowngradeInfoSet,
            LeaseCheckpoint,
        };
        matches!(
            self,
            Alarm
                | LeaseCheckpoint
                | Authenticate
                | AuthStatus
                | ClusterVersionSet
                | ClusterMemberAttrSet
                | DowngradeInfoSet
        )
    }
}

/// The user of a request: an owned [`Identity`]. The type is named as in etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthInfo {
    /// User name. Empty if the request is not authenticated.
    pub user: String,
    /// Auth revision at which the user was authenticated. 0 if the request is not authenticated.
    pub revision: u64,
}

impl AuthInfo {
    /// Borrows the user in the form that the store takes.
    #[inline]
    pub fn identity(&self) -> Identity<'_> {
        Identity { user: &self.user, revision: self.revision }
    }
}

/// Records the steps of a proposal. `()` records nothing.
pub trait Span: Send + Sync {
    /// Records that something has happened now.
    fn add_event(&self, _name: &'static str) {}
    /// Records why the proposal has no result.
    fn add_exception(&self, _status: &Status) {}
}

impl Span for () {}

/// The handle of a running member. It has no state of a handler or of a [`crate::Feature`].
pub struct Engine {
    config: Arc<Config>,
    id: u64,
    cluster_id: u64,
    version: &'static str,
    host: Host,
    stats: Arc<Stats>,
    peers: Peers,
    /// Steps the consensus state machine.
    raft: Arc<raft::RaftHandle>,
    /// Queue of the apply thread.
    apply: Sender<jobs::Apply>,
    waiters: Arc<Waiters>,
    /// Generates request and lease ids.
    ids: RequestIds,
    applied: Arc<AppliedState>,
    synced: replica::SyncedIndex,
    leadership: Arc<Leadership>,
    store: StoreReader,
    hub: Hub,
    leases: Leases,
    /// Linearizable reads that wait for a quorum.
    reads: ReadRounds,
    request_timeout: Duration,
    background: Arc<Background>,
    /// See [`crate::resources::Budgets::entries`].
    unapplied_max: u64,
    /// Memory in KiB for large requests that are proposed but not yet applied.
    proposed_kib: Semaphore,
    /// Becomes true when the member stops.
    stop: watch::Receiver<bool>,
    /// Number of requests whose defragmentation is running.
    defragmenting: AtomicUsize,
    /// Notified when this member has raised its alarm NOSPACE.
    nospace_raised: Notify,
    volume_limits: parking_lot::Mutex<replica::VolumeLimits>,
    database: Database,
    disk: Arc<disk::PinnedDisk>,
    /// [`Database::is_wrong`] as last published.
    is_wrong: watch::Sender<bool>,
    /// See [`Engine::has_intact_peer`].
    has_intact_peer: AtomicBool,
    /// Queue of the thread that purges files.
    snap: Sender<FileJob>,
    failure: Failure,
}

impl Engine {
    /// Configuration.
    #[inline]
    pub fn config(&self) -> &Arc<Config> {
        &self.config
    }

    /// Id of this member.
    #[inline]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Id of the cluster.
    #[inline]
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// Version that this member announces: "3.7.5" unless it is configured to emulate another release.
    #[inline]
    pub fn version(&self) -> &'static str {
        self.version
    }

    /// The program in which the member runs.
    #[inline]
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// The metrics.
    #[inline]
    pub fn stats(&self) -> &Arc<Stats> {
        &self.stats
    }

    /// The other members.
    #[inline]
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Requests that wait for a response.
    #[inline]
    pub(crate) fn waiters(&self) -> &Arc<Waiters> {
        &self.waiters
    }

    /// Index and term of the last applied entry.
    #[inline]
    pub fn applied(&self) -> &Arc<AppliedState> {
        &self.applied
    }

    /// Role, leader and commit index.
    #[inline]
    pub fn leadership(&self) -> &Arc<Leadership> {
        &self.leadership
    }

    /// Read access to the store.
    #[inline]
    pub fn store(&self) -> &StoreReader {
        &self.store
    }

    /// Watch streams.
    #[inline]
    pub fn hub(&self) -> &Hub {
        &self.hub
    }

    /// The lease clock.
    #[inline]
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Timeout of proposals and linearizable reads.
    #[inline]
    pub fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    /// Threads for long-running work.
    #[inline]
    pub fn background(&self) -> &Background {
        &self.background
    }

    /// The database file, with what is known about damage to it.
    #[inline]
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// Ends the member, and runs the tasks that it cannot do without.
    #[inline]
    pub fn failure(&self) -> &Failure {
        &self.failure
    }

    /// Returns an id that no other request or lease has.
    pub fn next_id(&self) -> u64 {
        self.ids.next()
    }

    /// Returns the number of requests that wait for a result.
    pub fn pending_requests(&self) -> usize {
        self.waiters.in_flight()
    }

    /// Returns the user of the session with the current auth revision, for a further proposal of a long request.
    pub fn current_auth_info(&self, session: &Session) -> Result<AuthInfo, Status> {
        let auth = self.store.auth();
        let Identity { user, revision } = auth.identity_of(session).or_status()?;
        Ok(AuthInfo { user: user.to_owned(), revision })
    }

    /// Returns the identity for the member's own proposals, such as the revocation of an expired lease: `root`, which
    /// exists while auth is enabled.
    pub fn own_identity(&self) -> AuthInfo {
        let auth = self.store.auth();
        match auth.enabled {
            true => AuthInfo { user: store::auth::ROOT.to_owned(), revision: auth.revision },
            false => AuthInfo::default(),
        }
    }

    /// Returns the peer URLs of the leader. Returns `None` if this member leads or the leader is unknown.
    pub fn leader_urls(&self) -> Option<Vec<String>> {
        let leader = self.leadership.soft_state().leader.0;
        let members = self.store.members();
        if leader == self.id {
            return None;
        }
        members.list.get(&leader).map(|member| member.peer_urls.clone())
    }

    /// Waits until a read of the store sees every write that was acknowledged before this call.
    pub async fn linearize(&self) -> Result<(), Status> {
        if self.leadership.allows_local_reads(self.applied.index()) {
            return Ok(());
        }

        let deadline = tokio::time::Instant::now() + self.request_timeout;
        loop {
            match tokio::time::timeout_at(deadline, self.reads.join()).await {
                // The round has failed because this member is sick. A read that cannot move to another member joins the next.
                Ok(Ok(Err(status))) if status.referral.is_some() && !sickness::is_movable() => {}
                Ok(Ok(result)) => return result,
                Ok(Err(_)) => return Err(grpc_status::STOPPED),
                Err(_) => return Err(grpc_status::TIMEOUT),
            }
        }
    }

    /// Runs `task` on the apply thread and returns its result.
    pub async fn with_store<T: Send + 'static>(
        &self,
        task: impl FnOnce(&mut Store) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let (sender, receiver) = oneshot::channel();
        let task: jobs::Task = Box::new(move |store| {
            // The caller may no longer be waiting.
            let _ = sender.send(task(store));
        });
        self.apply.push(jobs::Apply::Task(task)).map_err(|_| grpc_status::STOPPED)?;
        receiver.await.map_err(|_| grpc_status::STOPPED)
    }

    /// Waits until everything that is applied now is committed to the database. The apply thread is not blocked.
    pub async fn flush(&self) -> Result<(), Status> {
        let (sender, receiver) = oneshot::channel();
        let flushed: jobs::FlushCallback = Box::new(move || {
            // The caller may no longer be waiting.
            let _ = sender.send(());
        });
        self.apply.push(jobs::Apply::Flush(flushed)).map_err(|_| grpc_status::STOPPED)?;
        receiver.await.map_err(|_| grpc_status::STOPPED)
    }

    /// Pins the database with everything that is applied now.
    pub async fn pin_copy(&self) -> Result<PinnedCopy, Status> {
        self.flush().await?;
        Ok(PinnedCopy::new(self.store.backend().read().snapshot_source(), self.database.clone()))
    }

    /// Pins the state at a given index. The request is dropped if the member stops.
    pub fn pin_at(&self, request: PinRequest) {
        let _ = self.apply.push(jobs::Apply::Pin(request));
    }

    /// Keeps the log from `index` on, in place of an earlier hold. Returns false if the member has stopped.
    pub fn hold_log(&self, index: Option<::raft::Index>) -> bool {
        self.snap.push(FileJob::Hold(index)).is_ok()
    }

    /// Returns whether no other member votes.
    pub fn is_only_voter(&self) -> bool {
        self.store.members().voters().eq([self.id])
    }

    /// Returns whether another voter responds and knows of no damage. Such a voter is assumed to exist until this member
    /// finds unreadable data and asks its peers.
    pub fn has_intact_peer(&self) -> bool {
        self.has_intact_peer.load(Ordering::Relaxed) && !self.is_only_voter()
    }

    /// Records the answer for [`Engine::has_intact_peer`].
    pub fn set_has_intact_peer(&self, has_intact_peer: bool) {
        self.has_intact_peer.store(has_intact_peer, Ordering::Relaxed);
    }

    /// Returns what the operator can do if the database of this member is damaged.
    pub fn remedy_for_damage(&self) -> String {
        if self.is_only_voter() {
            "there is no other voter, so run 'etcdctl diagnostic' for the command that salvages it, or restore a backup. A restart may be refused".into()
        } else if !self.has_intact_peer() {
            "no intact voter responds, so start all members and run 'etcdctl diagnostic'".into()
        } else if self.config.auto_repair {
            format!(
                "it repairs itself as soon as the others are an intact quorum of Balsa. Beside Go members, run '{}'",
                replica::replace_command(&self.config.name)
            )
        } else {
            format!("--auto-repair or '{}' restores it", replica::replace_command(&self.config.name))
        }
    }

    /// Waits until the data of this member is known to be wrong.
    pub async fn wait_wrong(&self) {
        // The member owns the sender, so the wait cannot fail.
        let _ = self.is_wrong.subscribe().wait_for(|is_wrong| *is_wrong && self.database.is_wrong()).await;
    }

    /// Passes the data status of the database to the node and to running requests.
    pub fn publish_status(&self) {
        self.is_wrong.send_if_modified(|is_wrong| {
            *is_wrong = self.database.is_wrong();
            *is_wrong
        });
        let _ = self.push(Input::Suspect { is_suspect: self.database.data_status().is_suspect() });
    }

    /// Returns the disk through which all files in the data directory must be written.
    pub fn disk(&self) -> &Arc<disk::PinnedDisk> {
        &self.disk
    }

    /// Returns the status of the consensus state machine.
    pub async fn node_status(&self) -> Result<node::Status, Status> {
        let (sender, receiver) = oneshot::channel();
        self.push_job(jobs::Raft::Status(sender))?;
        receiver.await.map_err(|_| grpc_status::STOPPED)
    }

    /// Sets ids and term in a response header, and the current revision if the header has none.
    #[inline]
    pub fn fill_header(&self, header: &mut Option<pb::ResponseHeader>) {
        let header = header.get_or_insert_default();
        self.fill_header_ids(header);
        if header.revision == 0 {
            header.revision = self.store.kv().current_revision();
        }
    }

    /// Returns a response header with ids, term and revision.
    #[inline]
    pub fn header(&self) -> Option<pb::ResponseHeader> {
        self.header_at(0)
    }

    /// Like [`Engine::header`], with the revision of a result. 0 stands for the current one.
    #[inline]
    pub fn header_at(&self, revision: i64) -> Option<pb::ResponseHeader> {
        let mut header = Some(pb::ResponseHeader { revision, ..Default::default() });
        self.fill_header(&mut header);
        header
    }

    /// Returns a response header without a revision, for responses of the cluster API.
    pub fn bare_header(&self) -> Option<pb::ResponseHeader> {
        let mut header = pb::ResponseHeader::default();
        self.fill_header_ids(&mut header);
        Some(header)
    }

    #[inline]
    fn fill_header_ids(&self, header: &mut pb::ResponseHeader) {
        header.cluster_id = self.cluster_id;
        header.member_id = self.id;
        header.raft_term = self.applied.term();
    }

    /// Whether this member is a learner.
    #[inline]
    pub fn is_learner(&self) -> bool {
        self.store.is_learner(self.id)
    }

    /// Whether the member is stopping.
    #[inline]
    pub fn is_stopping(&self) -> bool {
        *self.stop.borrow()
    }

    /// Waits until the member stops.
    pub async fn wait_stopping(&self) {
        // The channel is closed if the member has already stopped.
        let _ = self.stop.clone().wait_for(|stop| *stop).await;
    }

    /// Queues an input for the raft thread.
    pub(crate) fn push(&self, input: Input) -> Result<(), Status> {
        self.push_job(jobs::Raft::Input(input))
    }

    fn push_job(&self, job: jobs::Raft) -> Result<(), Status> {
        if self.raft.push(job) { Ok(()) } else { Err(grpc_status::STOPPED) }
    }

    /// Marks a defragmentation as running until the guard is dropped.
    pub fn begin_defragment(&self) -> DefragmentGuard<'_> {
        self.defragmenting.fetch_add(1, Ordering::AcqRel);
        DefragmentGuard(self)
    }

    /// Whether a defragmentation is running.
    pub fn is_defragmenting(&self) -> bool {
        self.defragmenting.load(Ordering::Acquire) > 0
    }
}

/// Guard of a running defragmentation.
pub struct DefragmentGuard<'a>(&'a Engine);

impl Drop for DefragmentGuard<'_> {
    fn drop(&mut self) {
        self.0.defragmenting.fetch_sub(1, Ordering::AcqRel);
    }
}
