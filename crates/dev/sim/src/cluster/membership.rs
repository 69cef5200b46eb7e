//! Random membership changes: adds learners, promotes them, removes voters and replaces members that lost their disk.

use raft::{ConfChange, ConfChangeKind, MemberId};

use super::member::Departure;
use super::world::World;
use crate::boot::member_info;

const VOTERS_MAX: usize = 5;
/// Maximum number of member ids used in one run.
const IDS_MAX: usize = 9;

impl World {
    /// Sometimes proposes a membership change.
    pub fn change_membership(&mut self) {
        if !self.rng.once_in(4) {
            return;
        }
        let Some(proposer) = self.random_running_member() else { return };
        let Some((kind, id, context)) = self.choose_conf_change() else { return };
        self.propose_conf_change(proposer, kind, id, context);
    }

    pub fn propose_conf_change(&mut self, proposer: u64, kind: ConfChangeKind, id: u64, context: Vec<u8>) {
        let request_id = self.clients.id();
        self.trace(proposer, || format!("proposes conf change: {kind:?} m{id}"));
        let change = ConfChange { id: request_id, kind, node_id: MemberId(id), context: context.into() };
        if let Some(process) = self.members.get_mut(&proposer).and_then(|m| m.process.as_mut()) {
            process.propose_conf_change(request_id, change);
        }
    }

    fn choose_conf_change(&mut self) -> Option<(ConfChangeKind, u64, Vec<u8>)> {
        let members = self.ledger.latest_model().members.clone();
        let of_kind = |wanted: bool| -> Vec<u64> {
            members.iter().filter(|(_, is_learner)| **is_learner == wanted).map(|(id, _)| *id).collect()
        };
        let voters = of_kind(false);
        let learners = of_kind(true);

        let lost = |id: &&u64| self.members.get(id).is_some_and(|m| m.departure == Some(Departure::DiskLost));
        if let Some(id) = members.keys().find(lost) {
            return Some((ConfChangeKind::RemoveNode, *id, Vec::new()));
        }

        if let Some(id) = learners.first() {
            if self.rng.once_in(10) {
                return Some((ConfChangeKind::RemoveNode, *id, Vec::new()));
            }
            // As in etcd, a learner is promoted only when it has almost caught up.
            let index = self.members.get(id)?.process.as_ref()?.applier.index();
            let ready = index.0 * 10 > self.ledger.committed_count() * 9;
            let member = store::Member { id: *id, ..store::Member::default() };
            let context = store::ConfChangeContext { member, is_promote: true };
            return ready.then(|| (ConfChangeKind::AddNode, *id, context.to_json()));
        }

        if voters.len() > 3 && self.rng.once_in(3) {
            let id = *self.rng.pick(&voters);
            return (!self.keeps_good_copy(id)).then(|| (ConfChangeKind::RemoveNode, id, Vec::new()));
        }

        if voters.len() >= VOTERS_MAX || self.members.len() >= IDS_MAX {
            return None;
        }
        let id = self.members.len() as u64 + 1;
        let as_voter = self.rng.once_in(4);
        let member = store::Member { is_learner: !as_voter, ..member_info(id) };
        let kind = if as_voter { ConfChangeKind::AddNode } else { ConfChangeKind::AddLearnerNode };
        Some((kind, id, member.to_json()))
    }
}
