//! Keeps the leadership away from a member that stalls, has suspect data or is an arbiter, while another is better off
//! (docs/decisions/0010). Each member judges only itself: the leader offers its leadership, and a voter may decline.

use bytes::Bytes;
use raft::{Index, MemberId, Message, MessageKind, Raft, Role};

use crate::Config;
use crate::delivery::Delivery;
use crate::stalls::{Stall, Stalls};

/// Context of a `TimeoutNow` from a leader that is unfit. Go etcd ignores the context, and never declines.
const UNFIT: &[u8] = b"unfit";
/// Context of a `TimeoutNow` from a leader that hangs. Any member that makes progress is a better leader.
const HUNG: &[u8] = b"hung";
/// Context of a `TimeoutNow` from a leader whose data is suspect or whose clients wait. Even an arbiter is better.
const URGENT: &[u8] = b"urgent";
/// A stage hangs if it stalls for this multiple of its limit.
const HUNG_FACTOR: u64 = 3;
/// Election timeouts for which a member remembers that it was slow. If all disks are slow, an election would only add
/// an outage.
const SLOW_TIMEOUTS: u64 = 10;
/// Election timeouts for which an unfit member leaves an election to the others. It may have the only complete log, so
/// it must campaign in the end.
const ABSTAIN_TIMEOUTS: u64 = 2;
/// The same after its appends did not arrive. The others are known to be a quorum, but may split their votes.
const UNDELIVERED_TIMEOUTS: u64 = 10;
/// Longest pause after all voters have declined, in election timeouts. Proposals wait during each offer.
const PAUSE_TIMEOUTS_MAX: u64 = 16;

/// Why a member should not lead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unfit {
    /// A stage has made no progress for this number of ticks.
    Stalled(Stall, u64),
    /// See [`crate::Input::Suspect`].
    Suspect,
    /// Its appends do not reach a quorum.
    Undelivered,
    /// See [`Config::avoids_leadership`].
    Arbiter,
}

/// An attempt of the leader to give up its leadership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resignation {
    /// The reason.
    pub cause: Unfit,
    /// The voter that was asked to take over, or `None` if the leader has stepped down without a successor.
    pub to: Option<MemberId>,
}

/// The offers of a leader since it became unfit.
#[derive(Default, Debug)]
struct Offers {
    /// Voters that were asked in the current round.
    asked: Vec<MemberId>,
    /// Rounds in which nobody took over.
    rounds: u64,
    /// Tick at which the last round ended.
    ended_at: u64,
}

#[derive(Default, Debug)]
pub(crate) struct Fitness {
    election_ticks: u64,
    stall_ticks: u64,
    pub(crate) stalls: Stalls,
    pub(crate) delivery: Delivery,
    /// Election timeouts for which this member abstains because it was the last leader. It has the longest log, and would
    /// win again despite its bad links.
    former_leader_timeouts: u64,
    pub(crate) is_suspect: bool,
    /// Tick until which this member counts as recently slow.
    slow_until: u64,
    leaderless_ticks: u64,
    offers: Offers,
    is_arbiter: bool,
    /// Whether a candidate since the last leader had a shorter log, so that it may be unable to win.
    is_needed: bool,
    /// The last other leader. It may have handed over because it stops.
    predecessor: MemberId,
    /// The commit index at the last tick.
    earlier_commit: Index,
}

impl Fitness {
    pub(crate) fn new(config: &Config) -> Fitness {
        let (election_ticks, stall_ticks) = (config.election_ticks.into(), config.stall_ticks);
        Fitness { election_ticks, stall_ticks, is_arbiter: config.avoids_leadership, ..Fitness::default() }
    }

    fn cause(&self) -> Option<Unfit> {
        let stall = self.stalls.exceeding(self.stall_ticks);
        let stalled = stall.map(|stall| Unfit::Stalled(stall, self.stalls.ticks(stall)));
        stalled.or(self.is_suspect.then_some(Unfit::Suspect))
    }

    /// Returns whether a stage has used half of its limit. A stall that all members share begins a little later on the
    /// followers.
    fn is_slow(&self) -> bool {
        self.stalls.exceeding(self.stall_ticks.div_ceil(2)).is_some()
    }

    /// Returns whether clients have long been waiting for a stage.
    fn hangs(&self) -> bool {
        let stall = self.stalls.exceeding(self.stall_ticks.saturating_mul(HUNG_FACTOR));
        matches!(stall, Some(Stall::Log | Stall::Apply))
    }

    pub(crate) fn tick(&mut self, raft: &mut Raft, now: u64) -> Option<Resignation> {
        self.stalls.tick(raft);
        if self.is_slow() {
            self.slow_until = now + SLOW_TIMEOUTS * self.election_ticks;
        }
        self.leaderless_ticks = if raft.has_active_leader() { 0 } else { self.leaderless_ticks + 1 };
        let (cause, soft) = (self.cause(), raft.soft_state());
        if !soft.leader.is_none() {
            self.former_leader_timeouts = if soft.role == Role::Leader { ABSTAIN_TIMEOUTS } else { 0 };
        }
        if soft.role == Role::Follower && !soft.leader.is_none() {
            self.predecessor = soft.leader;
        }
        self.is_needed &= self.leaderless_ticks > 0;
        self.update_abstention(raft);
        let earlier_commit = std::mem::replace(&mut self.earlier_commit, raft.committed());
        if self.delivery.tick(raft, self.election_ticks) && self.stall_ticks > 0 {
            self.former_leader_timeouts = UNDELIVERED_TIMEOUTS;
            let others =
                raft.progress().filter(|peer| peer.id != raft.id() && !peer.is_learner && peer.recent_active);
            let successor = others.max_by_key(|peer| peer.matched).map(|peer| peer.id);
            raft.step_down(successor);
            return Some(Resignation { cause: Unfit::Undelivered, to: None });
        }
        let Some(cause) =
            cause.or(self.is_arbiter.then_some(Unfit::Arbiter)).filter(|_| soft.role == Role::Leader)
        else {
            self.offers = Offers::default();
            return None;
        };
        // Proposals wait while a successor catches up, and an arbiter is in no hurry.
        let matched_min = if cause == Unfit::Arbiter { earlier_commit.max(Index(1)) } else { Index(0) };
        self.resign(raft, cause, matched_min.max(raft.first_index().prev()), now)
    }

    fn update_abstention(&self, raft: &mut Raft) {
        let own = match self.cause() {
            _ if self.is_arbiter && !self.is_needed => ABSTAIN_TIMEOUTS + 1,
            Some(_) => ABSTAIN_TIMEOUTS,
            None => 0,
        };
        raft.set_abstaining(
            self.leaderless_ticks < own.max(self.former_leader_timeouts) * self.election_ticks,
        );
    }

    pub(crate) fn observe(&mut self, raft: &mut Raft, message: &Message) {
        self.delivery.observe(message);
        if self.is_arbiter && matches!(message.kind, MessageKind::PreVote | MessageKind::Vote) {
            let end = (raft.term_at(raft.last_index()).unwrap_or_default(), raft.last_index());
            self.is_needed |= (message.log_term, message.index) < end;
            self.update_abstention(raft);
        }
    }

    fn resign(&mut self, raft: &mut Raft, cause: Unfit, matched_min: Index, now: u64) -> Option<Resignation> {
        if let Unfit::Stalled(Stall::Log, ticks) = cause {
            // This member cannot vote. A commit that it has no part in shows that the others can do without it.
            let is_outrun = raft.committed() > raft.persisted_index();
            let steps_down = if is_outrun {
                self.hangs() && ticks > self.stall_ticks * HUNG_FACTOR + 2 * self.election_ticks
            } else {
                // A voter that this member cannot reach, or that needs a snapshot from it, may complete their quorum.
                ticks / 2 >= self.stall_ticks
                    && raft.progress().any(|peer| peer.matched > raft.persisted_index())
                    && self.delivery.has_spare_quorum(raft)
            };
            if steps_down {
                // Unlike a transfer, this also helps if the successor cannot be reached.
                raft.step_down(None);
                return Some(Resignation { cause, to: None });
            }
            if !is_outrun {
                return None;
            }
        }
        let pause_timeouts = self.offers.rounds.min(if self.hangs() { 1 } else { PAUSE_TIMEOUTS_MAX });
        let offers = &mut self.offers;
        if !raft.transferee().is_none() || now < offers.ended_at + pause_timeouts * self.election_ticks {
            return None;
        }
        let active = || raft.progress().filter(|peer| !peer.is_learner && peer.recent_active);
        let successor = active()
            .filter(|peer| peer.id != raft.id() && peer.matched >= matched_min)
            .filter(|peer| !offers.asked.contains(&peer.id))
            .max_by_key(|peer| (cause == Unfit::Arbiter && peer.id != self.predecessor, peer.matched));
        let Some(successor) = successor else {
            if !offers.asked.is_empty() {
                *offers = Offers { asked: Vec::new(), rounds: offers.rounds + 1, ended_at: now };
            }
            return None;
        };
        offers.asked.push(successor.id);
        raft.transfer_leader(successor.id);
        Some(Resignation { cause, to: Some(successor.id) })
    }

    /// Marks the transfers among `messages` that this member has begun because it is unfit.
    pub(crate) fn mark_offers(&self, messages: &mut [Message], is_stuck: bool) {
        let Some(&to) = self.offers.asked.last() else { return };
        for offer in messages.iter_mut().filter(|m| m.kind == MessageKind::TimeoutNow && m.to == to) {
            offer.context = Bytes::from_static(if self.hangs() {
                HUNG
            } else if self.is_suspect || is_stuck {
                URGENT
            } else {
                UNFIT
            });
        }
    }

    /// Returns whether this member declines a `TimeoutNow`.
    pub(crate) fn declines(&self, offer: &Message, now: u64) -> bool {
        match &offer.context[..] {
            HUNG => self.is_slow(),
            URGENT => self.is_suspect || now < self.slow_until,
            UNFIT => !self.is_fit(now),
            _ => self.cause().is_some(),
        }
    }

    /// Returns whether nothing speaks against this member as the leader.
    pub(crate) fn is_fit(&self, now: u64) -> bool {
        !self.is_arbiter && !self.is_suspect && now >= self.slow_until && !self.delivery.has_failed_lately()
    }
}
