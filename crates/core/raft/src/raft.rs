//! The consensus state machine: construction, ticks, term handling, proposals and accessors.

use bytes::Bytes;

use crate::config::Config;
use crate::log::Log;
use crate::read_index::ReadQueue;
use crate::role::ElectionCause;
use crate::tracker::{ProgressState, Tracker};
use crate::{
    CAMPAIGN_TRANSFER, ConfChange, ConfChangeV2, ConfState, Entry, EntryKind, Error, Event, HardState, Index,
    LogRead, Loss, MemberId, Message, MessageKind, ReadState, RestoredState, Role, Snapshot, SoftState, Term,
    confchange,
};

/// A message may raise the term by up to this much at any time.
const TERM_INCREMENT_MAX: u64 = 1 << 10;
/// One message per election timeout may raise the term by up to this much. A member that campaigns without pause at the
/// shortest election timeout needs more than ten years to raise the term by this much.
const TERM_JUMP_MAX: u64 = 1 << 36;

/// Reason why a proposal was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProposeError {
    /// No leader is known.
    NoLeader,
    /// A leadership transfer is in progress.
    Transferring,
    /// This member is the leader but was removed from the cluster.
    NotMember,
    /// The proposed and not yet applied entries exceed [`Config::uncommitted_bytes_max`].
    TooMuchUncommitted,
}

/// Replication progress of one member, as seen by the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerProgress {
    /// Id of the member.
    pub id: MemberId,
    /// Highest index known to be persisted on the member.
    pub matched: Index,
    /// Index of the next entry to send.
    pub next: Index,
    /// `probe`, `replicate` or `snapshot`.
    pub state: &'static str,
    /// Index of the snapshot being sent.
    pub pending_snapshot: Option<Index>,
    /// Whether appends are suspended until the member responds.
    pub paused: bool,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// Whether the member has responded since the last quorum check.
    pub recent_active: bool,
}

/// Raft state machine of one member.
#[derive(Clone, Debug)]
pub struct Raft {
    pub(crate) id: MemberId,
    pub(crate) config: Config,
    pub(crate) term: Term,
    pub(crate) vote: MemberId,
    pub(crate) role: Role,
    pub(crate) leader: MemberId,
    pub(crate) log: Log,
    pub(crate) tracker: Tracker,

    pub(crate) reads: ReadQueue,
    pub(crate) read_states: Vec<ReadState>,
    pub(crate) transferee: MemberId,
    /// The leader accepts no conf change until the entry at this index is applied.
    pub(crate) pending_conf_index: Index,
    pub(crate) uncommitted_bytes: usize,
    /// Whether the next [`Raft::ready`] must send appends, because there are new entries or a new commit index.
    pub(crate) append_due: bool,

    /// See [`Raft::loss`].
    pub(crate) loss: Option<Loss>,
    /// The last entry at the time of [`Raft::mark_restored`].
    pub(crate) restore: Option<(Index, Term)>,
    /// Term and index of the latest response that accepted an append.
    pub(crate) acknowledged: (Term, Index),
    /// Ticks since a message raised the term by more than [`TERM_INCREMENT_MAX`].
    ticks_since_term_jump: u32,
    pub(crate) election_elapsed: u32,
    pub(crate) heartbeat_elapsed: u32,
    election_timeout: u32,
    /// See [`Raft::set_abstaining`].
    is_abstaining: bool,
    /// See [`Raft::set_snapshot_bytes`].
    pub(crate) snapshot_bytes: u64,
    random: fastrand::Rng,

    pub(crate) messages: Vec<Message>,
    pub(crate) messages_after_persist: Vec<Message>,
    pub(crate) log_reads: Vec<LogRead>,
    pub(crate) restored: Option<Snapshot>,
    pub(crate) commit_flush: bool,
    pub(crate) commit_sync: bool,
    /// Commit index in the last write that had to be synced.
    pub(crate) synced_commit: Index,
    /// The write for which messages and committed entries wait. See [`Raft::has_committed_last_removal`].
    pub(crate) barrier: Option<u64>,
    pub(crate) prev_hard_state: HardState,
    pub(crate) prev_soft_state: SoftState,
    pub(crate) events: Vec<Event>,
}

impl Raft {
    /// Restores a member from its persisted state. The member starts as a follower.
    ///
    /// # Errors
    /// Returns an error if the log has a gap or does not contain the applied index.
    pub fn new(config: Config, restored: RestoredState) -> Result<Raft, Error> {
        let hard_state = restored.hard_state;
        let membership = confchange::from_conf_state(&restored.conf_state);
        let log = Log::new(restored)?;
        let mut tracker = Tracker::new(config.inflight_count_max, config.inflight_bytes_max);
        tracker.set_membership(membership, log.last_index());

        let mut raft = Raft {
            id: config.id,
            term: hard_state.term,
            vote: hard_state.vote,
            role: Role::Follower,
            leader: MemberId::NONE,
            log,
            tracker,
            reads: ReadQueue::default(),
            read_states: Vec::new(),
            transferee: MemberId::NONE,
            pending_conf_index: Index(0),
            uncommitted_bytes: 0,
            append_due: false,
            loss: None,
            restore: None,
            acknowledged: Default::default(),
            ticks_since_term_jump: config.election_ticks,
            election_elapsed: 0,
            heartbeat_elapsed: 0,
            election_timeout: 0,
            is_abstaining: false,
            snapshot_bytes: u64::MAX,
            random: fastrand::Rng::with_seed(config.seed),
            messages: Vec::new(),
            messages_after_persist: Vec::new(),
            log_reads: Vec::new(),
            restored: None,
            commit_flush: false,
            commit_sync: false,
            synced_commit: hard_state.commit,
            barrier: None,
            prev_hard_state: hard_state,
            prev_soft_state: SoftState { term: hard_state.term, ..SoftState::default() },
            events: Vec::new(),
            config,
        };

        // The recovery may raise the term, so it precedes the event that reports the term.
        raft.commit_earlier_conf_changes();
        raft.events = vec![Event::Membership(raft.conf_state()), Event::Became(raft.role, raft.term)];
        raft.randomize_election_timeout();
        Ok(raft)
    }

    /// Advances the election and heartbeat timers by one tick.
    pub fn tick(&mut self) {
        self.election_elapsed += 1;
        self.ticks_since_term_jump = self.ticks_since_term_jump.saturating_add(1);
        if self.role == Role::Leader {
            assert_eq!(self.leader, self.id, "a leader follows another member");
            self.tick_leader();
        } else if self.election_elapsed >= self.election_timeout && self.is_promotable() && !self.abstains() {
            self.election_elapsed = 0;
            self.campaign();
        }
    }

    /// Processes a message from a peer or from this member. Invalid messages are ignored.
    pub fn step(&mut self, message: Message) {
        if message.from != self.id && message.kind.is_local() {
            return;
        }
        if !self.check_term(&message) {
            return;
        }

        // The handlers below assume that a higher term has been adopted. Only a pre-vote is about a future term.
        assert!(
            message.term <= self.term
                || matches!(message.kind, MessageKind::PreVote | MessageKind::PreVoteResp)
        );

        match message.kind {
            MessageKind::Hup => self.campaign(),
            MessageKind::Vote | MessageKind::PreVote => self.handle_vote_request(&message),
            _ => match self.role {
                Role::Leader => self.step_leader(message),
                Role::Candidate | Role::PreCandidate => self.step_candidate(message),
                Role::Follower => self.step_follower(message),
            },
        }
    }

    /// Compares the message's term with the current one. Returns false if the message needs no further processing.
    fn check_term(&mut self, message: &Message) -> bool {
        use MessageKind::*;
        if message.term.0 == 0 {
            // Only local messages, proposals, read index messages and transfer requests may have no term.
            return message.kind.is_local()
                || matches!(message.kind, Prop | ReadIndex | TransferLeader | ReadIndexResp);
        }

        if message.term > self.term {
            if matches!(message.kind, Vote | PreVote) && self.is_in_leader_lease(message) {
                return false;
            }
            match message.kind {
                // Adopting the term of a pre-vote would let a member that cannot win an election depose the leader.
                PreVote => {}
                // A granted pre-vote carries the term of the intended election, a rejection the responder's current
                // term.
                PreVoteResp if !message.reject => {}
                _ if !self.may_adopt_term(message.term) => return false,
                App | Heartbeat | Snap => self.become_follower(message.term, message.from),
                _ => self.become_follower(message.term, MemberId::NONE),
            }
        } else if message.term < self.term {
            match message.kind {
                // The sender may be a leader that is unaware of this member's higher term and would keep sending
                // messages that are ignored here. The response makes the leader step down, and the next election
                // settles on one term.
                App | Heartbeat if self.config.check_quorum || self.config.pre_vote => {
                    let response = self.message(AppResp, message.from);
                    self.send_after_persist(response);
                }
                PreVote => {
                    let mut response = self.message(PreVoteResp, message.from);
                    response.reject = true;
                    self.send_after_persist(response);
                }
                _ => {}
            }
            return false;
        }
        true
    }

    /// Returns whether this member may adopt `term`, which is higher than its own. If the difference exceeds
    /// [`TERM_JUMP_MAX`], the term is raised by that much only: no single message can exhaust the range of terms, and
    /// members with distant terms still converge (docs/decisions/0018).
    pub(crate) fn may_adopt_term(&mut self, term: Term) -> bool {
        assert!(term > self.term);
        let distance = term.0 - self.term.0;
        if distance <= TERM_INCREMENT_MAX {
            return true;
        }
        if self.ticks_since_term_jump < self.config.election_ticks {
            return false;
        }

        self.ticks_since_term_jump = 0;
        if distance > TERM_JUMP_MAX {
            self.become_follower(Term(self.term.0 + TERM_JUMP_MAX), MemberId::NONE);
        }
        distance <= TERM_JUMP_MAX
    }

    /// Returns whether a vote request must be ignored because the leader lease has not expired. Requests caused by a
    /// leadership transfer override the lease.
    fn is_in_leader_lease(&self, request: &Message) -> bool {
        self.config.check_quorum
            && !self.leader.is_none()
            && self.election_elapsed < self.config.election_ticks
            && request.context != CAMPAIGN_TRANSFER
    }

    fn handle_vote_request(&mut self, request: &Message) {
        let is_pre_vote = request.kind == MessageKind::PreVote;
        // `self.vote` belongs to the current term, and would not prevent a second vote in any other.
        assert!(is_pre_vote || request.term == self.term);
        let can_vote = self.vote == request.from
            || (self.vote.is_none() && self.leader.is_none())
            || (is_pre_vote && request.term > self.term);
        let is_up_to_date = self.log.is_up_to_date(request.index, request.log_term);
        let covers_loss = self.loss.is_none_or(|loss| self.candidate_covers(loss, request));
        let grant = can_vote && is_up_to_date && covers_loss;
        if !grant {
            self.commit_from_vote(request);
        }

        let kind = if is_pre_vote { MessageKind::PreVoteResp } else { MessageKind::VoteResp };
        let mut response = self.message(kind, request.from);
        if grant {
            // A granted pre-vote carries the term of the intended election.
            response.term = request.term;
            if !is_pre_vote {
                assert!(self.vote.is_none() || self.vote == request.from, "second vote in one term");
                self.election_elapsed = 0;
                self.vote = request.from;
            }
        } else {
            response.reject = true;
            response.entries = vec![self.log.last_committed()];
        }

        // If the response left before the vote is durable, this member could crash and vote again in the same term.
        self.send_after_persist(response);
    }

    /// Returns whether the candidate that sent `request` may get the vote of this member despite `loss`.
    fn candidate_covers(&self, loss: Loss, request: &Message) -> bool {
        // An entry of a later leader follows all that were committed before. Term 0 stands for an unknown term.
        let has_later_entry = loss.term > Term(0) && request.log_term > loss.term;
        let has_same_restore = self.restore == Some((request.index, request.log_term));
        let is_leader_with_entries = request.from == loss.leader && request.index >= loss.index;
        has_later_entry || has_same_restore || is_leader_with_entries
    }

    /// Enters `term`, or stays in it, and clears all state that belongs to a leader or an election.
    pub(crate) fn reset(&mut self, term: Term) {
        assert!(term >= self.term, "the term would fall from {} to {term}", self.term);
        // The vote outlives a change of role. Clearing it within a term could elect two leaders.
        if self.term != term {
            self.term = term;
            self.vote = MemberId::NONE;
        }

        self.leader = MemberId::NONE;
        self.election_elapsed = 0;
        self.heartbeat_elapsed = 0;
        self.randomize_election_timeout();
        self.transferee = MemberId::NONE;
        self.tracker.clear_votes();
        self.pending_conf_index = Index(0);
        self.uncommitted_bytes = 0;
        self.append_due = false;
        // If a later term confirmed a pending read, its index could miss the writes of another leader.
        self.reads.clear();

        let next = self.log.last_index().next();
        for progress in self.tracker.progress.values_mut() {
            progress.reset(next);
        }
    }

    fn randomize_election_timeout(&mut self) {
        let ticks = self.config.election_ticks;
        self.election_timeout = ticks + self.random.u32(..ticks.max(1));
    }

    /// Returns whether this member may become a candidate: a voter with no pending snapshot and no lost entries.
    pub(crate) fn is_promotable(&self) -> bool {
        !self.log.unstable.has_pending_snapshot()
            && (self.loss.is_none() || self.is_just_restored())
            && self.tracker.membership.voters.contains(self.id)
    }

    /// Returns the proof that this member lacks entries that it had acknowledged. Such a member could help to elect a
    /// leader without those entries, so it does not campaign, and votes only for a member that has them all. The caller
    /// must persist the proof.
    pub fn loss(&self) -> Option<Loss> {
        self.loss
    }

    /// Sets the stored [`Raft::loss`]. Must be called before the first step.
    pub fn restore_loss(&mut self, loss: Option<Loss>) {
        self.loss = loss;
    }

    /// Declares that the log has nothing but a restore from a backup. Members with such a log elect each other despite a
    /// [`Raft::loss`]: a quorum of them is what a restore of the whole cluster leaves. Must follow [`Raft::restore_loss`].
    pub fn mark_restored(&mut self) {
        // The entries of the restored cluster must have a later term than the loss.
        if let Some(loss) = self.loss.filter(|loss| loss.term > self.term) {
            self.reset(loss.term);
        }
        self.restore = Some((self.log.last_index(), self.log.last_term()));
    }

    /// Returns whether the log has not grown since [`Raft::mark_restored`].
    pub fn is_just_restored(&self) -> bool {
        self.restore.is_some_and(|(index, _)| index == self.log.last_index())
    }

    /// Returns whether a message from the leader arrived within the election timeout.
    pub fn has_active_leader(&self) -> bool {
        !self.leader.is_none() && self.election_elapsed < self.config.election_ticks
    }

    /// Returns the ticks since a follower last heard from its leader: 0 on the leader, and the maximum if there is none.
    pub fn silent_ticks(&self) -> u64 {
        match self.role {
            Role::Leader => 0,
            _ if self.leader.is_none() => u64::MAX,
            _ => self.election_elapsed.into(),
        }
    }

    /// Starts an election immediately if this member is allowed to.
    pub fn campaign(&mut self) {
        if !self.abstains() {
            self.start_election(ElectionCause::Timeout);
        }
    }

    /// Sets whether this member leaves elections to other voters, if there are any. It still votes, and follows a
    /// leadership transfer.
    pub fn set_abstaining(&mut self, abstains: bool) {
        self.is_abstaining = abstains;
    }

    fn abstains(&self) -> bool {
        self.is_abstaining && !self.is_single_voter()
    }

    /// Gives up the leadership at once. `successor` is asked to campaign, although it may lack the last entries.
    pub fn step_down(&mut self, successor: Option<MemberId>) {
        // The request goes first, because it also sends the due appends, which `become_follower` cancels.
        if let Some(to) = successor {
            self.send_timeout_now(to);
        }
        self.become_follower(self.term, MemberId::NONE);
    }

    /// Proposes a batch of entries. The leader assigns term and index; a follower forwards the batch to the leader.
    ///
    /// # Errors
    /// Returns an error if the entries were neither appended nor forwarded.
    pub fn propose(&mut self, entries: Vec<Entry>) -> Result<(), ProposeError> {
        self.propose_in(Term(0), entries)
    }

    /// Like [`Raft::propose`], but a follower puts `term` into its message. Unless it is 0, the caller must know that the
    /// leader takes such a message.
    ///
    /// # Errors
    /// See [`Raft::propose`].
    pub fn propose_in(&mut self, term: Term, entries: Vec<Entry>) -> Result<(), ProposeError> {
        // A leader's log ends in its own term from the election on, so new entries cannot make the terms decrease.
        assert!(self.role != Role::Leader || self.log.last_term() == self.term);
        match self.role {
            Role::Leader => self.append_proposals(entries),
            Role::Follower if !self.leader.is_none() => {
                let kind = MessageKind::Prop;
                let to = self.leader;
                self.send(Message { kind, to, term, entries, ..Message::default() });
                Ok(())
            }
            _ => Err(ProposeError::NoLeader),
        }
    }

    /// Requests a read index. The result is returned as a [`ReadState`] with the same context. A request can be lost,
    /// so the caller has to retry after a timeout.
    pub fn read_index(&mut self, context: Bytes) {
        let request = Entry { data: context, ..Entry::default() };
        let kind = MessageKind::ReadIndex;
        let log_term = if self.config.confirms_own_reads { self.term } else { Term(0) };
        self.step(Message { kind, from: self.id, log_term, entries: vec![request], ..Message::default() });
    }

    /// Applies a committed conf change and returns the new membership.
    ///
    /// # Errors
    /// Returns [`Error::BadConfChange`] if the change is invalid; the membership is then unchanged.
    pub fn apply_conf_change(&mut self, change: &ConfChangeV2) -> Result<ConfState, Error> {
        let membership = confchange::apply(&self.tracker.membership, change)?;
        self.tracker.set_membership(membership, self.log.last_index());
        self.membership_changed();
        Ok(self.conf_state())
    }

    /// Requests a transfer of leadership to `to`. A follower forwards the request to the leader.
    pub fn transfer_leader(&mut self, to: MemberId) {
        self.step(Message { kind: MessageKind::TransferLeader, from: to, to: self.id, ..Message::default() });
    }

    /// Reports that a message to `peer` could not be delivered.
    pub fn report_unreachable(&mut self, peer: MemberId) {
        if self.role == Role::Leader {
            self.handle_unreachable(peer);
        }
    }

    /// Reports whether the snapshot was sent to `peer` successfully.
    pub fn report_snapshot(&mut self, peer: MemberId, ok: bool) {
        if self.role == Role::Leader {
            self.handle_snapshot_status(peer, ok);
        }
    }

    /// Removes log entries up to `index` from memory. Keeps entries that are not applied and those after a snapshot
    /// that is being sent.
    pub fn compact(&mut self, index: Index) {
        let pending_snapshots = self.tracker.progress.values().filter_map(|progress| match progress.state {
            ProgressState::Snapshot(pending) => Some(pending),
            _ => None,
        });
        // A follower continues with the entries after its snapshot. Without them it would need another snapshot.
        let keep = pending_snapshots.min().unwrap_or(index);
        self.log.compact(index.min(keep));
    }

    /// Returns the current term, vote and commit index.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote, commit: self.log.committed }
    }

    /// Returns the current leader, role and term.
    #[must_use]
    pub fn soft_state(&self) -> SoftState {
        SoftState { leader: self.leader, role: self.role, term: self.term }
    }

    /// Returns the current membership.
    #[must_use]
    pub fn conf_state(&self) -> ConfState {
        self.tracker.membership.conf_state()
    }

    /// Returns whether this member is the only voter.
    #[must_use]
    pub fn is_single_voter(&self) -> bool {
        self.tracker.membership.voters.single_voter() == Some(self.id)
    }

    /// Returns whether the configuration has voters. A new member has none until it receives the log.
    #[must_use]
    pub fn has_voters(&self) -> bool {
        !self.tracker.membership.voters.incoming.is_empty()
    }

    /// Returns whether `id` is a voter or learner.
    #[must_use]
    pub fn is_member(&self, id: MemberId) -> bool {
        self.tracker.progress.contains_key(&id)
    }

    /// Returns whether `id` is a voter, or the log has an unapplied conf change that concerns it.
    #[must_use]
    pub fn may_be_voter(&self, id: MemberId) -> bool {
        let concerns_id = |entry: &Entry| match entry.kind {
            EntryKind::Normal => false,
            EntryKind::ConfChange => ConfChange::decode(&entry.data).is_some_and(|c| c.node_id == id),
            EntryKind::ConfChangeV2 => ConfChangeV2::decode(&entry.data)
                .is_some_and(|c| c.changes.iter().any(|(_, changed)| *changed == id)),
        };
        self.tracker.membership.voters.contains(id)
            || self.log.iter(self.log.applied, self.log.last_index()).any(concerns_id)
    }

    /// Returns whether a conf change may be unapplied. Until it is applied, the leader replaces further conf changes
    /// with empty entries.
    #[must_use]
    pub fn conf_change_pending(&self) -> bool {
        self.pending_conf_index > self.log.applied
    }

    /// Returns the id of this member.
    #[must_use]
    pub fn id(&self) -> MemberId {
        self.id
    }

    /// Returns the commit index.
    #[must_use]
    pub fn committed(&self) -> Index {
        self.log.committed
    }

    /// Returns the index of the last entry that this member has persisted.
    #[must_use]
    pub fn persisted_index(&self) -> Index {
        self.log.unstable.stable
    }

    /// Returns the sequence numbers of the writes that are not persisted yet, oldest first.
    pub fn pending_writes(&self) -> impl ExactSizeIterator<Item = u64> {
        self.log.unstable.pending_writes()
    }

    /// Returns the size of the committed entries that are not applied yet.
    #[must_use]
    pub fn unapplied_bytes(&self) -> usize {
        self.log.unapplied_bytes
    }

    /// Returns the size of the proposals that this leader has appended and not applied yet.
    #[must_use]
    pub fn proposed_bytes(&self) -> usize {
        self.uncommitted_bytes
    }

    /// Returns the size of the entries that were passed to the store and are not persisted yet.
    #[must_use]
    pub fn ahead_bytes(&self) -> usize {
        self.log.ahead_bytes
    }

    /// Returns the committed entries in memory that follow `index`.
    pub fn committed_after(&self, index: Index) -> impl Iterator<Item = &Entry> {
        self.log.iter(index, self.log.committed)
    }

    /// Returns the applied index.
    #[must_use]
    pub fn applied_index(&self) -> Index {
        self.log.applied
    }

    /// Returns whether committed entries are held back until the store has applied earlier ones
    /// ([`Config::applying_bytes_max`]).
    #[must_use]
    pub fn has_unapplied_committed(&self) -> bool {
        self.log.has_unapplied_committed(self.config.ahead_bytes_max)
    }

    /// Returns the index of the first entry in memory.
    #[must_use]
    pub fn first_index(&self) -> Index {
        self.log.first_index()
    }

    /// Returns the index of the last entry.
    #[must_use]
    pub fn last_index(&self) -> Index {
        self.log.last_index()
    }

    /// Returns the term of the entry at `index` if it is in memory or directly precedes the first entry in memory.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term(index)
    }

    /// Returns the terms of the last compacted entry and of all later ones, each with its first index among them.
    #[must_use]
    pub fn terms(&self) -> Vec<(Term, Index)> {
        self.log.terms()
    }

    /// Returns the entry at `index` if it is in memory.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.log.entry(index)
    }

    /// Returns the target of the leadership transfer in progress, or [`MemberId::NONE`].
    #[must_use]
    pub fn transferee(&self) -> MemberId {
        self.transferee
    }

    /// Returns the progress of all members, this one included, ordered by id. Empty unless this member is the leader.
    pub fn progress(&self) -> impl Iterator<Item = PeerProgress> {
        let leading = self.role == Role::Leader;
        self.tracker.progress.iter().filter(move |_| leading).map(|(id, progress)| {
            let (state, pending_snapshot) = match progress.state {
                ProgressState::Probe => ("probe", None),
                ProgressState::Replicate => ("replicate", None),
                ProgressState::Snapshot(index) => ("snapshot", Some(index)),
            };
            PeerProgress {
                id: *id,
                matched: progress.matched,
                next: progress.next,
                state,
                pending_snapshot,
                paused: progress.is_paused(),
                is_learner: progress.is_learner,
                recent_active: progress.recent_active,
            }
        })
    }
}
