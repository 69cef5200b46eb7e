//! A simulated member. Its disk and the reference model of its log outlive each process.

use disk::MemDisk;
use replica::Finding;

use super::ailments::Delay;
use super::program::Program;
use crate::boot::Identity;
use crate::log_model::LogModel;
use crate::process::{Action, File, Process};
use crate::rng::Rng;

/// Why a member never restarts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Departure {
    /// It was removed from the cluster.
    Removed,
    /// Its disk was lost.
    DiskLost,
}

pub(super) struct Member {
    pub identity: Identity,
    pub disk: MemDisk,
    /// A stop for a repair ends the process, but not the program.
    pub program: Option<Program>,
    pub process: Option<Process>,
    pub log_model: LogModel,
    /// Time of the next start.
    pub starts_ms: u64,
    /// The process is paused until this time.
    pub paused_until_ms: u64,
    pub next_tick_ms: u64,
    /// A disk fault was injected, so the process may exit.
    pub has_disk_fault: bool,
    /// The disk has lost entries that the member has acknowledged.
    pub is_betrayed: bool,
    /// The log that it had until then. Acknowledgements of it may still be on their way.
    pub lost_log: LogModel,
    /// What makes its files unusable, whether it has noticed that or not.
    pub fault: Option<Finding>,
    /// The delay of each [`File`].
    pub delays: [Delay; File::ALL.len()],
    /// The disk stays nearly full until this time, also if the process ends.
    pub full_until_ms: Option<u64>,
    pub departure: Option<Departure>,
    /// Relative frequency of each action, drawn for each process. Members with a slow disk rarely write.
    pub weights: Vec<u64>,
}

impl Member {
    pub fn new(identity: Identity, seed: u64, starts_ms: u64) -> Member {
        Member {
            identity,
            disk: MemDisk::new(seed),
            program: None,
            process: None,
            log_model: LogModel::default(),
            starts_ms,
            paused_until_ms: 0,
            next_tick_ms: 0,
            has_disk_fault: false,
            is_betrayed: false,
            lost_log: LogModel::default(),
            fault: None,
            delays: Default::default(),
            full_until_ms: None,
            departure: None,
            weights: Vec::new(),
        }
    }

    pub fn draw_weights(&mut self, rng: &mut Rng) {
        let slow_disk = rng.once_in(8);
        self.weights = Action::ALL
            .iter()
            .map(|step| match step {
                Action::Tick => 0,
                Action::Log | Action::Snap | Action::Commit | Action::Defragment if slow_disk => 1,
                Action::Node | Action::Call => 24,
                _ => *rng.pick(&[4, 8, 16, 16]),
            })
            .collect();
    }

    /// Returns a random action that the process can take now, or `None`.
    pub fn choose(&self, rng: &mut Rng, watchers: &crate::watchers::Watchers, now_ms: u64) -> Option<Action> {
        let process = self.process.as_ref().filter(|_| self.paused_until_ms <= now_ms)?;
        let is_delayed =
            |step| process.file_of(step).is_some_and(|file| self.delays[file as usize].blocks(now_ms));
        let possible: Vec<(Action, u64)> = Action::ALL
            .into_iter()
            .zip(self.weights.iter().copied())
            .filter(|(step, weight)| {
                *weight > 0 && process.can_run(*step, watchers, now_ms) && !is_delayed(*step)
            })
            .collect();
        let mut at = rng.below(possible.iter().map(|(_, weight)| weight).sum::<u64>().max(1));
        for (step, weight) in possible {
            if at < weight {
                return Some(step);
            }
            at -= weight;
        }
        None
    }
}
