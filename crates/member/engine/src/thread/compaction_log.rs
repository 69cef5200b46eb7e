//! Log lines of compactions. The apply thread writes them, so they do not depend on how a compaction was started.

use std::time::{Duration, Instant};

use logging as log;
use store::{FinishedCompaction, StoreReader};

/// What has been logged of the compactions.
#[derive(Default)]
pub struct CompactionLog {
    /// Revision of the newest compaction whose start was logged.
    started: Option<i64>,
    /// The newest finished compaction before the current step.
    done: i64,
    /// Time of the first step of the running compaction.
    since: Option<Instant>,
}

impl CompactionLog {
    /// Logs a compaction that was incomplete when the database was opened.
    pub fn open(store: &StoreReader) -> CompactionLog {
        let revision = store.compact_revision();
        if store.compaction_done() < revision {
            log::info!("resume scheduled compaction", "scheduled-compact-revision" = revision);
        }
        CompactionLog::default()
    }

    /// Logs a compaction that was scheduled since the last step.
    pub fn before_step(&mut self, store: &StoreReader) {
        let revision = store.compact_revision();
        self.done = store.compaction_done();
        if self.done < revision {
            self.since.get_or_insert_with(Instant::now);
            if self.started.replace(revision) != Some(revision) {
                log::info!("compact tree index", "revision" = revision);
            }
        }
    }

    /// Logs the compaction that the step has finished, if any.
    pub fn after_step(&mut self, store: &StoreReader) {
        let revision = store.compaction_done();
        if revision != self.done
            && let Some(done) = store.finished_compaction(revision)
        {
            log_finished(store, done, self.since.take().map_or(Duration::ZERO, |since| since.elapsed()));
        }
    }
}

fn log_finished(store: &StoreReader, done: FinishedCompaction, took: Duration) {
    let size = store.size_bytes();
    let in_use = store.size_in_use_bytes();
    log::info!(
        "finished scheduled compaction",
        "compact-revision" = done.revision,
        "took" = took,
        "number-of-keys-compacted" = done.deleted,
        "hash" = done.hash.map_or(0, |computed| computed.hash),
        "current-db-size-bytes" = size,
        "current-db-size" = golang::size(size),
        "current-db-size-in-use-bytes" = in_use,
        "current-db-size-in-use" = golang::size(in_use)
    );
    match done.hash {
        Some(computed) => log::info!(
            "storing new hash",
            "hash" = computed.hash,
            "revision" = computed.hash_revision,
            "compact-revision" = computed.compact_revision
        ),
        None => log::info!("previous compaction was interrupted, skip storing compaction hash value"),
    }
}
