//! The handle with which a program starts, observes and stops a member.
//!
//! The member lives on a thread of its own with its own runtime, so these futures work in any executor.

use std::sync::Arc;
use std::thread::JoinHandle;

use engine::Host;
use engine::end_reason::{End, Fatal, StartError};
use settings::Config;
use start::Error;
use tokio::sync::{Notify, oneshot, watch};

use crate::caller::{Caller, Flusher, Info, Phase};
use crate::steps;

/// A member. Dropping the value stops the member, and blocks until it has stopped.
pub struct RunningMember {
    info: Info,
    stop: Arc<Notify>,
    phase: watch::Receiver<Phase>,
    _thread: JoinOnDrop,
}

struct JoinOnDrop(Option<JoinHandle<()>>);

impl Drop for JoinOnDrop {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            let _ = thread.join();
        }
    }
}

impl RunningMember {
    /// Opens the files and the listeners of a member, and starts its threads. The member then joins its cluster.
    ///
    /// Dropping the future blocks until the member has stopped, which it does once its files are open.
    ///
    /// # Errors
    /// The member cannot start. Nothing of it is left running.
    pub async fn start(config: Config, host: Host) -> Result<RunningMember, StartError> {
        // Dropped after the receivers, whose end tells the thread to stop.
        let mut thread = JoinOnDrop(None);
        let stop = Arc::new(Notify::new());
        let (phases, phase) = watch::channel(Phase::default());
        let (opened, result) = oneshot::channel();
        let caller = Caller::new(opened, stop.clone(), phases);

        let live = move || caller.report_end(steps::live(config, host, &caller).map_err(Error::into_boxed));
        thread.0 = Some(std::thread::Builder::new().name("member".into()).spawn(live)?);

        let info = result.await.unwrap_or_else(|_| Err("the start of the member has panicked".into()))?;
        Ok(RunningMember { info, stop, phase, _thread: thread })
    }

    /// Returns the id of the member.
    pub fn id(&self) -> u64 {
        self.info.id
    }

    /// Returns a function that waits until the audit log has written all records, or its argument has passed.
    pub fn audit_flusher(&self) -> Option<Flusher> {
        let current = self.info.flush_audit_log.clone();
        let is_enabled = current.lock().is_some();
        let flush = move |deadline| {
            let flusher = current.lock().clone();
            if let Some(flush) = flusher {
                flush(deadline);
            }
        };
        is_enabled.then(|| Arc::new(flush) as Flusher)
    }

    /// Waits until the member serves clients, for which its cluster needs a quorum.
    ///
    /// # Errors
    /// The member has ended before.
    pub async fn ready(&self) -> Result<(), End> {
        let phase = self.wait_for(|phase| phase.was_ready || phase.end.is_some()).await;
        match phase.end {
            Some(end) if !phase.was_ready => Err(end),
            _ => Ok(()),
        }
    }

    /// Waits until the member has ended, and has closed its files and sockets.
    pub async fn ended(&self) -> End {
        self.wait_for(|phase| phase.end.is_some()).await.end.unwrap_or(End::Stopped)
    }

    /// Hands leadership over, stops the member, and waits for its last thread. Returns why it has ended, which is not
    /// [`End::Stopped`] if it had ended before.
    pub async fn stop(self) -> End {
        self.stop.notify_one();
        self.ended().await
    }

    async fn wait_for(&self, condition: impl FnMut(&Phase) -> bool) -> Phase {
        let panicked = Fatal::new("a thread of the member has panicked", "member", None);
        match self.phase.clone().wait_for(condition).await {
            Ok(phase) => phase.clone(),
            Err(_) => Phase { was_ready: false, end: Some(End::Failed(panicked)) },
        }
    }
}

impl Drop for RunningMember {
    fn drop(&mut self) {
        self.stop.notify_one();
    }
}
