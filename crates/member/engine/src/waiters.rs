//! Maps the request id in a log entry to the task that waits for the result.
//!
//! Ids are consecutive, so a ring buffer indexed by the id replaces a hash map. The apply thread collects the results
//! of a batch of entries, then wakes each event loop once; the event loop wakes its own tasks, which run on the same
//! thread. Requests have no timers of their own: a periodic sweep ends waits that have timed out, and a stop ends all
//! of them.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Limit on requests that wait at the same time. Further ones fail with "too many requests".
pub const IN_FLIGHT_MAX: usize = 32_768;
/// Slots of the ring. An id whose slot is taken is skipped, so there must be more slots than requests.
const SLOTS: usize = 2 * IN_FLIGHT_MAX;
/// Interval at which timed out waits are ended.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

/// Result of a proposal or read.
#[derive(Debug)]
pub enum RequestResult {
    /// The entry with the request was applied.
    Applied(replica::ApplyResponse),
    /// A linearizable read may be served once this index is applied.
    ReadAt(u64),
    /// The node refused or dropped the proposal.
    Refused(node::ProposalError),
    /// There was no result before the timeout.
    TimedOut,
    /// The member is stopping.
    Stopped,
}

thread_local! {
    static LOOP: Cell<usize> = const { Cell::new(0) };
}

/// Registers the current thread as the event loop with this number.
pub fn enter_event_loop(event_loop: usize) {
    LOOP.set(event_loop);
}

/// A request that waits for its result.
pub struct Waiter {
    id: u64,
    /// Number of the event loop on which the request runs.
    event_loop: usize,
    since: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    result: Option<RequestResult>,
    task: Option<Waker>,
}

impl Waiter {
    fn complete(&self, result: RequestResult) {
        let mut state = self.state.lock();
        state.result = Some(result);
        let task = state.task.take();
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
    }

    fn poll(&self, cx: &Context<'_>) -> Poll<RequestResult> {
        let mut state = self.state.lock();
        if let Some(result) = state.result.take() {
            return Poll::Ready(result);
        }
        if state.task.as_ref().is_none_or(|task| !task.will_wake(cx.waker())) {
            state.task = Some(cx.waker().clone());
        }
        Poll::Pending
    }
}

/// Results, each with the request that waits for it.
type Results = Vec<(Arc<Waiter>, RequestResult)>;

/// Returns the number of the event loop that runs on this thread, 0 if there is none.
pub fn current_event_loop() -> usize {
    LOOP.get()
}

/// Results for the requests of one event loop.
#[derive(Default)]
struct Queue {
    results: Mutex<Results>,
    arrived: Notify,
}

/// All requests that wait for a result.
pub struct Waiters {
    ring: Box<[Mutex<Option<Arc<Waiter>>>]>,
    /// By event loop.
    queues: Vec<Queue>,
    in_flight: AtomicUsize,
    closed: AtomicBool,
}

impl Waiters {
    /// Creates the table for requests on `loops` event loops.
    pub fn new(loops: usize) -> Waiters {
        Waiters {
            ring: (0..SLOTS).map(|_| Mutex::default()).collect(),
            queues: (0..loops.max(1)).map(|_| Queue::default()).collect(),
            in_flight: AtomicUsize::new(0),
            closed: AtomicBool::new(false),
        }
    }

    /// Registers a new request until the returned value is dropped. Returns `None` if too many requests wait.
    pub fn register(&self, ids: &RequestIds) -> Option<PendingRequest<'_>> {
        if self.in_flight.fetch_add(1, Ordering::Relaxed) >= IN_FLIGHT_MAX {
            self.in_flight.fetch_sub(1, Ordering::Relaxed);
            return None;
        }

        let event_loop = LOOP.get().min(self.queues.len() - 1);
        let mut waiter = Waiter { id: 0, event_loop, since: Instant::now(), state: Mutex::default() };
        let waiter = loop {
            waiter.id = ids.next();
            let mut slot = self.slot(waiter.id).lock();
            if slot.is_none() {
                break slot.insert(Arc::new(waiter)).clone();
            }
        };

        // `close` either finds this request in the ring, or `closed` is already set here.
        if self.closed.load(Ordering::SeqCst) && self.remove(waiter.id).is_some() {
            waiter.complete(RequestResult::Stopped);
        }
        Some(PendingRequest { waiter, table: self })
    }

    /// Returns the number of event loops.
    pub fn loops(&self) -> usize {
        self.queues.len()
    }

    /// Returns the number of requests that wait.
    pub fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Removes the request with this id, so that the caller can send its result.
    pub fn remove(&self, id: u64) -> Option<Arc<Waiter>> {
        self.slot(id).lock().take_if(|waiter| waiter.id == id)
    }

    /// Passes a result straight to its task. For a task outside the event loops, a batch would be a detour.
    pub fn complete(&self, id: u64, result: RequestResult) {
        if let Some(waiter) = self.remove(id) {
            waiter.complete(result);
        }
    }

    /// Starts a batch of results that are sent together.
    pub fn batch(&self) -> Batch<'_> {
        self.batch_in(Buffers::default())
    }

    /// Starts a batch that reuses the buffers of an earlier one.
    pub fn batch_in(&self, Buffers(mut results): Buffers) -> Batch<'_> {
        results.resize_with(self.queues.len(), Vec::new);
        Batch { table: self, results }
    }

    /// Passes results to the tasks of an event loop. Never returns.
    pub async fn deliver(self: Arc<Waiters>, event_loop: usize) {
        let mut taken = Vec::new();
        loop {
            std::mem::swap(&mut *self.queues[event_loop].results.lock(), &mut taken);
            if taken.is_empty() {
                self.queues[event_loop].arrived.notified().await;
                continue;
            }
            for (waiter, result) in taken.drain(..) {
                waiter.complete(result);
            }
            taken.shrink_to(BUFFERED_MAX);
        }
    }

    /// Ends waits that have lasted longer than `timeout`. Never returns.
    pub async fn sweep(self: Arc<Waiters>, timeout: Duration) {
        // No waiting request was registered before `oldest`, so none can time out before `oldest + timeout`. Until
        // then, the ring is not searched.
        let mut oldest = Instant::now();
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let now = Instant::now();
            if self.in_flight() == 0 {
                oldest = now;
            }
            if now.duration_since(oldest) < timeout {
                continue;
            }

            oldest = now;
            let is_timed_out = |waiter: &Waiter| {
                let is_timed_out = now.duration_since(waiter.since) >= timeout;
                if !is_timed_out {
                    oldest = oldest.min(waiter.since);
                }
                is_timed_out
            };
            self.end(is_timed_out, || RequestResult::TimedOut);
        }
    }

    /// Ends all waits with [`RequestResult::Stopped`], including those that begin later.
    pub fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        self.end(|_| true, || RequestResult::Stopped);
    }

    /// Ends the waits for which `should_end` returns true.
    fn end(&self, mut should_end: impl FnMut(&Waiter) -> bool, result: impl Fn() -> RequestResult) {
        for slot in &self.ring {
            let ended = slot.lock().take_if(|waiter| should_end(waiter));
            if let Some(waiter) = ended {
                waiter.complete(result());
            }
        }
    }

    fn slot(&self, id: u64) -> &Mutex<Option<Arc<Waiter>>> {
        &self.ring[id as usize % SLOTS]
    }
}

/// Reused buffers keep memory for at most this many results.
pub const BUFFERED_MAX: usize = 2048;

/// Empty buffers of a finished batch, for reuse.
#[derive(Default)]
pub struct Buffers(Vec<Results>);

/// Results that are sent together.
pub struct Batch<'a> {
    table: &'a Waiters,
    /// By event loop.
    results: Vec<Results>,
}

impl Batch<'_> {
    /// Adds the result of a request. Drops it if the request no longer waits.
    pub fn add(&mut self, id: u64, result: RequestResult) {
        if let Some(waiter) = self.table.remove(id) {
            self.push(waiter, result);
        }
    }

    /// Adds the result of a request that was removed with [`Waiters::remove`].
    pub fn push(&mut self, waiter: Arc<Waiter>, result: RequestResult) {
        self.results[waiter.event_loop].push((waiter, result));
    }

    /// Sends all results, and wakes each event loop once.
    pub fn send(&mut self) {
        for (results, queue) in self.results.iter_mut().zip(&self.table.queues) {
            if !results.is_empty() {
                let mut waiting = queue.results.lock();
                if waiting.is_empty() {
                    std::mem::swap(&mut *waiting, results);
                } else {
                    waiting.append(results);
                }
                drop(waiting);
                queue.arrived.notify_one();
            }
        }
    }

    /// Sends all results, and returns the buffers for the next batch.
    pub fn finish(mut self) -> Buffers {
        self.send();
        for results in &mut self.results {
            results.shrink_to(BUFFERED_MAX);
        }
        Buffers(self.results)
    }
}

/// A registered request.
pub struct PendingRequest<'a> {
    waiter: Arc<Waiter>,
    table: &'a Waiters,
}

impl PendingRequest<'_> {
    /// Returns the id of the request.
    pub fn id(&self) -> u64 {
        self.waiter.id
    }

    /// Returns when the request was registered.
    pub fn since(&self) -> Instant {
        self.waiter.since
    }

    /// Registers the request again after a result, with its id and the rest of its time. Returns false if that fails.
    pub fn renew(&self) -> bool {
        let mut slot = self.table.slot(self.id()).lock();
        let is_free = slot.is_none() && !self.table.closed.load(Ordering::SeqCst);
        if is_free {
            *slot = Some(self.waiter.clone());
        }
        is_free
    }

    /// Waits for the result, which is sent exactly once for each registration.
    pub async fn wait(&self) -> RequestResult {
        std::future::poll_fn(|cx| self.waiter.poll(cx)).await
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        // The slot must be free for another request.
        drop(self.table.remove(self.waiter.id));
        self.table.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Generates request ids like etcd: the low 16 bits of the member id, then a 48-bit counter that starts at the current
/// time.
pub struct RequestIds {
    prefix: u64,
    counter: AtomicU64,
}

impl RequestIds {
    /// Number of bits of the counter.
    const COUNTER_BITS: u32 = 48;
    /// Number of the counter's highest bits that are initialized with the time.
    const TIME_BITS: u32 = 40;

    /// Creates the generator of the member `member_id`, started at the time `unix_ms`.
    pub fn new(member_id: u64, unix_ms: u64) -> RequestIds {
        let time = unix_ms & ((1_u64 << Self::TIME_BITS) - 1);
        RequestIds {
            prefix: (member_id & 0xffff) << Self::COUNTER_BITS,
            counter: AtomicU64::new(time << (Self::COUNTER_BITS - Self::TIME_BITS)),
        }
    }

    /// Returns the next id.
    pub fn next(&self) -> u64 {
        let count = self.counter.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        self.prefix | (count & ((1_u64 << Self::COUNTER_BITS) - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_contain_the_low_bits_of_the_member_id_and_increase() {
        let ids = RequestIds::new(0x8e9e_05c5_2164_694d, 1);
        assert_eq!(ids.next(), 0x694d_0000_0000_0101);
        assert_eq!(ids.next(), 0x694d_0000_0000_0102);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn batch_delivers_results_and_drops_those_of_ended_waits() {
        let (table, ids) = (Arc::new(Waiters::new(1)), RequestIds::new(1, 1));
        tokio::spawn(table.clone().deliver(0));
        let waiting = table.register(&ids).unwrap();
        let ended = table.register(&ids).unwrap().id();
        assert!(table.remove(ended).is_none());
        let mut batch = table.batch();
        batch.add(waiting.id(), RequestResult::ReadAt(7));
        batch.add(ended, RequestResult::ReadAt(8));
        batch.send();
        assert!(matches!(waiting.wait().await, RequestResult::ReadAt(7)));
        drop(waiting);
        assert_eq!(table.in_flight(), 0);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn waits_end_after_the_timeout_and_when_the_member_stops() {
        let (table, ids) = (Arc::new(Waiters::new(1)), RequestIds::new(1, 1));
        tokio::spawn(table.clone().sweep(Duration::from_millis(300)));
        assert!(matches!(table.register(&ids).unwrap().wait().await, RequestResult::TimedOut));
        let before = table.register(&ids).unwrap();
        table.close();
        assert!(matches!(before.wait().await, RequestResult::Stopped));
        assert!(matches!(table.register(&ids).unwrap().wait().await, RequestResult::Stopped));
    }

    #[test]
    fn ids_whose_slot_is_taken_are_skipped() {
        let (table, ids) = (Waiters::new(1), RequestIds::new(1, 1));
        let long_running = table.register(&ids).unwrap();
        for _ in 1..SLOTS {
            table.register(&ids).unwrap();
        }
        assert_eq!(table.register(&ids).unwrap().id(), long_running.id() + SLOTS as u64 + 1);
    }
}
