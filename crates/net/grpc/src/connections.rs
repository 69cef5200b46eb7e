//! Limits the number of open connections, which need file descriptors, and closes those that stall with
//! [memory](crate::memory) that others need.
//!
//! When the maximum number of connections is reached, a new one replaces a connection without an active request: the
//! oldest of those that never made a request, otherwise the one that has been idle for longest.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::dismissals::Dismissals;
use super::listener::{Client, Remote};
use super::memory::{Account, Budget, EARNED_PAUSE_MAX};
use super::refusals::{self, Limit, Refusals};

/// Time to wait for idle connections to close, before more of them are asked to close.
const ADMIT_TIMEOUT: Duration = Duration::from_millis(20);
/// Time without progress after which a connection loses memory that others need. It halves with each closure, down to
/// the minimum, and so does the pause that a transfer can earn. A queue of stuck clients therefore does not hold up a
/// healthy one for the sum of their timeouts.
const STALL_TIMEOUT: Duration = Duration::from_secs(4);
pub(crate) const STALL_TIMEOUT_MIN: Duration = Duration::from_millis(250);
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Value of [`State::idle_since_ms`] during a request.
const BUSY: u64 = u64::MAX;
/// Value of [`State::idle_since_ms`] for a connection that has made no request, or serves no more.
const UNUSED: u64 = 0;

/// A request to a connection to close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Notice {
    /// Keep the connection open.
    None,
    /// Close unless a request is active.
    CloseIfIdle,
    /// Accept no more requests, and close after the active ones.
    Shutdown,
    /// Close immediately: the client has stalled with memory that others need.
    ForceClose,
}

/// Limits and timeouts of connections.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of open connections; see [`ConnectionTracker`].
    pub connections_max: usize,
    /// The budget for the requests and responses of all connections; see [`crate::memory`].
    pub memory_max_bytes: usize,
    /// Time for a client to send the bytes that identify the protocol.
    pub protocol_timeout: Duration,
    /// Time for a client to send the head of an HTTP/1.1 request, from its first byte.
    pub header_read_timeout: Duration,
    /// Time for which an HTTP/1.1 connection stays open without a request. `None` means no limit.
    pub idle_timeout: Option<Duration>,
    /// Maximum number of concurrent streams of an HTTP/2 connection. `None` means no limit.
    pub streams_max: Option<u32>,
    /// Interval between the pings of the server. Zero disables them.
    pub keepalive_interval: Duration,
    /// Time for a client to acknowledge a ping.
    pub keepalive_timeout: Duration,
    /// Minimum interval between the pings of a client. Clients that ping more often are disconnected.
    pub ping_interval_min: Duration,
}

/// Tracks the connections of several listeners with a common limit.
pub struct ConnectionTracker {
    permits: Arc<Semaphore>,
    max: usize,
    memory: Arc<Budget>,
    refusals: Arc<Refusals>,
    open: Mutex<OpenConnections>,
    dismissals: Dismissals,
    start: Instant,
}

#[derive(Default)]
struct OpenConnections {
    by_id: BTreeMap<u64, Arc<State>>,
    last_id: u64,
    is_stopped: bool,
}

struct State {
    /// When the last request ended, or [`BUSY`], or [`UNUSED`].
    idle_since_ms: AtomicU64,
    /// The client, once its handshake is complete, and the time of that.
    client: OnceLock<(Client, Instant)>,
    memory: Account,
    notice: AtomicU8,
    /// Waker of the connection task. It stays registered after a wake-up, so that the task registers it only once.
    task: Mutex<Option<Waker>>,
}

/// Registration of an open connection. The connection counts until the last clone is dropped.
#[derive(Clone)]
pub struct ConnectionHandle(Arc<Inner>);

struct Inner {
    state: Arc<State>,
    id: u64,
    tracker: Arc<ConnectionTracker>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionTracker {
    /// Permits `max` connections with a budget of `memory_max_bytes`.
    pub fn new(max: usize, memory_max_bytes: usize, refusals: Arc<Refusals>) -> Arc<ConnectionTracker> {
        let max = max.clamp(1, Semaphore::MAX_PERMITS);
        Arc::new(ConnectionTracker {
            permits: Arc::new(Semaphore::new(max)),
            max,
            memory: Budget::new(memory_max_bytes),
            refusals,
            open: Mutex::default(),
            dismissals: Dismissals::default(),
            start: Instant::now(),
        })
    }

    /// Registers a connection. If the limit is reached, closes idle connections and waits for a free permit.
    pub async fn admit(self: &Arc<Self>) -> ConnectionHandle {
        if let Some(handle) = self.try_admit() {
            return handle;
        }

        self.refusals.add(refusals::CONNECTIONS, None);
        loop {
            self.close_idle();
            let freed = self.permits.clone().acquire_owned();
            if let Ok(Ok(permit)) = tokio::time::timeout(ADMIT_TIMEOUT, freed).await {
                return self.register(permit);
            }
        }
    }

    /// Registers a connection unless the limit is reached.
    pub fn try_admit(self: &Arc<Self>) -> Option<ConnectionHandle> {
        Some(self.register(self.permits.clone().try_acquire_owned().ok()?))
    }

    fn register(self: &Arc<Self>, permit: OwnedSemaphorePermit) -> ConnectionHandle {
        let mut open = self.open.lock();
        open.last_id += 1;

        let notice = if open.is_stopped { Notice::Shutdown } else { Notice::None };
        let state = Arc::new(State {
            idle_since_ms: AtomicU64::new(UNUSED),
            client: OnceLock::new(),
            memory: self.memory.open_account(),
            notice: AtomicU8::new(notice as u8),
            task: Mutex::default(),
        });

        let id = open.last_id;
        open.by_id.insert(id, state.clone());
        ConnectionHandle(Arc::new(Inner { state, id, tracker: self.clone(), _permit: permit }))
    }

    /// Returns the client and the age of each connection, the oldest first.
    pub fn clients(&self) -> Vec<(Client, Duration)> {
        let open = self.open.lock();
        let known = open.by_id.values().filter_map(|state| state.client.get());
        known.map(|(client, opened)| (client.clone(), opened.elapsed())).collect()
    }

    /// Asks all current and future connections to shut down.
    pub fn stop(&self) {
        let mut open = self.open.lock();
        open.is_stopped = true;
        open.by_id.values().for_each(|state| state.notify(Notice::Shutdown));
    }

    /// Returns whether any connection has made progress with a transfer within this time.
    pub(crate) fn has_transfer_within(&self, time: Duration) -> bool {
        self.open.lock().by_id.values().any(|state| state.memory.transfer_age() < time)
    }

    /// Asks several idle connections to close, so that a burst of new connections does not have to wait. While
    /// connections that never made a request are still closing, no connection that has made one is asked.
    fn close_idle(&self) {
        let open = self.open.lock();
        let is_closing_unused = open.by_id.values().any(|state| {
            state.notice.load(Relaxed) == Notice::CloseIfIdle as u8
                && state.idle_since_ms.load(Relaxed) == UNUSED
        });
        let mut idle: Vec<(u64, u64)> = open
            .by_id
            .iter()
            .filter(|(_, state)| state.notice.load(Relaxed) == Notice::None as u8)
            .map(|(id, state)| (state.idle_since_ms.load(Relaxed), *id))
            .filter(|(since, _)| if is_closing_unused { *since == UNUSED } else { *since != BUSY })
            .collect();

        let count = (self.max / 16).clamp(1, 64);
        if count < idle.len() {
            idle.select_nth_unstable(count);
            idle.truncate(count);
        }

        for (_, id) in idle {
            open.by_id[&id].notify(Notice::CloseIfIdle);
        }
    }

    /// Closes stalled connections whenever memory is short. Never returns.
    pub(crate) async fn guard_memory(self: Arc<Self>) {
        let mut timeout = STALL_TIMEOUT;
        let mut closed_at = Instant::now();
        loop {
            if !self.memory.is_short() {
                self.memory.shortage.notified().await;
            }
            tokio::time::sleep(STALL_CHECK_INTERVAL).await;

            if closed_at.elapsed() > STALL_TIMEOUT + EARNED_PAUSE_MAX {
                timeout = STALL_TIMEOUT;
            }
            self.memory
                .set_earned_pause_max(EARNED_PAUSE_MAX.mul_f32(timeout.div_duration_f32(STALL_TIMEOUT)));

            if self.close_stalled(timeout) {
                // Streams that have stalled at the same time were not queued behind each other, and count as one closure.
                if closed_at.elapsed() >= timeout {
                    timeout = STALL_TIMEOUT_MIN.max(timeout / 2);
                    closed_at = Instant::now();
                }
            }
        }
    }

    /// Closes the connections that have stalled for `timeout`. Returns whether there were any.
    pub(crate) fn close_stalled(&self, timeout: Duration) -> bool {
        let mut has_closed = false;
        for state in self.open.lock().by_id.values() {
            let timeout =
                if state.memory.endangers_process() { timeout.min(STALL_TIMEOUT_MIN) } else { timeout };
            let is_closing = state.notice.load(Relaxed) == Notice::ForceClose as u8;
            if !is_closing && state.memory.stalled_for() >= timeout {
                state.notify(Notice::ForceClose);
                has_closed = true;
            }
        }
        has_closed
    }

    fn ms_at(&self, at: Instant) -> u64 {
        // The result is at least 1, because 0 is `UNUSED`.
        1 + at.saturating_duration_since(self.start).as_millis() as u64
    }
}

impl State {
    fn notify(&self, notice: Notice) {
        self.notice.store(notice as u8, Relaxed);
        if let Some(task) = &*self.task.lock() {
            task.wake_by_ref();
        }
    }
}

impl ConnectionHandle {
    /// Returns the current notice, and registers `waker` for the next one. `registered` caches the registered waker, so
    /// that it is not cloned at every call.
    pub fn notice(&self, waker: &Waker, registered: &mut Option<Waker>) -> Notice {
        if !registered.as_ref().is_some_and(|registered| registered.will_wake(waker)) {
            *self.0.state.task.lock() = Some(waker.clone());
            *registered = Some(waker.clone());
        }

        match self.0.state.notice.load(Relaxed) {
            0 => Notice::None,
            notice if notice == Notice::CloseIfIdle as u8 => Notice::CloseIfIdle,
            notice if notice == Notice::Shutdown as u8 => Notice::Shutdown,
            _ => Notice::ForceClose,
        }
    }

    /// Waits for any notice to close the connection.
    pub async fn close_requested(&self) {
        self.notified(|notice| notice != Notice::None).await;
    }

    /// Waits for a notice to close the connection immediately.
    pub async fn force_close_requested(&self) {
        self.notified(|notice| notice == Notice::ForceClose).await;
    }

    async fn notified(&self, is_awaited: impl Fn(Notice) -> bool) {
        let mut registered = None;
        std::future::poll_fn(|cx| match is_awaited(self.notice(cx.waker(), &mut registered)) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        })
        .await;
    }

    pub(crate) fn set_client(&self, client: &Client) {
        self.0.state.client.get_or_init(|| (client.clone(), Instant::now()));
    }

    pub(crate) fn refusals(&self) -> &Refusals {
        &self.0.tracker.refusals
    }

    /// Returns the dismissals of all connections of the tracker.
    pub(crate) fn dismissals(&self) -> &Dismissals {
        &self.0.tracker.dismissals
    }

    /// Reports that a request is active.
    pub fn set_busy(&self) {
        self.0.state.idle_since_ms.store(BUSY, Relaxed);
        // The connection is no longer idle, so it need not close for a new one.
        let close_if_idle = Notice::CloseIfIdle as u8;
        let none = Notice::None as u8;
        let _ = self.0.state.notice.compare_exchange(close_if_idle, none, Relaxed, Relaxed);
    }

    /// Reports that the connection has given up the memory for which it was to be closed.
    pub(crate) fn stay_open(&self) {
        let _ = self.0.state.notice.compare_exchange(
            Notice::ForceClose as u8,
            Notice::None as u8,
            Relaxed,
            Relaxed,
        );
    }

    /// Returns whether no request is active.
    pub fn is_idle(&self) -> bool {
        self.0.state.idle_since_ms.load(Relaxed) != BUSY
    }

    /// Reports that no request has been active since `since`.
    pub fn set_idle(&self, since: Instant) {
        self.0.state.idle_since_ms.store(self.0.tracker.ms_at(since), Relaxed);
    }

    /// Reports that the connection serves no more requests. It is then among the first to be replaced.
    pub(crate) fn set_unused(&self) {
        self.set_memory_bytes(0);
        self.0.state.idle_since_ms.store(UNUSED, Relaxed);
    }

    /// Reports the memory that incomplete requests and unread responses take.
    pub fn set_memory_bytes(&self, bytes: usize) {
        self.memory().set_measured(bytes);
    }

    /// Returns the memory of this connection.
    #[inline]
    pub fn memory(&self) -> &Account {
        &self.0.state.memory
    }

    /// Counts and logs that the client has reached a limit.
    pub(crate) fn report(&self, limit: Limit, remote: Remote) {
        self.0.tracker.refusals.add(limit, Some(remote));
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.state.memory.set_measured(0);
        self.state.memory.set_streams(0);
        self.tracker.open.lock().by_id.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    fn notice(handle: &ConnectionHandle) -> Notice {
        handle.notice(Waker::noop(), &mut None)
    }

    async fn with_timeout<T>(what: impl Future<Output = T>) -> T {
        tokio::time::timeout(Duration::from_secs(10), what).await.expect("timed out")
    }

    #[tokio::test]
    async fn connections_without_a_request_are_closed_before_idle_ones() {
        let tracker = ConnectionTracker::new(4, usize::MAX, Default::default());
        let [busy, idle, fresh, newer] =
            [tracker.admit().await, tracker.admit().await, tracker.admit().await, tracker.admit().await];
        busy.set_busy();
        idle.set_idle(Instant::now());
        for evicted in [fresh, newer, idle] {
            let next = tokio::spawn({
                let tracker = tracker.clone();
                async move { tracker.admit().await }
            });
            with_timeout(evicted.close_requested()).await;
            drop(evicted);
            with_timeout(next).await.expect("a handle").set_busy_forever();
        }
        assert_eq!(notice(&busy), Notice::None);
        let mut more = Box::pin(tracker.admit());
        assert!(tokio::time::timeout(Duration::from_millis(60), &mut more).await.is_err(), "all are busy");
        drop(busy);
        with_timeout(more).await;
    }

    #[tokio::test]
    async fn connection_with_requests_stays_while_unused_ones_are_closing() {
        let tracker = ConnectionTracker::new(2, usize::MAX, Default::default());
        let [used, unused] = [tracker.admit().await, tracker.admit().await];
        used.set_idle(Instant::now());
        tracker.close_idle();
        tracker.close_idle();
        assert_eq!([notice(&used), notice(&unused)], [Notice::None, Notice::CloseIfIdle]);
        drop(unused);
        tracker.close_idle();
        assert_eq!(notice(&used), Notice::CloseIfIdle);
    }

    #[tokio::test(start_paused = true)]
    async fn critical_shortage_hurries_only_the_connections_that_hold_much() {
        let tracker = ConnectionTracker::new(2, 1 << 20, Default::default());
        let [small, large] = [tracker.admit().await, tracker.admit().await];
        small.set_memory_bytes(400 << 10);
        large.set_memory_bytes(8 << 20);
        tokio::time::advance(Duration::from_secs(1)).await;
        tracker.close_stalled(STALL_TIMEOUT);
        assert_eq!([notice(&small), notice(&large)], [Notice::None, Notice::ForceClose]);
    }

    impl ConnectionHandle {
        /// Keeps the registration until the test ends.
        fn set_busy_forever(self) {
            self.set_busy();
            std::mem::forget(self);
        }
    }

    #[tokio::test]
    async fn new_request_cancels_the_notice_to_close() {
        let tracker = ConnectionTracker::new(1, usize::MAX, Default::default());
        let handle = tracker.admit().await;
        tracker.close_idle();
        assert_eq!(notice(&handle), Notice::CloseIfIdle);
        handle.set_busy();
        assert_eq!(notice(&handle), Notice::None);
        tracker.close_idle();
        assert_eq!(notice(&handle), Notice::None);
        tracker.stop();
        handle.set_busy();
        assert_eq!(notice(&handle), Notice::Shutdown);
    }

    #[test]
    fn every_notice_wakes_the_connection() {
        struct Count(AtomicUsize);
        impl std::task::Wake for Count {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Relaxed);
            }
        }
        let tracker = ConnectionTracker::new(1, usize::MAX, Default::default());
        let handle = tracker.try_admit().expect("a handle");
        let (count, mut registered) = (Arc::new(Count(AtomicUsize::new(0))), None);
        let waker = Waker::from(count.clone());
        assert_eq!(handle.notice(&waker, &mut registered), Notice::None);
        tracker.close_idle();
        handle.set_busy();
        assert_eq!(handle.notice(&waker, &mut registered), Notice::None);
        handle.set_idle(Instant::now());
        tracker.close_idle();
        assert_eq!(handle.notice(&waker, &mut registered), Notice::CloseIfIdle);
        assert_eq!(count.0.load(Relaxed), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_connection_without_progress_is_closed_and_only_beyond_the_budget() {
        const MB: usize = 1 << 20;
        let tracker = ConnectionTracker::new(9, 10 * MB, Default::default());
        tokio::spawn(tracker.clone().guard_memory());
        let [idle, stuck, reading] = [(); 3].map(|()| tracker.try_admit().unwrap());
        stuck.set_memory_bytes(4 * MB);
        tokio::time::sleep(10 * STALL_TIMEOUT).await;
        assert_eq!(notice(&stuck), Notice::None);

        reading.set_memory_bytes(30 * MB);
        for _ in 0..60 {
            reading.memory().count_transferred(64 << 10);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert_eq!([&idle, &stuck, &reading].map(notice), [Notice::None, Notice::ForceClose, Notice::None]);
    }
}
