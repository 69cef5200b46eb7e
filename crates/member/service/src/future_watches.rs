//! Notices watchers that wait for a revision which the cluster has not reached.
//!
//! After a wipe or a restore, clients resume their watches at revisions of the old data, and silently miss all changes up to
//! there. The API permits such a watch, so it is usually only reported. For an hour after the cluster has gone back to an
//! earlier state, it is canceled as compacted.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use engine::Engine;
use replica::LogStatus;

/// Time for which watchers are canceled, once the cluster serves again.
const CANCEL_PERIOD_S: u64 = 3600;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const INTERVAL: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

fn is_recent(time_s: u64) -> bool {
    engine::unix_seconds().abs_diff(time_s) < CANCEL_PERIOD_S
}

/// Returns whether a new watcher from `start_revision` must be canceled. Only a linearizable read proves that the watcher is
/// ahead of the cluster, so this function waits while there is no leader.
pub async fn must_cancel(engine: &Engine, start_revision: i64) -> bool {
    let is_ahead = || start_revision > engine.store().revision() + 1;
    while is_ahead() && engine.peers().rewound_s().is_some_and(is_recent) {
        // This member may be behind.
        if engine.linearize().await.is_ok() {
            return is_ahead();
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    false
}

/// Stores the time at which the period of cancellation has begun, so that a restart neither ends nor extends the period.
async fn store_rewind(engine: &Engine) {
    let stored = engine.database().data_status().log_status.rewound_s;
    if stored == Some(LogStatus::JUST_REWOUND) && !engine.leadership().has_leader() {
        return;
    }

    let known = engine.peers().rewound_s().filter(|time_s| is_recent(*time_s));
    if known != stored {
        let database = engine.database().clone();
        // The change holds for this process even if it cannot be saved.
        let save = move || database.update_log_status(|log_status| log_status.rewound_s = known);
        let _ = engine.background().run(save).await;
    }
}

#[derive(Default)]
pub struct FutureWatches {
    count: AtomicUsize,
}

impl FutureWatches {
    /// Returns the number of streams that a linearizable read has shown to be ahead.
    pub fn count(&self) -> usize {
        self.count.load(Relaxed)
    }

    /// Counts the streams that are ahead of the cluster at regular intervals, and warns about them. Never returns.
    pub async fn run(&self, engine: &Engine) {
        let mut warned: Option<Instant> = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            store_rewind(engine).await;

            let hub = engine.hub().clone();
            let mut ahead = engine.background().run(move || hub.future_starts()).await.unwrap_or_default();
            ahead.retain(|start| *start > engine.store().revision() + 1);
            // This member may be behind. Only the watchers from before the read are judged, because later ones may have
            // seen later writes.
            if !ahead.is_empty() && engine.linearize().await.is_err() {
                continue;
            }

            let revision = engine.store().revision();
            ahead.retain(|start| *start > revision + 1);
            self.count.store(ahead.len(), Relaxed);

            if let Some(start) = ahead.iter().max()
                && warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
            {
                warned = Some(Instant::now());
                logging::warning!(
                    "watchers wait for a revision that the cluster has not reached, and miss all changes before it",
                    "streams" = ahead.len(),
                    "start-revision" = *start,
                    "current-revision" = revision,
                    "advice" = "if the data was wiped or restored, restart the clients"
                );
            }
        }
    }
}
