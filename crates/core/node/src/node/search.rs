//! Hooks for the crate `search`, which fires timers in any order instead of counting ticks (docs/testing.md).

use std::hash::{Hash, Hasher};

use raft::Timeout;

use super::Node;
use crate::message_filter::MessageFilter;

#[doc(hidden)]
impl Node {
    /// Acts as if a timer of Raft had expired.
    pub fn expire(&mut self, timeout: Timeout) {
        self.raft.expire(timeout);
    }

    /// Accepts leaders and candidates that are not known as voters, as after a long time without a leader.
    pub fn accept_unknown_voters(&mut self) {
        self.message_filter = MessageFilter::new(0);
    }

    /// Lets an election timeout pass for the waiting reads and proposals.
    pub fn age_requests(&mut self) {
        self.now += u64::from(self.config.election_ticks);
        self.proposals.expire(self.now);
    }

    /// Hashes the state that remains after [`Node::take_output`], except what has no effect without ticks.
    ///
    /// A new field that has an effect without ticks must be hashed here, or the search takes different states for
    /// equal.
    pub fn hash_untimed(&self, state: &mut impl Hasher) {
        self.raft.hash_untimed(state);
        (&self.message_filter, &self.evidence, &self.proposals, &self.reads, &self.compaction).hash(state);
        (&self.failover, &self.conf_changes, self.applied, self.now, self.stopping).hash(state);
    }
}
