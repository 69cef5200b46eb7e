//! How good a leader a member is.

use raft::{Index, Raft};

use super::{Ailment, Health};
use crate::Config;
use crate::limits::LASTING_TIMEOUTS;
use crate::stalls::Stall;

/// Best first. A follower sends the number as `reject_hint` of its heartbeat responses, where Go etcd sends 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) enum Rank {
    #[default]
    Well,
    Arbiter,
    Slow,
    Suspect,
    Stuck,
    Leaving,
}

impl Rank {
    pub(crate) fn of(hint: Index) -> Rank {
        let ranks = [Rank::Well, Rank::Arbiter, Rank::Slow, Rank::Suspect, Rank::Stuck];
        ranks.into_iter().find(|rank| *rank as u64 == hint.0).unwrap_or(Rank::Leaving)
    }
}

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
    /// See [`crate::Input::HandOver`].
    Leaving,
}

impl Health {
    /// Returns the present rank with its cause, or `None` if the member is well.
    pub(crate) fn rank(&self, config: &Config, raft: &Raft) -> Option<(Rank, Unfit)> {
        let observed = self.observed_rank(raft, self.limits.stall).filter(|_| config.moves_leadership());
        observed.into_iter().chain(self.given_rank(config)).max_by_key(|(rank, _)| *rank)
    }

    /// Returns the rank as a successor. It is stricter than [`Health::rank`], so that a fault that all members share, or
    /// have in turn, moves no leadership.
    pub(crate) fn reported_rank(&self, config: &Config) -> Rank {
        self.given_rank(config).map_or(Rank::Well, |(rank, _)| rank).max(self.remembered.0)
    }

    pub(super) fn remember_stalls(&mut self, raft: &Raft) {
        let rank = self.observed_rank(raft, self.limits.stall / 2).map_or(Rank::Well, |(rank, _)| rank);
        if rank >= self.remembered.0 || self.now >= self.remembered.1 {
            self.remembered = (rank, self.now + self.limits.memory);
        }
    }

    fn given_rank(&self, config: &Config) -> Option<(Rank, Unfit)> {
        let leaving = self.is_leaving.then_some((Rank::Leaving, Unfit::Leaving));
        leaving
            .or(self.is_suspect.then_some((Rank::Suspect, Unfit::Suspect)))
            .or(config.avoids_leadership.then_some((Rank::Arbiter, Unfit::Arbiter)))
    }

    fn observed_rank(&self, raft: &Raft, stall_ticks: u64) -> Option<(Rank, Unfit)> {
        if self.link.blocks_quorum(raft) {
            return Some((Rank::Stuck, Unfit::Undelivered));
        }
        let hung = self.stalls.exceeding(stall_ticks.saturating_mul(LASTING_TIMEOUTS.into()));
        let stall = hung.or(self.stalls.exceeding(stall_ticks))?;
        let rank =
            if hung.is_some() || self.ailment == Some(Ailment::Log) { Rank::Stuck } else { Rank::Slow };
        Some((rank, Unfit::Stalled(stall, self.stalls.ticks(stall))))
    }
}
