//! Disks that stay nearly full across restarts, and that may also fill by overwriting.

use disk::SpaceReport;

use super::world::World;
use crate::{Mutation, boot, faults};

/// Average number of ticks of a member until its disk fills.
const FILL_TICKS: u64 = 200;
const FULL_MS_MAX: u64 = 4000;
/// Free space with which a member must start. It is less than a segment of the WAL.
const START_BYTES: u64 = 1500;

impl World {
    /// Runs at each tick of a member. Sometimes fills its disk, more often during a defragmentation.
    pub fn tick_disk_space(&mut self, id: u64) {
        let now_ms = self.now_ms();
        let Some(member) = self.members.get_mut(&id) else { return };
        if member.full_until_ms.take_if(|until_ms| *until_ms <= now_ms).is_some() {
            member.disk.set_capacity(None);
        }

        let is_defragmenting = member.process.as_ref().is_some_and(|process| process.is_defragmenting());
        let ticks = if is_defragmenting { FILL_TICKS / 20 } else { FILL_TICKS };
        if !self.faults_enabled || member.full_until_ms.is_some() || !self.rng.once_in(ticks) {
            return;
        }

        let report = match self.mutation {
            Some(Mutation::FreeSpaceIgnored) => SpaceReport::HidesSize,
            Some(Mutation::OverwritesTakenAsFree) => SpaceReport::HidesCopies,
            Some(Mutation::FullDiskEndsOptionalWork) => SpaceReport::HidesCause,
            _ => *self.rng.pick(&[SpaceReport::Exact, SpaceReport::Exact, SpaceReport::HidesSize]),
        };
        let left_max = *self.rng.pick(&[4 << 10, 20 << 10, 200 << 10]);
        let left = self.rng.below(left_max);
        let copies = self.rng.once_in(2);

        member.disk.leave_free(left);
        member.disk.set_copy_on_write(copies);
        member.disk.set_space_report(report);
        member.full_until_ms = Some(now_ms + self.rng.below(FULL_MS_MAX));
        member.has_disk_fault = true;
        self.trace(id, || format!("the disk has {left} bytes left; copy on write: {copies}; {report:?}"));
    }

    /// Checks that a member that a full disk has ended would start with a little free space.
    pub fn check_start_with_little_space(&mut self, id: u64, reason: &str) -> Result<(), String> {
        let Some(member) = self.members.get(&id).filter(|_| faults::is_disk_full(reason)) else {
            return Ok(());
        };
        let disk = member.disk.copy_after_crash(self.rng.next());
        // A first start and a repair create files.
        if !boot::is_initialized(&disk) || self.damage.is_some() {
            return Ok(());
        }
        disk.leave_free(START_BYTES);
        let is_mutated = self.mutation == Some(Mutation::StartNeedsSpareSpace);
        disk.set_space_report(if is_mutated { SpaceReport::HidesCause } else { SpaceReport::Exact });
        let started = boot::boot(&disk, member.identity, false, &mut self.rng, None);
        started
            .map(drop)
            .map_err(|error| format!("member {id} does not start with a little space: {}", error.0))
    }
}
