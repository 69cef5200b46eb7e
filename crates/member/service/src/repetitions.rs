//! Recognizes calls that come back after they were refused, because their client has no better endpoint.

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hash, RandomState};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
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
    first_arrival: Instant,
}

impl Repetitions {
    pub fn new() -> Repetitions {
        Repetitions { start: Instant::now(), hasher: RandomState::new(), calls: Mutex::default() }
    }

    /// Counts an attempt, and returns whether it is among the first `refusals_max` of its call. A call that cannot be
    /// remembered is not refused.
    pub fn refuses(&self, call: impl Hash, deadline: Option<Instant>, refusals_max: u8) -> bool {
        let hash = self.hash(call, deadline);
        let mut calls = self.recent_calls();
        if let Some(at) = calls.iter().rposition(|call| call.hash == hash) {
            calls[at].attempts += 1;
            if calls[at].attempts <= refusals_max {
                return true;
            }
            // The call is forgotten, because the next equal call may be a new one whose client has other endpoints.
            calls.remove(at);
            return false;
        }

        let has_room = calls.len() < CALLS_MAX;
        let now = Instant::now();
        if has_room {
            calls.push_back(RefusedCall { hash, since: now, attempts: 1, first_arrival: now });
        }
        has_room
    }

    /// Returns the number by which the attempts of a call are recognized.
    pub fn hash(&self, call: impl Hash, deadline: Option<Instant>) -> u64 {
        let step = deadline.map(|at| at.duration_since(self.start).as_millis() / DEADLINE_STEP_MS);
        self.hasher.hash_one((call, step))
    }

    /// Remembers when a refused call has begun, for its next attempt.
    pub fn remember(&self, hash: u64, first_arrival: Instant) {
        let mut calls = self.recent_calls();
        if calls.len() < CALLS_MAX {
            calls.push_back(RefusedCall { hash, since: Instant::now(), attempts: 1, first_arrival });
        }
    }

    /// Forgets a remembered call, and returns when it has begun. After more than `pause_max`, an attempt is a new call.
    pub fn take(&self, hash: u64, pause_max: Duration) -> Option<Instant> {
        let mut calls = self.recent_calls();
        let at = calls.iter().rposition(|call| call.hash == hash)?;
        calls.remove(at).filter(|call| call.since.elapsed() <= pause_max).map(|call| call.first_arrival)
    }

    fn recent_calls(&self) -> MutexGuard<'_, VecDeque<RefusedCall>> {
        let mut calls = self.calls.lock();
        let expired = calls.partition_point(|call| call.since.elapsed() >= MEMORY_TIME);
        calls.drain(..expired);
        calls
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_next_attempt_continues_a_call_and_only_if_it_comes_at_once() {
        let repetitions = Repetitions::new();
        let pause_max = Duration::from_millis(400);
        for (pause_ms, continues) in [(0, true), (200, true), (500, false)] {
            let start = Instant::now();
            let [call, later_call] = [1, 2].map(|n| repetitions.hash("call", Some(start + n * MEMORY_TIME)));
            repetitions.remember(call, start);
            tokio::time::advance(Duration::from_millis(pause_ms)).await;
            assert_eq!(repetitions.take(later_call, pause_max), None);
            assert_eq!(repetitions.take(call, pause_max), continues.then_some(start));
            assert_eq!(repetitions.take(call, pause_max), None);
        }
    }
}
