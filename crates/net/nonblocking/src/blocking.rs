//! Threads for work that blocks. They replace the blocking pool of tokio, which panics if it cannot start a thread.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::oneshot;

/// Threads of one pool. Further work waits.
static THREADS_MAX: std::sync::LazyLock<usize> =
    std::sync::LazyLock::new(|| 4 * std::thread::available_parallelism().map_or(1, usize::from).max(16));
/// Time without work after which a thread ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

type Job = Box<dyn FnOnce() + Send>;

thread_local! {
    static LOCAL: Pool = Pool::new("blocking", || {});
}

/// Like [`Pool::run`], in a pool that belongs to the calling thread.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    LOCAL.with(|pool| pool.submit(work)).await.ok()
}

/// Like [`Pool::drain`], for the pool of the calling thread.
pub fn drain(timeout: Duration) {
    LOCAL.with(|pool| pool.drain(timeout));
}

/// Threads that are started on demand. Callers must limit the work that they submit.
pub struct Pool {
    name: &'static str,
    on_start: fn(),
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    job_queued: Condvar,
    job_ended: Condvar,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Job>,
    threads: usize,
    threads_min: usize,
    busy_threads: usize,
    /// Threads of [`run_alone`], which take no work from the queue.
    lone_threads: usize,
    is_closed: bool,
}

impl Pool {
    /// Creates a pool without threads. Each thread calls `on_start` first.
    #[must_use]
    pub fn new(name: &'static str, on_start: fn()) -> Pool {
        Pool { name, on_start, shared: Arc::default() }
    }

    /// Starts a thread and keeps it, so that work never runs on the thread of its caller.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn reserve_thread(&self) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        state.threads_min += 1;
        self.start_thread(&mut state)
    }

    /// Runs `work`, even if the future is dropped after its first poll. Returns `None` if the work panics or is
    /// discarded. If no thread can be started, the work waits for a busy one, or else runs on the calling thread.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        self.submit(work).await.ok()
    }

    /// Discards the work that has not begun, and waits up to `timeout` for the rest.
    pub fn drain(&self, timeout: Duration) {
        // The jobs are dropped outside the lock.
        let discarded = std::mem::take(&mut self.shared.state.lock().queue);
        drop(discarded);

        let mut state = self.shared.state.lock();
        self.shared.job_ended.wait_while_for(
            &mut state,
            |state| state.busy_threads + state.lone_threads > 0,
            timeout,
        );
    }

    /// Refuses new work, and lets the threads end.
    pub fn close(&self) {
        self.shared.state.lock().is_closed = true;
        self.shared.job_queued.notify_all();
    }

    /// Like [`Pool::run`], and queues the work at once.
    pub fn submit<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, result) = oneshot::channel();
        // The panic hook reports a panic, and the caller may have left.
        self.enqueue(Box::new(move || drop(catch_unwind(AssertUnwindSafe(|| sender.send(work()))))));
        result
    }

    fn enqueue(&self, job: Job) {
        let mut state = self.shared.state.lock();
        if state.is_closed {
            return;
        }

        let needs_thread = state.threads < (*THREADS_MAX).min(state.busy_threads + state.queue.len() + 1);
        let has_failed_to_start = needs_thread && self.start_thread(&mut state).is_err();
        if has_failed_to_start && state.threads == 0 {
            drop(state);
            job();
        } else {
            state.queue.push_back(job);
            self.shared.job_queued.notify_one();
        }
    }

    fn start_thread(&self, state: &mut State) -> io::Result<()> {
        let shared = self.shared.clone();
        let on_start = self.on_start;
        spawn(self.name, move || {
            on_start();
            shared.serve();
        })?;
        state.threads += 1;
        Ok(())
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    fn serve(&self) {
        let mut state = self.state.lock();
        loop {
            let is_idle = |state: &mut State| state.queue.is_empty() && !state.is_closed;
            self.job_queued.wait_while_for(&mut state, is_idle, IDLE_TIMEOUT);
            if let Some(job) = state.queue.pop_front() {
                state.busy_threads += 1;
                MutexGuard::unlocked(&mut state, job);
                state.busy_threads -= 1;
                self.job_ended.notify_all();
            } else if state.is_closed || state.threads > state.threads_min {
                state.threads -= 1;
                return;
            }
        }
    }
}

/// Runs `work` on a thread of its own, because it waits for the caller or for the network. [`drain`] waits for it.
///
/// # Errors
/// The thread cannot be started.
pub fn run_alone<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<oneshot::Receiver<T>> {
    let (sender, result) = oneshot::channel();
    let shared = LOCAL.with(|pool| pool.shared.clone());
    let mut state = shared.state.lock();
    let for_thread = shared.clone();
    spawn(name, move || {
        drop(catch_unwind(AssertUnwindSafe(|| sender.send(work()))));
        for_thread.state.lock().lone_threads -= 1;
        for_thread.job_ended.notify_all();
    })?;
    state.lone_threads += 1;
    Ok(result)
}

/// Returns whether `error` is of the kind with which the system refuses a thread at its limit (`EAGAIN`).
#[must_use]
pub fn is_lack_of_threads(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name(name.into()).spawn(run).map(drop).map_err(|error| {
        let text =
            format!("cannot start a thread ({error}); raise the limit of processes (pids.max, ulimit -u)");
        io::Error::new(error.kind(), text)
    })
}
