//! The handle of a running member that request handlers and tasks share: reads of the store, proposals, leadership.

mod assemble;
mod freshness;
mod reads;
mod space;
mod transfer;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use golang::hex;
use node::{Input, Precondition, Proposal, ProposalError};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use proto::etcdserverpb as pb;
use replica::{ApplyResponse, Database, FileJob, PinRequest};
use settings::Settings;
use store::{ApplyError, Identity, Response, Session, Store, StoreReader};
use tokio::sync::{Notify, Semaphore, SemaphorePermit, oneshot, watch};

use crate::applied::{AppliedState, Leadership};
use crate::copy::PinnedCopy;
use crate::end::Failure;
use crate::host::Host;
use crate::peer::Peers;
use crate::stats::Stats;
use crate::status::{self, OrStatus, Status};
use crate::thread::background::Background;
use crate::thread::leases::Leases;
use crate::thread::mailbox::Sender;
use crate::thread::watch::Hub;
use crate::thread::{jobs, raft};
use crate::waiters::{PendingRequest, RequestIds, RequestResult, Waiters};
pub use assemble::{Hooks, Parts, Threads, assemble};
pub use reads::ReadRounds;

/// New proposals are refused while more than this number of committed entries are not applied yet.
const APPLY_GAP_MAX: u64 = 5000;
/// The same limit for lease revocations if the feature `PriorityRequest` is enabled.
const APPLY_GAP_PRIORITY_MAX: u64 = 10_000;
/// With more waiting requests than this, the raft thread collects proposals into batches.
const UNBATCHED_MAX: usize = 4;
/// Requests of at least this size count towards [`Engine::proposed_kib`].
const LARGE_PROPOSAL_BYTES: usize = 16 * 1024;

/// Reserves the size of a proposal in `budget` until the returned permit is dropped. Small proposals need no permit.
#[inline]
fn reserve(budget: &Semaphore, bytes: usize) -> Result<Option<SemaphorePermit<'_>>, Status> {
    if bytes < LARGE_PROPOSAL_BYTES {
        return Ok(None);
    }
    let kib = u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX);
    budget.try_acquire_many(kib).map(Some).map_err(|_| status::TOO_MANY_REQUESTS)
}

/// Field numbers of `InternalRaftRequest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
#[repr(u32)]
pub enum Field {
    Put = 4,
    DeleteRange = 5,
    Txn = 6,
    Compaction = 7,
    LeaseGrant = 8,
    LeaseRevoke = 9,
    Alarm = 10,
    LeaseCheckpoint = 11,
    AuthEnable = 1000,
    AuthDisable = 1011,
    Authenticate = 1012,
    AuthStatus = 1013,
    UserAdd = 1100,
    UserDelete = 1101,
    UserGet = 1102,
    UserChangePassword = 1103,
    UserGrantRole = 1104,
    UserRevokeRole = 1105,
    UserList = 1106,
    RoleList = 1107,
    RoleAdd = 1200,
    RoleDelete = 1201,
    RoleGet = 1202,
    RoleGrantPermission = 1203,
    RoleRevokePermission = 1204,
    ClusterVersionSet = 1300,
    ClusterMemberAttrSet = 1301,
    DowngradeInfoSet = 1302,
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
    config: Arc<Settings>,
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
    background: Background,
    /// Memory in KiB for large requests that are proposed but not yet applied.
    proposed_kib: Semaphore,
    /// Becomes true when the member stops.
    stop: watch::Receiver<bool>,
    /// Number of requests whose defragmentation is running.
    defragmenting: AtomicUsize,
    /// Notified when this member has raised its alarm NOSPACE.
    nospace_raised: Notify,
    database: Database,
    /// Queue of the thread that purges files.
    snap: Sender<FileJob>,
    failure: Failure,
}

impl Engine {
    /// Configuration.
    #[inline]
    pub fn config(&self) -> &Arc<Settings> {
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

    /// Version that this member announces: "3.7.1" unless it is configured to emulate another release.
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

    /// Proposes a request and waits until this member has applied it. The entry is encoded again from the decoded
    /// request, so that every member can decode it even if the client sent unknown or malformed fields.
    pub async fn propose<M: prost::Message>(
        &self,
        auth_info: &AuthInfo,
        field: Field,
        request: &M,
    ) -> Result<Response, Status> {
        self.propose_in(&(), auth_info, field, request).await
    }

    /// Like [`Engine::propose`], and records the steps of the proposal in `span`.
    pub async fn propose_in<M: prost::Message>(
        &self,
        span: &impl Span,
        auth_info: &AuthInfo,
        field: Field,
        request: &M,
    ) -> Result<Response, Status> {
        outcome(span, self.propose_once(span, auth_info, field, request, None).await)
    }

    /// Like [`Engine::propose_in`], but the proposal is dropped unless the precondition holds. It is never forwarded.
    pub async fn propose_as_leader<M: prost::Message>(
        &self,
        precondition: Precondition,
        span: &impl Span,
        auth_info: &AuthInfo,
        field: Field,
        request: &M,
    ) -> Result<Response, Status> {
        outcome(span, self.propose_once(span, auth_info, field, request, Some(precondition)).await)
    }

    /// Returns the result of the applied entry, or the reason why there is none.
    async fn propose_once<M: prost::Message>(
        &self,
        span: &impl Span,
        auth_info: &AuthInfo,
        field: Field,
        request: &M,
        precondition: Option<Precondition>,
    ) -> Result<Result<Response, ApplyError>, Status> {
        self.check_apply_gap(field)?;
        let pending = self.waiters.register(&self.ids).ok_or(status::TOO_MANY_REQUESTS)?;
        let observe = |success| self.stats.observe_request(field as u32, pending.since().elapsed(), success);
        let id = pending.id();
        let data = encode_request(id, auth_info, field, request);
        if data.len() as u64 > self.config.max_request_bytes {
            observe(false);
            return Err(status::REQUEST_TOO_LARGE);
        }
        let _permit = reserve(&self.proposed_kib, data.len())?;
        let proposal = Proposal { id, data };
        span.add_event("Send raft proposal");
        let input = match precondition {
            Some(precondition) => Input::ProposeAsLeader { proposal, precondition },
            None => Input::Propose(proposal),
        };
        self.step_or_push(input.clone())?;
        let result = self.wait_for(&pending, &input).await;
        observe(matches!(result, Ok(RequestResult::Applied(_))));
        match result? {
            RequestResult::Applied(ApplyResponse::Request { result, raise_nospace }) => {
                span.add_event("Receive raft result");
                if raise_nospace {
                    self.raise_nospace().await;
                }
                Ok(result)
            }
            RequestResult::Refused(reason) => Err(proposal_failed(&self.stats, reason)),
            _ => Err(status::UNEXPECTED_RESULT),
        }
    }

    /// Proposes a configuration change, and returns the members after it.
    pub async fn propose_conf_change(
        &self,
        kind: ::raft::ConfChangeKind,
        node: u64,
        context: Vec<u8>,
    ) -> Result<Vec<store::Member>, Status> {
        let pending = self.waiters.register(&self.ids).ok_or(status::TOO_MANY_REQUESTS)?;
        let id = pending.id();
        let change =
            ::raft::ConfChange { id, kind, node_id: ::raft::MemberId(node), context: context.into() };
        let input = Input::ProposeConfChange { id, change };
        self.push(input.clone())?;
        match self.wait_for(&pending, &input).await? {
            RequestResult::Applied(ApplyResponse::ConfChange(result)) => {
                let members = result.or_status()?;
                log_conf_change(self.id, kind, node);
                Ok(members)
            }
            RequestResult::Refused(reason) => Err(proposal_failed(&self.stats, reason)),
            _ => Err(status::UNEXPECTED_RESULT),
        }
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
        (leader != self.id).then(|| members.list.get(&leader).map(|member| member.peer_urls.clone()))?
    }

    /// Waits until a read of the store sees every write that was acknowledged before this call.
    pub async fn linearize(&self) -> Result<(), Status> {
        if self.leadership.allows_local_reads(self.applied.index()) {
            return Ok(());
        }
        let round_result = self.reads.join();
        match tokio::time::timeout(self.request_timeout, round_result).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(status::STOPPED),
            Err(_) => Err(status::TIMEOUT),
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
        self.apply.push(jobs::Apply::Task(task)).map_err(|_| status::STOPPED)?;
        receiver.await.map_err(|_| status::STOPPED)
    }

    /// Waits until everything that is applied now is committed to the database. The apply thread is not blocked.
    pub async fn flush(&self) -> Result<(), Status> {
        let (sender, receiver) = oneshot::channel();
        let flushed: jobs::FlushCallback = Box::new(move || {
            // The caller may no longer be waiting.
            let _ = sender.send(());
        });
        self.apply.push(jobs::Apply::Flush(flushed)).map_err(|_| status::STOPPED)?;
        receiver.await.map_err(|_| status::STOPPED)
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

    /// Passes the standing of the database to the node.
    pub fn publish_standing(&self) {
        let _ = self.push(Input::Suspect { is_suspect: self.database.standing().is_suspect() });
    }

    /// Returns the status of the consensus state machine.
    pub async fn node_status(&self) -> Result<node::Status, Status> {
        let (sender, receiver) = oneshot::channel();
        self.push_job(jobs::Raft::Status(sender))?;
        receiver.await.map_err(|_| status::STOPPED)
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
        let mut header = None;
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

    /// Waits for the result of a proposal, and repeats one that was lost with its leader. [`Waiters::sweep`] ends the
    /// wait after the request timeout.
    async fn wait_for(
        &self,
        pending: &PendingRequest<'_>,
        proposal: &Input,
    ) -> Result<RequestResult, Status> {
        let mut guard = ProposalGuard { engine: self, id: pending.id(), has_ended: false };
        let result = loop {
            match pending.wait().await {
                RequestResult::Refused(ProposalError::Lost) if pending.renew() => {
                    self.push(proposal.clone())?
                }
                result => break result,
            }
        };
        guard.has_ended = !matches!(result, RequestResult::TimedOut);
        match result {
            RequestResult::TimedOut => {
                self.stats.metrics.etcd_server_proposals_failed_total.inc();
                Err(self.timeout_error(pending.since()))
            }
            RequestResult::Stopped => Err(status::STOPPED),
            result => Ok(result),
        }
    }

    /// Returns the error for a proposal that was made at `start` and has timed out. The error depends on whether there
    /// is a leader, and whether that leader was elected shortly after `start`.
    fn timeout_error(&self, start: Instant) -> Status {
        if !self.leadership.has_leader() {
            return status::DEADLINE;
        }
        let elected_at = self.leadership.leader_since();
        let election_window = Duration::from_millis(2 * self.config.election_ms);
        if start < elected_at && start + election_window > elected_at {
            status::TIMEOUT_LEADER_FAIL
        } else {
            status::TIMEOUT
        }
    }

    #[inline]
    fn check_apply_gap(&self, field: Field) -> Result<(), Status> {
        let priority = field == Field::LeaseRevoke && self.config.features.priority_request;
        let limit = if priority { APPLY_GAP_PRIORITY_MAX } else { APPLY_GAP_MAX };
        if self.leadership.commit_index() > self.applied.index() + limit {
            return Err(status::TOO_MANY_REQUESTS);
        }
        Ok(())
    }

    /// Steps the node on this thread if there is little to do, because that is faster than waking the raft thread.
    /// Otherwise queues the proposal for the raft thread.
    #[inline]
    fn step_or_push(&self, proposal: Input) -> Result<(), Status> {
        let may_block = grpc::single_stream::is_single_stream();
        if !may_block && self.waiters.in_flight() > UNBATCHED_MAX {
            return self.push(proposal);
        }
        self.raft
            .step_on_caller(vec![proposal], may_block)
            .into_iter()
            .try_for_each(|proposal| self.push(proposal))
    }

    /// Queues an input for the raft thread.
    pub(crate) fn push(&self, input: Input) -> Result<(), Status> {
        self.push_job(jobs::Raft::Input(input))
    }

    fn push_job(&self, job: jobs::Raft) -> Result<(), Status> {
        if self.raft.push(job) { Ok(()) } else { Err(status::STOPPED) }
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

/// Cancels a proposal if the wait for its result times out or is dropped. A proposal that still waits for a leader must
/// not be executed later, when a partition ends.
struct ProposalGuard<'a> {
    engine: &'a Engine,
    id: u64,
    has_ended: bool,
}

impl Drop for ProposalGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.has_ended {
            // A member that is stopping does not propose anything.
            let _ = self.engine.push(Input::Cancel { id: self.id });
        }
    }
}

/// Guard of a running defragmentation.
pub struct DefragmentGuard<'a>(&'a Engine);

impl Drop for DefragmentGuard<'_> {
    fn drop(&mut self) {
        self.0.defragmenting.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Returns the outcome of a proposal for the client. Only a proposal without a result is an exception in `span`.
fn outcome(
    span: &impl Span,
    proposed: Result<Result<Response, ApplyError>, Status>,
) -> Result<Response, Status> {
    proposed.inspect_err(|status| span.add_exception(status))?.or_status()
}

/// Counts a failed proposal, and returns the error for the client.
fn proposal_failed(stats: &Stats, reason: ProposalError) -> Status {
    stats.metrics.etcd_server_proposals_failed_total.inc();
    match reason {
        ProposalError::Dropped => status::PROPOSAL_DROPPED,
        ProposalError::NoLeader => status::DEADLINE,
        ProposalError::TooManyRequests => status::TOO_MANY_REQUESTS,
        ProposalError::ConfChangePending => status::TIMEOUT,
        ProposalError::Lost | ProposalError::LeaderLost => status::TIMEOUT_LEADER_FAIL,
        ProposalError::Sick => status::SICK,
        ProposalError::Stopped => status::STOPPED,
    }
}

/// Encodes an `InternalRaftRequest` with a header and one request field.
fn encode_request<M: prost::Message>(id: u64, auth_info: &AuthInfo, field: Field, request: &M) -> Bytes {
    let header =
        pb::RequestHeader { id, username: auth_info.user.clone(), auth_revision: auth_info.revision };
    let (header_len, request_len) = (header.encoded_len(), request.encoded_len());
    let framed_len = |number, len: usize| key_len(number) + encoded_len_varint(len as u64) + len;
    // The exact capacity lets the vector become `Bytes` without a copy.
    let len = framed_len(field as u32, request_len) + framed_len(100, header_len);
    let mut out = Vec::with_capacity(len);
    let put_request = |out: &mut Vec<u8>| {
        encode_key(field as u32, WireType::LengthDelimited, out);
        encode_varint(request_len as u64, out);
        request.encode_raw(out);
    };
    if (field as u32) < 100 {
        put_request(&mut out);
    }
    encode_key(100, WireType::LengthDelimited, &mut out);
    encode_varint(header_len as u64, &mut out);
    header.encode_raw(&mut out);
    if (field as u32) > 100 {
        put_request(&mut out);
    }
    out.into()
}

/// Logs an applied configuration change.
fn log_conf_change(member_id: u64, kind: ::raft::ConfChangeKind, node: u64) {
    let kind = match kind {
        ::raft::ConfChangeKind::AddNode => "ConfChangeAddNode",
        ::raft::ConfChangeKind::RemoveNode => "ConfChangeRemoveNode",
        ::raft::ConfChangeKind::UpdateNode => "ConfChangeUpdateNode",
        ::raft::ConfChangeKind::AddLearnerNode => "ConfChangeAddLearnerNode",
    };
    logging::info!(
        "applied a configuration change through raft",
        "local-member-id" = hex(member_id),
        "raft-conf-change" = kind,
        "raft-conf-change-node-id" = hex(node)
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_proposals_are_limited_to_one_gibibyte_in_total() {
        let budget = Semaphore::new(crate::resources::Budgets::new(&Settings::default()).proposals / 1024);
        let mut reserved: Vec<_> = (0..1024).map(|_| reserve(&budget, 1 << 20).unwrap()).collect();
        assert_eq!(reserve(&budget, LARGE_PROPOSAL_BYTES).err(), Some(status::TOO_MANY_REQUESTS));
        assert!(matches!(reserve(&budget, LARGE_PROPOSAL_BYTES - 1), Ok(None)));
        reserved.pop();
        assert!(matches!(reserve(&budget, 1 << 20), Ok(Some(_))));
        assert!(reserve(&budget, (1 << 20) + 1).is_err());
    }

    #[test]
    fn encoded_proposal_decodes_to_the_same_request() {
        let auth_info = AuthInfo { user: "u".into(), revision: 3 };
        let put = pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
        let data = encode_request(7, &auth_info, Field::Put, &put);
        let decoded = pb::InternalRaftRequest::decode(data).unwrap();
        assert_eq!(decoded.put, Some(put));
        let header = decoded.header.unwrap();
        assert_eq!((header.id, header.username.as_str(), header.auth_revision), (7, "u", 3));

        let data = encode_request(8, &auth_info, Field::AuthEnable, &pb::AuthEnableRequest {});
        let decoded = pb::InternalRaftRequest::decode(data).unwrap();
        assert!(decoded.auth_enable.is_some());
        assert_eq!(decoded.header.unwrap().id, 8);
    }
}
