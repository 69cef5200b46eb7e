//! A phase in which a majority is healthy and connected, while the other members have several lasting faults. The clients
//! of the majority must be served, expired leases must end, and the memory of all members must stay bounded. A
//! member that falls behind must send its clients away, but none may do so while there is no quorum.
//!
//! Unlike in the random phase, each member gets all the CPU time that it needs, so that latencies have a meaning.

use history::liveness::{self, Period};
use proto::etcdserverpb as pb;
use raft::{Index, Role};

use super::world::{TICK_MS, World};
use crate::process::{BACKLOG_BYTES_MAX, ELECTION_TICKS, File};

const PHASE_MS: u64 = 24_000;
const ROUND_MS: u64 = 20;
/// Limit on the steps of each member in a round.
const STEPS_MAX: usize = 40;
/// Time for the faults to be noticed, and for the elections that follow.
const GRACE_MS: u64 = 10_000;
/// Size of the value that is written in every tenth round. In a phase, they add up to several times the backlog's limit.
const VALUE_BYTES: usize = 2000;
/// Time between two restarts of a proxy.
const PROXY_MS: u64 = 1000;
/// Duration of such a restart. It leaves time to reconnect within the election timeout.
const PROXY_DOWN_MS: u64 = 120;
/// Time after which a read of the WAL makes its leader slow.
const SLOW_READ_MS: u64 = 10 * ELECTION_TICKS as u64 * TICK_MS;
/// Time for a handover, and for a follower to catch up with the new leader.
const HANDOVER_MS: u64 = 2000;
/// Downtime after which the next entry of a follower has left the leader's memory.
const ABSENCE_MS: u64 = 1500;

impl World {
    /// Runs the phase in a cluster that has converged.
    pub fn run_with_sick_minority(&mut self) -> Result<(), String> {
        // A change of the membership may still be on its way. One that was lost has timed out, and is not repeated.
        for process in self.members.values_mut().filter_map(|member| member.process.as_mut()) {
            process.waiters.clear();
        }
        self.serve_clients(&self.running_members(), PROXY_MS)?;

        let members = &self.ledger.latest_model().members;
        let quorum = members.values().filter(|is_learner| !**is_learner).count() / 2 + 1;
        let mut healthy = self.running_members();
        healthy.retain(|id| members.get(id) == Some(&false));
        let Some(leader) = self.leader_among(&healthy).filter(|_| healthy.len() > quorum) else {
            return Ok(());
        };

        self.trace(0, || "=== a minority falls sick".into());
        self.summary.sick_minorities += 1;

        // Some runs have one special fault instead of random ones.
        if self.rng.once_in(6) {
            return self.restart_proxies(&healthy);
        }
        if self.rng.once_in(8) {
            return self.lose_quorum(&healthy, leader);
        }
        if self.rng.once_in(6) {
            return self.cut_one_link(&healthy, leader);
        }
        if self.rng.once_in(6) {
            return self.hang_log_reads(&healthy, leader);
        }

        let voters = healthy.clone();
        while healthy.len() > quorum {
            let hits_leader = healthy.contains(&leader) && !self.rng.once_in(4);
            let id = if hits_leader { leader } else { *self.rng.pick(&healthy) };
            healthy.retain(|other| *other != id);
            for _ in 0..=self.rng.below(3) {
                self.sicken(id)?;
            }
        }

        let from = self.now_ms();
        self.serve_clients(&healthy, GRACE_MS)?;
        let due = healthy
            .iter()
            .filter_map(|id| self.members[id].process.as_ref())
            .map(|p| p.applier.index())
            .min();
        self.serve_clients(&healthy, PHASE_MS - GRACE_MS - PROXY_MS)?;
        let reported = self.check_sickness(&voters, &healthy, due.unwrap_or_default());
        self.serve_clients(&healthy, PROXY_MS)?;

        let periods = [Period { from, to: self.now_ms(), members: healthy }];
        let leases = self.locks.leases(self.now_ms());
        liveness::check_leases(&periods, GRACE_MS, &leases)?;
        liveness::check_requests(&periods, GRACE_MS, &self.locks.requests)?;
        reported
    }

    fn sends_clients_away(&self, id: u64) -> bool {
        let sickness = self.members[&id].process.as_ref().and_then(|process| process.node().sickness());
        sickness.is_some_and(|sickness| sickness.others_serve)
    }

    /// Checks that the healthy voters keep their clients, and that voters which still lack the entry `due` send theirs away.
    fn check_sickness(&self, voters: &[u64], healthy: &[u64], due: Index) -> Result<(), String> {
        for &id in voters {
            let Some(process) = &self.members[&id].process else { continue };
            let is_cut = healthy
                .iter()
                .all(|other| self.network.is_cut(id, *other) || self.network.is_cut(*other, id));
            let reports_sickness =
                if is_cut { process.node().sickness().is_some() } else { self.sends_clients_away(id) };
            if process.applier.index() < due && !reports_sickness {
                return Err(format!("member {id} lacks entry {due}, but keeps its clients"));
            }

            // A member cannot tell which end of its link to the leader loses large packets.
            let link = (id, process.node().raft().soft_state().leader.0);
            if healthy.contains(&id)
                && !self.network.loses_large.contains(&link)
                && !self.waits_for_sick_disk(link, healthy)
                && self.sends_clients_away(id)
            {
                return Err(format!("the healthy member {id} sends its clients away"));
            }
        }
        Ok(())
    }

    /// Returns whether a follower waits for a read of the WAL of a sick leader that may still lead. The follower is then
    /// truly behind. The requests of its clients are checked all the same.
    fn waits_for_sick_disk(&self, (follower, leader): (u64, u64), healthy: &[u64]) -> bool {
        let process = self.members.get(&leader).and_then(|member| member.process.as_ref());
        let Some(process) = process.filter(|_| !healthy.contains(&leader)) else { return false };
        let Some(since_ms) = process.pending_log_reads.get(&follower) else { return false };

        let raft = process.node().raft();
        let has_left_memory =
            raft.matched(raft::MemberId(follower)).is_some_and(|matched| matched.next() < raft.first_index());
        has_left_memory && self.now_ms() < since_ms + self.log_read_ms_max(*since_ms)
    }

    /// Returns for how long a follower may wait for a read that began at `since_ms`. After an earlier precaution, a
    /// leader stays until it is stuck.
    fn log_read_ms_max(&self, since_ms: u64) -> u64 {
        let is_paused = self.ledger.precaution_ms.is_some_and(|at_ms| at_ms <= since_ms);
        let factor = if is_paused { node::LASTING_TIMEOUTS.into() } else { 1 };
        factor * SLOW_READ_MS + HANDOVER_MS
    }

    /// Lets a follower return to a leader that cannot read its WAL. The follower must catch up in another way.
    fn hang_log_reads(&mut self, voters: &[u64], leader: u64) -> Result<(), String> {
        let healthy: Vec<u64> = voters.iter().copied().filter(|id| *id != leader).collect();
        let follower = *self.rng.pick(&healthy);
        self.trace(follower, || "is cut off from the leader for a while".into());
        self.network.cut_link(leader, follower);
        self.serve_clients(&[leader], ABSENCE_MS)?;

        let due = Index(self.ledger.committed_count());
        self.delay(leader, File::Snapshots, PHASE_MS, PHASE_MS);
        // The stalled streams would otherwise deliver the missing entries.
        self.transport.break_streams(leader, follower);
        self.network.reconnect();
        self.serve_clients(&healthy, self.log_read_ms_max(self.now_ms()) + PROXY_MS)?;
        self.check_sickness(voters, &healthy, due)
    }

    /// Cuts the link between the leader and one follower. Both have clients, and the other voters must serve theirs.
    fn cut_one_link(&mut self, voters: &[u64], leader: u64) -> Result<(), String> {
        let mut others: Vec<u64> = voters.iter().copied().filter(|id| *id != leader).collect();
        let follower = others.swap_remove(self.rng.below(others.len() as u64) as usize);
        self.network.cut_link(leader, follower);
        self.network.cut_link(follower, leader);
        self.trace(follower, || format!("is cut off from m{leader}"));

        let from = self.now_ms();
        let due = Index(self.ledger.committed_count() + 1);
        self.serve_clients(voters, GRACE_MS)?;
        self.check_sickness(voters, &others, due)?;

        let periods = [Period { from, to: self.now_ms(), members: others }];
        liveness::check_requests(&periods, GRACE_MS / 2, &self.locks.requests)
    }

    /// Cuts off the leader, while the others can talk but not vote.
    fn lose_quorum(&mut self, voters: &[u64], leader: u64) -> Result<(), String> {
        for id in self.running_members() {
            self.network.cut_link(leader, id);
            self.delay(id, File::WalSync, GRACE_MS, GRACE_MS);
        }
        self.serve_clients(voters, GRACE_MS / 2)?;
        match voters.iter().find(|id| self.sends_clients_away(**id) && self.leader_among(voters).is_none()) {
            Some(id) => Err(format!("member {id} sends its clients away although there is no quorum")),
            None => Ok(()),
        }
    }

    fn leader_among(&self, ids: &[u64]) -> Option<u64> {
        let role =
            |id| self.members[id].process.as_ref().map(|process| process.node().raft().soft_state().role);
        ids.iter().find(|id| role(id) == Some(Role::Leader)).copied()
    }

    /// Gives a member a fault for the whole phase.
    fn sicken(&mut self, id: u64) -> Result<(), String> {
        let kind = self.rng.below(12);
        let others = self.running_members().into_iter();
        match kind {
            0 => others.for_each(|other| self.network.cut_link(id, other)),
            1 => others.for_each(|other| self.network.cut_link(other, id)),
            2 => others.for_each(|other| self.network.lose_large(other, id)),
            3 => others.for_each(|other| self.network.lose_large(id, other)),
            4 => self.jump_clock(id)?,
            _ => self.delay_file(id, PHASE_MS),
        }

        let link_faults =
            ["sends nothing", "receives nothing", "receives no large messages", "sends no large messages"];
        if let Some(fault) = link_faults.get(kind as usize) {
            self.trace(id, || fault.to_string());
        }
        Ok(())
    }

    /// Restarts a proxy in front of the leader again and again. Each member may mistake that for a failure once.
    fn restart_proxies(&mut self, voters: &[u64]) -> Result<(), String> {
        let before = self.ledger.leader_count();
        for _ in 0..10 {
            if let Some(leader) = self.leader_among(voters) {
                self.restart_proxy(leader, PROXY_DOWN_MS);
            }
            self.serve_clients(voters, PROXY_MS)?;
        }

        let elections = self.ledger.leader_count() - before;
        if elections as usize > voters.len() {
            return Err(format!("members gave up a healthy leader {elections} times"));
        }
        Ok(())
    }

    fn serve_clients(&mut self, healthy: &[u64], for_ms: u64) -> Result<(), String> {
        for round in 0..for_ms / ROUND_MS {
            self.advance_time(ROUND_MS);
            self.run_timers()?;

            let id = *self.rng.pick(healthy);
            if round % 4 == 0 {
                self.use_lock(id);
            }
            if round % 10 == 0 {
                self.check_backlogs()?;
                let put = pb::PutRequest {
                    key: "load".into(),
                    value: vec![0; VALUE_BYTES].into(),
                    ..Default::default()
                };
                if let Some(process) = self.members.get_mut(&id).and_then(|m| m.process.as_mut()) {
                    process.propose_unawaited(|request| request.put = Some(put));
                }
            }

            for _ in 0..STEPS_MAX {
                for _ in 0..4 {
                    self.deliver();
                }
                if !self.step_all_members()? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Fails if a member holds more than its limits as a leader and as a follower, and the appends in flight.
    fn check_backlogs(&self) -> Result<(), String> {
        let mut processes = self.members.values().filter_map(|member| member.process.as_ref());
        match processes.find(|process| process.backlog_bytes() > 4 * BACKLOG_BYTES_MAX) {
            Some(full) => {
                Err(format!("member {} holds {} bytes of entries in memory", full.id(), full.backlog_bytes()))
            }
            None => Ok(()),
        }
    }
}
