//! `benchmark stm` with one lock for all transactions.
use fastrand::Rng;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use client::{Client, Error, QueueKey, Session};
use proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio::runtime::Runtime;

use super::super::job::Job;
use super::super::recorder::{OperationCounter, Recorder};
use super::super::servers;
use super::Settings;
use crate::Result;
use crate::load::RateLimiter;

const NAME: &[u8] = b"stmlock";
/// TTL in seconds of the leases to which the locks are attached.
const TTL: i64 = 60;

/// What implements the lock.
#[derive(Clone, Copy)]
pub enum Lock {
    /// The client, with transactions and watches.
    Client,
    /// The service `Lock` of the server.
    Rpc,
}

/// A lock that a client holds.
enum HeldLock {
    Client(QueueKey),
    Rpc(Bytes),
}

struct Load {
    settings: Settings,
    lock: Lock,
    runtime: Runtime,
    state: Mutex<State>,
}

struct State {
    random: Rng,
    counter: OperationCounter,
    limiter: RateLimiter,
    recorder: Recorder,
}

/// Runs the transactions of each client on a thread of its own. Most of them wait, because only one holds the lock.
pub fn run(job: &Job<'_>, settings: Settings, lock: Lock) -> Result<Recorder> {
    let state = State {
        random: Rng::with_seed(job.count("total")),
        counter: OperationCounter::new("stm", job.count("total")),
        limiter: RateLimiter::new(job.count("rate")),
        recorder: Recorder::new("stm"),
    };
    let load = Load { settings, lock, runtime: Runtime::new()?, state: state.into() };
    let targets = job.targets.iter().cycle().take(job.connections());
    let connect = |target| load.runtime.block_on(Client::connect(servers::options(job.flags, target)));
    let connections = targets.map(connect).collect::<std::result::Result<Vec<_>, _>>()?;

    std::thread::scope(|scope| -> Result<()> {
        let clients = connections.iter().cycle().take(job.clients());
        let clients = clients.map(|client| client.clone().with_timeout(None));
        let threads: Vec<_> = clients.map(|client| scope.spawn(|| load.run(client))).collect();
        for thread in threads {
            thread.join().map_err(|_| "a client has failed")??;
        }
        Ok(())
    })?;
    Ok(load.state.into_inner().unwrap_or_else(PoisonError::into_inner).recorder)
}

impl Load {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs transactions until all clients together have started `--total`.
    fn run(&self, client: Client) -> std::result::Result<(), Error> {
        let session = self.runtime.block_on(Session::open(&client, TTL))?;
        while self.state().counter.take().is_some() {
            let started = Instant::now();
            let result = self.transaction(&client, &session);
            self.state().recorder.record(started, result.map_err(|error| error.to_string()));
        }
        self.runtime.block_on(session.close())
    }

    fn transaction(&self, client: &Client, session: &Session) -> std::result::Result<(), Error> {
        let held = self.acquire(client, session)?;
        let committed = self.commit(client);
        // The lock is also released if the commit failed; otherwise all other clients would wait forever.
        let released = match held {
            HeldLock::Client(queue_key) => self.runtime.block_on(session.leave(&queue_key)),
            HeldLock::Rpc(key) => self.runtime.block_on(client.unlock(UnlockRequest { key })).map(drop),
        };
        committed.and(released)
    }

    fn acquire(&self, client: &Client, session: &Session) -> std::result::Result<HeldLock, Error> {
        match self.lock {
            Lock::Client => {
                let queue_key = self.runtime.block_on(session.join(NAME, Bytes::new()))?;
                self.runtime.block_on(session.wait_for_turn(&queue_key))?;
                Ok(HeldLock::Client(queue_key))
            }
            Lock::Rpc => {
                let request = LockRequest { name: NAME.into(), lease: session.lease() };
                Ok(HeldLock::Rpc(self.runtime.block_on(client.lock(request))?.key))
            }
        }
    }

    fn commit(&self, client: &Client) -> std::result::Result<(), Error> {
        let pause = self.state().limiter.reserve();
        std::thread::sleep(pause);
        let mut transaction = self.settings.transaction(&mut self.state().random);
        loop {
            let response = self.runtime.block_on(client.txn(transaction.next(&self.settings)))?;
            if transaction.handle(&response, &self.settings) {
                return Ok(());
            }
        }
    }
}
