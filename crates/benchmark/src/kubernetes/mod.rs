//! The requests of Kubernetes' API servers, for the scenarios `kubernetes` and the command `benchmark kubernetes`.
//!
//! Each server has one connection. It carries a watch of all objects with their previous values, and an equal share of
//! the writes, lists and compactions. A write is in progress until its response and all its events have arrived, so a
//! server cannot gain throughput by letting its watchers fall behind.
pub mod calls;
mod objects;
mod run;

use std::time::{Duration, Instant};

pub use objects::Objects;

use crate::Result;
use crate::request;
use crate::wire::{Client, Target};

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
    /// Revision of the last event from each server. The watch of a server is the call with its index.
    watched_revisions: Vec<i64>,
    next_call: u32,
}

impl Workload {
    /// Connects to the servers, creates the objects and starts to watch them.
    pub fn start(targets: &[Target], mut objects: Objects, observer: &dyn Observer) -> Result<Workload> {
        let mut client = Client::connect_all(targets, targets.len(), true)?;
        let mut revision = 0;
        while let Some(created) = objects.create_batch(&mut client)? {
            revision = created;
            observer.check()?;
        }
        for server in 0..targets.len() {
            client.call(server, request::WATCH, server as u32, &objects.watch(revision + 1), false);
        }
        let watched_revisions = vec![revision; targets.len()];
        Ok(Workload { client, objects, watched_revisions, next_call: targets.len() as u32 })
    }

    /// Runs a load, and waits for all responses and events. Fails if an event is missing, repeated or out of order.
    pub fn run(&mut self, schedule: Schedule, observer: &mut dyn Observer) -> Result<()> {
        run::Run::new(self, schedule, observer).complete()
    }
}
