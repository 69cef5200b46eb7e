//! What a member knows about its continuous backup.

use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use backup::{Mark, Marks, Position};
use engine::Engine;
use engine::copy::{PinnedCopy, StallTimer};
use engine::grpc_status::Status;
use parking_lot::Mutex;
use raft::Index;

/// For a store that fails, the WAL is held for this many intervals plus [`HOLD_MIN`].
const HOLD_INTERVALS: u32 = 3;
const HOLD_MIN: Duration = Duration::from_secs(60);

/// The state that the backup thread shares with its task and the health page.
#[derive(Default)]
pub struct BackupState {
    pub marks: Mutex<Marks>,
    pub status: Mutex<backup::Status>,
    /// Why the last step has failed.
    pub error: Mutex<Option<backup::Error>>,
    pub position: Mutex<Option<Position>>,
    /// See [`backup::Shipper::find_other_histories`].
    pub other_histories: Mutex<Vec<(u64, Mark)>>,
    pub progress: Mutex<Progress>,
    /// Present during the upkeep in a step, and locked while it ships.
    pub deputy: Mutex<Option<backup::Deputy>>,
    /// The copy of the database that is being uploaded.
    pub copy: Mutex<Option<(PinnedCopy, StallTimer)>>,
}

/// The progress of the backup thread. Times are those of [`BackupState::steady_ms`].
#[derive(Clone, Copy, Default)]
pub struct Progress {
    /// See [`backup::Shipper::needed_index`].
    pub needed_index: u64,
    /// The start of the running step.
    pub busy_ms: Option<u64>,
    /// The start of the first step after the last one that succeeded or advanced the backup.
    pub stuck_ms: Option<u64>,
    /// Since when no whole base is known.
    pub baseless_ms: Option<u64>,
    /// The last argument of [`Engine::hold_log`].
    held: Option<Index>,
}

impl Progress {
    pub fn begin_step(&mut self) {
        self.busy_ms = Some(BackupState::steady_ms());
        self.stuck_ms = self.stuck_ms.or(self.busy_ms);
    }

    /// Lets the member keep the entries that the backup needs, unless the store has failed for too long.
    pub fn hold_log(&mut self, engine: &Engine) {
        let hold_max =
            engine.config().backup.interval.saturating_mul(HOLD_INTERVALS).saturating_add(HOLD_MIN);
        let stuck_ms = self.stuck_ms.map_or(0, |since_ms| BackupState::steady_ms() - since_ms);
        let needed = (Duration::from_millis(stuck_ms) < hold_max).then_some(Index(self.needed_index));
        if self.held != needed && engine.hold_log(needed) {
            self.held = needed;
        }
    }
}

impl BackupState {
    /// Returns the time of a monotonic clock.
    pub fn steady_ms() -> u64 {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        START.elapsed().as_millis() as u64
    }

    /// Returns the Unix time.
    pub fn now_ms() -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
    }

    /// Returns the age of the oldest change that cannot be restored, as far as this member knows.
    pub fn lag_seconds(&self) -> f64 {
        let changed_ms = self.marks.lock().changed_ms(0);
        let oldest_ms = changed_ms.into_iter().chain(self.progress.lock().baseless_ms).min();
        oldest_ms.map_or(0, |oldest_ms| BackupState::steady_ms().saturating_sub(oldest_ms)) as f64 / 1000.0
    }
}

/// Returns the applied state with the current time.
pub async fn mark(engine: &Engine) -> Result<Mark, Status> {
    engine
        .with_store(|store| Mark {
            index: store.consistent_index(),
            term: store.consistent_term(),
            revision: store.revision(),
            // Rounded up, so that a restore to a time never includes a later change.
            time_ms: BackupState::now_ms() + 1,
        })
        .await
}
