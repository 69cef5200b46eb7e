//! The load of a Kubernetes cluster with a given number of nodes, for `benchmark nodes` and the scenario `nodes-5k`.
//!
//! Each endpoint stands for an API server, which has a connection for each kind, and watches all objects but events.
//! Requests come at fixed rates and are timed from when they were due, so a server that falls behind cannot hide it.
mod model;
mod run;

use std::time::Duration;

use bytes::Bytes;
pub use model::Model;
use model::{EVENTS_PER_LEASE, Kind};
use prost::Message;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse,
};

use crate::kubernetes::Observer;
use crate::wire::{Client, Target};
use crate::{Result, request};

/// Size of the values that one transaction stores at the start.
const BATCH_BYTES: usize = 400_000;

/// A node's lease, a node or a pod.
#[derive(Clone, Default)]
struct Object {
    mod_revision: i64,
    /// The `mod_revision` according to the watch of the first server.
    watched_revision: i64,
    /// Number of writes so far.
    writes: usize,
    is_busy: bool,
}

/// What the load has stored.
pub struct Nodes {
    model: Model,
    /// Values are cut from these bytes.
    content: Bytes,
    /// For each watched kind.
    objects: [Vec<Object>; 3],
    /// The leases of the events, oldest first.
    leases: Vec<i64>,
    /// The newest revision in a response.
    revision: i64,
}

impl Nodes {
    pub fn new(model: Model) -> Nodes {
        let content = request::value(1000 + 100 * model.size_percent);
        Nodes { model, content, objects: Default::default(), leases: Vec::new(), revision: 0 }
    }

    /// Stores the objects that exist at the start.
    pub fn fill(&mut self, target: &Target, observer: &dyn Observer) -> Result<()> {
        let mut client = Client::connect(target.clone(), 1, true)?;
        let kinds =
            [Kind::Renewal, Kind::Node, Kind::Pod, Kind::Event].map(|kind| (kind, self.model.stock(kind)));
        let progress =
            terminal::progress::steps("storing objects", kinds.iter().map(|(_, stock)| *stock as u64).sum());

        for (kind, stock) in kinds {
            let batch = (BATCH_BYTES / self.model.value_bytes(kind, 0)).clamp(1, request::TXN_OPS_MAX);
            for first in (0..stock).step_by(batch) {
                if kind == Kind::Event && first / EVENTS_PER_LEASE >= self.leases.len() {
                    // The stored events have all ages, so their leases expire one after the other.
                    let share = ((first + EVENTS_PER_LEASE) as f64 / stock as f64).min(1.0);
                    self.grant(
                        &mut client,
                        self.model.event_ttl.mul_f64(share).max(Duration::from_secs(10)),
                    )?;
                }

                let put =
                    |number| self.put(kind, self.model.key(kind, number, 0).into(), number, Duration::ZERO);
                let txn = TxnRequest {
                    success: (first..stock.min(first + batch)).map(put).collect(),
                    ..TxnRequest::default()
                };

                self.revision =
                    request::revision(TxnResponse::decode(&*client.unary(request::TXN, &txn)?)?.header)?;
                if let Some(objects) = self.objects.get_mut(kind as usize) {
                    objects.resize(
                        first + txn.success.len(),
                        Object {
                            mod_revision: self.revision,
                            watched_revision: self.revision,
                            ..Object::default()
                        },
                    );
                }

                progress.add(txn.success.len() as u64);
                observer.check()?;
            }
        }
        self.grant(&mut client, self.model.event_ttl)
    }

    /// Runs the load once. Fails if an event of a watch is missing, repeated or out of order. A `compaction_interval` of
    /// zero means never.
    pub fn run(
        &mut self,
        targets: &[Target],
        duration: Duration,
        compaction_interval: Duration,
        observer: &mut dyn Observer,
    ) -> Result<()> {
        run::Run::start(self, targets, duration, compaction_interval, observer)?.complete()
    }

    /// Deletes the events with their leases, one lease at a time.
    pub fn revoke_leases(&self, target: &Target) -> Result<()> {
        let mut client = Client::connect(target.clone(), 1, false)?;
        let progress = terminal::progress::steps("revoking leases", self.leases.len() as u64);
        for &id in &self.leases {
            match client.unary(request::LEASE_REVOKE, &LeaseRevokeRequest { id }) {
                Err(error) if !error.to_string().ends_with("lease not found") => return Err(error),
                _ => progress.add(1),
            }
        }
        Ok(())
    }

    fn grant(&mut self, client: &mut Client, ttl: Duration) -> Result<()> {
        let response = client.unary(request::LEASE_GRANT, &grant_request(ttl))?;
        self.leases.push(LeaseGrantResponse::decode(&*response)?.id);
        Ok(())
    }

    /// Returns the `nth` put of a kind. Its value begins with the time at which it was due, for the delay of watches.
    fn put(&self, kind: Kind, key: Bytes, nth: usize, due: Duration) -> RequestOp {
        let value =
            [&(due.as_nanos() as u64).to_be_bytes(), &self.content[..self.model.value_bytes(kind, nth)]]
                .concat();
        let lease = self.leases.last().copied().filter(|_| kind == Kind::Event).unwrap_or(0);
        RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key,
                value: value.into(),
                lease,
                ..PutRequest::default()
            })),
        }
    }
}

fn grant_request(ttl: Duration) -> LeaseGrantRequest {
    LeaseGrantRequest { ttl: ttl.as_secs() as i64, id: 0 }
}
