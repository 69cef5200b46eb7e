//! The rounds of questions of all hosts, and the steps of a leader as in `upkeep/src/members`. Answers are given when a
//! round begins, and take effect after a delay.

use std::collections::BTreeSet;

use membership::{Answer, Answers, Data, List, Reconciler, Removal, Report, Running, State, Step, View};
use node::Input;
use proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use raft::{ConfChange, ConfChangeKind, MemberId, Role};
use replica::bootstrap::Beginning;

use super::checks::{StepChecker, Truth};
use super::waiting::Waiting;
use super::{HOLD_MS, HOSTS, ID_STRIDE, host_of};
use crate::boot::{CLUSTER, Identity, member_info};
use crate::cluster::member::Departure;
use crate::cluster::world::World;
use crate::process::{Process, Reply};

const INTERVAL_MS: u64 = 100;
const SETTLED_INTERVAL_MS: u64 = 10 * INTERVAL_MS;
const ANSWER_DELAY_MS_MAX: u64 = 400;
const REQUEST_TIMEOUT_MS: u64 = 1000;

#[derive(Default)]
pub(super) enum Phase {
    #[default]
    Sleeping,
    /// The answers on their way let an empty host start as this member.
    Starting(Identity),
    /// The answers on their way let a stopped member give up its files.
    Rejoining,
    Asking(View, Truth),
    /// The leader waits for the linearizable read with this id.
    Confirming(u64, View, Truth),
    /// The leader waits for the proposal with this id.
    Proposing(u64),
}

/// What a host loses in a crash.
#[derive(Default)]
pub(super) struct Task {
    phase: Phase,
    /// End of the phase.
    due_ms: u64,
    is_confirmed: bool,
    /// A leader whose members are settled asks nobody until this time.
    rests_until_ms: u64,
    reconciler: Option<Reconciler>,
    checker: StepChecker,
    pub waiting: Waiting,
}

impl Task {
    pub fn receive(&mut self, reply: &Reply) {
        if matches!(self.phase, Phase::Confirming(id, ..) | Phase::Proposing(id) if id == reply.id()) {
            self.is_confirmed = matches!(reply, Reply::Read { .. });
            self.due_ms = 0;
        }
    }

    fn reconciler(&mut self) -> &mut Reconciler {
        self.reconciler.get_or_insert_with(|| Reconciler::new(HOLD_MS))
    }
}

impl World {
    pub(super) fn step_task(&mut self, host: u64) -> Result<(), String> {
        let now_ms = self.now_ms();
        let task = &mut self.fleet.host(host).task;
        if now_ms < task.due_ms {
            return Ok(());
        }
        let next = match std::mem::take(&mut task.phase) {
            Phase::Sleeping => self.begin_round(host)?,
            Phase::Starting(identity) => self.start_empty(identity),
            Phase::Rejoining => self.set_files_aside(host),
            Phase::Asking(view, truth) => {
                let id = self.clients.id();
                self.process_on_mut(host).into_iter().for_each(|process| process.read(id, "any".into()));
                Phase::Confirming(id, view, truth)
            }
            Phase::Confirming(_, view, truth) => {
                let step = self.decide(host, &view, &truth)?;
                self.execute(host, step).map_or(Phase::Sleeping, Phase::Proposing)
            }
            Phase::Proposing(id) => {
                self.process_on_mut(host).into_iter().for_each(|process| process.input(Input::Cancel { id }));
                Phase::Sleeping
            }
        };

        let duration_ms = match next {
            Phase::Sleeping => INTERVAL_MS,
            Phase::Confirming(..) | Phase::Proposing(_) => REQUEST_TIMEOUT_MS,
            _ if self.faults_enabled && self.rng.once_in(4) => self.rng.below(ANSWER_DELAY_MS_MAX),
            _ => 0,
        };
        let task = &mut self.fleet.host(host).task;
        task.phase = next;
        task.due_ms = now_ms + duration_ms;
        task.is_confirmed = false;
        Ok(())
    }

    fn begin_round(&mut self, host: u64) -> Result<Phase, String> {
        self.publish(host);
        self.notice_removal(host);

        if self.process_on(host).is_none() {
            return self.follow_start_table(host);
        }

        let own = &self.fleet.hosts[&host];
        let Some(list) = own.file.parse() else {
            self.fleet.host(host).task.reconciler().interrupt();
            return Ok(Phase::Sleeping);
        };
        let may_rest = self.now_ms() < own.task.rests_until_ms;
        let Some(view) = self.leader_view(host, list).filter(|view| !(may_rest && view.is_settled())) else {
            return Ok(Phase::Sleeping);
        };
        let (answers, truth) =
            self.ask(host, &view.members.iter().map(|member| host_of(member.id)).collect());
        Ok(Phase::Asking(View { answers, ..view }, truth))
    }

    pub(super) fn knows_start_of(&self, host: u64, id: u64) -> bool {
        self.process_on(host).is_some_and(|process| {
            process.store().members().list.get(&id).is_some_and(|member| !member.client_urls.is_empty())
        })
    }

    /// Now and then proposes the name and a client URL of a new member, until it has applied them.
    fn publish(&mut self, host: u64) {
        let member_id = self.fleet.hosts[&host].id;
        if self.knows_start_of(host, member_id) || !self.rng.once_in(4) {
            return;
        }
        let Some(process) = self.process_on_mut(host) else { return };
        let attributes =
            Attributes { name: member_info(host).name, client_urls: vec!["http://client:1".into()] };
        let set = ClusterMemberAttrSetRequest { member_id, member_attributes: Some(attributes) };
        process.propose_unawaited(|request| request.cluster_member_attr_set = Some(set));
    }

    /// Stops a member that has missed its removal, when a peer refuses its connection.
    fn notice_removal(&mut self, host: u64) {
        let Some(id) = self.process_on(host).map(|process| process.id()) else { return };
        let peer = 1 + self.rng.below(HOSTS);
        let peer = self.reach(host, peer).filter(|peer| *peer != host).and_then(|peer| self.process_on(peer));
        if peer.is_some_and(|peer| peer.store().members().removed.contains(&id)) {
            self.trace(id, || "--- stops, because a peer knows of its removal".into());
            self.remove_process(id, Departure::Removed);
        }
    }

    fn began_empty(&self, id: u64) -> bool {
        self.members[&id].identity.initial_members > 0
    }

    /// Returns a view without answers, if the member on `host` leads.
    fn leader_view(&self, host: u64, list: List) -> Option<View> {
        let process = self.process_on(host)?;
        let raft = process.node().raft();
        let members = &process.store().members().list;
        (raft.soft_state().role == Role::Leader).then(|| View {
            own: process.id(),
            cluster: CLUSTER,
            began_empty: self.began_empty(process.id()),
            term: raft.soft_state().term.0,
            commit: raft.committed().0,
            learners_max: 1,
            list,
            members: members.values().cloned().collect(),
            connected: members
                .keys()
                .copied()
                .filter(|id| self.transport.is_active(process.id(), *id))
                .collect(),
            answers: Answers::default(),
        })
    }

    /// Asks the listed hosts and the `further` ones for their reports.
    pub(super) fn ask(&mut self, host: u64, further: &BTreeSet<u64>) -> (Answers, Truth) {
        let is_sound = |process: &Process| !process.applier.database().data_status().is_suspect();
        let mut answers = Answers::default();
        let mut truth = Truth { listed: self.fleet.hosts[&host].file.hosts.clone(), ..Truth::default() };
        for asked in &truth.listed | further {
            let reached = self.reach(host, asked);
            let answer =
                reached.map_or(Answer::Silent("timeout".into()), |host| Answer::Report(self.report_of(host)));
            answers.0.insert(member_info(asked).peer_urls, answer);

            let other = &self.fleet.hosts[&asked];
            if reached == Some(asked) && self.process_on(asked).is_some_and(is_sound) {
                truth.sound.insert(other.id);
            }
            if reached == Some(asked) && other.file.hosts == truth.listed {
                truth.heard.insert(asked, self.condition_of(asked));
            }
        }
        (answers, truth)
    }

    fn report_of(&self, host: u64) -> Report {
        let own = &self.fleet.hosts[&host];
        let Some(process) = self.process_on(host) else {
            return self.situation_of(host).report(own.task.waiting.replace);
        };

        let raft = process.node().raft();
        let members = process.store().members();
        let data_status = process.applier.database().data_status();
        let running = Running {
            cluster: CLUSTER,
            id: own.id,
            leader: raft.soft_state().leader.0,
            applied: process.applier.index().0,
            log_end: (raft.term_at(raft.last_index()).unwrap_or_default().0, raft.last_index().0),
            data: match (data_status.is_damaged(), data_status.is_disputed()) {
                (true, _) => Data::Damaged,
                (false, true) => Data::Disputed,
                (false, false) => Data::Sound,
            },
            removed: members.removed.iter().copied().collect(),
            waits_for: None,
            members: members.list.values().cloned().collect(),
            beginning: Beginning {
                origin: self.began_empty(own.id).then(|| wal::origin::EMPTY.into()),
                first_request: data_status.first_request,
            },
            terms: raft.terms().iter().map(|(term, first_index)| (term.0, first_index.0)).collect(),
            in_use_bytes: process.store().reader().reported_sizes().1,
            quota_bytes: process.store().reader().quota().configured_bytes,
        };
        let list = own.file.parse().map(|list| list.to_string());
        Report { name: member_info(host).name, list, state: State::Runs(running), bootstrap: None }
    }

    fn decide(&mut self, host: u64, view: &View, truth: &Truth) -> Result<Step, String> {
        let now_ms = self.now_ms();
        let current = self.leader_view(host, view.list.clone());
        let is_current = current.is_some_and(|now| now.term == view.term && now.members == view.members);
        let conf = self.process_on(host).and_then(|process| self.ledger.conf_at(process.applier.index()));

        let task = &mut self.fleet.host(host).task;
        if !task.is_confirmed || !is_current {
            task.reconciler().interrupt();
            return Ok(Step::Rest);
        }
        let step = task.reconciler().decide(now_ms, view);
        task.checker.check(&step, truth, &conf.unwrap_or_default(), now_ms)?;
        task.rests_until_ms = if matches!(step, Step::Wait(_)) { 0 } else { now_ms + SETTLED_INTERVAL_MS };
        self.trace(view.own, || format!("the table says {step:?}"));
        Ok(step)
    }

    /// Returns the id of the proposal, if the step has one.
    fn execute(&mut self, host: u64, step: Step) -> Option<u64> {
        let (kind, member, context) = match step {
            Step::Rest | Step::Wait(_) => return None,
            Step::HandOver(to) => {
                self.summary.list_handovers += 1;
                self.process_on_mut(host)?.input(Input::TransferLeader { to: MemberId(to) });
                self.interrupt_step(host);
                self.interrupt_step(host_of(to));
                return None;
            }
            Step::Add(listed) => {
                self.summary.list_additions += 1;
                let members = self.process_on(host)?.store().members();
                let target = (1..=HOSTS).find(|host| listed.is(&member_info(*host)))?;
                let id =
                    (1..).map(|count| target + count * ID_STRIDE).find(|id| !members.is_known_id(*id))?;
                let member =
                    store::Member { id, peer_urls: listed.peer_urls, is_learner: true, ..Default::default() };
                (ConfChangeKind::AddLearnerNode, id, member.to_json())
            }
            Step::Promote(id) => {
                self.summary.list_promotions += 1;
                let member = store::Member { id, ..Default::default() };
                (ConfChangeKind::AddNode, id, store::ConfChangeContext { member, is_promote: true }.to_json())
            }
            Step::Remove(id, removal) => {
                match removal {
                    Removal::Unusable => self.summary.unusable_removals += 1,
                    Removal::Empty => self.summary.list_replacements += 1,
                    Removal::Omitted => self.summary.list_removals += 1,
                }
                (ConfChangeKind::RemoveNode, id, Vec::new())
            }
        };

        let id = self.clients.id();
        let change = ConfChange { id, kind, node_id: MemberId(member), context: context.into() };
        self.process_on_mut(host)?.propose_conf_change(id, change);
        self.interrupt_step(host);
        self.interrupt_step(host_of(member));
        Some(id)
    }
}
