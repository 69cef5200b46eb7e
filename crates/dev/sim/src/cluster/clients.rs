//! Simulated clients. Most requests write, swap, delete or read one of a few registers, each stored under one key.
//! Other requests exercise the rest of the store.

use bytes::Bytes;
use history::linearizability::{self, Call, Op, Value, Verdict};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as RequestOp;
use proto::etcdserverpb::response_op::Response as ResponseOp;
use proto::mvccpb::KeyValue;
use store::Response;

use crate::process::Reply;
use crate::rng::Rng;
use crate::workload;

const CLIENTS: usize = 5;
const REGISTERS: [&str; 3] = ["r0", "r1", "r2"];
/// Timeouts of requests; each request gets one of them. The short one often ends during an election.
const TIMEOUTS_MS: [u64; 3] = [200, 2500, 2500];
/// Upper bound for the TTL of leases.
const TTL_MAX_S: u64 = 8;

/// A request without a reply so far.
struct PendingRequest {
    id: u64,
    member: u64,
    /// Time after which the client gives up.
    deadline_ms: u64,
    called: u64,
    /// Newest revision that any client had observed when the request was sent. The reply must not be older.
    floor: i64,
    /// The register and operation, or `None` for other requests.
    register: Option<(usize, Op)>,
}

/// Request to a member.
pub(super) enum Request {
    Propose(Bytes),
    Read(Bytes),
}

/// All clients and the history of what they observed.
pub(super) struct Clients {
    keys: workload::Keys,
    waiting: Vec<Option<PendingRequest>>,
    pub next_id: u64,
    time: u64,
    /// Newest revision in any reply.
    newest: i64,
    last_seen: [Value; REGISTERS.len()],
    histories: [Vec<Call>; REGISTERS.len()],
    /// Requests, each with its member, whose clients gave up since the last call of [`Clients::next_request`].
    pub given_up: Vec<(u64, u64)>,
    pub replies: u64,
    pub reads: u64,
    pub unanswered: u64,
}

impl Clients {
    pub fn new(keys: workload::Keys) -> Clients {
        Clients {
            keys,
            waiting: (0..CLIENTS).map(|_| None).collect(),
            next_id: 0,
            time: 0,
            newest: 0,
            last_seen: [None; REGISTERS.len()],
            histories: Default::default(),
            given_up: Vec::new(),
            replies: 0,
            reads: 0,
            unanswered: 0,
        }
    }

    /// Returns a new request id.
    pub fn id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    fn next_time(&mut self) -> u64 {
        self.time += 1;
        self.time
    }

    /// Returns the next request of a random client for `member`, or `None` if that client still waits for a reply.
    /// `revision` is close to the newest revision.
    pub fn next_request(
        &mut self,
        member: u64,
        now_ms: u64,
        revision: i64,
        rng: &mut Rng,
    ) -> Option<(u64, Request, String)> {
        let at = rng.below(CLIENTS as u64) as usize;
        if let Some(waiting) = self.waiting[at].take_if(|w| w.deadline_ms < now_ms) {
            self.abandon(&waiting);
        }
        if self.waiting[at].is_some() {
            return None;
        }

        let id = self.id();
        let (register, request) = if rng.once_in(3) {
            (None, Request::Propose(workload::request(rng, self.keys, id, revision, TTL_MAX_S)))
        } else {
            let key = rng.below(REGISTERS.len() as u64) as usize;
            let (op, request) = self.register_request(id, key, rng);
            (Some((key, op)), request)
        };

        let line = match (&register, &request) {
            (Some((key, op)), _) => format!("{} {op:?}", REGISTERS[*key]),
            (None, Request::Propose(data)) => workload::describe(data),
            (None, Request::Read(key)) => format!("{key:?}"),
        };
        let called = self.next_time();
        let deadline_ms = now_ms + rng.pick(&TIMEOUTS_MS);
        self.waiting[at] =
            Some(PendingRequest { id, member, deadline_ms, called, floor: self.newest, register });
        Some((id, request, line))
    }

    fn register_request(&self, id: u64, key: usize, rng: &mut Rng) -> (Op, Request) {
        let name = Bytes::from_static(REGISTERS[key].as_bytes());
        let put = pb::PutRequest { key: name.clone(), value: id.to_string().into(), ..Default::default() };
        match rng.below(12) {
            0..=3 => (Op::Write(Some(id)), Request::Propose(workload::encode(id, |r| r.put = Some(put)))),
            4 => {
                let delete = pb::DeleteRangeRequest { key: name, ..Default::default() };
                (Op::Write(None), Request::Propose(workload::encode(id, |r| r.delete_range = Some(delete))))
            }
            5..=6 => {
                let old = self.last_seen[key];
                let txn = swap(name, old, put);
                (Op::Swap { old, new: id }, Request::Propose(workload::encode(id, |r| r.txn = Some(txn))))
            }
            _ => (Op::Read(None), Request::Read(name)),
        }
    }

    /// Records a request without a reply: its outcome is unknown.
    fn abandon(&mut self, waiting: &PendingRequest) {
        self.unanswered += 1;
        self.given_up.push((waiting.member, waiting.id));
        if let Some((key, op)) = waiting.register.filter(|(_, op)| !matches!(op, Op::Read(_))) {
            self.histories[key].push(Call { called: waiting.called, returned: None, op });
        }
    }

    /// Processes a reply. Returns false if no client waits for it.
    pub fn receive(&mut self, member: u64, reply: &Reply) -> Result<bool, String> {
        let id = reply.id();
        let is_answered =
            |w: &Option<PendingRequest>| w.as_ref().is_some_and(|w| w.id == id && w.member == member);
        let Some(waiting) = self.waiting.iter_mut().find(|w| is_answered(w)).and_then(Option::take) else {
            return Ok(false);
        };

        let Some((revision, op)) = interpret_reply(reply, waiting.register.map(|(_, op)| op))? else {
            return Ok(true);
        };
        self.replies += 1;

        if revision < waiting.floor {
            let floor = waiting.floor;
            return Err(format!(
                "client: the reply to request {id} has revision {revision}, older than {floor} observed before"
            ));
        }
        self.newest = self.newest.max(revision);

        let (Some((key, _)), Some(op)) = (waiting.register, op) else { return Ok(true) };
        self.reads += u64::from(matches!(op, Op::Read(_)));
        self.last_seen[key] = match op {
            Op::Write(value) | Op::Read(value) => value,
            Op::Swap { new, .. } => Some(new),
        };
        let returned = Some(self.next_time());
        self.histories[key].push(Call { called: waiting.called, returned, op });
        Ok(true)
    }

    /// Checks that the history of each register is linearizable. Returns the number of registers for which the search
    /// was abandoned.
    pub fn check(&mut self) -> Result<u64, String> {
        for at in 0..CLIENTS {
            if let Some(waiting) = self.waiting[at].take() {
                self.abandon(&waiting);
            }
        }

        let mut undecided = 0;
        for (name, calls) in REGISTERS.iter().zip(&self.histories) {
            match linearizability::check(calls) {
                Verdict::Linearizable => {}
                Verdict::Undecided => undecided += 1,
                Verdict::Violation(call) => {
                    let near = |other: &&Call| other.returned.is_none_or(|end| end + 40 > call.called);
                    let near: Vec<&Call> = calls.iter().filter(near).collect();
                    return Err(format!("{name} is not linearizable: {call:?} among {near:?}"));
                }
            }
        }
        Ok(undecided)
    }
}

/// Builds a transaction that applies `put` if the key holds `old`, and reads the key otherwise.
pub(super) fn swap(key: Bytes, old: Value, put: pb::PutRequest) -> pb::TxnRequest {
    let (target, union) = match old {
        Some(old) => (CompareTarget::Value, TargetUnion::Value(old.to_string().into())),
        None => (CompareTarget::Version, TargetUnion::Version(0)),
    };
    let compare = pb::Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.clone(),
        target_union: Some(union),
        ..Default::default()
    };
    let get = pb::RangeRequest { key, ..Default::default() };
    let op = |request| vec![pb::RequestOp { request: Some(request) }];
    pb::TxnRequest {
        compare: vec![compare],
        success: op(RequestOp::RequestPut(put)),
        failure: op(RequestOp::RequestRange(get)),
    }
}

/// Returns the revision of a reply and what it reveals about the register. Returns `None` if the request has failed,
/// or is not a read, put, delete or transaction.
fn interpret_reply(reply: &Reply, requested: Option<Op>) -> Result<Option<(i64, Option<Op>)>, String> {
    let revision = |header: &Option<pb::ResponseHeader>| header.as_ref().map_or(0, |header| header.revision);
    match reply {
        Reply::Rejected { .. } | Reply::Renewed { .. } => Ok(None),
        Reply::Read { kv, revision, .. } => Ok(Some((*revision, Some(Op::Read(value(kv.as_ref())?))))),
        Reply::Applied { result, .. } => match result.as_ref() {
            Err(_) => Ok(None),
            Ok(Response::Put(r)) => Ok(Some((revision(&r.header), requested))),
            Ok(Response::DeleteRange(r)) => Ok(Some((revision(&r.header), requested))),
            Ok(Response::Txn(r)) if r.succeeded => Ok(Some((revision(&r.header), requested))),
            Ok(Response::Txn(r)) => {
                let found = r.responses.first().and_then(|op| op.response.as_ref());
                let op = match found {
                    Some(ResponseOp::ResponseRange(range)) => Some(Op::Read(value(range.kvs.first())?)),
                    _ => None,
                };
                Ok(Some((revision(&r.header), op)))
            }
            Ok(_) => Ok(None),
        },
    }
}

fn value(kv: Option<&KeyValue>) -> Result<Value, String> {
    let Some(kv) = kv else { return Ok(None) };
    let number = std::str::from_utf8(&kv.value).ok().and_then(|text| text.parse().ok());
    number.map(Some).ok_or_else(|| "the value of a register is not a number".into())
}
