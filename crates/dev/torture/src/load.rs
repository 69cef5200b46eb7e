//! The clients of a round. Each is a thread that stays with one member and records what it observes.
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{Scope, sleep};
use std::time::Duration;

use client::Client;
use fastrand::Rng;
use history::linearizability::{self, Op};
use history::liveness::Request;
use history::locks::{self, Lease};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request::{RequestPut, RequestRange};
use proto::etcdserverpb::response_op::Response::ResponseRange;
use proto::mvccpb::KeyValue;

use crate::clients::{Clients, prefix, put};
use crate::record::{REGISTERS, Record, now_ms};

/// Prefix of all keys with a lease.
pub const LEASED: &str = "leased/";
/// Prefix of the keys that are written once.
pub const LEDGER: &str = "ledger/";
/// Prefix of the keys that overload the members and exceed their quota.
pub const FLOOD: &str = "flood/";
const LARGE_BYTES: usize = 1_100_000;
/// Number of simultaneous writes in a flood. Together they have six large values, which exceeds the window for writes.
const FLOOD_WRITES: usize = 60;
const TTL_SECONDS: i64 = 3;
const STALL_MS: u64 = 700;

/// Starts clients that run until `is_done` is set.
pub fn start<'a>(
    scope: &'a Scope<'a, '_>,
    clients: &'a Clients,
    record: &'a Mutex<Record>,
    is_done: &'a AtomicBool,
    rng: &mut Rng,
) {
    let members = clients.count() as u64;
    for member in 0..clients.count() {
        // The pause grows with the cluster, so that the total load does not.
        let mut repeat = |pause_ms: u64, step: fn(&mut Worker<'a>) -> Option<()>| {
            let mut worker = Worker { clients, record, member, rng: rng.fork(), called: 0, returned: 0 };
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    let due = now_ms() + worker.rng.u64(..2 * pause_ms * members);
                    step(&mut worker);
                    while now_ms() < due && !is_done.load(Relaxed) {
                        sleep(Duration::from_millis(due.saturating_sub(now_ms()).min(200)));
                    }
                }
            });
        };

        repeat(60, Worker::use_register);
        repeat(150, Worker::append_to_ledger);
        repeat(200, Worker::use_lock);
        repeat(700, Worker::abandon_lease);
        repeat(1500, Worker::put_large_value);
        repeat(7000, Worker::compact);
        repeat(5000, Worker::flood);
    }
    scope.spawn(move || watch_stalls(record, is_done));
}

/// Records the times in which the machine does not run this program, until `is_done` is set.
pub fn watch_stalls(record: &Mutex<Record>, is_done: &AtomicBool) {
    let mut before = now_ms();
    while !is_done.load(Relaxed) {
        sleep(Duration::from_millis(100));
        let now = now_ms();
        if now - before > STALL_MS {
            record.lock().stalls.push(before..now);
        }
        before = now;
    }
}

/// A client. Its steps return `None` if a failed request ends them early.
struct Worker<'a> {
    clients: &'a Clients,
    record: &'a Mutex<Record>,
    member: usize,
    rng: Rng,
    /// The times of the last request, rounded outwards.
    called: u64,
    returned: u64,
}

impl<'a> Worker<'a> {
    fn call<T, F>(&mut self, kind: &'static str, send: impl FnOnce(&'a Client) -> F) -> Option<T>
    where
        F: Future<Output = Result<T, client::Error>>,
    {
        let was_damaged = self.record.lock().has_hidden_damage(self.member);
        self.called = now_ms();
        let mut result = self.clients.call(self.member, send);
        self.returned = now_ms() + 1;

        let mut record = self.record.lock();
        if result.is_ok() && (was_damaged || record.has_hidden_damage(self.member)) {
            result = Err("ignored response of a damaged member".into());
        }

        let error = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
        // These errors are correct responses of a working cluster.
        let is_ok =
            result.is_ok() || error.ends_with("lease not found") || error.ends_with("has been compacted");
        if error.contains("prefix quota exceeded") {
            record.violations.push(format!("a {kind} outside of {FLOOD} has failed: {error}"));
        }

        let Worker { called, returned, .. } = *self;
        let request = Request { member: self.member as u64 + 1, kind, called, returned, is_ok };
        record.requests.push((request, error));
        result.ok()
    }

    fn record_register(&self, register: usize, op: Op, has_response: bool) {
        let call = linearizability::Call {
            called: self.called,
            returned: has_response.then_some(self.returned),
            op,
        };
        self.record.lock().registers[register].push(call);
    }

    fn record_lease(&self, id: i64, op: locks::Op) {
        // Servers round their times too.
        let new = Lease { id, ttl: TTL_SECONDS as u64 * 1000 - 10, calls: Vec::new() };
        let call = locks::Call { called: self.called, returned: self.returned, op };
        self.record.lock().leases.entry(id).or_insert(new).calls.push(call);
    }

    fn use_register(&mut self) -> Option<()> {
        // A value that is not a number becomes 0, which no client writes.
        let number =
            |kvs: &[KeyValue]| kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).parse().unwrap_or(0));
        let register = self.rng.usize(..REGISTERS);
        let new = unique();
        let key = format!("register/{register}");
        let write = put(&key, &new.to_string(), 0);

        if self.rng.u8(..3) == 0 {
            let response = self.call("put", |c| c.put(write));
            self.record_register(register, Op::Write(Some(new)), response.is_some());
            return Some(());
        }

        let old = number(&self.call("range", |c| c.range(client::range::key(key)))?.kvs);
        self.record_register(register, Op::Read(old), true);
        match self.call("txn", |c| c.txn(swap(old, write))) {
            Some(txn) if !txn.succeeded => {
                self.record_register(register, Op::Read(number(found(&txn))), true)
            }
            txn => self.record_register(register, Op::Swap { old, new }, txn.is_some()),
        }
        Some(())
    }

    fn append_to_ledger(&mut self) -> Option<()> {
        let key = format!("{LEDGER}{}", unique());
        let value = self.rng.u64(..).to_string();
        self.call("put", |c| c.put(put(&key, &value, 0)))?;
        self.record.lock().acknowledged.insert(key, value);
        Some(())
    }

    fn grant(&mut self) -> Option<i64> {
        let id = self.call("grant", |c| c.lease_grant(pb::LeaseGrantRequest { ttl: TTL_SECONDS, id: 0 }))?.id;
        self.record_lease(id, locks::Op::Granted);
        Some(id)
    }

    fn renew(&mut self, id: i64) {
        let op = match self.call("keep-alive", |c| c.lease_keep_alive_once(id)) {
            Some(response) if response.ttl > 0 => locks::Op::Renewed,
            Some(_) => locks::Op::NotFound,
            None => locks::Op::MaybeRenewed,
        };
        self.record_lease(id, op);
    }

    fn use_lock(&mut self) -> Option<()> {
        let id = self.grant()?;
        let lock = self.rng.usize(..2);
        let txn = self.call("txn", |c| c.txn(swap(None, put(&format!("{LEASED}lock{lock}"), "", id))))?;

        if let Some(holder) = found(&txn).first() {
            self.record_lease(holder.lease, locks::Op::Seen);
        } else if txn.succeeded {
            self.record_lease(id, locks::Op::Acquired { lock, revision: txn.header?.revision });
            for _ in 0..self.rng.u8(..5) {
                sleep(Duration::from_millis(self.rng.u64(..500)));
                self.renew(id);
            }
            if self.rng.u8(..8) == 0 {
                // The holder stalls, so that its next keep-alive races with the expiry.
                sleep(Duration::from_millis(TTL_SECONDS as u64 * 1000 - 200 + self.rng.u64(..1000)));
                self.renew(id);
                return Some(());
            }
        }

        let revoked = self.call("revoke", |c| c.lease_revoke(pb::LeaseRevokeRequest { id }));
        self.record_lease(id, revoked.map_or(locks::Op::MaybeRevoked, |_| locks::Op::Revoked));
        self.renew(id);
        Some(())
    }

    fn abandon_lease(&mut self) -> Option<()> {
        for kv in self.call("range", |c| c.range(prefix(LEASED)))?.kvs {
            self.record_lease(kv.lease, locks::Op::Seen);
        }
        let id = self.grant()?;
        self.call("put", |c| c.put(put(&format!("{LEASED}{id:x}"), "", id))).map(drop)
    }

    fn put_large_value(&mut self) -> Option<()> {
        let request = put("large", &"x".repeat(LARGE_BYTES), 0);
        self.call("large-put", |c| c.put(request)).map(drop)
    }

    /// Sends a burst of writes, and cancels every third. Only the effect on the other clients is checked.
    fn flood(&mut self) -> Option<()> {
        let value = "x".repeat(LARGE_BYTES * 6 / FLOOD_WRITES);
        let burst = |client: &'a Client| async move {
            let writes = (0..FLOOD_WRITES).map(|number| {
                let client = client.clone();
                let request = put(&format!("{FLOOD}{}", number % 5), &value, 0);
                let patience = Duration::from_millis(if number % 3 == 0 { 20 } else { 3000 });
                tokio::time::timeout(patience, async move { client.put(request).await })
            });
            Ok(tokio::task::JoinSet::from_iter(writes).join_all().await)
        };
        self.clients.call(self.member, burst).ok().map(drop)
    }

    fn compact(&mut self) -> Option<()> {
        let revision = self.call("range", |c| c.range(prefix(LEASED)))?.header?.revision;
        self.call("compact", |c| c.compact(pb::CompactionRequest { revision, physical: false })).map(drop)
    }
}

fn unique() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Relaxed)
}

/// Builds a transaction that applies `put` if the key holds `old`, and reads the key otherwise.
fn swap(old: Option<u64>, put: pb::PutRequest) -> pb::TxnRequest {
    let (target, union) = match old {
        Some(old) => (CompareTarget::Value, TargetUnion::Value(old.to_string().into())),
        None => (CompareTarget::Version, TargetUnion::Version(0)),
    };
    let key = put.key.clone();
    pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(RequestPut(put)) }],
        failure: vec![pb::RequestOp { request: Some(RequestRange(client::range::key(key.clone()))) }],
        compare: vec![pb::Compare {
            key,
            target: target.into(),
            target_union: Some(union),
            ..Default::default()
        }],
    }
}

/// Returns what a failed [`swap`] has read.
fn found(txn: &pb::TxnResponse) -> &[KeyValue] {
    match txn.responses.first().and_then(|op| op.response.as_ref()) {
        Some(ResponseRange(range)) => &range.kvs,
        _ => &[],
    }
}
