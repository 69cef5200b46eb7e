//! Lets a thread with much work give way to others, without starving on busy cores (docs/decisions/0015).

use std::time::{Duration, Instant};

/// The longest turn. The kernel still preempts the thread as usual.
const TURN_MAX: Duration = Duration::from_millis(50);

/// The end of the current turn.
pub struct Turns(Instant);

impl Turns {
    pub fn new() -> Turns {
        Turns(Instant::now())
    }

    /// Yields the core if the turn is over. The next turn is as long as the other threads have kept the core.
    pub fn give_way(&mut self) {
        let start = Instant::now();
        if start >= self.0 {
            std::thread::yield_now();
            self.0 = Instant::now() + start.elapsed().min(TURN_MAX);
        }
    }
}
