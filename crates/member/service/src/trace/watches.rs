//! Spans of the watchers of a stream. Each lasts from the creation of its watcher until the watcher or the stream ends.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use mvcc::watch::{Kind, WatchId, WatchOutput};
use opentelemetry::KeyValue;
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use tokio::sync::OwnedSemaphorePermit;

use super::{SampledSpan, Span, Traced};

/// The watchers of a sampled stream.
pub struct WatchSpans {
    call: Arc<SampledSpan>,
    /// Name and attributes of the spans of requested watchers without a response. The hub responds in order.
    requested: Mutex<VecDeque<(&'static str, Vec<KeyValue>)>>,
    open: Mutex<HashMap<WatchId, (Span, OwnedSemaphorePermit)>>,
}

impl WatchSpans {
    /// Returns `None` if the call is not sampled.
    pub fn of(call: &Span) -> Option<Arc<WatchSpans>> {
        let call = call.0.clone()?;
        Some(Arc::new(WatchSpans { call, requested: Mutex::default(), open: Mutex::default() }))
    }

    /// Records a requested watcher. Must be called in the order in which the hub receives the requests.
    pub fn record_request(&self, create: &pb::WatchCreateRequest) {
        self.requested.lock().push_back((create.name(), create.attributes()));
    }

    /// Begins or ends a span, if the response of the hub creates or ends a watcher.
    pub fn record_response(&self, output: &WatchOutput) {
        match output.kind {
            Kind::Events { .. } | Kind::Progress => {}
            Kind::Refused(_) => drop(self.requested.lock().pop_front()),
            Kind::Created => {
                if let Some((name, attributes)) = self.requested.lock().pop_front()
                    && let Ok(permit) = self.call.tracer.watch_spans.clone().try_acquire_owned()
                {
                    self.open.lock().insert(output.watch_id, (self.call.child(name, attributes), permit));
                }
            }
            Kind::Canceled | Kind::Revoked(_) | Kind::TooLong | Kind::Compacted { .. } => {
                self.open.lock().remove(&output.watch_id);
            }
        }
    }
}
