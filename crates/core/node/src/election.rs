//! Decides when the timers of Raft run. Go etcd neither ticks nor sends while it syncs, which is why it elects on slow
//! disks, and replaces a leader whose disk hangs. A member does the same whenever it cannot hide its disk.

use raft::{Message, MessageKind, Mutation, Raft, Role, Term};

use crate::Config;
use crate::health::{Ailment, Health, Rank};
use crate::limits::Limits;
use crate::stalls::Stall;

/// Limit on the factor by which failed elections extend the time for the next one.
const SLOWDOWN_MAX: u64 = 8;

#[derive(Clone, Default, Debug)]
pub(crate) struct ElectionTimer {
    leaderless_ticks: u64,
    /// Ticks that a candidate has waited for its own disk, and now grants to those of the voters.
    credit: u64,
    /// The last term with a leader, or the term at the start.
    led_term: Option<Term>,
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
    }

    /// Passes a tick to Raft, unless its timers must stand still.
    pub(crate) fn tick(&mut self, config: &Config, raft: &mut Raft, health: &Health) {
        let (limits, soft, log_ticks) =
            (Limits::new(config), raft.soft_state(), health.stalls.ticks(Stall::Log));
        self.leaderless_ticks += 1;
        if raft.has_active_leader() {
            *self = ElectionTimer { led_term: Some(soft.term), ..ElectionTimer::default() };
        }
        // A member of a bad rank may have the only complete log, so it must campaign in the end.
        let yields =
            health.rank(config, raft).is_some_and(|(rank, _)| rank >= Rank::Stuck || !self.is_needed);
        raft.set_abstaining(log_ticks >= limits.quick || (yields && self.leaderless_ticks < limits.election));

        let clients_wait = health.stalls.quorum.ticks >= limits.timeout
            || (health.ailment == Some(Ailment::Log) && log_ticks >= limits.lasting);
        self.is_muted = config.stall_ticks > 0
            && log_ticks >= limits.stall
            && clients_wait
            && raft.transferee().is_none()
            && raft.progress().any(|peer| !peer.is_learner && peer.matched > raft.persisted_index());

        // The voters may have slower disks or links than the election timeout allows.
        let elections = soft.term.0 - self.led_term.get_or_insert(soft.term).0;
        let waits_for_disk = soft.leader.is_none() && log_ticks > 0;
        self.credit = match soft.role {
            Role::Candidate if waits_for_disk => (self.credit + 1).min(limits.memory),
            Role::Candidate => self.credit.saturating_sub(1),
            _ => 0,
        };
        let is_slowed = !self.leaderless_ticks.is_multiple_of(elections.clamp(1, SLOWDOWN_MAX));
        let waits_for_votes = soft.role == Role::Candidate && (self.credit > 0 || is_slowed);
        let waits = (waits_for_votes || waits_for_disk) && !raft.has_mutation(Mutation::ElectionTimerRuns);
        if !waits && !self.is_muted {
            raft.tick();
        }
    }
}
