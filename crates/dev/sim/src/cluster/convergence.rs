//! Phase without faults at the end of a run. The members must elect a leader, answer a request and converge to the same
//! state; watchers must receive all events; leases without keep-alive must expire.

use raft::Raft;

use super::Summary;
use super::member::Member;
use super::world::World;
use crate::workload;

/// Maximum number of rounds, each with one step of every member, until the cluster must have converged.
const ROUNDS_MAX: u64 = 12_000;
/// Time after which an unanswered probe is repeated.
const REQUEST_TIMEOUT_MS: u64 = 3000;
/// Longer than the TTL of any lease.
const LEASE_EXPIRY_MS: u64 = 60_000;

impl World {
    /// Stops all faults, checks that the cluster converges, and returns the statistics of the run.
    pub fn settle(&mut self, has_sick_minority: bool) -> Result<Summary, String> {
        self.stop_faults();
        if self.converge_on_list()?
            && self.converge("after the faults", |_| true)?
            && self.check_links_recover()?
        {
            if has_sick_minority {
                self.run_with_sick_minority()?;
                self.stop_faults();
                self.converge("after a minority was sick", |_| true)?;
                self.check_links_recover()?;
            }

            self.check_members_equal()?;

            self.advance_time(LEASE_EXPIRY_MS);
            self.trace(0, || "time advances by one minute".into());
            self.converge("when leases end", |world| world.ledger.latest_model().leases.is_empty())?;
            self.check_members_equal()?;

            self.settle_backup()?;
            if self.fleet.is_used() && self.damage.is_some() {
                self.return_with_older_volume().map_err(|error| error.0)?;
            }
            if !self.old_disks.is_empty() {
                self.return_with_old_disks().map_err(|error| error.0)?;
            }
        }

        self.summary.undecided += self.clients.check()?;
        history::locks::check(&self.locks.leases(self.now_ms()))?;
        Ok(self.summarize())
    }

    fn stop_faults(&mut self) {
        self.trace(0, || "=== faults stop".into());
        self.faults_enabled = false;
        self.network.stop_faults(self.now_ms());
        self.transport.stop_faults(self.now_ms());

        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids {
            let must_restart = self.members.get(&id).is_some_and(|m| m.has_disk_fault || m.process.is_none());
            if must_restart && self.members.get(&id).is_some_and(|m| m.departure.is_none()) {
                self.cut_power(id);
            }
            let Some(member) = self.members.get_mut(&id) else { continue };
            member.delays = Default::default();
            member.disk.crash_at_op(u64::MAX);
        }
    }

    /// Runs until a probe was answered, all members have applied all committed entries, watchers have received all
    /// events, and `is_done` returns true. Returns false if the cluster has lost its quorum for good.
    pub fn converge(&mut self, when: &str, is_done: impl Fn(&World) -> bool) -> Result<bool, String> {
        self.probe = None;
        let mut next_probe_ms = self.now_ms();
        for _ in 0..ROUNDS_MAX {
            self.run_timers()?;
            for _ in 0..4 {
                self.deliver();
            }
            if self.step_all_members()? {
                continue;
            }

            if !self.probe_answered() && next_probe_ms <= self.now_ms() {
                next_probe_ms = self.now_ms() + REQUEST_TIMEOUT_MS;
                self.send_probe();
            }
            self.reconnect_watchers()?;

            let has_converged = self.probe_answered() && self.damaged_member().is_none() && self.is_settled();
            if has_converged && is_done(self) {
                self.watchers.check_complete(&self.ledger)?;
                return Ok(true);
            }
            self.advance_time(10);
        }

        if self.has_lost_quorum() || self.is_beyond_repair() {
            self.summary.quorum_lost += 1;
            return Ok(false);
        }
        Err(format!("the members did not converge {when}: {}", self.describe_members()))
    }

    /// Returns whether too few voters are running to form a quorum. Uses the membership of the running voter with the
    /// highest commit index. This happens when a member loses its disk during a conf change, and is not a bug.
    fn has_lost_quorum(&self) -> bool {
        let processes = self.members.values().filter_map(|member| member.process.as_ref());
        let running: Vec<&Raft> = processes.filter(|p| !p.removed).map(|p| p.node().raft()).collect();
        // Only voters request votes, so only their commit index is certain to reach the others.
        let is_voter = |raft: &&&Raft| raft.conf_state().voters.contains(&raft.id());
        running.iter().filter(is_voter).max_by_key(|raft| raft.committed()).is_none_or(|newest| {
            let voters = newest.conf_state().voters;
            running.iter().filter(|raft| voters.contains(&raft.id())).count() <= voters.len() / 2
        })
    }

    /// Lets each member take one step. Returns whether any of them had something to do.
    pub fn step_all_members(&mut self) -> Result<bool, String> {
        let ids: Vec<u64> = self.members.keys().copied().collect();
        let mut any = false;
        for id in ids {
            let step = self.members[&id].choose(&mut self.rng, &self.watchers, self.ledger.leases.now_ms);
            if let Some(step) = step {
                any = true;
                self.perform(id, step)?;
            }
        }
        Ok(any)
    }

    fn probe_answered(&self) -> bool {
        matches!(self.probe, Some((_, _, true)))
    }

    fn send_probe(&mut self) {
        let ids = self.remaining_members();
        if ids.is_empty() {
            return;
        }

        let id = *self.rng.pick(&ids);
        let request_id = self.clients.id();
        self.probe = Some((id, request_id, false));
        self.trace(id, || format!("receives probe {request_id}"));
        if let Some(process) = self.members.get_mut(&id).and_then(|m| m.process.as_mut()) {
            process.propose(request_id, workload::noop_request(request_id));
        }
    }

    /// Moves watchers from removed members to remaining ones.
    fn reconnect_watchers(&mut self) -> Result<(), String> {
        let ids = self.remaining_members();
        for (_, member) in self.members.iter_mut().filter(|(id, _)| !ids.contains(id)) {
            for stream in self.watchers.streams() {
                if let Some(process) = &mut member.process {
                    process.disconnect_watcher(stream, &mut self.watchers);
                }
            }
        }

        if ids.is_empty() {
            return Ok(());
        }
        let id = *self.rng.pick(&ids);
        let Some(process) = self.members.get_mut(&id).and_then(|m| m.process.as_mut()) else { return Ok(()) };
        process.resume_watchers(&mut self.watchers)
    }

    /// Returns the members that must converge.
    pub fn remaining_members(&self) -> Vec<u64> {
        let members = &self.ledger.latest_model().members;
        let stays = |id: &&u64| self.members.get(id).is_none_or(|member| member.departure.is_none());
        members.keys().filter(stays).copied().collect()
    }

    fn is_settled(&self) -> bool {
        let committed = self.ledger.committed_count();
        self.remaining_members().iter().all(|id| {
            let process = self.members.get(id).and_then(|member| member.process.as_ref());
            process.is_some_and(|process| {
                let idle = process.is_idle(&self.watchers, self.ledger.leases.now_ms);
                idle && process.applier.index().0 == committed
                    && process.node().raft().committed().0 == committed
            })
        })
    }

    pub fn check_members_equal(&mut self) -> Result<(), String> {
        for id in self.remaining_members() {
            let Some(process) = self.members.get_mut(&id).and_then(|m| m.process.as_mut()) else { continue };
            let with_member = |what| format!("member {id}: {what}");
            self.ledger.check_hash(process.store()).map_err(with_member)?;
            self.ledger.check_equal(process.applier.store_mut()).map_err(with_member)?;
        }
        Ok(())
    }

    pub fn describe_members(&self) -> String {
        let describe = |member: &Member| {
            let id = member.identity.member;
            let Some(process) = &member.process else {
                return format!("\n  m{id} is down: {:?} {:?}", member.departure, member.fault);
            };
            let soft = process.node().raft().soft_state();
            let raft = process.node().raft();
            let peers: Vec<_> =
                raft.progress().map(|p| (p.id, p.matched, p.next, p.state, p.paused)).collect();
            format!(
                "\n  m{id} {soft:?} log {} to {} committed {} applied {} {:?} {peers:?} {:?}",
                raft.first_index(),
                raft.last_index(),
                raft.committed(),
                process.applier.index(),
                raft.conf_state().voters,
                process.applier.database().data_status().findings()
            )
        };
        self.members.values().map(describe).collect()
    }

    fn summarize(&mut self) -> Summary {
        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids {
            self.end_process(id);
        }

        Summary {
            seconds: self.now_ms() / 1000,
            leaders: self.ledger.leader_count(),
            entries: self.ledger.committed_count(),
            conf_changes: self.ledger.conf_changes(),
            replies: self.clients.replies,
            unanswered: self.clients.unanswered,
            reads: self.clients.reads,
            events: self.watchers.events,
            compacted: self.watchers.compacted,
            leases_expired: self.ledger.leases.expired,
            leases_renewed: self.ledger.leases.renewed,
            locks_acquired: self.locks.acquired,
            ..self.summary
        }
    }
}
