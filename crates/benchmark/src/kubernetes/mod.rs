//! The requests of Kubernetes' API servers, for the scenarios `kubernetes` and the command `benchmark kubernetes`.
//!
//! Each server has one connection. It carries a watch of all objects, and an equal share of the writes, lists and
//! compactions. A write is in progress until its response and all its events have arrived, so a server cannot gain
//! throughput by letting its watchers fall behind.
pub mod cache;
pub mod calls;
mod objects;
mod run;

use std::time::{Duration, Instant};

use cache::WatchCache;
pub use objects::Objects;

use crate::Result;
use crate::request;
use crate::wire::{Client, Target};

/// The release of Kubernetes whose requests a load imitates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// Kubernetes 1.38. Reads wait for the watch cache, and a write that fails its compare reads nothing.
    Current,
    /// Reads get their objects from etcd, as does a write that fails its compare. Events have the previous value.
    Earlier,
}

/// Rate and duration of a load. An interval of zero means never.
#[derive(Clone, Copy)]
pub struct Schedule {
    /// With 0, a write starts as soon as another one has ended.
    pub writes_per_second: u64,
    pub duration: Duration,
    pub list_interval: Duration,
    pub compaction_interval: Duration,
}

/// What is timed. The time of an event begins with its write.
#[derive(Clone, Copy)]
pub enum Operation {
    Write,
    Event,
    /// Any read.
    List,
    /// The write of a node's lease.
    Renewal,
}

/// Receives the results of a load.
pub trait Observer {
    /// Records an operation that ends now.
    fn record(&mut self, operation: Operation, started: Instant, result: std::result::Result<(), String>);

    /// Returns an error if the load must end early.
    fn check(&self) -> Result<()> {
        Ok(())
    }
}

/// Connections to the servers, and the objects that they store.
pub struct Workload {
    client: Client,
    objects: Objects,
    release: Release,
    /// The cache of each server. Its watch is the call with its index.
    caches: Vec<WatchCache>,
    next_call: u32,
}

impl Workload {
    /// Connects to the servers, creates the objects and starts to watch them.
    pub fn start(
        targets: &[Target],
        mut objects: Objects,
        release: Release,
        observer: &dyn Observer,
    ) -> Result<Workload> {
        let mut client = Client::connect_all(targets, targets.len(), true)?;
        let mut revision = 0;
        while let Some(created) = objects.create_batch(&mut client)? {
            revision = created;
            observer.check()?;
        }

        let watch = cache::watch_request(&objects.prefix(), revision, release);
        let streams = (0..targets.len())
            .map(|server| client.call(server, request::WATCH, server as u32, &watch, false));
        let caches = streams.map(|stream| WatchCache::new(stream, revision)).collect();
        Ok(Workload { client, objects, release, caches, next_call: targets.len() as u32 })
    }

    /// Runs a load, and waits for all responses and events. Fails if an event is missing, repeated or out of order.
    pub fn run(&mut self, schedule: Schedule, observer: &mut dyn Observer) -> Result<()> {
        run::Run::new(self, schedule, observer).complete()
    }
}
