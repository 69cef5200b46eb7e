//! Linearizable reads.

use bytes::Bytes;
use mvcc::RangeQuery;
use node::{Input, ReadState};
use prost::Message as _;
use proto::mvccpb::KeyValue;
use raft::{Index, SoftState};
use replica::{Confirmation, DueLeases, ReadRound};

use super::{Env, KeepAlive, Process, Reply};

/// A linearizable read.
pub(super) enum Read {
    /// A client reads a key.
    Key { id: u64, key: Bytes },
    /// Confirms that this member may revoke leases.
    Leases(DueLeases),
    /// A keep-alive whose result depends on unapplied entries.
    KeepAlive(KeepAlive),
}

/// The reads that one read index request serves.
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

    pub(super) fn linearize(&mut self, read: Read) {
        if self.local_reads.is_some_and(|index| index <= self.published) {
            self.readable.push_back(read);
        } else {
            self.reads.push(read);
        }
    }

    pub(super) fn soft_state(&self) -> SoftState {
        self.node().raft().soft_state()
    }

    /// Returns whether a read can be served, or a round can start or end.
    pub(super) fn can_read(&self) -> bool {
        self.rounds.iter().any(|round| self.has_ended(round))
            || !self.reads.is_empty()
            || !self.readable.is_empty()
    }

    fn has_ended(&self, round: &Round) -> bool {
        match round.required {
            Some(index) => index <= self.published,
            // The server waits a while for the answer of the next leader, so either may come first.
            None => round.request.is_multiple_of(2) && round.reads.has_lost_leader(self.soft_state().leader),
        }
    }

    /// Starts or ends a round, or serves a read.
    pub(super) fn serve_reads(&mut self, env: &mut Env<'_>) -> Result<String, String> {
        match self.rounds.iter().position(|round| self.has_ended(round)) {
            Some(position) => {
                let round = self.rounds.remove(position);
                if round.required.is_some() {
                    self.readable.extend(round.reads.into_reads());
                } else {
                    self.reject(round);
                }
            }
            None => self.start_round(),
        }
        match self.readable.pop_front() {
            Some(_) if self.is_damaged => Ok(String::new()),
            Some(Read::Key { id, key }) => self.read_key(id, key),
            Some(Read::Leases(due)) => Ok(self.revoke(due, env)),
            Some(Read::KeepAlive(request)) => {
                self.renew(request, Confirmation::Applied, &mut env.ledger.leases);
                Ok(String::new())
            }
            None => Ok(String::new()),
        }
    }

    /// Sends the read index request of a new round. The node repeats it until there is a response.
    fn start_round(&mut self) {
        let Some(reads) = self.reads.start_round(self.soft_state().leader) else { return };
        self.next_id += 1;
        self.rounds.push(Round { reads, request: self.next_id, required: None });
        self.push(Input::ReadIndex { id: self.next_id });
    }

    /// Processes the response to a read index request, unless its round has failed.
    pub(super) fn read_confirmed(&mut self, read: &ReadState) {
        if let Some(round) = self.rounds.iter_mut().find(|round| round.request == read.id) {
            round.required = Some(round.reads.required_index(read.index));
        }
    }

    /// Rejects all reads of a round. The lease clock returns expired leases again later.
    fn reject(&mut self, round: Round) {
        for read in round.reads.into_reads() {
            match read {
                Read::Key { id, .. } | Read::KeepAlive(KeepAlive { id, .. }) => {
                    self.replies.push(Reply::Rejected { id })
                }
                Read::Leases(_) => self.confirms_leases = false,
            }
        }
    }

    fn read_key(&mut self, id: u64, key: Bytes) -> Result<String, String> {
        let found = self.store().reader().kv().range(&RangeQuery { key, ..RangeQuery::default() });
        let found = found.map_err(|error| format!("a read: {error}"))?;
        let kv = found.kvs.into_iter().next().map(KeyValue::decode).transpose();
        let kv = kv.map_err(|error| format!("a stored record: {error}"))?;
        // Kubernetes requests progress after such a read.
        self.hub.request_extra_progress(mvcc::watch::StreamId(1 + id % 3), self.watch_clock());
        self.replies.push(Reply::Read { id, kv, revision: found.revision });
        Ok(format!("read {id} is served at {}", self.applier.index()))
    }
}
