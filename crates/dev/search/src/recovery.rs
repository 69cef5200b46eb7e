//! The end of each execution: the faults end, and the cluster must work again.

use raft::{Index, MemberId};

use crate::context::Context;
use crate::history::{Checked, Property, Violation, ensure};
use crate::member::Step;
use crate::scenario::{Event, Id};
use crate::world::World;

/// Number of election timeouts that each member gets.
const ROUNDS: usize = 3;
/// Number of heartbeats within which a leader must bring its followers up to date.
const HEARTBEATS: usize = 4;

impl World {
    pub(crate) fn recover(&mut self, context: &mut Context) -> Checked {
        self.stalled.clear();
        self.partition = &[];
        self.settle(context)?;
        for candidate in std::iter::repeat_n(self.ids(), ROUNDS).flatten() {
            if !self.stopped.is_empty() && !self.must_recover_without_stopped() {
                self.start_stopped(context)?;
            }
            for leader in self.ids() {
                if self.replicate(leader, context)? {
                    return Ok(());
                }
            }
            self.accept_unknown_voters(context)?;
            self.complete(Event::Timeout(candidate), context)?;
        }
        Err(Violation { property: Property::Recovery, detail: "no leader is elected".to_owned() })
    }

    fn accept_unknown_voters(&mut self, context: &mut Context) -> Checked {
        self.ids().try_for_each(|id| self.step(id, &Step::AcceptUnknownVoters, context))
    }

    /// Returns whether a running voter knows the latest membership, and a quorum of it runs Balsa (docs/consensus.md).
    fn must_recover_without_stopped(&self) -> bool {
        self.ids().any(|id| self.can_lead(id)) && self.members.iter().all(|member| !member.is_go)
    }

    /// Returns whether a member runs, has applied all conf changes, and is one of a quorum of running voters.
    fn can_lead(&self, id: Id) -> bool {
        let last_change = self.history.entries().rfind(|entry| entry.changes_members());
        let store = &self.member(id).store;
        let voters = &store.conf_state.voters;
        self.is_running(id)
            && store.index >= last_change.map_or(Index(0), |entry| entry.index)
            && voters.contains(&MemberId(id))
            && voters.iter().filter(|voter| self.is_running(voter.0)).count() > voters.len() / 2
    }

    /// Returns whether a member leads and gets its log applied everywhere. A leader that has a quorum is not replaced,
    /// because a new term would hide a stuck replication.
    fn replicate(&mut self, id: Id, context: &mut Context) -> Result<bool, Violation> {
        for heartbeats in 0..=HEARTBEATS {
            if !self.is_running(id) || !self.member(id).is_leader() {
                return Ok(false);
            }
            if self.can_lead(id) && self.has_replicated(id) {
                return Ok(true);
            }
            if heartbeats == 1 {
                self.accept_unknown_voters(context)?;
            }
            if heartbeats < HEARTBEATS {
                self.complete(Event::Heartbeat(id), context)?;
            }
        }
        ensure(!self.can_lead(id), Property::Recovery, || format!("a follower of {id} does not catch up"))?;
        self.complete(Event::Timeout(id), context)?;
        Ok(false)
    }

    fn has_replicated(&self, id: Id) -> bool {
        let raft = self.member(id).raft();
        self.ids().filter(|peer| self.is_running(*peer) && raft.is_member(MemberId(*peer))).all(|peer| {
            let peer = self.member(peer);
            (peer.store.index, peer.raft().soft_state().term) == (raft.last_index(), raft.soft_state().term)
        })
    }
}
