//! Measures the time from the append of an entry to its commit, for a few entries in each tick.

use std::time::Instant;

use raft::{Index, Raft};

use super::sync_timer::SyncTimer;

/// Limit on the samples of a tick, so that a busy member seldom reads the clock.
const SAMPLES_MAX: u32 = 8;

#[derive(Default)]
pub struct CommitSampler {
    running: Option<(Index, Instant)>,
    samples: u32,
}

impl CommitSampler {
    pub fn tick(&mut self) {
        self.samples = 0;
    }

    /// Must be called for each output of the node.
    pub fn observe(&mut self, raft: &Raft, timer: &SyncTimer) {
        let finished = self.running.take_if(|(index, _)| raft.committed() >= raft.last_index().min(*index));
        if let Some((_, start)) = finished {
            timer.record(start, Instant::now());
        }

        if self.samples < SAMPLES_MAX && self.running.is_none() && raft.last_index() > raft.committed() {
            let now = Instant::now();
            timer.begin(now);
            self.running = Some((raft.last_index(), now));
            self.samples += 1;
        }
    }
}
