//! Recognizes calls that come back after they were refused, because their client has no better endpoint.

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hash, RandomState};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Time for which a refused call is remembered.
const MEMORY_TIME: Duration = Duration::from_secs(2);
/// Equal calls are told apart if their deadlines differ by this much.
const DEADLINE_STEP_MS: u128 = 50;
const CALLS_MAX: usize = 4096;

/// The calls that were refused recently.
pub struct Repetitions {
    start: Instant,
    hasher: RandomState,
    /// Oldest first.
    calls: Mutex<VecDeque<RefusedCall>>,
}

struct RefusedCall {
    hash: u64,
    since: Instant,
    attempts: u8,
}

impl Repetitions {
    pub fn new() -> Repetitions {
        Repetitions { start: Instant::now(), hasher: RandomState::new(), calls: Mutex::default() }
    }

    /// Counts an attempt, and returns whether it is among the first `refusals_max` of its call. A call that cannot be
    /// remembered is not refused.
    pub fn refuses(&self, call: impl Hash, deadline: Option<Instant>, refusals_max: u8) -> bool {
        let step = deadline.map(|at| at.duration_since(self.start).as_millis() / DEADLINE_STEP_MS);
        let hash = self.hasher.hash_one((call, step));
        let mut calls = self.calls.lock();
        let expired = calls.partition_point(|call| call.since.elapsed() >= MEMORY_TIME);
        calls.drain(..expired);
        if let Some(at) = calls.iter().rposition(|call| call.hash == hash) {
            calls[at].attempts += 1;
            // The next equal call may be a new one, whose client has other endpoints.
            return calls[at].attempts <= refusals_max || calls.remove(at).is_none();
        }
        let has_room = calls.len() < CALLS_MAX;
        calls.extend(has_room.then(|| RefusedCall { hash, since: Instant::now(), attempts: 1 }));
        has_room
    }
}
