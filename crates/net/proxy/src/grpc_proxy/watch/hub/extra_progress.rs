//! Extra progress notifications after a progress request, as a member sends them (docs/performance.md).
//!
//! The stream to the member serves other clients too, and so declines these notifications. The hub polls for progress
//! instead.

use std::time::Duration;

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{ResponseHeader, WatchProgressRequest};

use super::{Hub, ProgressRound, StreamId, response};

/// The interval at which the owner of the hub calls [`Hub::poll_progress`].
pub const POLL_INTERVAL: Duration = Duration::from_millis(3);
/// The number of polls after a request. Together they last for at least 150 ms.
const POLLS: u32 = 50;
/// Streams with more watchers get no extra notifications, which would cost too much.
const WATCHERS_MAX: usize = 32;

impl Hub {
    pub(super) fn request_extra_progress(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(&id).filter(|stream| stream.watchers.len() <= WATCHERS_MAX)
        else {
            return;
        };
        if stream.watchers.values().any(|watcher| watcher.subject.progress_notify) {
            self.requesters.insert(id, POLLS);
        }
    }

    pub fn needs_polls(&self) -> bool {
        !self.requesters.is_empty()
    }

    /// Asks the member for its progress, unless an earlier request is unanswered.
    pub fn poll_progress(&mut self) {
        self.requesters.retain(|_, polls_left| {
            *polls_left -= 1;
            *polls_left > 0
        });

        // The member ignores a request while a feed replays. And a late answer must not count for such a feed.
        let are_feeds_live = || self.feeds.by_id.values().all(|feed| feed.is_created && feed.is_live);
        if self.needs_polls() && self.progress_round.is_none() && are_feeds_live() {
            self.progress_round = Some(ProgressRound { streams: [].into(), last_feed: self.feeds.last_id });
            self.requests.push_back(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        }
    }

    /// Passes the member's answer on to the watchers of the requesters that have all events up to it.
    pub(super) fn send_extra_progress(&mut self, header: ResponseHeader) {
        let revision = header.revision;
        for id in self.requesters.keys() {
            let Some(stream) = self.streams.get_mut(id) else { continue };
            if stream.newest_revision > revision || stream.outbox.is_full() {
                continue;
            }

            for (watch_id, watcher) in &mut stream.watchers {
                let feed = watcher.feed.and_then(|feed| self.feeds.by_id.get(&feed));
                let has_all_events = feed.is_some_and(|feed| feed.next > revision);
                let is_news = watcher.next <= revision && watcher.known_revision < revision;
                if watcher.subject.progress_notify && has_all_events && is_news {
                    stream.newest_revision = revision;
                    watcher.known_revision = revision;
                    stream.outbox.push(&response(header, *watch_id));
                }
            }
        }
    }
}
