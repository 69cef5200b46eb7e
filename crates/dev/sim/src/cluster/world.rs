//! State of a simulated cluster: members, network, clients and time. Chooses what happens next.

use std::collections::BTreeMap;

use node::{Input, Role};
use raft::{Index, MemberId};
use replica::{Classify as _, Finding};

use super::Summary;
use super::backup::Backup;
use super::clients::{Clients, Request};
use super::damage::Damage;
use super::evidence::Lookout;
use super::locks::Locks;
use super::member::{Departure, Member};
use super::members_file::Fleet;
use super::messages::Transfer;
use super::network::Network;
use super::quota::NoSpace;
use super::transport::Transport;
use crate::Mutation;
use crate::boot::{self, Identity};
use crate::ledger::Ledger;
use crate::process::{Action, Env, Halt, Process, Reply};
use crate::rng::Rng;
use crate::watchers::Watchers;
use crate::workload::Keys;

/// Average length of a tick.
pub(super) const TICK_MS: u64 = 100;

pub(super) struct World {
    pub mutation: Option<Mutation>,
    pub rng: Rng,
    pub initial_members: u64,
    has_lease_checkpoints: bool,
    pub no_space: NoSpace,
    pub members: BTreeMap<u64, Member>,
    pub network: Network,
    pub transport: Transport,
    pub clients: Clients,
    pub locks: Locks,
    pub ledger: Ledger,
    pub watchers: Watchers,
    pub transfers: Vec<Transfer>,
    pub lookouts: BTreeMap<u64, Lookout>,
    pub summary: Summary,
    /// `None` in a run without comparisons.
    pub damage: Option<Damage>,
    /// `None` in a run without a backup.
    pub backup: Option<Backup>,
    pub fleet: Fleet,
    /// Earlier copies of the members' disks, in a run with betrayal.
    pub old_disks: BTreeMap<u64, disk::MemDisk>,
    /// The last probe: its member, its request id, and whether it was answered.
    pub probe: Option<(u64, u64, bool)>,
    /// The number of applied membership changes at the last power loss of any member.
    pub conf_changes_at_power_loss: Option<u64>,
    /// Whether faults are injected.
    pub faults_enabled: bool,
    pub traced: bool,
    pub timeline: Vec<String>,
}

impl World {
    pub fn new(seed: u64, mutation: Option<Mutation>, traced: bool) -> Result<World, String> {
        let mut rng = Rng::new(seed);
        let initial_members = *rng.pick(&[3, 3, 3, 2, 4, 5, 1]);
        let has_lease_checkpoints = rng.once_in(3);
        let member = |id| {
            let identity = Identity { member: id, initial_members, no_fsync: false, has_lease_checkpoints };
            (id, Member::new(identity, seed.wrapping_mul(31) ^ id, 0))
        };

        Ok(World {
            mutation,
            initial_members,
            has_lease_checkpoints,
            members: (1..=initial_members).map(member).collect(),
            no_space: match seed % 8 {
                3 => NoSpace::Filled,
                7 => NoSpace::Operator,
                _ => NoSpace::Never,
            },
            network: Network::default(),
            transport: Transport::new(mutation),
            clients: Clients::new(Keys::of_seed(seed)),
            locks: Locks::default(),
            ledger: Ledger::new()?,
            watchers: Watchers::new(),
            transfers: Vec::new(),
            lookouts: BTreeMap::new(),
            summary: Summary::default(),
            damage: None,
            backup: None,
            fleet: Fleet::default(),
            old_disks: BTreeMap::new(),
            probe: None,
            conf_changes_at_power_loss: None,
            faults_enabled: true,
            traced,
            timeline: Vec::new(),
            rng,
        })
    }

    pub fn now_ms(&self) -> u64 {
        self.ledger.leases.now_ms
    }

    pub fn advance_time(&mut self, ms: u64) {
        self.ledger.leases.now_ms += ms;
    }

    /// Adds a line to the timeline. `id` 0 stands for the whole cluster.
    pub fn trace(&mut self, id: u64, line: impl FnOnce() -> String) {
        if !self.traced {
            return;
        }

        let line = line();
        if !line.is_empty() {
            let now_ms = self.now_ms();
            let member = if id == 0 { "      ".into() } else { format!("m{id:<5}") };
            self.timeline.push(format!("{:>4}.{:03} {member} {line}", now_ms / 1000, now_ms % 1000));
        }
    }

    /// Runs `steps` steps with faults.
    pub fn run_with_faults(&mut self, steps: u64) -> Result<(), String> {
        // Average number of steps between two faults. Some runs have faults all the time, others hardly any.
        let fault_interval = *self.rng.pick(&[100, 300, 1000, 1000, 3000]);
        // A removal needs a leader that lasts for the whole waiting time.
        let fault_interval = if self.fleet.is_used() { 1000 + fault_interval } else { fault_interval };
        let stream_fault_interval = *self.rng.pick(&[200, 1000, 10_000, 10_000]);

        for step in 0..steps {
            let ms = self.rng.below(3);
            self.advance_time(ms);
            self.run_timers()?;

            if self.rng.once_in(fault_interval) {
                self.inject_fault()?;
            }
            if self.rng.once_in(stream_fault_interval) {
                self.inject_stream_fault();
            }

            // The ranges are the shares of the actions in percent.
            match self.rng.below(100) {
                0..=37 => self.deliver(),
                38..=91 => self.step_random_member()?,
                92..=96 => self.send_client_request(),
                97 => {
                    if let Some(id) = self.random_running_member() {
                        self.use_lock(id);
                    }
                }
                98 => self.renew_lease_or_move_watcher()?,
                // Raft may depend on the flipped bits, so the membership stays the same.
                _ if self.flips_bits() => {}
                _ if self.fleet.is_used() => self.disturb_hosts(),
                _ => self.change_membership(),
            }

            if step % 100 == 0 {
                self.compare_hashes()?;
            }
        }
        Ok(())
    }

    /// Starts members, delivers ticks, and reports snapshots that did not arrive.
    pub fn run_timers(&mut self) -> Result<(), String> {
        self.step_hosts()?;

        let now_ms = self.now_ms();
        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids {
            let Some(member) = self.members.get_mut(&id) else { continue };
            if member.departure.is_some() || member.paused_until_ms > now_ms {
                continue;
            }
            if member.process.is_none() && member.starts_ms <= now_ms {
                self.start(id)?;
            } else if member.process.is_some() && member.next_tick_ms <= now_ms {
                let uneven = if self.faults_enabled { self.rng.below(TICK_MS) } else { TICK_MS / 2 };
                member.next_tick_ms = now_ms + TICK_MS / 2 + uneven;
                self.perform(id, Action::Tick)?;
                self.tick_quota(id)?;
            }
        }

        self.detect_failures();
        self.step_damage()?;
        self.step_backup()?;
        self.expire_transfers();
        self.step_transport();
        Ok(())
    }

    fn start(&mut self, id: u64) -> Result<(), String> {
        if !self.fleet.may_start(id, self.now_ms()) || !self.begin_program(id) {
            return Ok(());
        }

        let mutation = self.mutation;
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let disk = member.disk.clone();
        let identity = member.identity;
        if self.damage.is_none() {
            boot::check_outline(&disk, false).map_err(|error| error.0)?;
        }

        // Some members have `--force-new-cluster` in their settings from their first start on.
        let is_new = !wal::Wal::exists(&disk, boot::WAL_DIR.as_ref());
        let has_force_flag = if is_new { id.is_multiple_of(3) } else { boot::database(&disk).is_forced() };
        let started = match boot::try_boot(&disk, identity, has_force_flag, &mut self.rng, mutation) {
            Ok(Ok(started)) => started,
            Ok(Err(error)) => {
                let finding = error.finding().ok_or("a start is refused without a finding")?;
                return self.handle_exit(id, Halt::Damaged(finding, error.to_string()));
            }
            Err(error) => return self.handle_exit(id, Halt::Exited(format!("start: {}", error.0))),
        };
        self.trace(id, || format!("starts with {}", boot::describe(&started)));

        let is_damaged = self.starts_damaged(id, &started.store)?;
        let member = self.members.get_mut(&id).ok_or("no such member")?;
        let with_member = |what| format!("member {id}: {what}");
        if !is_damaged {
            self.ledger.check_start(&started.restored, &started.store).map_err(with_member)?;
        }
        member.log_model.check_start(&started.restored).map_err(with_member)?;
        member.log_model.reset(&started.restored);

        // A received snapshot can take the place of a destroyed database.
        member.fault = None;
        let now_ms = self.ledger.leases.now_ms;
        if let Some(program) = &mut member.program {
            program.started_ms = Some(now_ms);
        }
        member.draw_weights(&mut self.rng);
        member.next_tick_ms = now_ms + self.rng.below(TICK_MS);

        let seed = self.rng.next() >> 24;
        let mut process =
            Process::new(&disk, identity, started, seed, now_ms, mutation).map_err(with_member)?;
        process.is_damaged = is_damaged;
        member.process = Some(process);

        self.transport.start(id);
        self.lookouts.insert(id, Lookout::new(mutation, self.now_ms()));
        Ok(())
    }

    fn step_random_member(&mut self) -> Result<(), String> {
        let now_ms = self.now_ms();
        let awake = |m: &Member| m.process.is_some() && m.paused_until_ms <= now_ms;
        let ids: Vec<u64> = self.members.iter().filter(|(_, m)| awake(m)).map(|(id, _)| *id).collect();
        if ids.is_empty() {
            self.advance_time(20);
            return Ok(());
        }

        let id = *self.rng.pick(&ids);
        match self.members[&id].choose(&mut self.rng, &self.watchers, now_ms) {
            Some(step) => self.perform(id, step),
            None => Ok(()),
        }
    }

    /// Performs an action of a member and processes its output.
    pub fn perform(&mut self, id: u64, step: Action) -> Result<(), String> {
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let Some(process) = &mut member.process else { return Ok(()) };
        if let Some(file) = process.file_of(step) {
            member.delays[file as usize].restart(self.ledger.leases.now_ms);
        }

        let leader_before = leader_state(process);
        let done = process.step(
            step,
            &mut Env {
                rng: &mut self.rng,
                ledger: &mut self.ledger,
                watchers: &mut self.watchers,
                log_model: &mut member.log_model,
            },
        );
        let leader_after = leader_state(process);
        let mut out = std::mem::take(&mut process.out);
        let replies = std::mem::take(&mut process.replies);

        self.summary.steps += 1;
        let line = match done {
            Ok(line) => line,
            Err(halt) => return self.handle_exit(id, halt),
        };
        if step != Action::Tick {
            self.trace(id, || line);
        }

        if let (Some(before), Some(after)) = (leader_before, leader_after)
            && before.term == after.term
            && after.commit > before.commit
        {
            self.check_commit(id, &before, &after)?;
        }

        let is_damaged = self.follow_damage(id, &mut out)?;
        for outgoing in out {
            self.send(id, outgoing);
        }
        if !is_damaged {
            for reply in replies {
                self.deliver_reply(id, &reply)?;
            }
        }

        self.members_may_have_changed(id);
        Ok(())
    }

    /// Passes a reply of the member `id` to all that may wait for it.
    fn deliver_reply(&mut self, id: u64, reply: &Reply) -> Result<(), String> {
        if let Reply::Applied { id: request, .. } = reply
            && let Some((probed_member, probe, is_answered)) = &mut self.probe
            && (id, *request) == (*probed_member, *probe)
        {
            *is_answered = true;
        }

        self.fleet.receive(id, reply);
        self.locks.receive(id, reply, self.now_ms());
        if self.clients.receive(id, reply)? {
            self.trace(id, || format!("client receives {reply:?}"));
        }
        Ok(())
    }

    /// Checks that a leader only commits entries of its own term that are on the disks of a quorum of the voters it
    /// knows.
    fn check_commit(&self, leader: u64, before: &LeaderState, after: &LeaderState) -> Result<(), String> {
        let Some(process) = &self.members[&leader].process else { return Ok(()) };
        let index = after.commit;
        let Some(term) = process.node().raft().term_at(index) else { return Ok(()) };
        if term != after.term {
            return Err(format!(
                "leader {leader} commits entry {index} of the older term {term} by counting replicas"
            ));
        }

        let has_entry = |id: &&MemberId| {
            self.members.get(&id.0).is_some_and(|m| {
                m.log_model.is_persisted(index, term) || m.lost_log.is_persisted(index, term)
            })
        };
        let has_quorum = |voters: &[MemberId]| voters.iter().filter(has_entry).count() > voters.len() / 2;
        // If the step applied a conf change, the leader may have counted before or after it.
        if !has_quorum(&before.voters) && !has_quorum(&after.voters) {
            let voters = &after.voters;
            return Err(format!(
                "leader {leader} commits entry {index}, which is not on a quorum of {voters:?}"
            ));
        }
        Ok(())
    }

    /// Returns a random member whose process runs.
    pub fn random_running_member(&mut self) -> Option<u64> {
        let runs = |m: &&Member| m.process.is_some();
        let ids: Vec<u64> = self.members.values().filter(runs).map(|m| m.identity.member).collect();
        (!ids.is_empty()).then(|| *self.rng.pick(&ids))
    }

    fn send_client_request(&mut self) {
        let Some(id) = self.random_running_member() else { return };
        let now_ms = self.now_ms();
        let revision = self.ledger.latest_model().revision;
        let next = self.clients.next_request(id, now_ms, revision, &mut self.rng);

        for (member, request) in std::mem::take(&mut self.clients.given_up) {
            if let Some(process) = self.members.get_mut(&member).and_then(|m| m.process.as_mut()) {
                process.input(Input::Cancel { id: request });
            }
        }

        let Some((request_id, request, line)) = next else { return };
        self.trace(id, || format!("client sends {request_id}: {line}"));
        let Some(process) = self.members.get_mut(&id).and_then(|m| m.process.as_mut()) else { return };
        match request {
            Request::Propose(data) => process.propose(request_id, data),
            Request::Read(key) => process.read(request_id, key),
        }
    }

    /// Sends a lease keep-alive, closes a watch stream, or connects the disconnected watchers again.
    fn renew_lease_or_move_watcher(&mut self) -> Result<(), String> {
        let Some(id) = self.random_running_member() else { return Ok(()) };
        let Some(process) = self.members.get_mut(&id).and_then(|m| m.process.as_mut()) else { return Ok(()) };

        if !self.rng.once_in(2) {
            return self.keep_lease_alive();
        }
        if !self.rng.once_in(3) {
            return process.resume_watchers(&mut self.watchers);
        }

        let streams: Vec<_> = self.watchers.streams().collect();
        process.disconnect_watcher(*self.rng.pick(&streams), &mut self.watchers);
        Ok(())
    }

    /// Sends a keep-alive to a member that believes that it leads, and checks the lease clocks of all members.
    fn keep_lease_alive(&mut self) -> Result<(), String> {
        let leases: Vec<i64> = self.ledger.latest_model().leases.keys().copied().collect();
        let is_lessor = |m: &&Member| m.process.as_ref().is_some_and(Process::is_lessor);
        let lessors: Vec<u64> = self.members.values().filter(is_lessor).map(|m| m.identity.member).collect();
        if leases.is_empty() || lessors.is_empty() {
            return Ok(());
        }

        let id = *self.rng.pick(&lessors);
        let lease = *self.rng.pick(&leases);
        self.trace(id, || format!("client sends a keep-alive for lease {lease}"));
        if let Some(process) = self.members.get_mut(&id).and_then(|m| m.process.as_mut()) {
            process.keep_alive(self.clients.id(), lease, &mut self.ledger.leases);
        }

        let mut processes = self.members.values().filter_map(|m| m.process.as_ref());
        processes.try_for_each(|process| process.check_lease_clock(&self.ledger.leases))
    }

    /// Checks that members at the same revision have the same hash.
    pub fn compare_hashes(&mut self) -> Result<(), String> {
        let Some(id) = self.random_running_member() else { return Ok(()) };
        let Some(process) = &self.members[&id].process else { return Ok(()) };
        if process.is_damaged {
            return Ok(());
        }
        self.ledger.check_hash(process.store()).map_err(|what| format!("member {id}: {what}"))
    }

    /// Creates members that were added, and stops a member that was removed.
    fn members_may_have_changed(&mut self, id: u64) {
        let starts_ms = self.now_ms() + 300;
        let initial_members = self.initial_members;
        for added in self.ledger.latest_model().members.keys() {
            if !self.members.contains_key(added) {
                let identity = Identity {
                    member: *added,
                    initial_members,
                    no_fsync: false,
                    has_lease_checkpoints: self.has_lease_checkpoints,
                };
                self.members.insert(*added, Member::new(identity, self.rng.next(), starts_ms));
            }
        }

        // In etcd a removed member runs for another second. Here it runs until another member knows that the removal is
        // committed.
        let removed = |m: &Member| m.process.as_ref().is_some_and(|process| process.removed);
        let knows_removal =
            |m: &Member| m.process.as_ref().is_some_and(|p| p.store().members().removed.contains(&id));
        let is_current = |m: &&Member| self.ledger.latest_model().members.contains_key(&m.identity.member);
        if self.members.get(&id).is_some_and(removed)
            && self.members.values().filter(is_current).any(knows_removal)
        {
            self.trace(id, || "--- stops after its removal".into());
            self.remove_process(id, Departure::Removed);
        }
    }

    /// Ends a process that will not restart.
    pub fn remove_process(&mut self, id: u64, reason: Departure) {
        self.close_connections(id);
        self.watchers.disconnect_all(id);
        if let Some(member) = self.members.get_mut(&id) {
            member.departure = Some(reason);
            member.process = None;
        }
    }

    /// Handles the exit of a process. It is an error unless a fault was injected.
    pub fn handle_exit(&mut self, id: u64, halt: Halt) -> Result<(), String> {
        let reason = match halt {
            Halt::Violation(_) if self.knows_loss_after_betrayal(id) => return self.handle_lost_entries(id),
            Halt::Damaged(Finding::DamagedLog, _) if self.members[&id].fault == Some(Finding::DamagedLog) => {
                self.follow_table(id, self.failure_of(id, Finding::DamagedLog))?;
                return Ok(());
            }
            Halt::Violation(what) => return Err(format!("member {id}: {what}")),
            Halt::Damaged(cause, reason) if !self.members[&id].disk.has_lost_power() => {
                return self.met_damage(id, cause, &reason);
            }
            Halt::Exited(reason) | Halt::Damaged(_, reason) => reason,
        };

        let Some(member) = self.members.get(&id) else { return Ok(()) };
        if !member.disk.has_lost_power() && !member.has_disk_fault {
            return Err(format!("member {id} exited without a fault: {reason}"));
        }

        self.trace(id, || format!("--- exits: {reason}"));
        self.check_start_with_little_space(id, &reason)?;
        self.cut_power(id);
        Ok(())
    }

    /// Returns whether the member's disk has lost synced data, and the member has recorded a loss of entries.
    fn knows_loss_after_betrayal(&self, id: u64) -> bool {
        self.members[&id].is_betrayed && self.data_status(id).is_some_and(|own| own.log_status.loss.is_some())
    }

    /// Handles a member that has stopped because the leader expects entries which its disk has lost.
    fn handle_lost_entries(&mut self, id: u64) -> Result<(), String> {
        if let Some(member) = self.members.get_mut(&id) {
            member.fault = Some(Finding::LeaderExpectsEntries);
        }

        let step = self.follow_table(id, self.failure_of(id, Finding::LeaderExpectsEntries))?;
        if step == Some(lifecycle::Step::Exit) {
            self.remove_process(id, Departure::DiskLost);
        }
        Ok(())
    }

    /// Ends the process with a power loss. Unsynced data may be lost.
    pub fn cut_power(&mut self, id: u64) {
        self.summary.crashes += 1;
        self.conf_changes_at_power_loss = Some(self.ledger.conf_changes());
        self.end_process(id);

        let seed = self.rng.next();
        if let Some(member) = self.members.get_mut(&id) {
            let now_ms = self.ledger.leases.now_ms;
            member.full_until_ms.take_if(|until_ms| !self.faults_enabled || *until_ms <= now_ms);
            if member.full_until_ms.is_none() {
                member.disk.set_capacity(None);
            }
            member.disk = member.disk.crash(seed);
            member.has_disk_fault = member.full_until_ms.is_some();
        }
    }

    /// Ends the process and schedules its restart.
    pub fn end_process(&mut self, id: u64) {
        self.close_connections(id);
        if let Some(damage) = &mut self.damage {
            damage.process_ended(id);
        }
        if let Some(backup) = &mut self.backup {
            backup.process_ended(id);
        }
        self.watchers.disconnect_all(id);

        let downtime_max_ms = if self.rng.once_in(4) { 3000 } else { 400 };
        let starts_ms = self.now_ms() + self.rng.below(downtime_max_ms);

        if let Some(member) = self.members.get_mut(&id) {
            if let Some(process) = member.process.take() {
                self.summary.snapshots += process.snapshots_saved;
                self.summary.restores += process.restores;
                self.summary.log_reads += process.log_reads;
                self.summary.index_splits += process.store().reader().kv().index_splits();
                self.summary.extended_compaction_turns += process.compactor.extended_turns;
                self.summary.deferrals += process.compactor.deferrals;
                self.summary.early_elections += process.early_elections;
            }
            member.program = None;
            member.starts_ms = starts_ms;
        }
    }
}

/// State of a leader before or after a step.
struct LeaderState {
    term: raft::Term,
    commit: Index,
    voters: Vec<MemberId>,
}

/// Returns `None` unless the process leads.
fn leader_state(process: &Process) -> Option<LeaderState> {
    let raft = process.node().raft();
    let soft = raft.soft_state();
    (soft.role == Role::Leader).then(|| LeaderState {
        term: soft.term,
        commit: raft.committed(),
        voters: raft.conf_state().voters,
    })
}
