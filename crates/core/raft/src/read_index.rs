//! Read index: requests for linearizable reads wait in a queue until a quorum has confirmed the leader.
//!
//! Each request gets a position in the queue. Each heartbeat carries the position of the last request (8 bytes, little
//! endian, as in etcd's raft 3.7), and the heartbeat response confirms all requests up to this position.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::quorum::Joint;
use crate::{Index, MemberId, Message};

/// Maximum number of pending requests. Further requests are dropped, and their senders have to retry.
const WAITING_MAX: usize = 4096;
/// A request that sees this many regular heartbeats has waited for more than one interval.
const SLOW_BEATS: u8 = 2;

/// A read request that waits for a quorum.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Pending {
    /// The request of this member or of a follower.
    pub(crate) request: Message,
    /// Commit index when the request arrived.
    pub(crate) index: Index,
    /// Number of regular heartbeats since then.
    pub(crate) beats: u8,
}

/// Read requests on the leader. Positions begin at 1 in every term.
#[derive(Clone, Hash, Default, Debug)]
pub(crate) struct ReadQueue {
    pending: VecDeque<Pending>,
    /// Number of requests confirmed in this term, which is the position before the front of `pending`.
    confirmed: u64,
    acked: BTreeMap<MemberId, u64>,
    /// Whether the latest confirmation has been slow, or is overdue.
    is_slow: bool,
    /// Requests that arrived before the leader has committed an entry of its term. Until then its commit index may be
    /// outdated.
    postponed: Vec<Message>,
}

impl ReadQueue {
    pub(crate) fn clear(&mut self) {
        *self = ReadQueue::default();
    }

    fn last_position(&self) -> u64 {
        self.confirmed + self.pending.len() as u64
    }

    pub(crate) fn postpone(&mut self, request: Message) {
        if self.postponed.len() < WAITING_MAX {
            self.postponed.push(request);
        }
    }

    pub(crate) fn take_postponed(&mut self) -> Vec<Message> {
        std::mem::take(&mut self.postponed)
    }

    pub(crate) fn push(&mut self, request: Message, index: Index) {
        if self.pending.len() < WAITING_MAX {
            self.pending.push_back(Pending { request, index, beats: 0 });
        }
    }

    pub(crate) fn count_beat(&mut self) {
        for pending in &mut self.pending {
            pending.beats = pending.beats.saturating_add(1);
        }
        self.is_slow |= self.pending.front().is_some_and(|pending| pending.beats >= SLOW_BEATS);
    }

    /// Returns whether requests are pending while confirmations are slow. The links may then be full, and more
    /// messages would only delay the requests further.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.is_slow && !self.pending.is_empty()
    }

    /// Returns the context for the next heartbeat; empty without pending requests.
    pub(crate) fn heartbeat_context(&self) -> Bytes {
        if self.pending.is_empty() {
            return Bytes::new();
        }
        Bytes::copy_from_slice(&self.last_position().to_le_bytes())
    }

    /// Records a heartbeat response and returns the requests that a quorum has now confirmed.
    pub(crate) fn ack(
        &mut self,
        from: MemberId,
        context: &[u8],
        own: MemberId,
        voters: &Joint,
    ) -> Vec<Pending> {
        let Ok(position) = context.try_into().map(u64::from_le_bytes) else { return Vec::new() };
        let last_position = self.last_position();
        if position > last_position {
            return Vec::new();
        }

        let acked = self.acked.entry(from).or_default();
        *acked = position.max(*acked);

        let position_of =
            |id| if id == own { last_position } else { self.acked.get(&id).copied().unwrap_or(0) };
        let reached = voters.highest_reached(position_of).min(last_position);
        let count = reached.saturating_sub(self.confirmed);
        self.confirmed += count;

        if count > 0
            && let Some(oldest) = self.pending.front()
        {
            self.is_slow = oldest.beats >= SLOW_BEATS;
        }
        self.pending.drain(..usize::try_from(count).unwrap_or(0)).collect()
    }
}
