//! A watch stream: its watchers and its outbox.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::lagging_set::LaggingSet;
use super::watcher::{Serial, State, Watcher};
use super::{EventList, Kind, WatchId, WatchOutput};

/// Capacity of a stream's outbox. When it is exceeded, the watchers of the stream start to lag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutboxMax {
    /// Number of responses.
    pub responses: usize,
    /// Approximate size of the responses in bytes. A single response may exceed it.
    pub bytes: usize,
}

impl Default for OutboxMax {
    fn default() -> OutboxMax {
        OutboxMax { responses: 4096, bytes: 1 << 20 }
    }
}

/// The space that the events of one revision take in an outbox.
#[derive(Clone, Copy, Debug, Default)]
struct RevisionLoad {
    revision: i64,
    responses: usize,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Stream {
    pub watchers: BTreeMap<WatchId, Serial>,
    next_id: WatchId,
    outbox: VecDeque<WatchOutput>,
    /// Number and approximate size of the responses in the outbox.
    responses: usize,
    outbox_bytes: usize,
    /// Bytes by which the outbox exceeds its share.
    pub borrowed_bytes: usize,
    /// The newest revision that synced watchers have received.
    newest: RevisionLoad,
    /// One revision that fills the outbox by itself. It does not count for the following ones, because even the fastest
    /// client would lag after it, and a compaction could then cancel its watchers.
    oversized: RevisionLoad,
    /// The lagging watcher that waits for [`WatchHub::serve_reserved`](super::WatchHub::serve_reserved).
    pub awaits_memory: Option<Serial>,
    /// The revision in the last answer to a progress request.
    pub answered_revision: i64,
    /// Whether the stream is in [`WatchHub::ready`](super::WatchHub).
    is_ready: bool,
    /// Lagging watchers.
    pub lagging: LaggingSet,
    /// Whether the last watcher that catch-up served has filled the outbox. Space that becomes free is then reserved
    /// for the watcher whose turn it is, which could starve otherwise.
    pub waits_for_turn: bool,
    /// Start revision and serial of the watchers that started at a future revision.
    pub future_starts: BTreeSet<(i64, Serial)>,
    /// Revision of a pending progress request, which is answered once that revision has been distributed.
    pub requested_progress: Option<i64>,
    /// Highest revision in a header so far. Later headers must not be below it.
    pub newest_header: i64,
}

impl Stream {
    /// Returns the ID for a new watcher that requests `requested` (0: the next free one), or `None` if it is in use.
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

    pub fn is_full(&self, max: OutboxMax) -> bool {
        self.responses >= max.responses || self.outbox_bytes >= max.bytes
    }

    /// Returns whether synced watchers can receive a new revision. The answer is the same for all of them.
    #[inline]
    pub fn admits(&mut self, revision: i64, max: impl FnOnce() -> OutboxMax) -> bool {
        if self.newest.revision == revision {
            return true;
        }
        let max = max();
        if self.oversized.responses == 0 && self.newest.bytes >= max.bytes {
            self.oversized = self.newest;
        }
        let has_space = self.responses - self.oversized.responses < max.responses
            && self.outbox_bytes.saturating_sub(self.oversized.bytes) < max.bytes;
        if has_space {
            self.newest = RevisionLoad { revision, ..RevisionLoad::default() };
        }
        has_space
    }

    /// Returns whether `watcher` may get a progress notification for the hub's `revision`.
    pub fn admits_progress(&self, watcher: &Watcher, revision: i64, max: OutboxMax) -> bool {
        let has_all_events = matches!(watcher.state, State::Synced { .. });
        let has_started = watcher.start_revision <= revision;
        has_all_events && has_started && self.newest_header <= revision && !self.is_full(max)
    }

    /// Updates [`Stream::borrowed_bytes`], and `total` with it.
    #[inline]
    pub fn count_borrowed(&mut self, share: OutboxMax, burst: OutboxMax, total: &mut usize) {
        *total -= self.borrowed_bytes;
        self.borrowed_bytes = self.outbox_bytes.min(burst.bytes).saturating_sub(share.bytes);
        *total += self.borrowed_bytes;
    }

    pub fn waiting(&self) -> usize {
        self.responses
    }

    /// Adds a response. Returns true if the stream was not in the hub's list of ready streams and must be added to it.
    pub fn push(&mut self, watch_id: WatchId, revision: i64, kind: Kind) -> bool {
        self.newest_header = self.newest_header.max(revision);
        self.responses += 1;
        self.outbox_bytes += kind.cost_bytes();
        self.outbox.push_back(WatchOutput { watch_id, others: Vec::new(), revision, kind });
        !std::mem::replace(&mut self.is_ready, true)
    }

    /// Like [`Stream::push`], for the events of one revision. Watchers added consecutively may share an output.
    #[inline(always)]
    pub fn push_events(
        &mut self,
        watch_id: WatchId,
        revision: i64,
        events: &Arc<EventList>,
        fragment: bool,
    ) -> bool {
        let cost_bytes = size_of::<WatchOutput>() + events.memory_bytes();
        self.newest.responses += 1;
        self.newest.bytes += cost_bytes;
        if let Some(last) = self.outbox.back_mut()
            && last.try_add_watcher(watch_id, events, fragment)
        {
            self.responses += 1;
            self.outbox_bytes += cost_bytes;
            return !std::mem::replace(&mut self.is_ready, true);
        }
        self.push(watch_id, revision, Kind::Events { events: events.clone(), fragment })
    }

    /// Removes the events of canceled watchers from the outbox.
    pub fn drop_events(&mut self, is_canceled: impl Fn(WatchId) -> bool) {
        self.outbox.retain_mut(|output| {
            if !matches!(output.kind, Kind::Events { .. }) {
                return true;
            }
            output.others.retain(|other| !is_canceled(*other));
            if !is_canceled(output.watch_id) {
                return true;
            }
            if output.others.is_empty() {
                return false;
            }
            output.watch_id = output.others.remove(0);
            true
        });

        self.newest = RevisionLoad::default();
        self.oversized = RevisionLoad::default();
        self.responses = self.outbox.iter().map(WatchOutput::response_count).sum();
        self.outbox_bytes = self.outbox.iter().map(WatchOutput::cost_bytes).sum();
    }

    /// Marks the stream as removed from the hub's list of ready streams. Returns false if it was not in the list.
    pub fn clear_ready(&mut self) -> bool {
        std::mem::take(&mut self.is_ready)
    }

    /// Takes responses, oldest first, until their size reaches `max_bytes`.
    pub fn take(&mut self, max_bytes: usize) -> Vec<WatchOutput> {
        let mut taken_bytes = 0;
        let mut taken = Vec::new();
        while taken_bytes < max_bytes
            && let Some(output) = self.outbox.pop_front()
        {
            taken_bytes += output.cost_bytes();
            self.responses -= output.response_count();
            for load in [&mut self.newest, &mut self.oversized] {
                if load.revision == output.revision {
                    load.responses = load.responses.saturating_sub(output.response_count());
                    load.bytes = load.bytes.saturating_sub(output.cost_bytes());
                }
            }
            taken.push(output);
        }
        self.outbox_bytes -= taken_bytes;
        taken
    }
}
