//! Pending proposals: batched, and queued while there is no leader or leadership is being transferred.

use std::collections::VecDeque;

use raft::{ConfChange, Entry, EntryKind, MemberId, ProposeError, Raft, Role};

use crate::{Proposal, ProposalError};

/// Maximum number of queued proposals.
const PENDING_MAX: usize = 5000;
/// A batch is complete when it reaches this size. Followers forward each batch in one message.
const BATCH_BYTES: usize = 1 << 20;
/// Number of forwarded requests that are remembered: as many as can wait on a member.
const FORWARDED_MAX: usize = 32_768;

#[derive(Debug)]
struct Pending {
    /// Id of the request; `None` for proposals forwarded by other members.
    id: Option<u64>,
    entry: Entry,
    /// Tick at which the proposal fails if no leader is known.
    deadline: u64,
}

/// Pending proposals, oldest first.
#[derive(Default, Debug)]
pub(crate) struct Proposals {
    pending: VecDeque<Pending>,
    failed: Vec<(u64, ProposalError)>,
    /// The latest requests that were forwarded, each with its leader.
    forwarded: VecDeque<(u64, MemberId)>,
}

impl Proposals {
    pub(crate) fn add(&mut self, proposal: Proposal, deadline: u64) {
        let Proposal { id, data } = proposal;
        self.push(Some(id), Entry { data, ..Entry::default() }, deadline);
    }

    /// Adds proposals that another member forwarded to this one as leader.
    pub(crate) fn add_forwarded(&mut self, entries: Vec<Entry>, deadline: u64) {
        entries.into_iter().for_each(|entry| self.push(None, entry, deadline));
    }

    pub(crate) fn add_conf_change(&mut self, id: u64, change: &ConfChange, deadline: u64) {
        let entry = Entry { kind: EntryKind::ConfChange, data: change.encode(), ..Entry::default() };
        self.push(Some(id), entry, deadline);
    }

    fn push(&mut self, id: Option<u64>, entry: Entry, deadline: u64) {
        if self.is_full() {
            return self.fail_if_local(id, ProposalError::TooManyRequests);
        }
        self.pending.push_back(Pending { id, entry, deadline });
    }

    /// Returns whether the queue is full.
    pub(crate) fn is_full(&self) -> bool {
        self.pending.len() >= PENDING_MAX
    }

    pub(crate) fn fail(&mut self, id: u64, reason: ProposalError) {
        self.failed.push((id, reason));
    }

    fn fail_if_local(&mut self, id: Option<u64>, reason: ProposalError) {
        if let Some(id) = id {
            self.fail(id, reason);
        }
    }

    pub(crate) fn take_failed(&mut self) -> Vec<(u64, ProposalError)> {
        std::mem::take(&mut self.failed)
    }

    /// Fails the requests that were forwarded to `lost`. Most of them have long had their result. They are not proposed
    /// again, because that leader may be alive and forward them to its successor.
    pub(crate) fn fail_forwarded(&mut self, lost: MemberId) {
        self.forwarded.retain(|&(id, leader)| {
            self.failed.extend((leader == lost).then_some((id, ProposalError::LeaderLost)));
            leader != lost
        });
    }

    /// Removes the proposal of a request, if it is still pending.
    pub(crate) fn cancel(&mut self, id: u64) {
        self.pending.retain(|pending| pending.id != Some(id));
    }

    /// Fails proposals that have waited for a leader for too long.
    pub(crate) fn expire(&mut self, now: u64) {
        while self.pending.front().is_some_and(|pending| pending.deadline <= now) {
            if let Some(pending) = self.pending.pop_front() {
                self.fail_if_local(pending.id, ProposalError::NoLeader);
            }
        }
    }

    /// Returns whether proposals have to wait, because no leader is known or a leadership transfer is in progress.
    pub(crate) fn must_wait(raft: &Raft) -> bool {
        raft.soft_state().leader.is_none() || !raft.transferee().is_none()
    }

    /// Proposes all pending requests in batches, if a leader is known. During a leadership transfer they wait for the
    /// next leader, so that planned transfers cause no errors for clients.
    pub(crate) fn flush(&mut self, raft: &mut Raft) {
        if self.pending.is_empty() || Proposals::must_wait(raft) {
            return;
        }
        let leads = raft.soft_state().role == Role::Leader;
        let mut conf_change_pending = leads && raft.conf_change_pending();
        let (mut ids, mut batch, mut batch_bytes) =
            (Vec::with_capacity(self.pending.len()), Vec::with_capacity(self.pending.len()), 0);
        for Pending { id, entry, .. } in self.pending.drain(..) {
            // Raft would replace the conf change with an empty entry, and the client would wait until its timeout.
            if entry.changes_members() && std::mem::replace(&mut conf_change_pending, leads) {
                self.failed.extend(id.map(|id| (id, ProposalError::ConfChangePending)));
                continue;
            }
            if let Some(id) = id.filter(|_| !leads) {
                if self.forwarded.len() == FORWARDED_MAX {
                    self.forwarded.pop_front();
                }
                self.forwarded.push_back((id, raft.soft_state().leader));
            }
            batch_bytes += entry.data.len();
            ids.push(id);
            batch.push(entry);
            if batch_bytes >= BATCH_BYTES {
                propose(raft, &mut ids, &mut batch, &mut self.failed);
                batch_bytes = 0;
            }
        }
        if !batch.is_empty() {
            propose(raft, &mut ids, &mut batch, &mut self.failed);
        }
    }
}

fn propose(
    raft: &mut Raft,
    ids: &mut Vec<Option<u64>>,
    batch: &mut Vec<Entry>,
    failed: &mut Vec<(u64, ProposalError)>,
) {
    if let Err(reason) = raft.propose(std::mem::take(batch)) {
        let reason = match reason {
            ProposeError::NoLeader => ProposalError::NoLeader,
            ProposeError::TooMuchUncommitted => ProposalError::TooManyRequests,
            ProposeError::Transferring | ProposeError::NotMember => ProposalError::Dropped,
        };
        failed.extend(ids.drain(..).flatten().map(|id| (id, reason)));
    }
    ids.clear();
}
