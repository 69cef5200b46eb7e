//! Linearizable reads, and the lease clock, which needs such a read before it revokes leases.

use bytes::Bytes;
use mvcc::RangeQuery;
use node::{Input, ReadState};
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use raft::{Index, SoftState};
use replica::{DueLeases, ReadRound};
use store::lease::Renewal;

use super::{Env, Process, Reply};
use crate::workload;

/// A linearizable read.
pub(super) enum Read {
    /// A client reads a key.
    Key { id: u64, key: Bytes },
    /// Confirms that this member may revoke leases.
    Leases(DueLeases),
}

/// The reads that the current read index request serves.
pub(super) struct Round {
    reads: ReadRound<Read>,
    /// Id of the request.
    request: u64,
    /// Index that the store must have applied, once the request is answered.
    required: Option<Index>,
}

impl Process {
    /// Starts a linearizable read.
    pub fn read(&mut self, id: u64, key: Bytes) {
        self.linearize(Read::Key { id, key });
    }

    fn linearize(&mut self, read: Read) {
        if self.local_reads.is_some_and(|index| index <= self.published) {
            self.readable.push_back(read);
        } else {
            self.reads.push(read);
        }
    }

    fn soft_state(&self) -> SoftState {
        self.node().raft().soft_state()
    }

    /// Returns whether a read can be served, or a round can start or end.
    pub(super) fn can_read(&self) -> bool {
        let can_continue = match &self.round {
            Some(round) => self.has_ended(round),
            None => !self.reads.is_empty(),
        };
        can_continue || !self.readable.is_empty()
    }

    fn has_ended(&self, round: &Round) -> bool {
        match round.required {
            Some(index) => index <= self.published,
            None => round.reads.has_lost_leader(self.soft_state().leader),
        }
    }

    /// Starts or ends a round, or serves a read.
    pub(super) fn serve_reads(&mut self, env: &mut Env<'_>) -> Result<String, String> {
        match self.round.take() {
            Some(round) if self.has_ended(&round) => {
                if round.required.is_some() {
                    self.readable.extend(round.reads.into_reads());
                } else {
                    self.reject(round);
                }
            }
            None => self.start_round(),
            round => self.round = round,
        }
        match self.readable.pop_front() {
            Some(Read::Key { id, key }) => self.read_key(id, key),
            Some(Read::Leases(due)) => Ok(self.revoke(due, env)),
            None => Ok(String::new()),
        }
    }

    /// Sends the read index request of a new round. The node repeats it until there is a response.
    fn start_round(&mut self) {
        let Some(reads) = self.reads.start_round(self.soft_state().leader) else { return };
        self.next_id += 1;
        self.round = Some(Round { reads, request: self.next_id, required: None });
        self.push(Input::ReadIndex { id: self.next_id });
    }

    /// Processes the response to a read index request, unless its round has failed.
    pub(super) fn read_confirmed(&mut self, read: &ReadState) {
        if let Some(round) = self.round.as_mut().filter(|round| round.request == read.id) {
            round.required = Some(round.reads.required_index(read.index));
        }
    }

    /// Rejects all reads of a round. The lease clock returns expired leases again later.
    fn reject(&mut self, round: Round) {
        for read in round.reads.into_reads() {
            match read {
                Read::Key { id, .. } => self.replies.push(Reply::Rejected { id }),
                Read::Leases(_) => self.confirms_leases = false,
            }
        }
    }

    fn read_key(&mut self, id: u64, key: Bytes) -> Result<String, String> {
        let found = self.store().reader().kv().range(&RangeQuery { key, ..RangeQuery::default() });
        let found = found.map_err(|error| format!("a read: {error}"))?;
        let kv = found.kvs.into_iter().next().map(KeyValue::decode).transpose();
        let kv = kv.map_err(|error| format!("a stored record: {error}"))?;
        self.replies.push(Reply::Read { id, kv, revision: found.revision });
        Ok(format!("read {id} is served at {}", self.applier.index()))
    }

    pub(super) fn leases_are_due(&self, now_ms: u64) -> bool {
        let now_ms = self.clock_ms(now_ms);
        !self.confirms_leases && (self.clock.is_due(now_ms) || self.clock.is_checkpoint_due(now_ms))
    }

    /// Renews a lease. If the lease has a checkpoint, proposes to clear the checkpoint instead.
    pub fn renew(&mut self, id: i64, now_ms: u64) -> Renewal {
        let renewal = self.clock.renew(self.clock_ms(now_ms), id);
        if renewal == Renewal::ClearCheckpointFirst {
            let (id, data) = self.encode_checkpoints(replica::clear_checkpoint_request(id));
            self.propose(id, data);
        }
        renewal
    }

    /// Returns a new request id and the encoded request.
    fn encode_checkpoints(&mut self, request: pb::LeaseCheckpointRequest) -> (u64, Bytes) {
        self.next_id += 1;
        (self.next_id, workload::encode(self.next_id, |r| r.lease_checkpoint = Some(request)))
    }

    /// Collects expired leases. They are revoked after a linearizable read.
    pub(super) fn expire(&mut self, env: &mut Env<'_>) -> String {
        let (now_ms, term) = (self.clock_ms(env.ledger.leases.now_ms), self.soft_state().term);
        let Some(due) = DueLeases::collect(&mut self.clock, now_ms, term) else {
            return String::new();
        };
        let line = format!("leases {:?} have expired", due.expired);
        self.confirms_leases = true;
        self.linearize(Read::Leases(due));
        line
    }

    fn revoke(&mut self, due: DueLeases, env: &mut Env<'_>) -> String {
        self.confirms_leases = false;
        let (now_ms, term) = (self.clock_ms(env.ledger.leases.now_ms), self.soft_state().term);
        let Some(due) = due.confirm(&mut self.clock, now_ms, term, self.applier.index()) else {
            return "no longer leader: the expired leases are kept".into();
        };
        let revocation = due.revocation_precondition();
        if let Some((request, precondition)) = due.checkpoints {
            let (id, data) = self.encode_checkpoints(request);
            self.propose_as_leader(id, data, precondition);
        }
        for id in &due.expired {
            self.next_id += 1;
            env.ledger.leases.revocation_proposed(self.next_id, self.applier.index().0);
            let revoke = pb::LeaseRevokeRequest { id: *id };
            let data = workload::encode(self.next_id, |request| request.lease_revoke = Some(revoke));
            self.propose_as_leader(self.next_id, data, revocation.clone());
        }
        format!("propose to revoke {:?}", due.expired)
    }
}
