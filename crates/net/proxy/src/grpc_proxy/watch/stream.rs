//! The state of the watch stream of a client.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use grpc::status::Status;
use proto::etcdserverpb::{ResponseHeader, WatchResponse};

use super::feed::{FeedId, Subject};
use super::hub::WatchId;
use super::outbox::Outbox;
use crate::grpc_proxy::budget::{Budget, Charge};

/// The watch id in refusals and in responses to progress requests.
pub const NO_WATCH: WatchId = -1;

pub struct Watcher {
    pub subject: Arc<Subject>,
    /// The watcher needs no event below this revision. Its feed may have reached a later one.
    pub next: i64,
    /// The revision of its last event, or of its last extra or requested notification.
    pub known_revision: i64,
    pub allows_fragments: bool,
    /// `None` while the watcher is paused.
    pub feed: Option<FeedId>,
    pub _charge: Charge,
}

pub struct Stream {
    pub watchers: BTreeMap<WatchId, Watcher>,
    /// Watchers that have left their feeds because the outbox was full. They resume when it is empty.
    pub paused: BTreeSet<WatchId>,
    pub outbox: Outbox,
    /// Whether a create request waits for the member. Further requests wait too, so that responses keep their order.
    pub is_creating: bool,
    /// The highest revision that the client has learned from its watchers.
    pub newest_revision: i64,
    /// The status with which the stream ends after the responses in its outbox.
    pub end: Option<Status>,
    next_id: WatchId,
}

impl Stream {
    pub fn new(events: Budget) -> Stream {
        Stream {
            watchers: BTreeMap::new(),
            paused: BTreeSet::new(),
            outbox: Outbox::new(events),
            is_creating: false,
            newest_revision: 0,
            end: None,
            next_id: 0,
        }
    }

    /// Returns the id for a new watcher that requests `requested` (0: the next free one), or `None` if it is in use.
    pub fn claim_id(&mut self, requested: WatchId) -> Option<WatchId> {
        if requested != 0 {
            return (!self.watchers.contains_key(&requested)).then_some(requested);
        }
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Some(self.next_id - 1)
    }

    /// Responds to a create request that has failed.
    pub fn refuse(&mut self, header: ResponseHeader, reason: &str) {
        let cancel_reason = reason.to_owned();
        self.outbox.push(&WatchResponse {
            created: true,
            canceled: true,
            cancel_reason,
            ..response(header, NO_WATCH)
        });
    }
}

/// Returns a response without flags and events, which is a progress notification.
pub fn response(header: ResponseHeader, watch_id: WatchId) -> WatchResponse {
    WatchResponse { header: Some(header), watch_id, ..Default::default() }
}
