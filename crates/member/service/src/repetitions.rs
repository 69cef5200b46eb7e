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
    /// Ordered by their last refusal.
    series: Mutex<VecDeque<Series>>,
}

/// The refusals of a call that has come back after each of them.
struct Series {
    hash: u64,
    first_arrival: Instant,
    last_refusal: Instant,
}

struct RefusedCall {
    hash: u64,
    since: Instant,
    attempts: u8,
}

impl Repetitions {
    pub fn new() -> Repetitions {
        Repetitions {
            start: Instant::now(),
            hasher: RandomState::new(),
            calls: Mutex::default(),
            series: Mutex::default(),
        }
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

    /// Records the refusal of an attempt, unless its call has been coming back for `time_max`, and must end. An attempt
    /// whose `arrival` is more than `pause_max` after the last refusal belongs to a new call.
    pub fn is_overdue(
        &self,
        call: impl Hash,
        arrival: Instant,
        pause_max: Duration,
        time_max: Duration,
    ) -> bool {
        let hash = self.hasher.hash_one(call);
        let mut all = self.series.lock();
        let now = Instant::now();
        let expired = all.partition_point(|series| series.last_refusal + time_max < now);
        all.drain(..expired);

        let mut first_arrival = arrival;
        if let Some(at) = all.iter().rposition(|series| series.hash == hash) {
            if arrival <= all[at].last_refusal + pause_max {
                first_arrival = all[at].first_arrival;
            }
            if now >= first_arrival + time_max {
                // The series stays until its pause is over, so that equal concurrent calls end too.
                return true;
            }
            all.remove(at);
        }
        if all.len() < CALLS_MAX {
            all.push_back(Series { hash, first_arrival, last_refusal: now });
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of the first attempt that is overdue. Each waits at the member, and then at the client.
    async fn first_overdue(wait_ms: u64, pause_ms: u64) -> Option<u32> {
        let repetitions = Repetitions::new();
        for attempt in 1..200 {
            let arrival = Instant::now();
            tokio::time::advance(Duration::from_millis(wait_ms)).await;
            if repetitions.is_overdue("call", arrival, Duration::from_millis(400), Duration::from_secs(7)) {
                return Some(attempt);
            }
            tokio::time::advance(Duration::from_millis(pause_ms)).await;
        }
        None
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_call_that_keeps_coming_back_at_once_becomes_overdue() {
        assert_eq!(first_overdue(50, 0).await, Some(140));
        assert_eq!(first_overdue(2000, 100).await, Some(4));
        assert_eq!(first_overdue(50, 500).await, None);
    }
}
