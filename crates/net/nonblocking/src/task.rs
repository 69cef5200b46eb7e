//! Keeps a future running while its caller is not polled.

use tokio::task::JoinSet;

/// Runs `future` in a task of its own, which is aborted when the returned future is dropped. Returns `None` if the runtime
/// shuts down first.
///
/// The owner of a stream may stop polling it for any length of time. A fair lock or semaphore still passes to a waiter
/// in that stream, and then blocks all others. Code that a stream may call therefore waits for a shared lock, and holds
/// it, only within such a task.
///
/// # Panics
/// `future` panics.
pub async fn run<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> Option<T> {
    let mut task = JoinSet::new();
    task.spawn(future);
    match task.join_next().await? {
        Ok(output) => Some(output),
        Err(error) => std::panic::resume_unwind(error.try_into_panic().ok()?),
    }
}
