//! The safety properties, and what they must remember of an execution.

use std::collections::BTreeMap;

use node::ReadState;
use raft::{Entry, Index, MemberId, Raft, Term};

use crate::context::Hashed;
use crate::member::{Attempt, Member};

/// What must hold in every execution.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Property {
    /// A term has at most one leader.
    ElectionSafety,
    /// A new leader has all entries that were committed in earlier terms.
    LeaderCompleteness,
    /// Members commit and apply only the one entry that leaders have committed at an index.
    Agreement,
    /// A committed entry is synced on a quorum, and an acknowledged entry or applied conf change on its member.
    Durability,
    /// A member learns of a commit only in the term of that commit or a later one.
    CommitTerm,
    /// A receipt for other entries than the leader's does not end the search for the matching index.
    Receipt,
    /// No write is committed twice, and no proposal that was reported as lost is committed.
    AtMostOnce,
    /// A read index covers all entries that any member had applied when the read began.
    LinearizableRead,
    /// When the faults end, a leader is elected and all running members apply its log.
    Recovery,
    /// The node does not panic, keeps its own invariants, and starts after each crash.
    Assertion,
}

/// A situation that a scenario must reach, so that its search proves something.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Coverage {
    /// A leader applies an entry that it has not synced.
    LeaderAhead,
    /// A follower applies an entry that it has not synced.
    FollowerAhead,
    /// A crash loses an entry that the member has applied.
    AppliedEntryForgotten,
    /// A receipt makes the leader send further entries.
    ReceiptOpenedWindow,
    /// A leader gets a receipt for entries that it does not have.
    ReceiptOfOtherEntries,
    /// A leader gets a receipt from an earlier term.
    ReceiptOfOldTerm,
    /// A write replaces entries on the disk.
    Truncation,
    /// A repeated proposal is applied.
    RepetitionApplied,
    /// A bound proposal arrives after its term.
    LateBoundProposal,
    /// A member installs a snapshot while a write waits on it.
    SnapshotOverProposal,
    /// A write fails because it cannot be repeated safely.
    OutcomeLeftOpen,
    /// A vote request or rejection commits an entry.
    CommitFromVote,
    /// A vote request or rejection commits a conf change.
    ChangeFromVote,
    /// A crash loses the commit index of a conf change.
    ChangeForgotten,
    /// Two conf changes are committed.
    TwoChanges,
    /// A member campaigns before its election timeout.
    EarlyCampaign,
    /// A member is elected while another still leads an earlier term.
    TwoLeaders,
    /// A leader gets a read index.
    LeaderRead,
    /// A follower gets a read index.
    FollowerRead,
    /// A member that acts like Go etcd ignores a field.
    HintIgnored,
}

/// A property that does not hold.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Violation {
    /// The property.
    pub property: Property,
    /// What has happened.
    pub detail: String,
}

pub(crate) type Checked = Result<(), Violation>;

pub(crate) fn ensure(holds: bool, property: Property, detail: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Violation { property, detail: detail() }) }
}

#[derive(Clone, Hash, Default, Debug)]
pub(crate) struct History {
    leaders: BTreeMap<Term, MemberId>,
    /// The committed entries from index 1, each with the lowest term in which a leader has committed it.
    committed: Vec<(Hashed<Entry>, Term)>,
    /// The highest index that a client may have seen.
    applied: Index,
    /// The value of `applied` at the beginning of each read.
    reads: Vec<Index>,
    lost: Vec<Attempt>,
}

impl History {
    pub(crate) fn entries(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.committed.iter().map(|(entry, _)| &**entry)
    }

    pub(crate) fn on_elected(&mut self, raft: &Raft) -> Checked {
        let term = raft.soft_state().term;
        let other = self.leaders.insert(term, raft.id());
        ensure(other.is_none(), Property::ElectionSafety, || format!("term {term} has a second leader"))?;
        self.committed.iter().filter(|(_, committed_in)| *committed_in < term).try_for_each(|(entry, _)| {
            let has_entry = entry.index < raft.first_index() || raft.term_at(entry.index) == Some(entry.term);
            ensure(has_entry, Property::LeaderCompleteness, || {
                format!("the leader lacks entry {}", entry.index)
            })
        })
    }

    pub(crate) fn on_committed(
        &mut self,
        entry: &Hashed<Entry>,
        by: &Member,
        members: &[Hashed<Member>],
    ) -> Checked {
        let index = entry.index;
        let term = by.raft().soft_state().term;
        if by.is_leader() {
            let voters = &by.store.conf_state.voters;
            let copies = voters.iter().filter(|id| members[id.0 as usize - 1].disk.contains(entry)).count();
            ensure(copies > voters.len() / 2, Property::Durability, || {
                format!("entry {index} is committed, but synced on {copies} of {} voters", voters.len())
            })?;
            if index.0 > self.committed.len() as u64 {
                self.check_new_write(entry)?;
                self.committed.push((entry.clone(), term));
            }
        }

        self.check_agreement(entry)?;
        let committed_in = &mut self.committed[index.0 as usize - 1].1;
        if by.is_leader() {
            *committed_in = term.min(*committed_in);
        }
        ensure(*committed_in <= term, Property::CommitTerm, || {
            format!("a member in term {term} knows that entry {index} is committed in term {committed_in}")
        })
    }

    fn check_new_write(&self, entry: &Entry) -> Checked {
        let Some(new) = attempt(entry) else { return Ok(()) };
        let is_first =
            !self.lost.contains(&new) && self.entries().filter_map(attempt).all(|old| old[0] != new[0]);
        ensure(is_first, Property::AtMostOnce, || {
            format!("entry {} has a lost or committed write", entry.index)
        })
    }

    fn check_agreement(&self, entry: &Hashed<Entry>) -> Checked {
        let agrees = self.committed.get(entry.index.0 as usize - 1).is_some_and(|(first, _)| first == entry);
        ensure(agrees, Property::Agreement, || {
            format!("entry {} of term {} is not the committed one", entry.index, entry.term)
        })
    }

    pub(crate) fn on_applied(&mut self, entry: &Hashed<Entry>) -> Checked {
        self.applied = self.applied.max(entry.index);
        self.check_agreement(entry)
    }

    pub(crate) fn on_lost(&mut self, lost: Attempt) -> Checked {
        self.lost.push(lost);
        ensure(self.entries().all(|entry| attempt(entry) != Some(lost)), Property::AtMostOnce, || {
            format!("write {} is reported as lost, but is committed", char::from(lost[0]))
        })
    }

    /// Returns the id of a new read.
    pub(crate) fn begin_read(&mut self) -> u64 {
        self.reads.push(self.applied);
        self.reads.len() as u64 - 1
    }

    pub(crate) fn on_read(&self, read: ReadState) -> Checked {
        let seen = self.reads[read.id as usize];
        ensure(read.index >= seen, Property::LinearizableRead, || {
            format!("read {} gets index {}, but began after entry {seen} was applied", read.id, read.index)
        })
    }
}

fn attempt(entry: &Entry) -> Option<Attempt> {
    entry.data[..].try_into().ok().filter(|_| !entry.changes_members())
}
