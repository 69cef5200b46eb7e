//! Executes the decisions of the [`HistoryKeeper`], and reports them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::Engine;
use engine::metrics::Counter;
use logging as log;
use parking_lot::Mutex;
use replica::{HistoryKeeper, HistoryState};

const INTERVAL: Duration = Duration::from_millis(250);

engine::define_metrics! {
    balsa_early_compactions_total: Counter = "counter" Counter::default(),
        "Compactions that this member has proposed because history had nearly filled the quota (--auto-compaction-minimum).";
}

#[derive(Default)]
pub struct History {
    pub metrics: Metrics,
    compacted_at: Mutex<Option<Instant>>,
}

impl History {
    /// Compacts whenever history nearly fills the quota. Never returns.
    pub async fn keep(&self, engine: &Arc<Engine>) {
        let Some((quota, minimum)) = engine.store().quota_bytes().zip(minimum(engine)) else {
            return std::future::pending().await;
        };
        let mut keeper =
            HistoryKeeper::new(quota, super::limits(engine).request_bytes, minimum.as_millis() as u64);
        let start = Instant::now();
        let now_ms = || start.elapsed().as_millis() as u64;

        loop {
            tokio::time::sleep(INTERVAL).await;
            keeper.set_quota(
                engine.store().quota_bytes().unwrap_or(quota),
                super::limits(engine).request_bytes,
            );

            let state = HistoryState::of(engine.store());
            let start_ms = now_ms();
            let Some(revision) = keeper.observe(start_ms, state, engine.leadership().is_leader()) else {
                continue;
            };
            let Some(usage) = engine.space_use().await else { continue };
            if keeper.decide(start_ms, now_ms(), &usage) && self.compact(engine, revision, &usage).await {
                keeper.compacted(&usage);
            }
        }
    }

    /// Returns whether the compaction was accepted.
    async fn compact(&self, engine: &Arc<Engine>, revision: i64, usage: &usage::SpaceUse) -> bool {
        let first = engine.store().compact_revision().max(1);
        if let Err(status) = engine::task::compact::compact(engine, &|_| (), revision).await {
            log::warning!(
                "failed to compact history that nearly fills the quota",
                "error" = status.message.as_ref()
            );
            return false;
        }
        // A client may have compacted further meanwhile.
        if engine.store().compact_revision() > revision {
            return true;
        }

        self.metrics.balsa_early_compactions_total.inc();
        *self.compacted_at.lock() = Some(Instant::now());
        log::warning!(
            "compacted early, because history has nearly filled the quota",
            "first-lost-revision" = first,
            "oldest-revision" = revision,
            "current-revision" = engine.store().revision(),
            "history" = golang::size(usage.history_bytes),
            "live-data" = golang::size(usage.live_bytes),
            "advice" = format!(
                "stop the writer that `etcdctl top` shows, or raise {}",
                engine.store().quota().setting()
            )
        );
        true
    }

    pub fn health(&self, engine: &Engine) -> usage::health::History {
        usage::health::History {
            minimum_s: minimum(engine).map(|minimum| minimum.as_secs_f64()),
            compacted_early_s_ago: self.compacted_at.lock().map(|at| at.elapsed().as_secs()),
        }
    }
}

/// Returns the time for which history is always kept, or `None` if early compaction is off.
pub fn minimum(engine: &Engine) -> Option<Duration> {
    // The configuration was checked at the start.
    engine.config().compaction_minimum().ok().flatten()
}
