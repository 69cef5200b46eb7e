//! Thread pool for work that takes long: long reads, hashes of the whole store, hashes of passwords, snapshots.
//!
//! The threads have a low scheduling priority, so that they do not delay the threads that process requests. One hash
//! of a password at a time has normal priority, because a client waits for it, and other programs may keep the cores busy.
//!
//! Work for clients and peers runs in a [`WorkLimit`], which limits how many requests of one kind run at a time, and
//! keeps one place free of any single connection. Clients take turns, however many connections they have. Work of the
//! member itself is not limited.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use nonblocking::blocking::Pool;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use usage::{Demand, Flow, Limits};

use grpc::listener::Remote;

use crate::admission::Gate;

/// The cost of any work in the gate. The value is large, so that the gate can divide it into shares.
const SLOT: Demand = Demand { cost: 1 << 16, bytes: 0 };
/// Nice value of the threads. With 5, a busy thread gets a third of the CPU time that a busy event loop gets. A higher
/// value could delay hashes until the members that requested them time out.
const NICE: i32 = 5;
/// Each kind of work may run this many requests at a time, even on one processor.
const SLOTS_MIN: usize = 2;
/// Processors for each concurrent hash or scrape. A hash reads the whole store, so the disk limits it too.
const CPUS_PER_SCAN: usize = 4;

/// Time for running work to end when the member stops.
const STOP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Threads for long work, started on demand.
pub struct Background {
    pool: Arc<Pool>,
    /// Has normal priority.
    foreground: Arc<Pool>,
    /// Reads that would block an event loop for too long.
    pub reads: WorkLimit,
    /// Hashes for clients.
    pub hashes: WorkLimit,
    /// Hashes for other members.
    pub peer_hashes: WorkLimit,
    /// Token signatures.
    pub signatures: WorkLimit,
    /// Password hashes.
    pub passwords: WorkLimit,
    /// Compression of `/metrics`.
    pub scrapes: WorkLimit,
}

/// Limits the concurrency of one kind of work: in total, and for each connection.
pub struct WorkLimit {
    slots: Arc<Gate>,
    /// The places with normal priority.
    foreground: Arc<Semaphore>,
    hasher: RandomState,
    connection_slots: usize,
    /// The places of each connection with running or waiting work, and of some idle ones.
    connections: Mutex<HashMap<Remote, Arc<Semaphore>>>,
}

/// A place in a [`WorkLimit`].
struct Place {
    slots: Arc<Gate>,
    _of_connection: Option<OwnedSemaphorePermit>,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.slots.leave(SLOT.cost);
    }
}

/// Lets running work check whether its caller still waits for the result.
pub struct Cancellation(Weak<()>);

impl Cancellation {
    /// Returns whether the caller no longer waits for the result.
    pub fn is_canceled(&self) -> bool {
        self.0.strong_count() == 0
    }
}

impl Background {
    /// Creates a pool with one thread, which does all work if no more can be started.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn new() -> std::io::Result<Background> {
        let lower_priority = || {
            // On Linux the nice value belongs to the thread. If it cannot be set, the work runs with normal priority.
            // Elsewhere it belongs to the whole process.
            if cfg!(target_os = "linux") {
                let _ = rustix::process::nice(NICE);
            }
        };
        let pool = Pool::new("background", lower_priority);
        pool.reserve_thread()?;
        let foreground = Pool::new("password", || {});
        foreground.reserve_thread()?;

        let cpus = crate::resources::cpus();
        let limit = |slots: usize| WorkLimit::new(slots.max(SLOTS_MIN));
        Ok(Background {
            pool: Arc::new(pool),
            foreground: Arc::new(foreground),
            reads: limit(cpus),
            hashes: limit(cpus / CPUS_PER_SCAN),
            peer_hashes: limit(cpus / CPUS_PER_SCAN),
            signatures: limit(cpus),
            // Go's client logs in for each of its streams, so one connection may need all cores.
            passwords: WorkLimit { foreground: Arc::new(Semaphore::new(1)), ..limit(cpus + 1) },
            scrapes: limit(cpus / CPUS_PER_SCAN),
        })
    }

    /// Drops the work that has not begun, and waits for the rest, but not for a disk that hangs.
    pub fn stop(&self) {
        self.foreground.close();
        self.pool.close();
        self.foreground.drain(STOP_TIMEOUT);
        self.pool.drain(STOP_TIMEOUT);
    }

    /// Runs `work` of the member itself, which may block but must not wait for a client or a peer. Returns `None` if
    /// the member is stopping.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        self.pool.run(work).await
    }

    /// Like [`Background::run`], for a caller that does not wait.
    pub fn spawn(&self, work: impl FnOnce() + Send + 'static) {
        drop(self.pool.submit(work));
    }

    /// Runs `work` that was requested over the connection to `remote`, as soon as `limit` permits. If the future is
    /// dropped before the work has started, the work does not run; afterwards, the work can check
    /// [`Cancellation::is_canceled`]. Without `remote`, only the total number of requests is limited.
    pub async fn run_for<T: Send + 'static>(
        &self,
        remote: Option<Remote>,
        limit: &WorkLimit,
        work: impl FnOnce(&Cancellation) -> T + Send + 'static,
    ) -> Option<T> {
        let client = limit.hasher.hash_one(remote.and_then(|remote| remote.ip()));
        self.run_in_flow(Flow { client, ..Flow::default() }, remote, limit, work).await
    }

    /// Like [`Background::run_for`], if more than the address of the client is known.
    pub async fn run_in_flow<T: Send + 'static>(
        &self,
        flow: Flow,
        remote: Option<Remote>,
        limit: &WorkLimit,
        work: impl FnOnce(&Cancellation) -> T + Send + 'static,
    ) -> Option<T> {
        let waiting = Arc::new(());
        let cancellation = Cancellation(Arc::downgrade(&waiting));
        let place = limit.wait_for_place(flow, remote);
        let priorities = limit.foreground.clone();
        let foreground = self.foreground.clone();
        let pool = self.pool.clone();

        // The caller may be a stream that is not polled, because its client does not read.
        let task: BoxFuture<'static, Option<T>> = Box::pin(async move {
            let place = place.await?;
            let priority = priorities.try_acquire_owned().ok();
            let pool = if priority.is_some() { foreground } else { pool };
            let done = pool.run(move || {
                // The place is held until the work is done, even if the caller no longer waits.
                let _held = (priority, place);
                work(&cancellation)
            });
            done.await
        });
        let done = nonblocking::task::run(task).await;
        drop(waiting);
        done.flatten()
    }
}

impl WorkLimit {
    fn wait_for_place(&self, flow: Flow, remote: Option<Remote>) -> BoxFuture<'static, Option<Place>> {
        let connection = remote.map(|remote| self.connection(remote));
        let slots = self.slots.clone();
        Box::pin(async move {
            // The semaphore is never closed, and the queue is never full.
            let connection = match connection {
                Some(semaphore) => Some(semaphore.acquire_owned().await.ok()?),
                None => None,
            };
            if let Err(ticket) = slots.enter(flow, SLOT)
                && !ticket.wait().await
            {
                return None;
            }
            Some(Place { slots, _of_connection: connection })
        })
    }

    pub fn new(slots: usize) -> WorkLimit {
        let connection_slots = slots.saturating_sub(1).max(1);
        let slots = Gate::new(Limits { window: slots as u64 * SLOT.cost, reserve: 0, queue_bytes: u64::MAX });
        WorkLimit {
            slots: Arc::new(slots),
            foreground: Arc::new(Semaphore::new(0)),
            connection_slots,
            hasher: RandomState::new(),
            connections: Mutex::default(),
        }
    }

    /// Returns the semaphore of a connection. Removes those of idle connections before the table would grow.
    fn connection(&self, remote: Remote) -> Arc<Semaphore> {
        let mut connections = self.connections.lock();
        if connections.len() == connections.capacity() {
            connections.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
            let busy = connections.len();
            connections.reserve(busy);
        }
        connections.entry(remote).or_insert_with(|| Arc::new(Semaphore::new(self.connection_slots))).clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn connection_with_many_requests_does_not_delay_another() {
        let address = |port| Remote::Tcp(([127, 0, 0, 1], port).into());
        for [busy, other] in [[address(1), address(2)], [Remote::Unix(1), Remote::Unix(2)]] {
            assert_not_delayed(busy, other).await;
        }
    }

    async fn assert_not_delayed(busy: Remote, other: Remote) {
        let background = Arc::new(Background::new().unwrap());
        let (finish, wait) = mpsc::channel::<()>();
        let wait = Arc::new(Mutex::new(wait));
        let work: Vec<_> = (0..50)
            .map(|_| {
                let (background, wait) = (background.clone(), wait.clone());
                tokio::spawn(async move {
                    let work = move |_: &_| wait.lock().recv().is_ok();
                    background.run_for(Some(busy), &background.reads, work).await
                })
            })
            .collect();
        let other_request = background.run_for(Some(other), &background.reads, |_| 7);
        assert_eq!(tokio::time::timeout(Duration::from_secs(30), other_request).await, Ok(Some(7)));
        (0..50).for_each(|_| finish.send(()).unwrap());
        for work in work {
            assert_eq!(work.await.unwrap(), Some(true));
        }
        (3..1000).for_each(|id| drop(background.reads.connection(Remote::Unix(id))));
        assert!(background.reads.connections.lock().len() < 10, "idle connections are removed");
    }

    #[tokio::test]
    async fn request_that_is_not_polled_does_not_keep_its_place() {
        let background = Background::new().unwrap();
        let limit = WorkLimit::new(1);
        let (finish, wait) = mpsc::channel();
        let mut first = Box::pin(background.run_for(None, &limit, move |_| wait.recv().unwrap()));
        let mut neglected = Box::pin(background.run_for(None, &limit, |_| 2));
        assert!(futures_util::FutureExt::now_or_never(&mut first).is_none());
        assert!(futures_util::FutureExt::now_or_never(&mut neglected).is_none());

        finish.send(1).unwrap();
        assert_eq!(first.await, Some(1));
        let last = background.run_for(None, &limit, |_| 3);
        assert_eq!(tokio::time::timeout(Duration::from_secs(30), last).await, Ok(Some(3)));
        assert_eq!(neglected.await, Some(2));
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn one_hash_of_a_password_at_a_time_has_normal_priority() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let (background, both) = (Background::new().unwrap(), Arc::new(std::sync::Barrier::new(2)));
        let hash = || {
            let both = both.clone();
            background.run_for(None, &background.passwords, move |_| (both.wait(), nice()).1)
        };
        let expected = (Some(nice()), Some((nice() + NICE).min(19)));
        for _ in 0..2 {
            assert_eq!(tokio::join!(biased; hash(), hash()), expected);
        }
        assert_eq!(background.run_for(None, &background.reads, move |_| nice()).await, expected.1);
    }

    #[tokio::test]
    async fn cancelled_work_notices_it_and_holds_its_slot_until_it_ends() {
        let background = Background::new().unwrap();
        let (begun, has_begun) = tokio::sync::oneshot::channel();
        let (noticed, has_noticed) = tokio::sync::oneshot::channel();
        let (finish, wait) = mpsc::channel();
        let work = background.run_for(Some(Remote::Unix(1)), &background.reads, move |cancellation| {
            begun.send(()).unwrap();
            while !cancellation.is_canceled() {
                std::thread::sleep(Duration::from_millis(1));
            }
            noticed.send(()).unwrap();
            wait.recv().unwrap()
        });
        tokio::select! {
            _ = work => panic!("ended while its caller was still waiting"),
            begun = has_begun => begun.unwrap(),
        }
        has_noticed.await.unwrap();
        assert_eq!(background.reads.slots.leave(0), SLOT.cost);
        finish.send(()).unwrap();
        assert_eq!(
            background
                .run_for(Some(Remote::Unix(1)), &background.reads, |cancellation| cancellation.is_canceled())
                .await,
            Some(false)
        );
    }
}
