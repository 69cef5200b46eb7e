//! The runtime on the thread of a member. Each run has its own.

use std::time::Duration;

use start::Error;

use crate::caller::Caller;

/// Time for lookups of host names to end when the member has stopped.
const BLOCKING_TASKS_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Runtime<'a> {
    caller: &'a Caller,
    current: Option<tokio::runtime::Runtime>,
}

impl Runtime<'_> {
    pub fn new(caller: &Caller) -> Runtime<'_> {
        Runtime { caller, current: None }
    }

    pub fn run<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Error> {
        let runtime = match self.current.take() {
            Some(runtime) => runtime,
            None => {
                tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Error::other)?
            }
        };
        Ok(self.current.insert(runtime).block_on(work))
    }

    /// Fails as soon as the caller asks the member to stop.
    pub fn run_unless_stopped<T>(
        &mut self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let caller = self.caller;
        self.run(async {
            tokio::select! {
                result = work => result,
                () = caller.wait_stop() => Err(Error::other("the start was canceled")),
            }
        })?
    }

    /// Ends all tasks, so that none keeps a file of the member open.
    pub fn close(&mut self) {
        if let Some(runtime) = self.current.take() {
            drop(runtime);
            nonblocking::blocking::drain(BLOCKING_TASKS_TIMEOUT);
        }
    }
}

impl Drop for Runtime<'_> {
    fn drop(&mut self) {
        self.close();
    }
}
