//! Progress notifications after a read of a watched prefix.
//!
//! Before a consistent list, Kubernetes' API server gets the key of a resource's prefix to learn the revision. It then
//! waits until its watch of that prefix has reached it, but asks for progress only every 100 ms.

use bytes::Bytes;

use super::{Kind, WatchHub};
use crate::index::KeyRange;

/// Limit on the reads that wait for their revision. The clients of further ones have to ask for progress.
const WAITING_MAX: usize = 4096;

impl WatchHub {
    /// Once `revision` is distributed, notifies the watchers with `progress_notify` whose range starts at `prefix`.
    /// Those that lag, or know that revision already, get nothing, and neither do those whose client has never sent a
    /// progress request on their stream.
    pub fn progress_after_read(&mut self, prefix: Bytes, revision: i64) {
        self.prefix_reads.insert((revision, prefix));
        if self.prefix_reads.len() > WAITING_MAX {
            self.prefix_reads.pop_last();
        }
        self.answer_prefix_reads();
    }

    pub(super) fn answer_prefix_reads(&mut self) {
        let revision = self.revision;
        while self.prefix_reads.first().is_some_and(|(read_at, _)| *read_at <= revision)
            && let Some((read_at, prefix)) = self.prefix_reads.pop_first()
        {
            self.ranges.visit(&prefix, |serial| {
                if let Some(watcher) = self.watchers.get_mut(&serial)
                    && watcher.options.progress_notify
                    && matches!(&*watcher.range, KeyRange::Between(start, _) if *start == prefix)
                    && watcher.known_revision < read_at
                    && watcher.start_revision <= revision
                    && let Some(stream) = self.streams.get_mut(&watcher.stream)
                    && stream.requests_progress
                    && stream.newest_header <= revision
                    && !stream.is_full(self.outbox_max)
                {
                    watcher.known_revision = revision;
                    if stream.push(watcher.id, revision, Kind::Progress) {
                        self.ready.push(watcher.stream);
                    }
                }
            });
        }
    }
}
