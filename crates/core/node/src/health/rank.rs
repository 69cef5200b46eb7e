//! How good a leader a member is.

use raft::{Index, Raft};

use super::{Ailment, Health};
use crate::Config;
use crate::limits::LASTING_TIMEOUTS;
use crate::stalls::Stall;

/// How good a leader a member is, best first. A follower sends the number as `reject_hint` of its heartbeat responses,
/// where Go etcd sends 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum Rank {
    /// Nothing speaks against it.
    #[default]
    Well,
    /// See [`Config::avoids_leadership`].
    Arbiter,
    /// A stage has stalled.
    Slow,
    /// See [`crate::Input::Suspect`].
    Suspect,
    /// A stage hangs, or its appends do not reach a quorum.
    Stuck,
    /// See [`crate::Input::HandOver`].
    Leaving,
}

impl Rank {
    pub(crate) fn of(hint: Index) -> Rank {
        let ranks = [Rank::Well, Rank::Arbiter, Rank::Slow, Rank::Suspect, Rank::Stuck];
        ranks.into_iter().find(|rank| *rank as u64 == hint.0).unwrap_or(Rank::Leaving)
    }
}

impl Health {
    /// Returns the present rank, with the ailment that makes it slow or stuck.
    pub(crate) fn rank(&self, config: &Config, raft: &Raft) -> (Rank, Option<Ailment>) {
        let given = self.given_rank(config);
        match self.observed_rank(raft, self.limits.stall).filter(|_| config.moves_leadership()) {
            Some((observed, ailment)) if observed > given => (observed, Some(ailment)),
            _ => (given, None),
        }
    }

    /// Returns the rank as a successor. It is stricter than [`Health::rank`], so that a fault that all members share, or
    /// have in turn, moves no leadership.
    pub(crate) fn reported_rank(&self, config: &Config) -> Rank {
        self.given_rank(config).max(self.remembered_rank)
    }

    /// Returns for how long the stage with this ailment has made no progress.
    pub(crate) fn stalled_ticks(&self, ailment: Ailment) -> u64 {
        Stall::ALL
            .into_iter()
            .find(|stage| ailment_of(*stage) == ailment)
            .map_or(0, |stage| self.stalls.ticks(stage))
    }

    pub(super) fn remember_stalls(&mut self, raft: &Raft) {
        let rank = self.observed_rank(raft, self.limits.stall / 2).map_or(Rank::Well, |(rank, _)| rank);
        if rank >= self.remembered_rank || self.now >= self.remembered_until {
            self.remembered_rank = rank;
            self.remembered_until = self.now + self.limits.memory;
        }
    }

    fn given_rank(&self, config: &Config) -> Rank {
        if self.is_leaving {
            Rank::Leaving
        } else if self.is_suspect {
            Rank::Suspect
        } else if config.avoids_leadership {
            Rank::Arbiter
        } else {
            Rank::Well
        }
    }

    fn observed_rank(&self, raft: &Raft, stall_ticks: u64) -> Option<(Rank, Ailment)> {
        if self.link.blocks_quorum(raft) {
            return Some((Rank::Stuck, Ailment::LargePackets));
        }
        let hung = self.stalls.exceeding(stall_ticks.saturating_mul(LASTING_TIMEOUTS.into()));
        let stall = hung.or(self.stalls.exceeding(stall_ticks))?;
        let rank =
            if hung.is_some() || self.ailment == Some(Ailment::Log) { Rank::Stuck } else { Rank::Slow };
        Some((rank, ailment_of(stall)))
    }
}

fn ailment_of(stage: Stall) -> Ailment {
    match stage {
        Stall::Log => Ailment::Log,
        Stall::LogRead => Ailment::LogRead,
        Stall::Apply => Ailment::Apply,
        Stall::Commit => Ailment::Commit,
    }
}
