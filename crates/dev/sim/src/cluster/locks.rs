//! Clients that compete for a lock, and record what they observe for [`history`].
//!
//! A client gets a lease, tries to create the key of the lock with it, and sends keep-alives. At some time it revokes the
//! lease or abandons it. It sends another keep-alive after a revocation, like a holder that does not know of it.

use std::collections::BTreeMap;

use bytes::Bytes;
use history::liveness::Request;
use history::locks::{Call, Lease, Op};
use proto::etcdserverpb as pb;
use store::Response;

use super::clients::swap;
use super::world::World;
use crate::process::Reply;
use crate::workload::encode;

const KEY: Bytes = Bytes::from_static(b"lock");
const CLIENTS: usize = 3;
const TTL_S: i64 = 3;
const TIMEOUT_MS: u64 = 1500;
/// Id of the first lease. The other clients use lower ones.
const FIRST_ID: i64 = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Grant,
    Acquire,
    Renew,
    Revoke,
    Read,
}

#[derive(Clone, Copy)]
struct Pending {
    id: u64,
    member: u64,
    /// The member that answers.
    target: u64,
    step: Step,
    lease: i64,
    called: u64,
}

#[derive(Default)]
struct Client {
    lease: Option<i64>,
    has_revoked: bool,
    pending: Option<Pending>,
}

#[derive(Default)]
pub(super) struct Locks {
    clients: [Client; CLIENTS],
    calls: BTreeMap<i64, Vec<Call>>,
    pub requests: Vec<Request>,
    pub acquired: u64,
}

impl Locks {
    /// Processes a reply of `member`.
    pub fn receive(&mut self, member: u64, reply: &Reply, now_ms: u64) {
        let waits =
            |client: &Client| client.pending.is_some_and(|p| (p.id, p.target) == (reply.id(), member));
        if let Some(at) = self.clients.iter().position(waits) {
            self.complete(at, Some(reply).filter(|reply| !matches!(reply, Reply::Rejected { .. })), now_ms);
        }
    }

    /// Records the end of a client's request. `reply` is `None` after an error or a timeout.
    fn complete(&mut self, at: usize, reply: Option<&Reply>, returned: u64) {
        let client = &mut self.clients[at];
        let Some(Pending { member, step, mut lease, called, .. }) = client.pending.take() else { return };

        let kind = match step {
            Step::Grant | Step::Acquire | Step::Revoke => "write",
            Step::Renew => "keep-alive",
            Step::Read => "read",
        };
        self.requests.push(Request { member, kind, called, returned, is_ok: reply.is_some() });

        let op = match (step, reply) {
            (Step::Renew, None) => Op::MaybeRenewed,
            (Step::Revoke, None) => Op::MaybeRevoked,
            (_, Some(Reply::Renewed { ttl: 0, .. })) => Op::NotFound,
            (_, Some(Reply::Renewed { .. })) => Op::Renewed,
            (_, Some(Reply::Read { kv: Some(kv), .. })) => {
                lease = kv.lease;
                Op::Seen
            }
            (_, Some(Reply::Applied { result, .. })) => match result.as_ref() {
                Ok(Response::LeaseGrant(_)) => Op::Granted,
                Ok(Response::LeaseRevoke(..)) => Op::Revoked,
                Ok(Response::Txn(txn)) if txn.succeeded => Op::Acquired {
                    lock: 0,
                    revision: txn.header.as_ref().map_or(0, |header| header.revision),
                },
                _ => return,
            },
            _ => return,
        };

        match op {
            Op::Granted => {
                client.lease = Some(lease);
                client.has_revoked = false;
            }
            Op::Revoked => client.has_revoked = true,
            Op::NotFound => client.lease = None,
            Op::Acquired { .. } => self.acquired += 1,
            _ => {}
        }
        self.calls.entry(lease).or_default().push(Call { called, returned, op });
    }

    /// Gives up all requests, and returns the history of each lease.
    pub fn leases(&mut self, now_ms: u64) -> Vec<Lease> {
        for at in 0..CLIENTS {
            self.complete(at, None, now_ms);
        }

        let lease = |(id, calls): (&i64, &Vec<Call>)| Lease {
            id: *id,
            ttl: 1000 * TTL_S as u64,
            calls: calls.clone(),
        };
        self.calls.iter().map(lease).collect()
    }
}

impl World {
    /// Lets a random client of the lock send its next request to `member`.
    pub fn use_lock(&mut self, member: u64) {
        let at = self.rng.below(CLIENTS as u64) as usize;
        let called = self.now_ms();
        if self.locks.clients[at].pending.is_some_and(|pending| called < pending.called + TIMEOUT_MS) {
            return;
        }
        self.locks.complete(at, None, called);

        let client = &mut self.locks.clients[at];
        let id = self.clients.id();
        if self.rng.once_in(40) {
            client.lease = None;
        }
        let step = match client.lease {
            None => *self.rng.pick(&[Step::Grant, Step::Grant, Step::Read]),
            Some(_) if client.has_revoked => Step::Renew,
            Some(_) => *self.rng.pick(&[Step::Acquire, Step::Acquire, Step::Renew, Step::Revoke, Step::Read]),
        };
        let lease = client.lease.unwrap_or(FIRST_ID + id as i64);

        // A member forwards a keep-alive to its leader, whose answer counts for that member.
        let leader = self.members[&member].process.as_ref().map(|p| p.node().raft().soft_state().leader.0);
        let target = leader.filter(|_| step == Step::Renew).unwrap_or(member);
        client.pending = Some(Pending { id, member, target, step, lease, called });
        self.trace(member, || format!("client of the lock sends {id}: {step:?} with lease {lease:x}"));

        let Some(process) = self.members.get_mut(&target).and_then(|m| m.process.as_mut()) else { return };
        let put = pb::PutRequest { key: KEY, lease, ..Default::default() };
        let request = match step {
            Step::Renew => return process.keep_alive(id, lease, &mut self.ledger.leases),
            Step::Read => return process.read(id, KEY),
            Step::Grant => {
                encode(id, |r| r.lease_grant = Some(pb::LeaseGrantRequest { id: lease, ttl: TTL_S }))
            }
            Step::Acquire => encode(id, |r| r.txn = Some(swap(KEY, None, put))),
            Step::Revoke => encode(id, |r| r.lease_revoke = Some(pb::LeaseRevokeRequest { id: lease })),
        };
        process.propose(id, request);
    }
}
