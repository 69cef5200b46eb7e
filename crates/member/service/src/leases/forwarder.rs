//! Passes requests about leases from a follower to the leader.
//!
//! A renewal takes two round trips, because the leader asks a quorum. The renewals of all streams therefore travel in
//! batches, which grow with the load. A leader of Go etcd gets one request for each lease, many of them at a time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use engine::Engine;
use engine::peer::client::Dialer;
use engine::peer::rpc_client;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use super::{KeepAlive, unanswered};

/// Limit on the leases of a batch.
pub const BATCH_MAX: usize = 8192;
/// Limit on the batches in flight. There are several, so that one lost packet does not delay all renewals.
const BATCHES_MAX: usize = 16;

/// The lease IDs of one stream, and the channel for their TTLs.
type Part = (Vec<i64>, oneshot::Sender<Vec<i64>>);

/// Cheap to clone.
#[derive(Clone)]
pub struct Forwarder(Arc<Shared>);

struct Shared {
    engine: Arc<Engine>,
    queue: Mutex<Queue>,
    /// Permits for requests about single leases, each of which needs a connection.
    singles: Arc<Semaphore>,
    singles_max: usize,
    dialer: Dialer,
    /// The last term whose leader took no batches.
    unbatched_term: AtomicU64,
}

#[derive(Default)]
struct Queue {
    parts: VecDeque<Part>,
    /// Number of tasks that send batches.
    senders: usize,
}

impl Forwarder {
    pub fn new(engine: Arc<Engine>) -> Forwarder {
        let singles_max = engine::resources::connection_limits().map_or(1, |limits| limits.to_leader());
        Forwarder(Arc::new(Shared {
            dialer: engine.peers().dialer().for_renewals(),
            engine,
            queue: Mutex::default(),
            singles: Arc::new(Semaphore::new(singles_max)),
            singles_max,
            unbatched_term: 0.into(),
        }))
    }

    /// Makes one attempt to renew up to [`BATCH_MAX`] leases at the leader.
    pub async fn renew(&self, leases: &mut [KeepAlive]) {
        let engine = &*self.0.engine;
        if self.0.unbatched_term.load(Relaxed) != engine.leadership().soft_state().term.0 {
            let Ok(ttls) = self.enqueue(unanswered(leases).map(|lease| lease.id).collect()).await else {
                return;
            };
            for (lease, ttl) in unanswered(leases).zip(ttls) {
                lease.ttl = (ttl >= 0).then_some(ttl);
            }
        }

        let renew = |(at, id): (usize, i64)| async move { Some((at, self.renew_one(id).await?)) };
        let left = Vec::from_iter(
            (0..leases.len()).filter(|at| leases[*at].ttl.is_none()).map(|at| (at, leases[at].id)),
        );
        let mut renewals = stream::iter(left).map(renew).buffer_unordered(self.0.singles_max);
        while let Some(renewal) = renewals.next().await {
            if let Some((at, ttl)) = renewal {
                leases[at].ttl = Some(ttl);
            }
        }
    }

    /// Returns the TTL, or 0 for a lease that does not exist.
    async fn renew_one(&self, id: i64) -> Option<i64> {
        let connection = self.0.singles.clone().acquire_owned().await;
        let forwarder = self.clone();
        // The request outlives its caller. Otherwise each request would be canceled under overload, and lose its connection.
        let renewal = tokio::spawn(async move {
            let _connection = connection;
            let engine = &*forwarder.0.engine;
            let dialer = forwarder.dialer();
            let ask = |urls: Vec<String>| async move {
                rpc_client::renew(dialer, &urls, id, engine.request_timeout()).await
            };
            Some(forwarder.ask_now(ask).await?.ok()?.unwrap_or(0))
        });
        renewal.await.ok()?
    }

    /// Returns the dialer for requests about leases.
    pub fn dialer(&self) -> &Dialer {
        &self.0.dialer
    }

    /// Sends a request for a single lease to the peer URLs of the leader. Returns `None` if the leader has changed.
    pub async fn ask<F: Future>(&self, ask: impl FnOnce(Vec<String>) -> F) -> Option<F::Output> {
        let _connection = self.0.singles.acquire().await;
        self.ask_now(ask).await
    }

    /// Sends a request without waiting for a permit. Gives up when another member leads, because the former leader may hang.
    /// It does not give up while no leader is known: on a lossy link, the request may get through before the heartbeats.
    async fn ask_now<F: Future>(&self, ask: impl FnOnce(Vec<String>) -> F) -> Option<F::Output> {
        let mut changes = self.0.engine.leadership().subscribe();
        let asked = changes.borrow().leader;
        let mut urls = self.0.engine.leader_urls()?;
        self.0.dialer.prefer_reachable(&mut urls);
        let response = Box::pin(ask(urls));
        tokio::select! {
            response = response => Some(response),
            _ = changes.wait_for(|now| !now.leader.is_none() && now.leader != asked) => None,
        }
    }

    fn enqueue(&self, ids: Vec<i64>) -> oneshot::Receiver<Vec<i64>> {
        let (sender, receiver) = oneshot::channel();
        let mut queue = self.0.queue.lock();
        queue.parts.push_back((ids, sender));
        if queue.senders < BATCHES_MAX {
            queue.senders += 1;
            tokio::spawn(self.clone().send_batches());
        }
        receiver
    }

    async fn send_batches(self) {
        let engine = &*self.0.engine;
        let dialer = self.dialer();
        while let Some(parts) = self.next_batch() {
            let term = engine.leadership().soft_state().term;
            let ids = &Vec::from_iter(parts.iter().flat_map(|(ids, _)| ids).copied());
            let ask = |urls: Vec<String>| async move {
                rpc_client::renew_all(dialer, &urls, ids, engine.request_timeout()).await
            };
            // An earlier batch may have been refused while these parts waited.
            let takes_batches = self.0.unbatched_term.load(Relaxed) != term.0;
            let answer = if takes_batches { self.ask_now(ask).await } else { Some(Ok(None)) };
            let Some(Ok(ttls)) = answer else { continue };
            if ttls.is_none() {
                self.0.unbatched_term.store(term.0, Relaxed);
            }

            let mut ttls = ttls.into_iter().flatten();
            for (ids, sender) in parts {
                // The client may have left.
                let _ = sender.send(ttls.by_ref().take(ids.len()).collect());
            }
        }
    }

    /// Returns `None` if the queue is empty. The calling task must then end.
    fn next_batch(&self) -> Option<Vec<Part>> {
        let mut queue = self.0.queue.lock();
        let mut parts = Vec::new();
        let mut count = 0;
        while let Some((ids, sender)) = queue.parts.pop_front() {
            if sender.is_closed() {
                continue;
            }
            if count > 0 && count + ids.len() > BATCH_MAX {
                queue.parts.push_front((ids, sender));
                break;
            }
            count += ids.len();
            parts.push((ids, sender));
        }

        if parts.is_empty() {
            queue.senders -= 1;
            return None;
        }
        Some(parts)
    }
}
