//! Feeds: the watches of the proxy on a member. Decides which of them can serve a watcher.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb::WatchCreateRequest;
use proto::etcdserverpb::watch_create_request::FilterType;

use super::hub::{StreamId, WatchId};
use crate::grpc_proxy::budget::{Budget, Charge};

/// The watch id of a feed on the member. Ids increase, and are not used again on the same stream.
pub type FeedId = i64;

/// Estimated memory of a watcher or a feed without its keys.
const ENTRY_BYTES: usize = 512;
/// Number of the oldest and of the newest feeds of a subject that are considered for sharing.
const CANDIDATES_MAX: usize = 8;

/// The settings of a watch that determine its responses. Only watchers with the same subject share a feed.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    key: Bytes,
    range_end: Bytes,
    filters: Vec<i32>,
    prev_kv: bool,
    pub progress_notify: bool,
}

impl Subject {
    pub fn of(create: &WatchCreateRequest) -> Subject {
        let known = [FilterType::Noput, FilterType::Nodelete].map(i32::from);
        Subject {
            key: create.key.clone(),
            range_end: create.range_end.clone(),
            filters: known.into_iter().filter(|filter| create.filters.contains(filter)).collect(),
            prev_kv: create.prev_kv,
            progress_notify: create.progress_notify,
        }
    }

    /// Returns the memory of a watcher or a feed with this subject.
    pub fn cost_bytes(&self) -> usize {
        ENTRY_BYTES + self.key.len() + self.range_end.len()
    }
}

pub struct Feed {
    pub subject: Arc<Subject>,
    /// All events below this revision have been distributed. 0 until the member has named the current revision, if the
    /// feed starts there.
    pub next: i64,
    /// Whether the member has confirmed the feed.
    pub is_created: bool,
    /// Whether the feed has reached the current revision of the member, and so does not read old events.
    pub is_live: bool,
    pub watchers: BTreeSet<(StreamId, WatchId)>,
    _charge: Charge,
}

impl Feed {
    /// Records that all events up to `revision` have been distributed, and that the member has no later revision.
    pub fn reach(&mut self, revision: i64) {
        self.next = self.next.max(revision.saturating_add(1));
        self.is_live = true;
    }
}

/// The feeds of one upstream stream.
#[derive(Default)]
pub struct Feeds {
    pub by_id: BTreeMap<FeedId, Feed>,
    by_subject: BTreeMap<Arc<Subject>, BTreeSet<FeedId>>,
    pub last_id: FeedId,
}

impl Feeds {
    /// Adds a feed without watchers, and returns the request that creates it on the member.
    pub fn add(&mut self, subject: Arc<Subject>, start_revision: i64, budget: &Budget) -> WatchCreateRequest {
        self.last_id += 1;
        let request = WatchCreateRequest {
            key: subject.key.clone(),
            range_end: subject.range_end.clone(),
            start_revision,
            progress_notify: subject.progress_notify,
            filters: subject.filters.clone(),
            prev_kv: subject.prev_kv,
            watch_id: self.last_id,
            fragment: false,
        };

        self.by_subject.entry(subject.clone()).or_default().insert(self.last_id);
        let _charge = budget.charge(subject.cost_bytes());
        let watchers = BTreeSet::new();
        let feed =
            Feed { subject, next: start_revision, is_created: false, is_live: false, watchers, _charge };
        self.by_id.insert(self.last_id, feed);
        request
    }

    pub fn remove(&mut self, id: FeedId) -> Option<Feed> {
        let feed = self.by_id.remove(&id)?;
        let others = self.by_subject.get_mut(&feed.subject)?;
        others.remove(&id);
        if others.is_empty() {
            self.by_subject.remove(&feed.subject);
        }
        Some(feed)
    }

    /// Returns a feed that will deliver all events of `subject` from revision `next` on, and no later than a new one.
    pub fn serving(&self, subject: &Subject, next: i64) -> Option<FeedId> {
        self.find(subject, |_, feed| feed.next == next || (feed.is_live && feed.next <= next))
    }

    /// Returns a feed that can take over the watchers of feed `id`. Watchers never move from a live feed to one that
    /// reads old events, because that one may be slow, or fail after a compaction.
    pub fn successor(&self, id: FeedId) -> Option<FeedId> {
        let own = self.by_id.get(&id)?;
        self.find(&own.subject, |other_id, other| {
            let covers =
                if other.is_live { other.next <= own.next } else { !own.is_live && other.next == own.next };
            other_id != id && other.is_created && covers
        })
    }

    fn find(&self, subject: &Subject, is_suitable: impl Fn(FeedId, &Feed) -> bool) -> Option<FeedId> {
        let ids = self.by_subject.get(subject)?;
        let mut candidates =
            ids.iter().take(CANDIDATES_MAX).chain(ids.iter().rev().take(CANDIDATES_MAX)).copied();
        candidates.find(|id| self.by_id.get(id).is_some_and(|feed| is_suitable(*id, feed)))
    }
}
