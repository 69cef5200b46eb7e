//! Finds out that a leader's appends do not arrive although its heartbeats do, as on a link that loses large packets.

use std::collections::BTreeSet;

use raft::{Index, MemberId, Message, MessageKind, Raft};

use crate::stalls::Timer;

/// Election timeouts after which a leader gives up.
const TIMEOUTS_MAX: u64 = 3;

#[derive(Default, Debug)]
pub(crate) struct Delivery {
    timer: Timer,
    /// Followers that wait for their own disk. Another leader would not get their acknowledgement either.
    busy: BTreeSet<MemberId>,
}

impl Delivery {
    /// Tells the leader that this member waits for its disk. Go etcd ignores the index of a heartbeat response.
    pub(crate) fn mark_busy(raft: &Raft, messages: &mut [Message]) {
        for response in messages.iter_mut().filter(|message| message.kind == MessageKind::HeartbeatResp) {
            response.index = raft.last_index();
        }
    }

    pub(crate) fn observe(&mut self, message: &Message) {
        match (message.kind, message.index) {
            (MessageKind::HeartbeatResp, Index(0)) => _ = self.busy.remove(&message.from),
            (MessageKind::HeartbeatResp, _) => _ = self.busy.insert(message.from),
            _ => {}
        }
    }

    /// Returns whether this member leads, and has long got no entry to a quorum that could do without it.
    pub(crate) fn tick(&mut self, raft: &Raft, election_ticks: u64) -> bool {
        let mut voters: Vec<_> = raft.progress().filter(|peer| !peer.is_learner).collect();
        voters.sort_unstable_by_key(|peer| std::cmp::Reverse(peer.matched));
        let quorum = voters.len() / 2 + 1;
        let replicated = voters.get(quorum - 1).map(|peer| peer.matched);
        voters.retain(|peer| {
            peer.id != raft.id() && peer.pending_snapshot.is_none() && !self.busy.contains(&peer.id)
        });
        let waiting_at = replicated.filter(|index| *index < raft.last_index() && voters.len() >= quorum);
        self.timer.tick(waiting_at.map(|index| index.0));
        self.timer.ticks >= TIMEOUTS_MAX * election_ticks
            && voters.iter().filter(|peer| peer.recent_active).count() >= quorum
    }
}
