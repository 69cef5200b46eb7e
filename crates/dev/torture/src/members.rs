//! The supervisor of the members: injects faults, restarts and replaces members, and watches exits and memory.
use std::time::Duration;

use cluster::lived::Trait;
use cluster::{Cluster, Lived, process};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;

use crate::clients::{Clients, put};
use crate::disk::Disk;
use crate::machines::Machines;
use crate::options::Options;
use crate::plan::{Fault, Kind};
use crate::record::{Record, now_ms};
use crate::{Result, network};

const RESTART_PAUSE_MS: u64 = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Membership {
    /// The member bootstraps the cluster with the others, and has not served yet.
    #[default]
    Initial,
    Established,
    /// The data is lost, and the member with this id has to be replaced.
    Lost(u64),
    /// The member is added, and has not served yet. It exits if it cannot reach its peers.
    Joining,
}

#[derive(Clone, Default)]
struct State {
    id: u64,
    membership: Membership,
    /// The index in [`Options::programs`] of the program that was started last.
    program: usize,
    next_program: usize,
    is_paused: bool,
    is_terminating: bool,
    /// Whether the process has met a full disk in this episode.
    had_full_disk: bool,
    /// Whether a snapshot has brought the flipped bit of another member, before that member knew of it.
    has_copied_damage: bool,
    next_start_ms: u64,
}

pub struct Members<'a> {
    cluster: Cluster,
    lived: Lived,
    options: &'a Options,
    clients: &'a Clients,
    record: &'a Mutex<Record>,
    disks: Vec<Disk>,
    states: Vec<State>,
    faults: Vec<Fault>,
    /// The index of the leader at the last recovery.
    pub leader: usize,
}

impl<'a> Members<'a> {
    pub fn new(
        machines: Machines,
        options: &'a Options,
        clients: &'a Clients,
        record: &'a Mutex<Record>,
    ) -> Self {
        let Machines { cluster, disks, .. } = machines;
        let state = |at| State { next_program: at % options.programs.len(), ..State::default() };
        let states = (0..clients.count()).map(state).collect();
        Members {
            cluster,
            lived: options.lived(),
            options,
            clients,
            record,
            disks,
            states,
            faults: Vec::new(),
            leader: 0,
        }
    }

    /// Replaces the active faults, and records when each really starts and ends.
    pub fn inject(&mut self, faults: Vec<Fault>) -> Result {
        if faults == self.faults {
            return Ok(());
        }

        let before = std::mem::replace(&mut self.faults, faults.clone());
        network::apply(&faults)?;
        for (at, disk) in self.disks.iter_mut().enumerate() {
            disk.apply(faults.iter().filter(|fault| fault.member == at).cloned().collect())?;
        }

        for fault in faults.iter().filter(|fault| !before.contains(fault)) {
            let begun = Fault { during_ms: now_ms()..fault.during_ms.end, ..fault.clone() };
            self.record.lock().faults.push(begun);
            self.begin(fault)?;
        }

        for recorded in &mut self.record.lock().faults {
            if before.iter().any(|fault| fault.variant == recorded.variant) {
                recorded.during_ms.end = now_ms();
            }
        }
        Ok(())
    }

    fn begin(&mut self, fault: &Fault) -> Result {
        let at = fault.member;
        let member = &mut self.cluster.members[at];
        let state = &mut self.states[at];
        if fault.kind == Kind::Switch {
            state.next_program = (state.program + 1) % self.options.programs.len();
        }

        match (fault.kind, member.pid()) {
            (_, Some(pid)) if fault.is_graceful() => {
                state.is_terminating = true;
                process::signal(pid, "TERM");
            }
            (Kind::Kill | Kind::Switch, _) => member.kill(),
            (Kind::PowerCut | Kind::Blackout, _) => self.cut_power(fault)?,
            (Kind::Flip, _) => {
                member.kill();
                let breaks_checksum = self.disks[at].flip(fault.variant)?;
                let mut record = self.record.lock();
                record.damaged = Some(at);
                // Another program may be a release that ignores checksums.
                record.is_damage_evident = breaks_checksum && self.options.programs.len() == 1;
            }
            (Kind::Replace, _) => {
                state.membership = Membership::Lost(state.id);
                member.erase()?;
                member.initial_cluster = None;
                member.joins = true;
                self.disks[at].sync()?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Ends the affected members, and leaves their disks as they would be after a reboot.
    fn cut_power(&mut self, fault: &Fault) -> Result {
        let affected = Vec::from_iter((0..self.states.len()).filter(|at| fault.affects(*at)));
        for &at in &affected {
            self.disks[at].drive()?.schedule_cut(fault.variant ^ at as u64)?;
        }

        for &at in &affected {
            let loss = self.disks[at].drive()?.await_cut()?;
            self.record.lock().note(at, loss);
        }

        // The signal comes first, because a machine without power cannot react to I/O errors.
        for pid in affected.iter().filter_map(|at| self.cluster.members[*at].pid()) {
            process::signal(pid, "KILL");
        }

        // A mount of Btrfs can wait for another drive that still hangs.
        for &at in &affected {
            self.disks[at].drive()?.disconnect()?;
        }
        for &at in &affected {
            self.cluster.members[at].kill();
            self.disks[at].drive()?.remount()?;
        }
        Ok(())
    }

    /// Brings each process into the state that the active faults ask for. Fails if one has exited without a cause.
    pub fn supervise(&mut self) -> Result {
        for at in 0..self.states.len() {
            self.watch(at)?;
            if let Membership::Lost(id) = self.states[at].membership {
                // The change fails until enough members are healthy.
                if self.replace(at, id).unwrap_or(false) {
                    self.states[at].membership = Membership::Joining;
                }
                continue;
            }

            let kinds = || self.faults.iter().filter(|fault| fault.affects(at)).map(|fault| fault.kind);
            let state = &mut self.states[at];
            if let Some(pid) = self.cluster.members[at].pid() {
                let must_pause = kinds().any(|kind| kind == Kind::Pause);
                if state.is_paused != must_pause {
                    state.is_paused = must_pause;
                    process::signal(pid, if must_pause { "STOP" } else { "CONT" });
                }
            } else if !kinds().any(Kind::prevents_start) && now_ms() >= state.next_start_ms {
                self.start(at)?;
            }
        }
        Ok(())
    }

    fn start(&mut self, at: usize) -> Result {
        let state = &mut self.states[at];
        state.program = state.next_program;

        let program = &self.options.programs[state.program];
        let member = &mut self.cluster.members[at];
        member.program.clone_from(&program.path);
        member.variables = program.variables(&self.options.programs, &self.lived);
        // Without a supervisor, a careful operator starts the member.
        member.joins |= state.membership != Membership::Initial && !self.lived.has(Trait::Supervised);
        self.disks[at].attach(|| Ok(self.cluster.spawn(at)?))?;

        state.is_paused = false;
        state.is_terminating = false;
        state.had_full_disk = self.disks[at].is_full;
        state.next_start_ms = now_ms() + RESTART_PAUSE_MS;
        self.record.lock().note(at, format!("started {}", program.path.display()));
        Ok(())
    }

    fn watch(&mut self, at: usize) -> Result {
        let member = &mut self.cluster.members[at];
        let state = &mut self.states[at];
        let is_balsa = self.options.programs[state.program].is_balsa();
        let memory_bytes = member.pid().filter(|_| is_balsa).and_then(anonymous_bytes).unwrap_or(0);
        let mut record = self.record.lock();
        record.memory_max_bytes = record.memory_max_bytes.max(memory_bytes);
        state.had_full_disk |= self.disks[at].is_full;

        let Some(status) = member.take_exit() else { return Ok(()) };
        record.note(at, format!("ended with {status}"));
        let log = member.log_tail();

        let has_cause =
            state.is_terminating || state.had_full_disk || state.membership == Membership::Joining;
        // As in Go etcd, the initial check ends a member if other faults keep a quorum from deciding who has the flipped bit.
        let has_met_flip = record.damaged.is_some()
            && log.lines().last().is_some_and(|line| line.contains("found data inconsistency"));
        if (has_cause || has_met_flip) && !log.contains("panicked at") {
            return Ok(());
        }

        let last = log.lines().last().unwrap_or_default();
        Err(format!("{} ended without a cause ({status}) at {}: {last}", member.name, now_ms()).into())
    }

    /// Takes the next step of a replacement. Returns whether the new member is in the list.
    fn replace(&self, at: usize, id: u64) -> Result<bool> {
        let is_healthy =
            |other: &usize| *other != at && !self.faults.iter().any(|fault| fault.affects(*other));
        let Some(via) = (0..self.states.len()).find(is_healthy) else { return Ok(false) };

        // A long wait would delay the start and the end of other faults.
        let limit = (!self.faults.is_empty()).then_some(Duration::from_millis(400));
        self.clients.call(via, |client| async move {
            let client = client.clone().with_timeout(limit);
            let list = client.member_list(pb::MemberListRequest { linearizable: true }).await?.members;
            if list.iter().any(|member| member.id == id) {
                client.member_remove(pb::MemberRemoveRequest { id }).await?;
                return Ok(false);
            }
            if list.len() < self.states.len() {
                let peer_ur_ls = vec![self.cluster.members[at].peer_url()];
                client.member_add(pb::MemberAddRequest { peer_ur_ls, is_learner: false }).await?;
            }
            Ok(true)
        })
    }

    /// Fails unless all members accept writes and damage is repaired.
    pub fn check_recovered(&mut self) -> Result {
        let is_down =
            |at: &usize| self.cluster.members[*at].pid().is_none() || self.states[*at].is_terminating;
        if let Some(at) = (0..self.states.len()).find(is_down) {
            return Err(format!("m{} has not stopped or started yet", at + 1).into());
        }

        for at in 0..self.states.len() {
            self.probe(at).map_err(|e| format!("m{}: {e}", at + 1))?;
        }
        Ok(())
    }

    /// Fails unless the data of a member that had damage is intact again. Requests the repairs that an operator would.
    fn check_repaired(&mut self, at: usize) -> Result {
        let body = self.clients.call(at, |c| c.http_get("/health?detailed=true"))?.into_body();
        let state = &serde_json::from_str::<serde_json::Value>(&body)?["data"]["state"];

        // A copy of another database is no independent evidence, so only an operator may be able to settle this dispute.
        if state == "disputed" && self.disks.iter().any(Disk::has_unconfirmed_copy) {
            self.disks[at].request_repair()?;
            self.record.lock().note(at, "disputed, and marked as damaged");
        }

        for other in (0..self.states.len()).filter(|other| *other != at && state == "damaged") {
            if self.disks[other].has_copy_of(self.states[at].id)
                && self.record.lock().damaged == Some(at)
                && !self.states[other].has_copied_damage
            {
                self.states[other].has_copied_damage = true;
                self.disks[other].request_repair()?;
                self.record.lock().note(other, "has a copy of the damage, and is marked as damaged");
            }
        }

        if state != "intact" {
            return Err(format!("the state of its damaged data is {state}").into());
        }

        let is_repaired = self.disks[at].remove_damaged_files()? > 0;
        let mut record = self.record.lock();
        record.note(at, if is_repaired { "repaired" } else { "intact without a repair" });
        record.damaged.take_if(|damaged| *damaged == at);
        self.states[at].has_copied_damage = false;
        Ok(())
    }

    fn probe(&mut self, at: usize) -> Result {
        if self.record.lock().damaged == Some(at) || self.states[at].has_copied_damage {
            self.check_repaired(at)?;
        }

        self.clients.call(at, |c| c.put(put("probe", "", 0)))?;
        let status = self.clients.call(at, |c| c.status(pb::StatusRequest {}))?;
        let state = &mut self.states[at];
        state.id = status.header.unwrap_or_default().member_id;
        state.membership = Membership::Established;
        if status.leader == state.id {
            self.leader = at;
        }
        Ok(())
    }

    /// Ends the time in which a full disk explains an exit. Fails if a member has repaired a database without damage.
    pub fn end_episode(&mut self) -> Result {
        for (at, state) in self.states.iter_mut().enumerate() {
            state.had_full_disk = false;
            if self.disks[at].remove_damaged_files()? > 0 {
                return Err(format!("m{} repaired a database in which no bit was flipped", at + 1).into());
            }
        }
        Ok(())
    }
}

/// Returns the resident memory of a process without mapped files.
pub fn anonymous_bytes(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kilobytes: u64 = status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse().ok()?;
    Some(kilobytes * 1024)
}
