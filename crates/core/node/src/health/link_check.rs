//! Heartbeats and probes are small, so they pass a link that loses large packets. A member whose entries wait therefore
//! tries its links with a large request. That tells such a link from a slow link or disk, also if the peer runs Go etcd.

use std::collections::BTreeSet;

use raft::{MemberId, Raft, Role};

use crate::limits::Limits;

/// An entry of this size may need a large packet.
pub const LARGE_BYTES: usize = 1000;

#[derive(Clone, Default, Debug)]
pub(crate) struct LinkCheck {
    /// The peers that only small requests reach.
    narrow: BTreeSet<MemberId>,
    /// See [`crate::Output::check_link`].
    pub(crate) due: BTreeSet<MemberId>,
    /// Size of the proposals that have gone over such a link in this tick.
    pub(crate) sent_bytes: usize,
    /// Ticks until the next checks may begin.
    pause: u64,
}

impl LinkCheck {
    pub(super) fn tick(&mut self, raft: &Raft, limits: &Limits, entries_wait: bool) {
        self.pause = self.pause.saturating_sub(1);
        self.sent_bytes = 0;
        if self.pause > 0 || (!entries_wait && self.narrow.is_empty()) {
            return;
        }

        let soft = raft.soft_state();
        let voters = raft.conf_state().voters;
        self.narrow.retain(|id| voters.contains(id));
        let is_used =
            |id: &MemberId| soft.role == Role::Leader || *id == soft.leader || self.narrow.contains(id);
        self.due = voters.into_iter().filter(|id| *id != raft.id() && is_used(id)).collect();
        self.pause = limits.lasting;
    }

    pub(crate) fn record(&mut self, peer: MemberId, loses_large: bool) {
        if loses_large {
            self.narrow.insert(peer);
        } else {
            self.narrow.remove(&peer);
        }
    }

    /// Returns whether large proposals would not reach the leader.
    pub(crate) fn blocks_leader(&self, raft: &Raft) -> bool {
        self.narrow.contains(&raft.soft_state().leader)
    }

    /// Returns whether large appends of this member would not reach a quorum.
    pub(super) fn blocks_quorum(&self, raft: &Raft) -> bool {
        !self.narrow.is_empty() && 2 * self.narrow.len() >= raft.conf_state().voters.len()
    }
}
