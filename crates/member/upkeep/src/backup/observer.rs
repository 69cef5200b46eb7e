//! The task of the backup. It does all that must go on while the backup thread waits for the store.

use std::sync::Arc;
use std::time::Duration;

use backup::{Mark, Problem};
use logging as log;

use super::Backup;
use super::state::{self, BackupState};

/// Resolution of the times in a backup.
const MARK_INTERVAL: Duration = Duration::from_millis(100);
/// A step that takes longer is reported, and again each time that its duration has doubled.
const SLOW_STEP_MS: u64 = 15_000;
/// Growth of a small database that a pinned copy may cause.
const COPY_GROWTH_MIN_BYTES: u64 = 64 << 20;

/// Records marks, holds the WAL, updates the metrics, and limits the cost of a pinned copy, until the member stops.
pub async fn run(backup: Arc<Backup>) {
    let engine = &backup.engine;
    let mut marked = 0;
    let mut unpinned_bytes = engine.store().size_in_use_bytes();
    let mut slow_ms = SLOW_STEP_MS;

    while !engine.is_stopping() {
        if engine.store().applied_index() > marked
            && let Ok(mark) = state::mark(engine).await
        {
            marked = mark.index;
            // Both clocks are read at once, so that a delay of this task does not look like a jump.
            let time_ms = BackupState::now_ms() + 1;
            let steady_ms = BackupState::steady_ms();
            backup.state.marks.lock().add(Mark { time_ms, ..mark }, steady_ms);
        }

        backup.state.progress.lock().hold_log(engine);
        let busy_since_ms = backup.state.progress.lock().busy_ms;
        let busy_ms = busy_since_ms.map_or(0, |since_ms| BackupState::steady_ms() - since_ms);
        if busy_ms >= slow_ms {
            log::warning!(
                "the backup hangs; check its store, and the mount of a directory",
                "seconds" = busy_ms / 1000
            );
            backup.state.status.lock().problem.get_or_insert(Problem::Failing);
            slow_ms *= 2;
        } else if busy_ms < SLOW_STEP_MS {
            slow_ms = SLOW_STEP_MS;
        }

        update_metrics(&backup);
        if !keeps_copy(&backup, unpinned_bytes) {
            unpinned_bytes = engine.store().size_in_use_bytes();
        }
        tokio::time::sleep(MARK_INTERVAL).await;
    }
}

fn update_metrics(backup: &Backup) {
    let status = *backup.state.status.lock();
    let metrics = &backup.metrics;
    if status.base_ms.is_some() {
        backup.state.marks.lock().release(status.index);
    }

    let seconds = |time_ms: Option<u64>| (time_ms.unwrap_or(0) / 1000) as f64;
    metrics.balsa_backup_lag_seconds.set(backup.state.lag_seconds());
    metrics.balsa_backup_last_base_timestamp_seconds.set(seconds(status.base_ms));
    metrics
        .balsa_backup_restorable_timestamp_seconds
        .set(seconds(status.restorable.map(|mark| mark.time_ms)));
    metrics.balsa_backup_base_overdue.set_bool(status.problem == Some(Problem::BaseOverdue));
    metrics.balsa_backup_problem.set_bool(status.problem.is_some());
}

/// Releases the pinned copy if its upload stalls, or if the database has grown by half its size or by half the way to
/// its quota. Free pages do not count, so that each attempt reuses those of the last. Returns whether a copy is still pinned.
fn keeps_copy(backup: &Backup, unpinned_bytes: u64) -> bool {
    let engine = &backup.engine;
    let room_bytes = engine.store().quota_bytes().unwrap_or(u64::MAX).saturating_sub(unpinned_bytes);
    let growth_max = (unpinned_bytes / 2).max(COPY_GROWTH_MIN_BYTES).min(room_bytes / 2);
    let has_grown = engine.store().size_held_bytes() > unpinned_bytes + growth_max;
    let mut copy = backup.state.copy.lock();
    if copy.as_ref().is_some_and(|(_, timer)| has_grown || timer.is_stalled()) {
        *copy = None;
    }
    copy.is_some()
}
