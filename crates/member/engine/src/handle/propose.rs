//! Proposes requests and conf changes, and waits for their results.

use std::time::{Duration, Instant};

use bytes::Bytes;
use golang::hex;
use node::{Input, Precondition, Proposal, ProposalError, Waiting};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use proto::etcdserverpb as pb;
use replica::ApplyResponse;
use store::{ApplyError, Response};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::sickness::is_movable;
use super::{AuthInfo, Engine, Field, Span};
use crate::grpc_status::{self, OrStatus, Status};
use crate::request_limits;
use crate::stats::Stats;
use crate::waiters::{PendingRequest, RequestResult};

/// With more waiting requests than this, the raft thread collects proposals into batches.
const UNBATCHED_MAX: usize = 4;
/// If the last WAL sync took longer, no event loop waits for the next one. Waking two threads then adds only about 1 %.
const BLOCKING_SYNC_MAX: Duration = Duration::from_millis(5);
/// Time for the node to confirm that a proposal still waits in its queue.
const WITHDRAW_TIMEOUT: Duration = Duration::from_millis(200);
/// Requests of at least this size count towards [`Engine::proposed_kib`].
const LARGE_PROPOSAL_BYTES: usize = 16 * 1024;
/// Number of the field `header` in `InternalRaftRequest`.
const HEADER_FIELD: u32 = 100;

/// Reserves the size of a proposal in `budget` until the returned permit is dropped. Small proposals need no permit.
#[inline]
fn reserve(budget: &Semaphore, bytes: usize) -> Result<Option<SemaphorePermit<'_>>, Status> {
    if bytes < LARGE_PROPOSAL_BYTES {
        return Ok(None);
    }
    let kib = u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX);
    budget.try_acquire_many(kib).map(Some).map_err(|_| grpc_status::TOO_MANY_REQUESTS)
}

/// A message that can be proposed. As a trait object, it lets all kinds of requests share the code of a proposal.
pub trait Request: Sync {
    /// Returns the length of the encoded message.
    fn len_bytes(&self) -> usize;
    /// Appends the encoded message.
    fn append_to(&self, out: &mut Vec<u8>);
}

impl<M: prost::Message> Request for M {
    fn len_bytes(&self) -> usize {
        self.encoded_len()
    }

    fn append_to(&self, out: &mut Vec<u8>) {
        self.encode_raw(out);
    }
}

impl Engine {
    /// Proposes a request and waits until this member has applied it. The entry is encoded again from the decoded
    /// request, so that every member can decode it even if the client sent unknown or malformed fields.
    pub async fn propose(
        &self,
        auth_info: &AuthInfo,
        field: Field,
        request: &dyn Request,
    ) -> Result<Response, Status> {
        self.propose_in(&(), auth_info, field, request).await
    }

    /// Like [`Engine::propose`], and records the steps of the proposal in `span`.
    pub async fn propose_in(
        &self,
        span: &impl Span,
        auth_info: &AuthInfo,
        field: Field,
        request: &dyn Request,
    ) -> Result<Response, Status> {
        outcome(span, self.propose_once(span, auth_info, field, request, None).await)
    }

    /// Like [`Engine::propose_in`], but the proposal is dropped unless the precondition holds. It is never forwarded.
    pub async fn propose_as_leader(
        &self,
        precondition: Precondition,
        span: &impl Span,
        auth_info: &AuthInfo,
        field: Field,
        request: &dyn Request,
    ) -> Result<Response, Status> {
        outcome(span, self.propose_once(span, auth_info, field, request, Some(precondition)).await)
    }

    /// Returns the result of the applied entry, or the reason why there is none.
    async fn propose_once(
        &self,
        span: &impl Span,
        auth_info: &AuthInfo,
        field: Field,
        request: &dyn Request,
        precondition: Option<Precondition>,
    ) -> Result<Result<Response, ApplyError>, Status> {
        self.check_apply_gap(field)?;
        let pending = self
            .waiters
            .register(&self.ids)
            .ok_or_else(|| self.stats.overloaded(request_limits::ACTIVE_REQUESTS))?;
        let observe = |success| self.stats.observe_request(field as u32, pending.since().elapsed(), success);

        let id = pending.id();
        let data = encode_request(id, auth_info, field, request);
        if data.len() as u64 > self.config.max_request_bytes {
            observe(false);
            return Err(grpc_status::REQUEST_TOO_LARGE);
        }
        let _permit = reserve(&self.proposed_kib, data.len())
            .map_err(|_| self.stats.overloaded(request_limits::QUEUED_WRITES))?;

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
                // The entry is committed, so the error must not make the client repeat it.
                if self.database.is_wrong() && !field.is_upkeep() {
                    return Err(Status::unknown(grpc_status::WRONG_DATA.message));
                }
                Ok(result)
            }
            RequestResult::Refused(reason) => Err(proposal_failed(&self.stats, reason)),
            _ => Err(grpc_status::UNEXPECTED_RESULT),
        }
    }

    /// Proposes a new member, and returns the members after it.
    pub async fn propose_member(&self, member: store::Member) -> Result<Vec<store::Member>, Status> {
        use ::raft::ConfChangeKind::{AddLearnerNode, AddNode};
        let kind = if member.is_learner { AddLearnerNode } else { AddNode };
        let id = member.id;
        self.propose_conf_change(kind, id, store::ConfChangeContext { member, is_promote: false }.to_json())
            .await
    }

    /// Proposes that a learner becomes a voter, and returns the members after it.
    pub async fn propose_promotion(&self, id: u64) -> Result<Vec<store::Member>, Status> {
        let member = store::Member { id, ..Default::default() };
        let context = store::ConfChangeContext { member, is_promote: true }.to_json();
        self.propose_conf_change(::raft::ConfChangeKind::AddNode, id, context).await
    }

    /// Proposes a configuration change, and returns the members after it.
    pub async fn propose_conf_change(
        &self,
        kind: ::raft::ConfChangeKind,
        node: u64,
        context: Vec<u8>,
    ) -> Result<Vec<store::Member>, Status> {
        let pending = self
            .waiters
            .register(&self.ids)
            .ok_or_else(|| self.stats.overloaded(request_limits::ACTIVE_REQUESTS))?;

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
            _ => Err(grpc_status::UNEXPECTED_RESULT),
        }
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
                RequestResult::Refused(error) => {
                    let is_old = pending.since().elapsed() >= Duration::from_millis(self.config.election_ms);
                    let waiting = Waiting { proposal, is_movable: is_movable(), is_old };
                    match waiting.repeat(error, self.leadership.sickness()) {
                        Ok(again) if pending.renew() => self.push(again)?,
                        Ok(_) => break RequestResult::Refused(ProposalError::Lost),
                        Err(error) => break RequestResult::Refused(error),
                    }
                }
                RequestResult::TimedOut if !self.leadership.has_leader() => {
                    break Box::pin(self.withdraw(pending)).await;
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
            RequestResult::Stopped => Err(grpc_status::STOPPED),
            result => Ok(result),
        }
    }

    /// Asks the node whether a proposal that has timed out has ever left this member. The error may be DeadlineExceeded
    /// only if it has not, because Go's client retries even a write after that code.
    async fn withdraw(&self, pending: &PendingRequest<'_>) -> RequestResult {
        if !pending.renew() || self.push(Input::Cancel { id: pending.id() }).is_err() {
            return RequestResult::TimedOut;
        }
        tokio::time::timeout(WITHDRAW_TIMEOUT, pending.wait()).await.unwrap_or(RequestResult::TimedOut)
    }

    /// Returns the error for a proposal that was made at `start` and has timed out. The error depends on whether a leader
    /// was elected shortly after `start`.
    fn timeout_error(&self, start: Instant) -> Status {
        let elected_at = self.leadership.leader_since();
        let election_window = Duration::from_millis(2 * self.config.election_ms);
        if start < elected_at && start + election_window > elected_at {
            grpc_status::TIMEOUT_LEADER_FAIL
        } else {
            grpc_status::TIMEOUT
        }
    }

    #[inline]
    fn check_apply_gap(&self, field: Field) -> Result<(), Status> {
        let has_priority = field == Field::LeaseRevoke && self.config.features.priority_request;
        let limit = if has_priority { 2 * self.unapplied_max } else { self.unapplied_max };
        if self.leadership.commit_index() > self.applied.index() + limit {
            return Err(self.stats.overloaded(request_limits::UNAPPLIED_ENTRIES));
        }
        Ok(())
    }

    /// Steps the node on this thread if there is little to do, because that is faster than waking the raft thread.
    /// Otherwise queues the proposal for the raft thread.
    #[inline]
    fn step_or_push(&self, proposal: Input) -> Result<(), Status> {
        let may_block = grpc::single_stream::is_single_stream()
            && self.stats.wal_syncs.last().is_none_or(|took| took <= BLOCKING_SYNC_MAX);
        if !may_block && self.waiters.in_flight() > UNBATCHED_MAX {
            return self.push(proposal);
        }

        let left_over = self.raft.step_on_caller(vec![proposal], may_block);
        left_over.into_iter().try_for_each(|proposal| self.push(proposal))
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
        ProposalError::Dropped => grpc_status::PROPOSAL_DROPPED,
        ProposalError::NoLeader => grpc_status::DEADLINE,
        ProposalError::TooManyRequests => stats.overloaded(request_limits::ACTIVE_REQUESTS),
        ProposalError::ConfChangePending => grpc_status::TIMEOUT,
        ProposalError::Lost | ProposalError::LeaderLost => grpc_status::TIMEOUT_LEADER_FAIL,
        ProposalError::Sick => grpc_status::SICK,
        ProposalError::Stopped => grpc_status::STOPPED,
    }
}

/// Encodes an `InternalRaftRequest` with a header and one request field.
fn encode_request(id: u64, auth_info: &AuthInfo, field: Field, request: &dyn Request) -> Bytes {
    let header =
        pb::RequestHeader { id, username: auth_info.user.clone(), auth_revision: auth_info.revision };
    let header_len = header.encoded_len();
    let request_len = request.len_bytes();
    let framed_len = |number, len: usize| key_len(number) + encoded_len_varint(len as u64) + len;
    // The exact capacity lets the vector become `Bytes` without a copy.
    let len = framed_len(field as u32, request_len) + framed_len(HEADER_FIELD, header_len);
    let mut out = Vec::with_capacity(len);

    let put_request = |out: &mut Vec<u8>| {
        encode_key(field as u32, WireType::LengthDelimited, out);
        encode_varint(request_len as u64, out);
        request.append_to(out);
    };
    // The fields are written in the order of their numbers.
    if (field as u32) < HEADER_FIELD {
        put_request(&mut out);
    }
    encode_key(HEADER_FIELD, WireType::LengthDelimited, &mut out);
    encode_varint(header_len as u64, &mut out);
    header.encode_raw(&mut out);
    if (field as u32) > HEADER_FIELD {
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
        let budget =
            Semaphore::new(crate::resources::Budgets::new(&settings::Config::default()).proposals / 1024);
        let mut reserved: Vec<_> = (0..1024).map(|_| reserve(&budget, 1 << 20).unwrap()).collect();
        assert_eq!(reserve(&budget, LARGE_PROPOSAL_BYTES).err(), Some(grpc_status::TOO_MANY_REQUESTS));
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
