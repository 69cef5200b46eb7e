//! The connection from the thread of a member to its [`crate::RunningMember`].

use std::cell::Cell;
use std::sync::Arc;
use std::time::Instant;

use engine::end_reason::{End, Fatal, StartError};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

pub type Flusher = Arc<dyn Fn(Instant) + Send + Sync>;
type Opened = oneshot::Sender<Result<Info, StartError>>;

/// What the handle knows of a member. None of it keeps a file or a thread alive.
pub struct Info {
    pub id: u64,
    /// Replaced when the member starts again after a repair.
    pub flush_audit_log: Arc<Mutex<Option<Flusher>>>,
}

#[derive(Clone, Default)]
pub struct Phase {
    pub was_ready: bool,
    pub end: Option<End>,
}

/// The program that has started a member.
pub struct Caller {
    /// Gets the result of the first start.
    opened: Cell<Option<Opened>>,
    flush_audit_log: Arc<Mutex<Option<Flusher>>>,
    stop: Arc<Notify>,
    has_requested_stop: Cell<bool>,
    phases: watch::Sender<Phase>,
}

impl Caller {
    pub fn new(opened: Opened, stop: Arc<Notify>, phases: watch::Sender<Phase>) -> Caller {
        let opened = Cell::new(Some(opened));
        Caller { opened, flush_audit_log: Arc::default(), stop, has_requested_stop: Cell::new(false), phases }
    }

    pub async fn wait_stop(&self) {
        tokio::select! {
            () = self.stop.notified() => {}
            // The receivers are also gone if the caller has dropped the future of the start.
            () = self.phases.closed() => {}
        }
        self.has_requested_stop.set(true);
    }

    /// Returns whether [`Caller::wait_stop`] has returned.
    pub fn has_requested_stop(&self) -> bool {
        self.has_requested_stop.get()
    }

    pub fn report_start(&self, member: &service::Member) {
        *self.flush_audit_log.lock() = member.audit().map(|audit| Arc::new(audit.flusher()) as Flusher);
        if let Some(opened) = self.opened.take() {
            let _ = opened.send(Ok(Info { id: member.id(), flush_audit_log: self.flush_audit_log.clone() }));
        }
    }

    pub fn report_ready(&self) {
        self.phases.send_modify(|phase| phase.was_ready = true);
    }

    pub fn report_end(&self, ended: Result<End, StartError>) {
        let end = match (ended, self.opened.take()) {
            (Ok(end), _) => end,
            (Err(error), Some(opened)) => {
                let _ = opened.send(Err(error));
                return;
            }
            (Err(_), None) if self.has_requested_stop() => End::Stopped,
            (Err(error), None) => {
                End::Failed(Fatal::new("failed to restart the member", error.to_string(), None))
            }
        };
        self.phases.send_modify(|phase| phase.end = Some(end));
    }
}
