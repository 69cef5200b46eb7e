//! Faults injected into members, links and clocks.

use node::Input;
use raft::MemberId;

use super::member::Departure;
use super::world::World;
use crate::process::{Env, Halt};
use crate::simulation::Survivor;
use crate::{boot, faults};

impl World {
    /// Injects a random fault, or ends one.
    pub fn inject_fault(&mut self) -> Result<(), String> {
        let Some(id) = self.random_running_member() else { return Ok(()) };
        if self.rng.once_in(4) {
            // The other members then get false evidence that a leader is down.
            let down_ms = self.rng.below(300);
            self.restart_proxy(id, down_ms);
        }
        if self.rng.once_in(4) {
            return self.inject_ailment(id);
        }

        match self.rng.below(100) {
            0..=19 => self.crash_soon(id),
            20..=27 => {
                self.trace(id, || "--- killed".into());
                self.summary.other_exits += 1;
                self.end_process(id);
            }
            28..=33 => return self.stop(id),
            34..=45 => self.inject_disk_fault(id),
            46..=55 => {
                let pause_ms = self.rng.below(2500);
                self.trace(id, || format!("paused for {pause_ms} ms"));
                let until_ms = self.members[&id].paused_until_ms.max(self.now_ms() + pause_ms);
                self.members.entry(id).and_modify(|member| member.paused_until_ms = until_ms);
            }
            56..=69 => {
                let ids: Vec<u64> = self.members.keys().copied().collect();
                let line = self.network.partition(&ids, &mut self.rng);
                self.summary.partitions += 1;
                self.trace(0, || line);
            }
            70..=79 => {
                let line = self.network.reconnect();
                self.trace(0, || line);
            }
            80..=86 => {
                let line = self.network.change_conditions(&mut self.rng);
                self.trace(0, || line);
            }
            87..=90 => {
                let ms = self.rng.below(3000);
                self.advance_time(ms);
                self.trace(0, || format!("time jumps by {ms} ms"));
            }
            91..=94 => self.transfer_leadership(id),
            95..=97 => {
                self.trace(0, || "--- power loss on all members".into());
                for id in self.running_members() {
                    self.cut_power(id);
                }
            }
            _ => self.lose_disk(id),
        }
        Ok(())
    }

    /// Forces a new cluster with the files that a random member would have after a power loss. The member itself is not
    /// affected. If it has left the cluster, its files are like an old backup.
    pub fn force_new_cluster_from_copy(&mut self) -> Result<(), String> {
        let members: Vec<_> = self.members.values().collect();
        let member = self.rng.pick(&members);
        let survivor =
            Survivor { identity: member.identity, disk: member.disk.copy_after_crash(self.rng.next()) };
        survivor.disk.set_capacity(None);
        if !boot::is_initialized(&survivor.disk) || self.may_have_damage(survivor.identity.member) {
            return Ok(());
        }
        match survivor.force_new_cluster(&self.ledger, self.rng.next(), self.mutation, self.traced) {
            Ok(has_started) => self.summary.forced_clusters += u64::from(has_started),
            Err(mut error) => {
                self.timeline.append(&mut error.timeline);
                return Err(error.what);
            }
        }
        Ok(())
    }

    pub fn running_members(&self) -> Vec<u64> {
        self.members.values().filter(|m| m.process.is_some()).map(|m| m.identity.member).collect()
    }

    /// Schedules a power loss at one of the next disk operations.
    pub fn crash_soon(&mut self, id: u64) {
        let ops_max = if self.rng.once_in(4) { 4 } else { 60 };
        let op = self.rng.below(ops_max);
        self.trace(id, || format!("power loss scheduled after {op} disk operations"));
        if let Some(member) = self.members.get(&id) {
            member.disk.crash_at_op(member.disk.ops() + 1 + op);
        }
    }

    fn stop(&mut self, id: u64) -> Result<(), String> {
        self.trace(id, || "--- stops".into());
        self.summary.other_exits += 1;
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let mut env = Env {
            rng: &mut self.rng,
            ledger: &mut self.ledger,
            watchers: &mut self.watchers,
            log_model: &mut member.log_model,
        };
        let stopped = member.process.take().map_or(Ok(()), |process| process.stop(&mut env));
        self.end_process(id);
        match stopped {
            Err(halt @ (Halt::Exited(_) | Halt::Damaged(..))) => self.handle_exit(id, halt),
            Err(Halt::Violation(what)) => Err(what),
            Ok(()) => Ok(()),
        }
    }

    /// Fills the disk, or makes the next fsync fail.
    fn inject_disk_fault(&mut self, id: u64) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let line = if self.rng.once_in(2) {
            faults::fail_next_sync(&member.disk, &mut self.rng)
        } else {
            faults::fill(&member.disk, &mut self.rng)
        };
        if let Ok(line) = line {
            member.has_disk_fault = true;
            self.summary.other_exits += 1;
            self.trace(id, || line);
        }
    }

    fn transfer_leadership(&mut self, id: u64) {
        let Some(to) = self.random_running_member() else { return };
        self.trace(id, || format!("transfers leadership to m{to}"));
        if let Some(process) = self.members.get_mut(&id).and_then(|m| m.process.as_mut()) {
            process.input(Input::TransferLeader { to: MemberId(to) });
        }
    }

    /// Removes a member and its disk for good, so that it has to be replaced. Only one at a time, and only if a quorum
    /// remains.
    pub fn lose_disk(&mut self, id: u64) {
        let members = &self.ledger.latest_model().members;
        let voters = members.values().filter(|is_learner| !**is_learner).count();
        let lost = |id: &u64| self.members.get(id).is_some_and(|m| m.departure == Some(Departure::DiskLost));
        if voters < 3
            || self.flips_bits()
            || self.keeps_good_copy(id)
            || self.keeps_volume(id)
            || members.get(&id) != Some(&false)
            || members.keys().any(lost)
        {
            return;
        }
        self.trace(id, || "--- disk lost".into());
        self.remove_process(id, Departure::DiskLost);
    }
}
