//! Finds out that a leader's appends do not arrive although its heartbeats do, as on a link that loses large packets.

use std::collections::BTreeMap;

use raft::{Index, MemberId, Message, MessageKind, Raft};

use crate::stalls::Timer;

/// Election timeouts after which a leader gives up.
const TIMEOUTS_MAX: u64 = 2;
/// Election timeouts for which a leader that has given up is six times as patient. If it leads again so soon, the links
/// of all members may just be slow.
const PATIENT_TIMEOUTS: u64 = 600;

#[derive(Default, Debug)]
pub(crate) struct Delivery {
    timer: Timer,
    /// Followers that wait for their own disk, with the ticks since they said so. Another leader would not get their
    /// acknowledgement either.
    busy: BTreeMap<MemberId, u64>,
    /// Remaining ticks of [`PATIENT_TIMEOUTS`].
    patient_ticks: u64,
}

impl Delivery {
    /// Tells the leader that this member waits for its disk, and which entries it has received. Go etcd ignores both.
    pub(crate) fn mark_busy(raft: &Raft, messages: &mut [Message]) {
        for response in messages.iter_mut().filter(|message| message.kind == MessageKind::HeartbeatResp) {
            response.index = raft.last_index();
            response.log_term = raft.term_at(raft.last_index()).unwrap_or_default();
        }
    }

    pub(crate) fn observe(&mut self, message: &Message) {
        match (message.kind, message.index) {
            (MessageKind::HeartbeatResp, Index(0)) => _ = self.busy.remove(&message.from),
            (MessageKind::HeartbeatResp, _) => _ = self.busy.insert(message.from, 0),
            _ => {}
        }
    }

    /// Returns whether this member has given up its leadership within [`PATIENT_TIMEOUTS`].
    pub(crate) fn has_failed_lately(&self) -> bool {
        self.patient_ticks > 0
    }

    /// Returns whether the other voters, apart from the busy ones, are enough for a quorum.
    pub(crate) fn has_spare_quorum(&self, raft: &Raft) -> bool {
        let voters = raft.conf_state().voters;
        voters.iter().filter(|id| **id != raft.id() && !self.busy.contains_key(id)).count() > voters.len() / 2
    }

    /// Returns whether this member leads, and has long got no entry to a quorum that could do without it.
    pub(crate) fn tick(&mut self, raft: &Raft, election_ticks: u64) -> bool {
        self.busy.retain(|_, ticks| {
            *ticks += 1;
            *ticks <= election_ticks
        });
        self.patient_ticks = self.patient_ticks.saturating_sub(1);
        let mut voters: Vec<_> = raft.progress().filter(|peer| !peer.is_learner).collect();
        voters.sort_unstable_by_key(|peer| std::cmp::Reverse(peer.matched));
        let quorum = voters.len() / 2 + 1;
        let replicated = voters.get(quorum - 1).map(|peer| peer.matched);
        voters.retain(|peer| {
            peer.id != raft.id() && peer.pending_snapshot.is_none() && !self.busy.contains_key(&peer.id)
        });
        let waiting_at = replicated.filter(|index| *index < raft.last_index() && voters.len() >= quorum);
        self.timer.tick(waiting_at.map(|index| index.0));
        let timeouts = if self.patient_ticks > 0 { 6 * TIMEOUTS_MAX } else { TIMEOUTS_MAX };
        let gives_up = self.timer.ticks >= timeouts * election_ticks
            && voters.iter().filter(|peer| peer.recent_active).count() >= quorum;
        if gives_up {
            self.patient_ticks = PATIENT_TIMEOUTS * election_ticks;
        }
        gives_up
    }
}
