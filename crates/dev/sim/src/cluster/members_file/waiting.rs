//! A host without a running member follows the [`Waiter`], as in `start/src/wait.rs`.

use std::collections::BTreeSet;

use lifecycle::wait::{Action, Files, NewCluster, Situation, Waiter};
use membership::{History, Listed};
use replica::Finding;

use super::rounds::{Phase, Task};
use super::{BOOTSTRAP_UNTIL_S, HOLD_MS, HOSTS, host_of};
use crate::boot::{self, CLUSTER, Identity, WAL_DIR, member_info};
use crate::cluster::member::{Departure, Member};
use crate::cluster::world::World;

/// The state of one wait.
pub(super) struct Waiting {
    waiter: Waiter,
    files: Files,
    /// See [`Situation::report`].
    pub replace: Option<u64>,
}

impl Default for Waiting {
    fn default() -> Waiting {
        Waiting { waiter: Waiter::new(HOLD_MS), files: Files::Empty, replace: None }
    }
}

impl Waiting {
    pub fn has_unusable_files(&self) -> bool {
        matches!(self.files, Files::Unusable(..))
    }
}

fn listed(host: u64) -> Listed {
    let store::Member { name, peer_urls, .. } = member_info(host);
    Listed { name, peer_urls }
}

impl World {
    /// Lets the host of a stopped member wait, because its files have this `fault`.
    pub fn begin_wait(&mut self, id: u64, fault: Finding) {
        let files = self.inspect_files(id, fault);
        self.trace(id, || format!("--- waits with {files:?}"));
        let task = &mut self.fleet.host(host_of(id)).task;
        *task = Task::default();
        task.waiting.files = files;
    }

    /// Describes the files as `start/src/unusable.rs` does.
    fn inspect_files(&self, id: u64, fault: Finding) -> Files {
        // A power loss that is scheduled must not fail these reads.
        let disk = self.members[&id].disk.copy_after_crash(id);
        let database = boot::database(&disk);
        let mut history = History::of_log(&wal::LogScan::read(&disk, WAL_DIR.as_ref()).unwrap_or_default());
        history.beginning.origin = database.origin(WAL_DIR.as_ref());
        history.beginning.first_request = database.stored_first_request();
        if fault == Finding::DamagedLog
            && let Ok(Ok(stored)) = database.open().map(|backend| store::Inspection::of(&backend))
        {
            history.add_database(&stored, &member_info(host_of(id)).name);
        }

        Files::unusable(fault, &database.stored_findings().unwrap_or_default(), history)
    }

    /// Returns what a host knows before it asks the others.
    pub(super) fn situation_of(&self, host: u64) -> Situation {
        let own = &self.fleet.hosts[&host];
        let mut situation = Situation {
            name: member_info(host).name,
            now_s: if self.ledger.leader_count() > 0 { BOOTSTRAP_UNTIL_S } else { 0 },
            repairs: self.damage.is_some(),
            files: own.task.waiting.files.clone(),
            list: Some(own.file.parse().ok_or_else(|| "the members file".into())),
            ..Situation::default()
        };
        let mut others = own.file.hosts.clone();
        if !others.remove(&host) {
            return situation;
        }

        situation.others = others.iter().copied().map(listed).collect();
        if !own.has_data {
            situation.new_cluster =
                Some(NewCluster { id: self.new_cluster_id(host), own: member_info(host) });
        }
        situation
    }

    /// Returns the hosts whose members call `host` because they list it, and those that it remembers.
    fn callers_of(&self, host: u64) -> BTreeSet<u64> {
        let remembered = self.fleet.hosts[&host].task.waiting.waiter.running_callers();
        let calls = |other: u64| {
            self.process_on(other)
                .is_some_and(|process| process.store().members().list.keys().any(|id| host_of(*id) == host))
        };
        (1..=HOSTS).filter(|other| calls(*other) || remembered.contains(&listed(*other))).collect()
    }

    /// Asks the others, and returns what follows from their answers.
    pub(super) fn follow_start_table(&mut self, host: u64) -> Result<Phase, String> {
        let id = self.fleet.hosts[&host].id;
        if self.fleet.hosts[&host].has_data && !self.fleet.hosts[&host].task.waiting.has_unusable_files() {
            self.begin_program(id);
            self.follow_table(id, lifecycle::Event::Rejected(Finding::Removed))?;
        }
        if self.needs_operator(host) {
            self.trace(id, || "--- the operator empties the volume".into());
            self.remove_process(id, Departure::DiskLost);
            return Ok(Phase::Sleeping);
        }
        if self.lists_only_removed_members(host) {
            // It knows nobody to ask, so a person empties it, as its log says.
            return Ok(Phase::Rejoining);
        }

        let callers = self.callers_of(host);
        let mut situation = self.situation_of(host);
        if situation.own_list().is_some() || !callers.is_empty() {
            situation.answers = self.ask(host, &callers).0;
            situation.answers.0.remove(&member_info(host).peer_urls);
        }
        situation.callers = callers.into_iter().map(listed).collect();

        let now_ms = self.now_ms();
        let waiting = &mut self.fleet.host(host).task.waiting;
        let action = waiting.waiter.decide(now_ms, &situation);
        waiting.replace = None;
        if waiting.waiter.holds_only_copy(&situation) {
            // After a failure, the next round tries again.
            let _ = boot::database(&self.members[&id].disk)
                .update_log_status(|status| status.has_only_copy = true);
        }
        if situation.own_list().is_some() {
            self.trace(id, || format!("the start table says {action:?}"));
        }
        self.execute_start_action(host, &situation, action)
    }

    fn execute_start_action(
        &mut self,
        host: u64,
        situation: &Situation,
        action: Action,
    ) -> Result<Phase, String> {
        let own = &self.fleet.hosts[&host];
        let first = self.members[&1].identity;
        match action {
            Action::Wait(_) | Action::WaitAndShowError(_) => Ok(Phase::Sleeping),
            Action::Begin if !own.has_data => {
                let has_met_cluster =
                    situation.answers.running().any(|(_, running)| !running.members.is_empty());
                if self.new_cluster_id(host) != CLUSTER
                    || (self.ledger.leader_count() > 0 && !has_met_cluster)
                {
                    return Err(format!("it bootstraps a second cluster in {situation:?}"));
                }
                Ok(Phase::Starting(Identity { member: host, initial_members: self.initial_members, ..first }))
            }
            Action::Join { id, .. } if !own.has_data => {
                Ok(Phase::Starting(Identity { member: id, initial_members: 0, ..first }))
            }
            Action::Restart if own.has_data => {
                self.fleet.host(host).task = Task::default();
                Ok(Phase::Sleeping)
            }
            Action::AskForReplacement { id, .. } if id == own.id => {
                self.fleet.host(host).task.waiting.replace = Some(id);
                Ok(Phase::Sleeping)
            }
            Action::SetAside(id) if !self.ledger.latest_model().removed.contains(&id) => {
                Err(format!("member {id} gives up its files although it was not removed"))
            }
            Action::SetAside(id) if id == own.id => Ok(Phase::Rejoining),
            _ => Err(format!("{action:?} does not follow from {situation:?}")),
        }
    }

    /// Returns whether the faults have ended, and a host has files that only a person may give up.
    fn needs_operator(&self, host: u64) -> bool {
        let own = &self.fleet.hosts[&host];
        let Files::Unusable(fault, history) = &own.task.waiting.files else { return false };
        let is_unclear = fault.may_have_unique_writes() || history.id.is_none();
        is_unclear && !self.faults_enabled && self.has_intact_quorum_without(own.id)
    }

    fn lists_only_removed_members(&self, host: u64) -> bool {
        let is_removed = |host: &u64| {
            let other = &self.fleet.hosts[host];
            other.task.waiting.has_unusable_files() && self.ledger.latest_model().removed.contains(&other.id)
        };
        let listed = &self.fleet.hosts[&host].file.hosts;
        listed.contains(&host) && listed.iter().all(is_removed)
    }

    pub(super) fn set_files_aside(&mut self, host: u64) -> Phase {
        let id = self.fleet.hosts[&host].id;
        if self.members[&id].departure.is_none() {
            self.summary.unusable_rejoins += 1;
            self.remove_process(id, Departure::Removed);
        }
        self.trace(id, || "sets its files aside".into());
        self.summary.rejoins += 1;
        self.fleet.host(host).has_data = false;
        self.fleet.host(host).task = Task::default();
        Phase::Sleeping
    }

    /// Returns the id of the cluster that a host would bootstrap. Each list has its own.
    fn new_cluster_id(&self, host: u64) -> u64 {
        let file = &self.fleet.hosts[&host].file;
        CLUSTER + self.fleet.versions.iter().take_while(|version| *version != file).count() as u64
    }

    pub(super) fn start_empty(&mut self, identity: Identity) -> Phase {
        let id = identity.member;
        let mut member = Member::new(identity, self.rng.next(), self.now_ms());
        if let Some(old) = self.members.remove(&id).filter(|old| old.departure.is_some()) {
            self.trace(id, || "--- returns without data under its old id".into());
            member.is_betrayed = true;
            member.lost_log = old.log_model;
        }
        self.members.insert(id, member);
        self.damage.iter_mut().for_each(|damage| damage.forget(id));

        let host = self.fleet.host(host_of(id));
        host.id = id;
        host.has_data = true;
        self.interrupt_step(host_of(id));
        Phase::Sleeping
    }
}
