//! Recovers a commit index that a torn write has lost.

use crate::{Entry, Index, MemberId, Mutation, Raft};

impl Raft {
    /// Commits all conf changes in the log but the last. A leader appends one only when the earlier ones are committed.
    ///
    /// The hard state follows the entries in the WAL, so a crash can keep a conf change and lose the commit index that
    /// came with it. The member would then campaign with a membership that is two changes old, whose quorums need not
    /// overlap with the current ones.
    pub(crate) fn commit_earlier_conf_changes(&mut self) {
        let entries = || self.log.iter(Index(0), self.log.last_index());
        // The first entries of a cluster come from no leader. A part of them is not a valid membership.
        let is_initial = self.log.first_index() == Index(1) && entries().all(Entry::changes_members);
        if is_initial || self.has_mutation(Mutation::EarlierChangeUncommitted) {
            return;
        }

        let changes: Vec<_> = entries().filter(|entry| entry.changes_members()).collect();
        let [.., &Entry { index, .. }, &Entry { term, .. }] = changes[..] else { return };
        // `index` belongs to the last change but one, and `term` to the leader that appended the last change.
        // As with an append, the commit index is only taken together with the term of its leader.
        if term > self.term {
            self.term = term;
            self.vote = MemberId::NONE;
        }
        self.log.commit_to(index);
    }
}
