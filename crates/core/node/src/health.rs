//! Decides whether this member can serve its clients, and whether another one can (docs/decisions/0042).
//!
//! A member checks itself with a linearizable read, the *probe*, which needs its links, a quorum and its store. While a
//! probe is slow, the member asks the others, which answer from probes of their own.

mod forwarded;
mod link_check;
mod note;

use std::collections::BTreeMap;

use raft::{Index, MemberId, Message, Mutation, Raft, Role, Term};

use crate::stalls::{Stall, Stalls};
use crate::{Config, backlog};
use forwarded::Forwarded;
use link_check::LinkCheck;
pub(crate) use note::Note;

/// Id of the probe among the reads.
pub(crate) const PROBE: u64 = u64::MAX;
/// Ticks of waiting that raise a doubt.
const DOUBT_TICKS: u64 = 2;
/// Election timeouts between two probes while there is no doubt.
const IDLE_TIMEOUTS: u64 = 2;
/// Quick probes in a row after which a member tells others that it serves. The others recover within that time from a
/// fault that all have shared.
const SERVING_PROBES: u64 = 3;
/// Election timeouts after which a member is sick although no other is known to serve. An election takes less.
const ALONE_TIMEOUTS: u64 = 3;
/// A member that falls sick again within this many election timeouts must pass its probes for one of them.
const RELAPSE_TIMEOUTS: u64 = 30;
/// Election timeouts after which a cut link is reason enough for a takeover.
const CUT_TIMEOUTS: u64 = 60;
/// Ticks that a takeover gets before clients are sent away.
const TAKEOVER_TICKS: u64 = 4;
/// Election timeouts between two requests for a takeover. They double each time, because the bad link may be this
/// member's own, and each new leader extends the leases.
const TAKEOVER_TIMEOUTS: std::ops::RangeInclusive<u64> = 10..=3600;

/// Why a member cannot serve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ailment {
    /// The WAL makes no progress, and the store cannot run further ahead of it.
    Log,
    /// The store does not keep up with the committed entries.
    Apply,
    /// Entries that the leader has committed do not arrive in time.
    Behind,
    /// No leader with a quorum answers.
    Link,
    /// Only small messages reach the leader.
    LargePackets,
}

/// The state of a member that cannot serve writes and linearizable reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sickness {
    /// The cause.
    pub ailment: Ailment,
    /// Whether another member is known to serve them. If not, there may be no quorum anywhere.
    pub others_serve: bool,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    since: u64,
    /// The read index, once a quorum has confirmed it.
    index: Option<Index>,
}

#[derive(Default, Debug)]
pub(crate) struct Health {
    timeout: u64,
    now: u64,
    probe: Option<Probe>,
    /// Tick at which the last probe ended. A member that is still catching up after its start is not judged.
    probed_at: Option<u64>,
    /// Number of quick probes in a row, without a pause between them.
    streak: u64,
    /// Tick until which another member is interested in the probes.
    asked_until: u64,
    /// Members whose last answer was that they serve: when it came, and whether they could take over.
    serving: BTreeMap<MemberId, (u64, bool)>,
    /// Tick of the last answer that another member does not serve either, as when all are overloaded.
    answered_at: u64,
    /// The last leader, if it runs Go etcd or an older release. It would take a note as a sign that it has a quorum.
    pub(crate) foreign_leader: Option<MemberId>,
    pub(crate) forwarded: Forwarded,
    pub(crate) link: LinkCheck,
    /// Ticks for which some other member has been serving.
    serving_ticks: u64,
    pub(crate) sickness: Option<Sickness>,
    /// Tick and term in which clients were last taken back.
    recovered: Option<(u64, Term)>,
    /// Tick of the last request for a takeover, and the ticks until the next.
    takeover: Option<(u64, u64)>,
    pub(crate) messages: Vec<Message>,
}

impl Health {
    pub(crate) fn new(config: &Config) -> Health {
        Health { timeout: u64::from(config.election_ticks).max(2 * DOUBT_TICKS), ..Health::default() }
    }

    fn probe_ticks(&self) -> u64 {
        self.probe.map_or(0, |probe| self.now - probe.since)
    }

    /// Returns whether the store has long been waiting for entries that a quorum has committed.
    pub(crate) fn is_stuck(&self) -> bool {
        self.probe.is_some_and(|probe| probe.index.is_some()) && self.probe_ticks() >= self.timeout
    }

    /// Records the read index of the probe.
    pub(crate) fn confirm(&mut self, index: Index) {
        self.probe.iter_mut().for_each(|probe| probe.index = Some(index));
        self.sickness.take_if(|sickness| !sickness.others_serve);
    }

    /// Returns whether the caller must start a read with the id [`PROBE`]. `read_ticks` is the age of the oldest read.
    pub(crate) fn tick(&mut self, config: &Config, raft: &Raft, stalls: &Stalls, read_ticks: u64) -> bool {
        self.now += 1;
        self.link.tick(raft);
        let is_exhausted = backlog::is_nearly_exhausted(config, raft, stalls, self.foreign_leader.is_none());
        self.advance_probe(raft, is_exhausted);
        let waited = self
            .forwarded
            .tick(config.proposal_ticks)
            .max(read_ticks)
            .max(stalls.ticks(Stall::Log))
            .max(stalls.ticks(Stall::Apply));
        self.judge(config, raft, stalls, is_exhausted);
        if (self.probed_at.is_some() && self.probe_ticks() >= DOUBT_TICKS) || self.sickness.is_some() {
            let others = raft
                .conf_state()
                .voters
                .into_iter()
                .filter(|id| *id != raft.id() && Some(*id) != self.foreign_leader);
            self.messages.extend(others.map(|to| Note::Ask.to(raft, to)));
        }
        let has_doubt = waited >= DOUBT_TICKS
            || raft.silent_ticks() > DOUBT_TICKS
            || self.link.is_pending(raft)
            || self.sickness.is_some();
        let is_due = self.probed_at.is_none_or(|at| self.now >= at + IDLE_TIMEOUTS * self.timeout);
        let is_needed = ((has_doubt || is_due) && !raft.is_single_voter()) || self.now < self.asked_until;
        // A new member knows nobody yet, and would reject the response.
        let starts = is_needed && self.probe.is_none() && raft.has_voters();
        if starts {
            self.probe = Some(Probe { since: self.now, index: None });
        }
        starts
    }

    /// Ends the probe if its index is applied.
    fn advance_probe(&mut self, raft: &Raft, is_exhausted: bool) {
        let is_quick = self.probe.is_some() && self.probe_ticks() <= self.timeout / 2 && !is_exhausted;
        if self
            .probe
            .take_if(|probe| probe.index.is_some_and(|index| index <= raft.applied_index()))
            .is_some()
        {
            self.probed_at = Some(self.now);
            self.streak += 1;
        }
        if !is_quick {
            self.streak = 0;
        }
    }

    /// Returns why the probe is overdue.
    fn ailment(&self, raft: &Raft, stalls: &Stalls) -> Option<Ailment> {
        let (ailment, timeouts) = match self.probe?.index {
            None => (Ailment::Link, 1),
            Some(_) if stalls.ticks(Stall::Log) >= self.timeout => (Ailment::Log, 1),
            Some(index) if raft.committed() < index && raft.unapplied_bytes() == 0 => (Ailment::Behind, 1),
            // One entry can delete a million keys.
            Some(_) => (Ailment::Apply, 2),
        };
        (self.probed_at.is_some() && self.probe_ticks() >= timeouts * self.timeout).then_some(ailment)
    }

    fn judge(&mut self, config: &Config, raft: &Raft, stalls: &Stalls, is_exhausted: bool) {
        let (now, term) = (self.now, raft.soft_state().term);
        let sent_away = self.sickness.filter(|sickness| sickness.others_serve);
        // A bad link loses answers, too.
        let valid_ticks = if sent_away.is_some() { 2 * self.timeout } else { self.timeout / 2 };
        self.serving.retain(|_, (at, _)| now <= *at + valid_ticks);
        self.serving_ticks = if self.serving.is_empty() { 0 } else { self.serving_ticks + 1 };
        let has_relapsed = self
            .recovered
            .is_some_and(|(at, then)| then == term && now < at + RELAPSE_TIMEOUTS * self.timeout);
        let ailment = self.ailment(raft, stalls).or(is_exhausted.then_some(Ailment::Log));
        let ailment = ailment.or((self.link.ticks >= self.timeout / 2).then_some(Ailment::LargePackets));
        let convalescent = sent_away.filter(|_| self.streak < if has_relapsed { self.timeout } else { 1 });
        let Some(ailment) = ailment.or(convalescent.map(|sickness| sickness.ailment)) else {
            self.recovered = sent_away.map(|_| (now, term)).or(self.recovered);
            self.sickness = None;
            return;
        };
        // This evidence needs no answer, which members of Go etcd do not give.
        let is_outrun = match ailment {
            Ailment::Log => raft.has_active_leader() && raft.committed() > raft.persisted_index(),
            Ailment::LargePackets => self.streak > 0,
            _ => false,
        };
        // When a partition ends, answers may arrive shortly before the probe completes.
        let grace_ticks = if self.sickness.is_some() && sent_away.is_none() { self.timeout } else { 0 };
        let others_serve = self.serving_ticks > grace_ticks || is_outrun;
        if config.stall_ticks > 0 && self.needs_other_leader(config, raft, ailment) {
            self.request_takeover(raft);
        }
        let is_sick = match others_serve {
            true => sent_away.is_some() || self.takeover.is_none_or(|(at, _)| now >= at + TAKEOVER_TICKS),
            false => {
                (ailment == Ailment::Link || self.answered_at + self.timeout < now)
                    && self.probe_ticks() >= ALONE_TIMEOUTS * self.timeout
            }
        };
        self.sickness = (is_sick && !raft.has_mutation(Mutation::SicknessUnreported))
            .then_some(Sickness { ailment, others_serve });
    }

    /// Returns whether the link to the leader has long been cut, or writes are stuck on it. Only a new term can tell
    /// whether they are lost.
    fn needs_other_leader(&self, config: &Config, raft: &Raft, ailment: Ailment) -> bool {
        let has_stuck_writes = self.forwarded.is_stuck(self.timeout / 2);
        match (ailment, self.probe.and_then(|probe| probe.index)) {
            (Ailment::Link, _) => has_stuck_writes || self.probe_ticks() >= CUT_TIMEOUTS * self.timeout,
            // A member that is further behind may be receiving a snapshot, which a new leader would start again.
            (Ailment::Behind, Some(index)) => {
                has_stuck_writes && index.0 < raft.committed().0.saturating_add(config.catch_up_entries)
            }
            _ => false,
        }
    }

    /// Asks a member that reaches both this one and the leader to lead.
    fn request_takeover(&mut self, raft: &Raft) {
        let Some((&to, _)) = self.serving.iter().find(|(_, (_, can_lead))| *can_lead) else { return };
        let (at, pause) = self.takeover.unwrap_or_default();
        if self.now < at + pause {
            return;
        }
        let (min, max) = (TAKEOVER_TIMEOUTS.start() * self.timeout, TAKEOVER_TIMEOUTS.end() * self.timeout);
        self.takeover =
            Some((self.now, if self.now > at + 2 * max { min } else { (2 * pause).clamp(min, max) }));
        self.link.doubt(raft);
        self.messages.push(Note::TakeOver.to(raft, to));
    }

    /// Processes a note. `is_fit` tells whether this member would accept the leadership. Returns whether it has asked
    /// for it.
    pub(crate) fn receive(&mut self, raft: &mut Raft, note: Note, message: &Message, is_fit: bool) -> bool {
        let soft = raft.soft_state();
        let serves = (self.streak >= SERVING_PROBES && self.sickness.is_none())
            || raft.has_mutation(Mutation::HealthUnchecked);
        let can_lead = serves && is_fit && soft.role == Role::Follower && message.log_term == soft.term;
        match note {
            Note::Ask => {
                self.asked_until = self.now + self.timeout;
                let answer = match (serves, can_lead) {
                    (false, _) => Note::Unsure,
                    (true, false) => Note::Serving,
                    (true, true) => Note::CanLead,
                };
                self.messages.push(answer.to(raft, message.from));
            }
            Note::Unsure => {
                self.answered_at = self.now;
                self.serving.remove(&message.from);
            }
            Note::Serving | Note::CanLead => {
                _ = self.serving.insert(message.from, (self.now, note == Note::CanLead))
            }
            Note::TakeOver if can_lead => raft.transfer_leader(raft.id()),
            Note::TakeOver => {}
        }
        note == Note::TakeOver && can_lead
    }
}
