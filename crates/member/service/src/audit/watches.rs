//! Records of the watchers of a stream: one when a watcher is created or refused, and one when it ends.
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use ::audit::{Record, Stage};
use engine::grpc_status::{Code, Status, of_cancel_reason};
use mvcc::watch::{Kind, Refusal, WatchId, WatchOutput};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;

use super::{Describe, Method};

/// The watchers of one stream.
pub struct Watches {
    method: Arc<Method>,
    /// Template with the fields that all watchers of the stream have in common.
    common: Record,
    watchers: Mutex<Watchers>,
}

#[derive(Default)]
struct Watchers {
    /// Requested watchers without a response. The hub responds in order. `None` is a watcher that is refused because
    /// it cannot be recorded.
    requested: VecDeque<Option<Watcher>>,
    open: HashMap<WatchId, Watcher>,
}

struct Watcher {
    record: Record,
    start: Instant,
}

impl Watches {
    pub(super) fn new(method: Arc<Method>, common: Record) -> Watches {
        Watches { method, common, watchers: Mutex::default() }
    }

    /// Waits while the queue of records is full.
    ///
    /// # Errors
    /// See [`Method::wait_unblocked`]. The caller must then refuse the watcher through the hub.
    pub async fn wait_unblocked(&self, deadline: tokio::time::Instant) -> Result<(), Status> {
        if !self.method.is_blocked() {
            return Ok(());
        }

        let unblocked = self.method.wait_unblocked(deadline).await;
        if unblocked.is_err() {
            self.watchers.lock().requested.push_back(None);
        }
        unblocked
    }

    /// Begins the record of a requested watcher. Must be called in the order in which the hub receives the requests.
    pub fn record_request(&self, create: &pb::WatchCreateRequest, user: &str) {
        let record = Record {
            time: SystemTime::now(),
            user: Some(user).filter(|user| !user.is_empty()).map(Into::into),
            subject: create.subject(),
            ..self.common.clone()
        };
        self.watchers.lock().requested.push_back(Some(Watcher { record, start: Instant::now() }));
    }

    /// Records a response of the hub, if it creates, refuses or ends a watcher.
    pub fn record_response(&self, output: &WatchOutput) {
        let code = match &output.kind {
            Kind::Events { .. } | Kind::Progress => return,
            Kind::Created | Kind::Canceled => Code::Ok.name(),
            Kind::Refused(Refusal::Other(reason)) | Kind::Revoked(reason) => {
                of_cancel_reason(reason).code.name()
            }
            Kind::TooLong => Code::ResourceExhausted.name(),
            Kind::Refused(Refusal::EmptyRange | Refusal::DuplicateId) => Code::InvalidArgument.name(),
            Kind::Refused(Refusal::NegativeStart) | Kind::Compacted { .. } => Code::OutOfRange.name(),
        };

        let mut watchers = self.watchers.lock();
        match output.kind {
            Kind::Created | Kind::Refused(_) => {
                let Some(watcher) = watchers.requested.pop_front().flatten() else { return };
                self.push(&watcher, Stage::Created, code, output.revision);
                if matches!(output.kind, Kind::Created) {
                    watchers.open.insert(output.watch_id, watcher);
                }
            }
            _ => {
                if let Some(watcher) = watchers.open.remove(&output.watch_id) {
                    self.push(&watcher, Stage::Ended, code, output.revision);
                }
            }
        }
    }

    fn push(&self, watcher: &Watcher, stage: Stage, code: &'static str, revision: i64) {
        let duration = watcher.start.elapsed();
        self.method.push(Record { stage, code, revision, duration, ..watcher.record.clone() });
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        let watchers = std::mem::take(self.watchers.get_mut());
        for watcher in watchers.open.values() {
            self.push(watcher, Stage::Ended, Code::Canceled.name(), 0);
        }
        for watcher in watchers.requested.iter().flatten() {
            self.push(watcher, Stage::Created, Code::Canceled.name(), 0);
        }
    }
}
