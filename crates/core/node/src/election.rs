//! Decides when the timers of Raft run. Go etcd neither ticks nor sends while it syncs, which is why it elects on slow
//! disks, and replaces a leader whose disk hangs. A member does the same whenever it cannot hide its disk.

use raft::{Message, MessageKind, Mutation, Raft, Role, Term};

use crate::Config;
use crate::health::{Ailment, Health, Rank};
use crate::limits::Limits;
use crate::stalls::Stall;

#[derive(Clone, Default, Debug)]
pub(crate) struct ElectionTimer {
    leaderless_ticks: u64,
    /// Ticks that a candidate grants to its voters, whose disks or links may be slower than the election timeout allows.
    credit: u64,
    /// The term of the last campaign.
    campaign_term: Term,
    /// The value of `leaderless_ticks` at the beginning of that campaign.
    campaign_start: u64,
    /// Ticks after which the latest late vote has arrived.
    late_ticks: u64,
    /// Whether a candidate since the last leader had a shorter log, so that it may be unable to win.
    is_needed: bool,
    /// Whether this member leads, but sends nothing, so that the others elect a leader if they can.
    pub(crate) is_muted: bool,
}

impl ElectionTimer {
    pub(crate) fn observe(&mut self, raft: &Raft, message: &Message) {
        if matches!(message.kind, MessageKind::PreVote | MessageKind::Vote) {
            let end = (raft.term_at(raft.last_index()).unwrap_or_default(), raft.last_index());
            self.is_needed |= (message.log_term, message.index) < end;
        }

        let soft = raft.soft_state();
        let is_late = soft.role != Role::Candidate || message.term < soft.term;
        if message.kind == MessageKind::VoteResp && is_late {
            let start = if message.term < self.campaign_term { 0 } else { self.campaign_start };
            self.late_ticks = self.leaderless_ticks - start;
        }
    }

    /// Passes a tick to Raft, unless its timers must stand still.
    pub(crate) fn tick(&mut self, config: &Config, raft: &mut Raft, health: &Health) {
        let limits = Limits::new(config);
        let soft = raft.soft_state();
        let log_ticks = health.stalls.ticks(Stall::Log);
        self.leaderless_ticks += 1;
        if raft.has_active_leader() {
            *self = ElectionTimer::default();
        }

        // A member of a bad rank may have the only complete log, so it must campaign in the end.
        let (rank, _) = health.rank(config, raft);
        let yields = rank >= Rank::Stuck || (rank > Rank::Well && !self.is_needed);
        raft.set_abstaining(log_ticks >= limits.quick || (yields && self.leaderless_ticks < limits.election));

        let clients_wait = health.stalls.quorum.ticks >= limits.timeout
            || (health.ailment == Some(Ailment::Log) && log_ticks >= limits.lasting);
        self.is_muted = config.stall_ticks > 0
            && log_ticks >= limits.stall
            && clients_wait
            && raft.transferee().is_none()
            && raft.progress().any(|peer| !peer.is_learner && peer.matched > raft.persisted_index());

        if soft.role == Role::Candidate && soft.term != self.campaign_term {
            self.campaign_term = soft.term;
            self.campaign_start = self.leaderless_ticks;
            self.credit = self.late_ticks.min(limits.memory);
        }

        let waits_for_disk = soft.leader.is_none() && log_ticks > 0;
        self.credit = match soft.role {
            Role::Candidate if waits_for_disk => (self.credit + 1).min(limits.memory),
            Role::Candidate => self.credit.saturating_sub(1),
            _ => 0,
        };

        let waits = (self.credit > 0 || waits_for_disk) && !raft.has_mutation(Mutation::ElectionTimerRuns);
        if !waits && !self.is_muted {
            raft.tick();
        }
    }
}
