//! Extra progress notifications, for a short time after a progress request.
//!
//! Kubernetes' API server answers gets, lists and conflicts from its cache, once its watch has reached a certain revision.
//! The first request that has to wait makes the API server request progress at once, but it sends the next progress request
//! only after 100 ms. Until then, the hub notifies the stream's watchers with `progress_notify` of each new revision.
//!
//! The hub does this in rounds, so that the cost does not grow with the rate of writes. The caller supplies the time.

use std::collections::BTreeMap;
use std::time::Duration;

use super::watcher::State;
use super::{Kind, StreamId, WatchHub};

/// For how long a request has this effect. That leaves 50 ms for the next request to be late.
const WINDOW: Duration = Duration::from_millis(150);
/// The limits on the pause between two rounds.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// Each notification adds this much to the pause, which is about ten times its cost.
const PAUSE_PER_NOTIFICATION: Duration = Duration::from_micros(100);
/// Each watcher that a round visits adds this much to the pause of its stream.
const PAUSE_PER_WATCHER: Duration = Duration::from_micros(1);

#[derive(Debug, Default)]
pub(super) struct ExtraProgress {
    requesters: BTreeMap<StreamId, Requester>,
    next_round: Duration,
    /// All requesters have been notified of this revision.
    notified_revision: i64,
}

#[derive(Debug, Default)]
struct Requester {
    window_end: Duration,
    /// A stream with many watchers skips some rounds, so that it does not slow the others.
    next_turn: Duration,
}

impl WatchHub {
    /// Begins or extends the time in which a stream gets extra notifications.
    pub fn request_extra_progress(&mut self, stream: StreamId, now: Duration) {
        self.extra_progress.requesters.entry(stream).or_default().window_end = now + WINDOW;
        self.extra_progress.notified_revision = 0;
    }

    /// Returns whether notifications wait for the next round.
    pub fn owes_extra_progress(&self) -> bool {
        !self.extra_progress.requesters.is_empty() && self.extra_progress.notified_revision < self.revision
    }

    /// Returns the end of the current pause between two rounds, if there is one.
    pub fn next_extra_progress(&self, now: Duration) -> Option<Duration> {
        Some(self.extra_progress.next_round).filter(|next_round| now < *next_round)
    }

    /// Runs a round, if one is owed and the pause is over.
    pub fn send_extra_progress(&mut self, now: Duration) {
        if !self.owes_extra_progress() || now < self.extra_progress.next_round {
            return;
        }

        let mut requesters = std::mem::take(&mut self.extra_progress.requesters);
        let mut is_complete = true;
        let mut notified_streams = 0;
        requesters.retain(|id, requester| now < requester.window_end && self.streams.contains_key(id));
        for (id, requester) in &mut requesters {
            if now < requester.next_turn {
                is_complete = false;
                continue;
            }
            let turn = self.notify_of_progress(*id);
            requester.next_turn =
                now + PAUSE_PER_WATCHER * turn.watchers + PAUSE_PER_NOTIFICATION * turn.notifications;
            is_complete &= turn.is_complete;
            notified_streams += u32::from(turn.notifications > 0);
        }

        self.extra_progress = ExtraProgress {
            requesters,
            next_round: now + (PAUSE_PER_NOTIFICATION * notified_streams).clamp(PAUSE_MIN, PAUSE_MAX),
            notified_revision: if is_complete { self.revision } else { 0 },
        };
    }

    /// Notifies those watchers of a stream that do not know the hub's revision yet.
    fn notify_of_progress(&mut self, id: StreamId) -> Turn {
        let revision = self.revision;
        let mut turn = Turn { watchers: 0, notifications: 0, is_complete: true };
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.answered_revision < revision)
        else {
            return turn;
        };

        for serial in Vec::from_iter(stream.watchers.values().copied()) {
            turn.watchers += 1;
            let Some(watcher) = self.watchers.get_mut(&serial) else { continue };
            if !watcher.options.progress_notify || watcher.known_revision >= revision {
                continue;
            }
            if !stream.admits_progress(watcher, revision, self.outbox_max) {
                // Another attempt at this revision is needed only if the watcher lags or the outbox is full. Any other
                // obstacle ends only with a later revision.
                turn.is_complete &=
                    matches!(watcher.state, State::Synced { .. }) && !stream.is_full(self.outbox_max);
                continue;
            }

            watcher.known_revision = revision;
            turn.notifications += 1;
            if stream.push(watcher.id, revision, Kind::Progress) {
                self.ready.push(id);
            }
        }
        turn
    }
}

/// What a round has done for one stream.
struct Turn {
    /// The number of watchers that the round has visited.
    watchers: u32,
    notifications: u32,
    /// Whether no watcher needs another attempt at this revision.
    is_complete: bool,
}
