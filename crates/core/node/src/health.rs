//! The condition of this member: whether it can serve its clients, and how good a leader it is (docs/consensus.md).
//!
//! A member checks itself with a linearizable read, the *probe*, which needs its links, a quorum and its store. While a
//! probe is slow, the member asks the others, which answer from probes of their own.

mod forwarded;
mod link_check;
mod note;
mod rank;

use std::collections::BTreeMap;

use raft::{Index, MemberId, Message, Mutation, Raft, Role};

use crate::limits::{DOUBT_TICKS, Limits};
use crate::reads::{REQUEST_NUMBER_BITS, Reads, Urgency};
use crate::stalls::{Stall, Stalls, Timer};
use crate::{Config, backlog};
use forwarded::Forwarded;
pub use link_check::LARGE_BYTES;
use link_check::LinkCheck;
pub(crate) use note::Note;
pub use rank::Rank;

/// What is wrong with a member. It decides the member's [`Rank`] as a leader, and its [`Sickness`] towards clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ailment {
    /// It has found no quorum since its start.
    Starting,
    /// It knows that its data is wrong.
    WrongData,
    /// The WAL makes no progress.
    Log,
    /// The store does not keep up with the committed entries.
    Apply,
    /// A commit of the database does not end.
    Commit,
    /// A read of the WAL for a follower does not end.
    LogRead,
    /// Entries that the leader has committed do not arrive in time.
    Behind,
    /// No leader with a quorum answers.
    Link,
    /// Only small messages reach the leader, or from a leader its quorum.
    LargePackets,
}

/// The state of a member that is stuck: it cannot serve writes and linearizable reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sickness {
    /// The cause.
    pub ailment: Ailment,
    /// Whether another member is known to serve them. If not, there may be no quorum anywhere.
    pub others_serve: bool,
}

impl Sickness {
    /// Returns the state of a member that knows nothing about the others.
    #[must_use]
    pub fn alone(ailment: Ailment) -> Sickness {
        Sickness { ailment, others_serve: false }
    }
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    ticks: u64,
    /// The read index, once a quorum has confirmed it.
    index: Option<Index>,
}

#[derive(Clone, Default, Debug)]
pub(crate) struct Health {
    limits: Limits,
    now: u64,
    pub(crate) stalls: Stalls,
    /// The requests of the probe. They are apart from those of clients, so that neither waits for the other.
    reads: Reads,
    probe: Option<Probe>,
    /// Tick at which the last probe ended. A member that is still catching up after its start is not judged.
    probed_at: Option<u64>,
    /// Its link is judged earlier, because clients can arrive, and the quorum can go, before the first probe ends.
    has_known_leader: bool,
    /// Whether probes are running, and are quick.
    is_quick: bool,
    /// Why the last probe took longer than any client waits.
    late: Option<Ailment>,
    /// See [`crate::Input::Receiving`].
    pub(crate) received_parts: u64,
    /// Runs while the probe waits, until an entry is applied or bytes arrive that it needs.
    progress: Timer,
    /// Tick until which another member is interested in the probes.
    asked_until: u64,
    /// Tick at which this member may ask again.
    next_question: u64,
    /// The current answers of other members, with their ticks.
    answers: BTreeMap<MemberId, (u64, Note)>,
    /// Ticks for which some other member has been serving.
    serving_ticks: u64,
    /// The last leader, if it runs Go etcd or an older release. It would take a note as a sign that it has a quorum.
    pub(crate) foreign_leader: Option<MemberId>,
    pub(crate) forwarded: Forwarded,
    pub(crate) link: LinkCheck,
    /// Why this member is stuck.
    pub(crate) ailment: Option<Ailment>,
    pub(crate) sickness: Option<Sickness>,
    pub(crate) is_suspect: bool,
    pub(crate) is_leaving: bool,
    /// The worst rank that recent stalls have caused.
    remembered_rank: Rank,
    /// Tick at which that rank is forgotten.
    remembered_until: u64,
    pub(crate) messages: Vec<Message>,
}

impl Health {
    pub(crate) fn new(config: &Config) -> Health {
        // The highest bit keeps the numbers of these requests apart from those for clients.
        let reads = Reads::new((config.seed << REQUEST_NUMBER_BITS) ^ (1 << 63));
        Health { limits: Limits::new(config), reads, ..Health::default() }
    }

    fn probe_ticks(&self) -> u64 {
        self.probe.map_or(0, |probe| probe.ticks)
    }

    /// Returns whether the store has long been waiting for entries that a quorum has committed.
    pub(crate) fn is_left_behind(&self) -> bool {
        self.probe.is_some_and(|probe| probe.index.is_some()) && self.progress.ticks >= self.limits.timeout
    }

    /// Returns whether this member has led for an election timeout without committing its entries.
    pub(crate) fn lacks_quorum(&self, raft: &Raft) -> bool {
        // The quorum may have come back since the last tick.
        self.stalls.own_quorum.ticks_at(raft.committed().0) >= self.limits.timeout
    }

    /// Records the read index of the probe, if it is among `states`.
    pub(crate) fn confirm(&mut self, states: &[raft::ReadState]) {
        let read = self.reads.handle_read_states(states).pop();
        if let Some(read) = read
            && let Some(probe) = &mut self.probe
        {
            probe.index = Some(read.index);
            self.progress = Timer::default();
            // The time without a leader says nothing about the store.
            probe.ticks = probe.ticks.min(self.limits.timeout);
            self.sickness.take_if(|sickness| sickness.ailment == Ailment::Link);
        }
    }

    /// Records whether a leader is known. Must follow each message, because a leader can come and go between two ticks.
    pub(crate) fn observe_leader(&mut self, raft: &Raft) {
        self.has_known_leader = self.has_known_leader || !raft.soft_state().leader.is_none();
    }

    /// Sends the request of the probe, if it is due.
    pub(crate) fn flush(&mut self, raft: &mut Raft) {
        self.observe_leader(raft);
        self.reads.flush(raft, self.now);
    }

    /// Advances the timers, judges this member, and starts a probe if one is needed. `read_ticks` is the age of the
    /// oldest read of a client.
    pub(crate) fn tick(&mut self, config: &Config, raft: &Raft, read_ticks: u64) {
        self.now += 1;
        self.stalls.tick(raft);
        let write_ticks = self.forwarded.tick(config.proposal_ticks);
        let leads = raft.soft_state().role == Role::Leader;
        let entry_ticks = if leads { self.stalls.quorum.ticks } else { write_ticks };
        let entries_wait = entry_ticks >= self.limits.quick;
        self.link.tick(raft, &self.limits, entries_wait && config.avoids_sick_members);

        self.advance_probe(config, raft);
        self.ailment = self.find_ailment(config, raft);
        self.remember_stalls(raft);
        if config.avoids_sick_members {
            self.judge(raft);
        }

        let waits = [write_ticks, read_ticks, self.stalls.ticks(Stall::Log), self.stalls.ticks(Stall::Apply)];
        let has_doubt = waits.iter().any(|ticks| *ticks >= DOUBT_TICKS)
            || raft.silent_ticks() > DOUBT_TICKS
            || self.ailment.is_some();
        let is_due = self.probed_at.is_none_or(|at| self.now >= at + self.limits.lasting);
        let is_needed = ((has_doubt || is_due) && !raft.is_single_voter()) || self.now < self.asked_until;
        // A new member knows nobody yet, and would reject the response.
        if is_needed && self.probe.is_none() && raft.has_voters() {
            let added = self.reads.add(0, Urgency::Patient);
            if added.is_ok() {
                self.probe = Some(Probe { ticks: 0, index: None });
            }
        }
    }

    /// Ends the probe if its index is applied.
    fn advance_probe(&mut self, config: &Config, raft: &Raft) {
        if let Some(probe) = &mut self.probe {
            probe.ticks += 1;
        }

        let applied = raft.applied_index();
        let ticks = self.probe_ticks();
        let is_quick = self.probe.is_some() && ticks <= self.limits.quick;
        let has_ended = self.probe.is_some_and(|probe| probe.index.is_some_and(|index| index <= applied));
        if has_ended {
            self.probe = None;
            self.probed_at = Some(self.now);
            self.is_quick = true;
            self.late = self.ailment.filter(|_| ticks > config.proposal_ticks);
        }
        self.is_quick &= is_quick;

        let parts = if raft.unapplied_bytes() == 0 { self.received_parts } else { 0 };
        self.progress.tick(self.probe.map(|_| applied.0.wrapping_add(parts)));
    }

    /// Returns why this member makes no progress, or too little for any client. A member that is only slow has no ailment.
    fn find_ailment(&self, config: &Config, raft: &Raft) -> Option<Ailment> {
        // Nobody catches up without a leader.
        let catches_up = |probe: &Probe| probe.index.is_some() && !raft.soft_state().leader.is_none();
        let is_judged =
            |probe: &Probe| self.probed_at.is_some() || (self.has_known_leader && !catches_up(probe));
        let overdue = self.probe.filter(is_judged).and_then(|probe| self.judge_probe(config, raft, probe));

        let is_exhausted =
            backlog::is_nearly_exhausted(config, raft, &self.stalls, self.foreign_leader.is_none());
        let is_blocked = self.link.blocks_leader(raft);
        is_exhausted
            .then_some(Ailment::Log)
            .or(overdue)
            .or(self.late)
            .or(is_blocked.then_some(Ailment::LargePackets))
    }

    /// Returns the cause if the probe is overdue.
    fn judge_probe(&self, config: &Config, raft: &Raft, probe: Probe) -> Option<Ailment> {
        let Limits { quick, timeout, lasting, .. } = self.limits;
        let halt_ticks = self.progress.ticks;
        let Some(index) = probe.index else {
            let is_partitioned = raft.silent_ticks() >= timeout && halt_ticks >= quick;
            return (is_partitioned || probe.ticks >= lasting).then_some(Ailment::Link);
        };

        let (ailment, limit) = if self.stalls.ticks(Stall::Log) >= timeout {
            (Ailment::Log, timeout)
        } else if raft.committed() < index && raft.unapplied_bytes() == 0 {
            (Ailment::Behind, timeout)
        } else {
            (Ailment::Apply, Stall::Apply.patience() * timeout)
        };
        (halt_ticks >= limit || probe.ticks >= config.proposal_ticks).then_some(ailment)
    }

    /// Asks the others while in doubt, and decides whether clients should go to them.
    fn judge(&mut self, raft: &Raft) {
        let Limits { quick, lasting, .. } = self.limits;
        let now = self.now;
        let has_doubt =
            (self.probed_at.is_some() && self.probe_ticks() >= DOUBT_TICKS) || self.ailment.is_some();
        if has_doubt && now >= self.next_question {
            self.tell_voters(raft, Note::Ask);
            // The cause may be a link that is full. Answers must still overlap.
            self.next_question = now + quick.div_ceil(2);
        }

        // A bad link loses answers, too.
        let valid_ticks = if self.sends_clients_away() { lasting } else { quick };
        self.answers.retain(|_, (at, _)| now < *at + valid_ticks);
        // A leader that large packets do not reach may not get those of clients either.
        let unreached = self.link.blocks_leader(raft).then(|| raft.soft_state().leader);
        let is_served =
            self.answers.iter().any(|(id, (_, answer))| *answer != Note::Unsure && Some(*id) != unreached);
        self.serving_ticks = if is_served { self.serving_ticks + 1 } else { 0 };

        let reported = self.ailment.filter(|_| !raft.has_mutation(Mutation::SicknessUnreported));
        self.sickness = reported.and_then(|ailment| self.sickness_of(raft, ailment));
    }

    /// Returns the sickness that an ailment causes, once others are known to serve, or this member has long been alone.
    fn sickness_of(&self, raft: &Raft, ailment: Ailment) -> Option<Sickness> {
        let Limits { quick, lasting, .. } = self.limits;
        // This evidence needs no answer, which members of Go etcd do not give.
        let is_outrun =
            ailment == Ailment::Log && raft.has_active_leader() && raft.committed() > raft.persisted_index();
        // After a fault that all have shared, the others may recover a little earlier.
        let others_serve = self.serving_ticks >= quick || is_outrun;
        let is_alone = self.probe_ticks() >= lasting && (ailment == Ailment::Link || self.answers.is_empty());
        (others_serve || is_alone).then_some(Sickness { ailment, others_serve })
    }

    pub(crate) fn sends_clients_away(&self) -> bool {
        self.sickness.is_some_and(|sickness| sickness.others_serve)
    }

    pub(crate) fn tell_voters(&mut self, raft: &Raft, note: Note) {
        let others = raft
            .conf_state()
            .voters
            .into_iter()
            .filter(|id| *id != raft.id() && Some(*id) != self.foreign_leader);
        self.messages.extend(others.map(|to| note.to(raft, to)));
    }

    /// Returns what this member says about itself.
    fn answer(&self, raft: &Raft) -> Note {
        let serves =
            (self.is_quick && self.ailment.is_none()) || raft.has_mutation(Mutation::HealthUnchecked);
        if serves { Note::Serving } else { Note::Unsure }
    }

    /// Processes a question or an answer.
    pub(crate) fn receive(&mut self, raft: &Raft, note: Note, message: &Message) {
        if note == Note::Ask {
            self.asked_until = self.now + self.limits.timeout;
            self.messages.push(self.answer(raft).to(raft, message.from));
        } else {
            self.answers.insert(message.from, (self.now, note));
        }
    }
}
