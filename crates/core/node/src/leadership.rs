//! The one rule by which leadership moves without an election timeout: to the best voter that is up and has a better
//! rank than the leader (docs/consensus.md).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use raft::{Index, MemberId, Message, MessageKind, Raft, Role};

use crate::Config;
use crate::health::{Ailment, Health, Note, Rank};
use crate::limits::{Limits, PAUSE_FACTOR};

/// Returns the context of a `TimeoutNow` from a leader of this rank. Go etcd ignores it. Releases that send no rank decline
/// by this text if they are no better.
fn context(rank: Rank) -> &'static [u8] {
    match rank {
        Rank::Well | Rank::Arbiter | Rank::Slow => b"unfit",
        Rank::Suspect => b"urgent",
        Rank::Stuck | Rank::Leaving => b"hung",
    }
}

/// An attempt of the leader to give up its leadership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resignation {
    /// The rank of the leader.
    pub rank: Rank,
    /// Why it is slow or stuck.
    pub ailment: Option<Ailment>,
    /// For how long a stage has made no progress, or 0.
    pub stalled_ticks: u64,
    /// The voter that was asked to take over.
    pub to: MemberId,
}

#[derive(Clone, Default, Debug)]
pub(crate) struct Leadership {
    limits: Limits,
    now: u64,
    /// The followers that are up, with their ranks and the ticks at which they were last heard.
    followers: BTreeMap<MemberId, (Rank, u64)>,
    /// The voters that were asked to take over, with the ticks until which they are not asked again.
    asked: BTreeMap<MemberId, u64>,
    /// The commit index at the last tick.
    earlier_commit: Index,
    /// Tick at which the pause after the last precaution of any member ends.
    pause_end: u64,
    /// Length of that pause.
    pause_ticks: u64,
}

impl Leadership {
    pub(crate) fn new(config: &Config) -> Leadership {
        Leadership { limits: Limits::new(config), ..Leadership::default() }
    }

    pub(crate) fn observe(&mut self, message: &Message) {
        let rank = match message.kind {
            MessageKind::HeartbeatResp => Rank::of(message.reject_hint),
            // A new leader only knows that its voters are up.
            MessageKind::VoteResp if !self.followers.contains_key(&message.from) => Rank::Stuck,
            _ => return,
        };
        self.followers.insert(message.from, (rank, self.now));
    }

    /// Records that a peer is not known to be up.
    pub(crate) fn forget(&mut self, peer: MemberId) {
        self.followers.remove(&peer);
    }

    /// Records a *precaution*: a move although the leader serves. Each move extends all leases, so these become ever rarer.
    pub(crate) fn begin_pause(&mut self) {
        let Limits { pause_min, pause_max, .. } = self.limits;
        self.pause_ticks = if self.now > self.pause_end + pause_max {
            pause_min
        } else {
            (PAUSE_FACTOR * self.pause_ticks).clamp(pause_min, pause_max)
        };
        self.pause_end = self.now + self.pause_ticks;
    }

    /// Returns whether a precaution may be taken now. If so, all voters begin their pause.
    fn take_precaution(&mut self, raft: &Raft, health: &mut Health) -> bool {
        let is_allowed = self.now >= self.pause_end || raft.has_mutation(raft::Mutation::PauseIgnored);
        if is_allowed {
            self.begin_pause();
            health.tell_voters(raft, Note::Precaution);
        }
        is_allowed
    }

    pub(crate) fn tick(
        &mut self,
        config: &Config,
        raft: &mut Raft,
        health: &mut Health,
    ) -> Option<Resignation> {
        self.now += 1;
        self.followers.retain(|_, (_, heard_at)| self.now <= *heard_at + self.limits.lasting);
        self.asked.retain(|_, until| self.now < *until);
        let resignation = self.resign(config, raft, health);
        self.earlier_commit = raft.committed();
        resignation
    }

    /// Returns the rank of a follower. A member of Go etcd shows a stall only by its silence.
    fn rank_of(&self, id: MemberId) -> Rank {
        match self.followers.get(&id) {
            Some(&(rank, heard_at)) if self.now <= heard_at + self.limits.quick => rank,
            Some(&(rank, _)) => rank.max(Rank::Stuck),
            None => Rank::Leaving,
        }
    }

    /// Returns the candidate with the best rank, and then the longest log.
    fn choose(&self, raft: &Raft, candidates: impl Iterator<Item = MemberId>) -> Option<MemberId> {
        let matched = |id| raft.progress().find(|peer| peer.id == id).map(|peer| peer.matched);
        candidates
            .filter(|id| !self.asked.contains_key(id))
            .max_by_key(|id| (Reverse(self.rank_of(*id)), matched(*id)))
    }

    /// Begins a transfer if this member leads, and clients gain from another leader.
    pub(crate) fn resign(
        &mut self,
        config: &Config,
        raft: &mut Raft,
        health: &mut Health,
    ) -> Option<Resignation> {
        let (rank, ailment) = health.rank(config, raft);
        if rank == Rank::Well || raft.soft_state().role != Role::Leader {
            return None;
        }
        if self.asked.contains_key(&raft.transferee()) && self.rank_of(raft.transferee()) == Rank::Leaving {
            // A transfer to the leader itself cancels the pending one.
            raft.transfer_leader(raft.id());
        }
        if !raft.transferee().is_none() {
            return None;
        }

        let others: Vec<_> =
            raft.progress().filter(|peer| !peer.is_learner && peer.id != raft.id()).collect();
        let working = others.iter().filter(|peer| self.rank_of(peer.id) < Rank::Stuck).count();
        let are_quorum = 2 * working > others.len() + 1;
        let can_elect = match ailment {
            // This member cannot vote. A commit that it has no part in shows that the others can do without it.
            Some(Ailment::Log) => are_quorum && raft.committed() > raft.persisted_index(),
            // This member has the longest log, and would refuse its vote.
            Some(Ailment::LargePackets) => are_quorum,
            _ => true,
        };

        // Proposals wait while a successor catches up.
        let matched_min =
            if rank < Rank::Suspect { self.earlier_commit.max(Index(1)) } else { raft.first_index().prev() };
        let better = others
            .iter()
            .filter(|peer| can_elect && self.rank_of(peer.id) < rank && peer.matched >= matched_min);
        let to = self.choose(raft, better.map(|peer| peer.id))?;

        if rank == Rank::Slow && !self.take_precaution(raft, health) {
            return None;
        }

        let wait_ticks = if rank < Rank::Stuck { self.limits.memory } else { self.limits.lasting };
        self.asked.insert(to, self.now + wait_ticks);
        match ailment {
            Some(Ailment::LargePackets) => raft.step_down(Some(to)),
            _ => raft.transfer_leader(to),
        }
        let stalled_ticks = ailment.map_or(0, |ailment| health.stalled_ticks(ailment));
        Some(Resignation { rank, ailment, stalled_ticks, to })
    }

    /// Lets a planned stop ask each voter once more.
    pub(crate) fn forget_offers(&mut self) {
        self.asked.clear();
    }

    /// Adds `rank` to heartbeat responses, and marks the transfers that this rule has begun.
    pub(crate) fn mark(&self, messages: &mut [Message], rank: Rank) {
        for message in messages {
            match message.kind {
                MessageKind::HeartbeatResp => message.reject_hint = Index(rank as u64),
                MessageKind::TimeoutNow if self.asked.contains_key(&message.to) => {
                    message.context = Bytes::from_static(context(rank))
                }
                _ => {}
            }
        }
    }
}

/// Returns whether a member of this rank declines a `TimeoutNow`. An operator or a leader of Go etcd does not know the rank.
pub(crate) fn declines(offer: &Message, rank: Rank) -> bool {
    let is_urgent = [context(Rank::Suspect), context(Rank::Stuck)].contains(&&offer.context[..]);
    rank == Rank::Leaving || (rank > Rank::Arbiter && !is_urgent)
}
