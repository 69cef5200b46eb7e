//! Pending proposals: batched, and queued while there is no leader or leadership is being transferred.

use std::collections::VecDeque;

use raft::{
    ConfChange, Entry, EntryKind, Index, MemberId, Message, Mutation, ProposeError, Raft, Role, Term,
};

use crate::inflight::Inflight;
use crate::{Proposal, ProposalError};

/// A batch is complete when it reaches this size. Followers forward each batch in one message.
const BATCH_BYTES: usize = 1 << 20;

#[derive(Clone, Hash, Debug)]
struct Pending {
    /// Id of the request; `None` for proposals forwarded by other members.
    id: Option<u64>,
    entry: Entry,
    /// The term to which another member has bound the proposal, or 0.
    term: Term,
    /// Tick at which the proposal fails if no leader is known.
    deadline: u64,
}

/// Pending proposals, oldest first.
#[derive(Clone, Hash, Default, Debug)]
pub(crate) struct Proposals {
    pending: VecDeque<Pending>,
    pending_max: usize,
    failed: Vec<(u64, ProposalError)>,
    pub(crate) inflight: Inflight,
    /// Whether proposals wait because the leader is muted.
    pub(crate) is_held: bool,
    /// Proposals wait once they have used up this room in the leader's log.
    pub(crate) room_bytes: u64,
}

impl Proposals {
    pub(crate) fn new(pending_max: usize) -> Proposals {
        Proposals { pending_max, room_bytes: u64::MAX, ..Proposals::default() }
    }

    pub(crate) fn add(&mut self, proposal: Proposal, deadline: u64) {
        let Proposal { id, data } = proposal;
        self.push(Pending {
            id: Some(id),
            entry: Entry { data, ..Entry::default() },
            term: Term(0),
            deadline,
        });
    }

    /// Adds proposals that another member forwarded to this one as leader.
    pub(crate) fn add_forwarded(&mut self, raft: &mut Raft, mut message: Message, deadline: u64) {
        let term = std::mem::take(&mut message.term);
        if !may_append(raft, term) {
            return;
        }

        // Raft would drop a proposal that has to wait, and its client would wait until the timeout.
        if self.must_wait(raft) {
            for entry in message.entries {
                self.push(Pending { id: None, entry, term, deadline });
            }
            return;
        }

        for entry in message.entries.extract_if(.., |entry| waits_for_apply(raft, entry)) {
            self.push(Pending { id: None, entry, term, deadline });
        }
        for entry in &message.entries {
            self.take_room(entry);
        }
        raft.step(message);
    }

    fn take_room(&mut self, entry: &Entry) {
        self.room_bytes = self.room_bytes.saturating_sub(entry.data.len() as u64);
    }

    pub(crate) fn add_conf_change(&mut self, id: u64, change: &ConfChange, deadline: u64) {
        let entry = Entry { kind: EntryKind::ConfChange, data: change.encode(), ..Entry::default() };
        self.push(Pending { id: Some(id), entry, term: Term(0), deadline });
    }

    fn push(&mut self, pending: Pending) {
        if self.is_full() {
            return self.fail_if_local(pending.id, ProposalError::TooManyRequests);
        }
        self.pending.push_back(pending);
    }

    /// Like [`Proposals::flush`], but keeps the proposals that would make a large packet together with `sent_bytes`.
    /// The loss of that packet would block the stream, and with it all reads.
    #[cold]
    pub(crate) fn flush_small(&mut self, raft: &mut Raft, sent_bytes: &mut usize) {
        if !self.must_wait(raft) {
            let (small, large) = self.pending.drain(..).partition(|Pending { entry, .. }| {
                let fits = *sent_bytes + entry.data.len() < crate::LARGE_BYTES;
                *sent_bytes += if fits { entry.size() } else { 0 };
                fits
            });
            self.pending = small;
            self.flush(raft);
            self.pending.extend(large);
        }
    }

    /// Returns whether the queue is full.
    pub(crate) fn is_full(&self) -> bool {
        self.pending.len() >= self.pending_max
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

    /// See [`Inflight::settle`].
    pub(crate) fn settle(&mut self, raft: &Raft, deadline: u64) {
        self.inflight.settle(raft, deadline, &mut self.failed);
    }

    /// Fails the unbound requests that a leader had when it went down.
    pub(crate) fn fail_forwarded(&mut self, lost: MemberId) {
        self.inflight.expire(0, Some(lost), &mut self.failed);
    }

    /// Fails the own requests that wait for a leader.
    pub(crate) fn fail_pending(&mut self, reason: ProposalError) {
        self.failed.extend(self.pending.iter().filter_map(|pending| Some((pending.id?, reason))));
        self.pending.retain(|pending| pending.id.is_none());
    }

    /// Fails the proposal of a request, if it is still pending.
    pub(crate) fn cancel(&mut self, id: u64) {
        if let Some(at) = self.pending.iter().position(|pending| pending.id == Some(id)) {
            self.pending.remove(at);
            self.fail(id, ProposalError::NoLeader);
        }
    }

    /// Fails proposals that have waited for a leader for too long.
    pub(crate) fn expire(&mut self, now: u64) {
        self.inflight.expire(now, None, &mut self.failed);
        while self.pending.front().is_some_and(|pending| pending.deadline <= now) {
            if let Some(pending) = self.pending.pop_front() {
                self.fail_if_local(pending.id, ProposalError::NoLeader);
            }
        }
    }

    /// Returns whether the leader is unknown, muted or being replaced.
    pub(crate) fn is_paused(&self, raft: &Raft) -> bool {
        self.is_held || raft.soft_state().leader.is_none() || !raft.transferee().is_none()
    }

    fn must_wait(&self, raft: &Raft) -> bool {
        self.is_paused(raft) || self.room_bytes == 0
    }

    /// Proposes a request ahead of those that wait for room in the log.
    pub(crate) fn propose_at_once(&mut self, raft: &mut Raft, Proposal { id, data }: Proposal) {
        self.propose(raft, &[id], vec![Entry { data, ..Entry::default() }]);
    }

    /// Proposes all pending requests in batches, if a leader is known. During a leadership transfer they wait for the
    /// next leader, so that planned transfers cause no errors for clients.
    pub(crate) fn flush(&mut self, raft: &mut Raft) {
        if self.pending.is_empty() || self.must_wait(raft) {
            return;
        }

        let leads = raft.soft_state().role == Role::Leader;
        let mut conf_change_pending = leads && raft.conf_change_pending();
        let mut ids = Vec::with_capacity(self.pending.len());
        let mut batch = Vec::with_capacity(self.pending.len());
        let mut batch_bytes = 0;
        let mut waiting = Vec::new();

        while self.room_bytes > 0
            && let Some(Pending { id, entry, term, deadline }) = self.pending.pop_front()
        {
            if waits_for_apply(raft, &entry) {
                waiting.push(Pending { id, entry, term, deadline });
            } else if entry.changes_members() && conf_change_pending {
                // Raft would replace the conf change with an empty entry, and the client would wait until its timeout.
                self.fail_if_local(id, ProposalError::ConfChangePending);
            } else {
                if entry.changes_members() {
                    conf_change_pending = leads;
                }
                if may_append(raft, term) {
                    batch_bytes += entry.data.len();
                    self.take_room(&entry);
                    ids.extend(id);
                    batch.push(entry);
                }
            }

            let is_last = self.pending.is_empty() || self.room_bytes == 0;
            if batch_bytes >= BATCH_BYTES || (is_last && !batch.is_empty()) {
                self.propose(raft, &ids, std::mem::take(&mut batch));
                ids.clear();
                batch_bytes = 0;
            }
        }

        for pending in waiting.into_iter().rev() {
            self.pending.push_front(pending);
        }
    }

    fn propose(&mut self, raft: &mut Raft, ids: &[u64], batch: Vec<Entry>) {
        let reason = match raft.propose_in(self.inflight.bound_term(raft), batch) {
            Ok(()) => return self.inflight.record(raft, ids),
            Err(ProposeError::NoLeader) => ProposalError::NoLeader,
            Err(ProposeError::TooMuchUncommitted) => ProposalError::TooManyRequests,
            Err(ProposeError::Transferring | ProposeError::NotMember) => ProposalError::Dropped,
        };
        self.failed.extend(ids.iter().map(|id| (*id, reason)));
    }
}

/// Returns whether `entry` is a conf change that Raft only takes once this leader has applied more of its log. A follower
/// may have applied the previous change already, and confirmed it to the client.
///
/// Nothing waits for an uncommitted change. The two are concurrent, so nobody has checked that a quorum survives both.
fn waits_for_apply(raft: &Raft, entry: &Entry) -> bool {
    if !entry.changes_members() || raft.soft_state().role != Role::Leader || !raft.conf_change_pending() {
        return false;
    }
    (raft.committed().next().0..=raft.last_index().0)
        .all(|index| raft.entry(Index(index)).is_some_and(|entry| !entry.changes_members()))
}

/// Returns whether a proposal is unbound, or bound to the term in which this member leads.
fn may_append(raft: &Raft, term: Term) -> bool {
    let soft = raft.soft_state();
    term.0 == 0
        || (soft.role, soft.term) == (Role::Leader, term)
        || raft.has_mutation(Mutation::BoundTermIgnored)
}
