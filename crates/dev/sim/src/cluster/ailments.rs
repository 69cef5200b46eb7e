//! Faults under which a member keeps running: files that are slow or hang, bad links, and clocks that jump.

use super::world::World;
use crate::process::{Action, ELECTION_TICKS, File};

/// Delays the operations on one file.
#[derive(Clone, Copy, Default)]
pub(super) struct Delay {
    /// Time between two operations.
    each_ms: u64,
    /// Time of the next operation.
    ready_ms: u64,
    /// End of the fault.
    until_ms: u64,
}

impl Delay {
    pub fn blocks(&self, now_ms: u64) -> bool {
        now_ms < self.ready_ms.min(self.until_ms)
    }

    pub fn restart(&mut self, now_ms: u64) {
        self.ready_ms = now_ms.saturating_add(self.each_ms);
    }
}

impl World {
    /// Makes a random file of a member slow, or lets it hang.
    pub fn delay_file(&mut self, id: u64, for_ms: u64) {
        let file = *self.rng.pick(&File::ALL);
        let each_ms = *self.rng.pick(&[100, 400, 1500, for_ms, for_ms]);
        self.delay(id, file, each_ms, for_ms);
    }

    pub fn delay(&mut self, id: u64, file: File, each_ms: u64, for_ms: u64) {
        let now_ms = self.now_ms();
        self.trace(id, || format!("{file:?} takes {each_ms} ms, for {for_ms} ms"));
        self.summary.delayed_files += 1;
        if let Some(member) = self.members.get_mut(&id) {
            member.delays[file as usize] =
                Delay { each_ms, ready_ms: now_ms + each_ms, until_ms: now_ms + for_ms };
        }
    }

    /// Lets the clock of a member jump against the others. Either its ticks come all at once, or its machine is frozen
    /// together with its monotonic clock.
    pub fn jump_clock(&mut self, id: u64) -> Result<(), String> {
        let now_ms = self.now_ms();
        let frozen_ms = self.rng.below(4000);
        let Some(member) = self.members.get_mut(&id).filter(|m| m.paused_until_ms <= now_ms) else {
            return Ok(());
        };
        let Some(process) = &mut member.process else { return Ok(()) };
        if self.rng.once_in(2) {
            (0..3 * ELECTION_TICKS).for_each(|_| process.input(node::Input::Tick));
            self.trace(id, || "its ticks jump ahead".into());
            return self.perform(id, Action::Tick);
        }
        member.paused_until_ms = now_ms + frozen_ms;
        process.hold_clock(frozen_ms);
        self.trace(id, || format!("frozen with its clock for {frozen_ms} ms"));
        Ok(())
    }

    /// Injects one of the faults of this module.
    pub fn inject_ailment(&mut self, id: u64) -> Result<(), String> {
        match self.rng.below(5) {
            0 => return self.jump_clock(id),
            1 => {
                let Some(to) = self.random_running_member() else { return Ok(()) };
                self.network.lose_large(id, to);
                self.trace(id, || format!("its large messages to m{to} are lost"));
            }
            _ => {
                let for_ms = self.rng.below(5000);
                self.delay_file(id, for_ms);
            }
        }
        Ok(())
    }
}
