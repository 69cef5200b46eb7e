//! The node: processes inputs and collects the resulting work.

mod search;

use std::collections::VecDeque;

use raft::{
    ConfChange, ConfChangeV2, ConfState, Index, MemberId, Message, MessageKind, Raft, RestoredState, Role,
    SoftState, Term,
};

use crate::backlog;
use crate::compaction::Compaction;
use crate::contradiction::Evidence;
use crate::election::ElectionTimer;
use crate::failover::{Failover, Progress};
use crate::health::{Health, Note, Sickness};
use crate::inflight::Inflight;
use crate::leadership::{self, Leadership, Resignation};
use crate::message_filter::MessageFilter;
use crate::proposals::Proposals;
use crate::reads::{REQUEST_NUMBER_BITS, Reads, Urgency};
use crate::{Config, Input, Output, PeerStatus, Precondition, Proposal, ProposalError, ReadSet, Status};

/// Limit on the entries that are on their way to one follower. A follower that catches up would otherwise overflow the
/// queue of the transport.
const INFLIGHT_BYTES_MAX: usize = 32 << 20;

/// State machine of a member: processes [`Input`]s and returns [`Output`]s.
#[derive(Clone, Debug)]
pub struct Node {
    config: Config,
    raft: Raft,
    message_filter: MessageFilter,
    evidence: Evidence,
    proposals: Proposals,
    reads: Reads,
    compaction: Compaction,
    election: ElectionTimer,
    leadership: Leadership,
    /// See [`Output::resignation`].
    resignation: Option<Resignation>,
    health: Health,
    failover: Option<Failover>,
    /// See [`Output::elects_early`].
    elects_early: bool,
    /// Conf change entries passed to the store for which no [`Input::ConfChangeApplied`] has arrived. Raft must not
    /// regard them as applied before that.
    conf_changes: VecDeque<Index>,
    /// Applied index reported by the store. Can be ahead of Raft's while a conf change is pending.
    applied: Index,
    conf_state: Option<ConfState>,
    /// See [`Node::last_missed`].
    last_missed: Index,
    /// Ticks since start.
    now: u64,
    stopping: bool,
}

impl Node {
    /// Restores a node from its persisted state.
    ///
    /// # Errors
    /// Returns an error if the persisted state is inconsistent.
    pub fn new(config: Config, restored: RestoredState) -> Result<Node, raft::Error> {
        let settings = raft::Config {
            election_ticks: config.election_ticks,
            pre_vote: config.pre_vote,
            message_bytes_max: config.message_bytes_max,
            inflight_count_max: config.inflight_count_max,
            omits_repeated_acks: true,
            spares_slow_links: true,
            confirms_own_reads: true,
            inflight_bytes_max: INFLIGHT_BYTES_MAX,
            applying_bytes_max: config.applying_bytes_max,
            ahead_bytes_max: config.ahead_bytes_max,
            uncommitted_bytes_max: config.uncommitted_bytes_max,
            #[cfg(feature = "mutations")]
            mutation: config.mutation,
            ..raft::Config::new(config.id, config.seed)
        };
        let mut raft = Raft::new(settings, restored)?;
        raft.restore_loss(config.loss);

        let mut node = Node {
            message_filter: MessageFilter::new(config.election_ticks),
            evidence: Evidence::default(),
            proposals: Proposals::new(config.waiting_proposals_max),
            reads: Reads::new(config.seed << REQUEST_NUMBER_BITS),
            compaction: Compaction::new(&config, &raft),
            election: ElectionTimer::default(),
            leadership: Leadership::new(&config),
            resignation: None,
            health: Health::new(&config),
            failover: None,
            elects_early: false,
            conf_changes: VecDeque::new(),
            applied: raft.applied_index(),
            conf_state: None,
            last_missed: raft.committed(),
            now: 0,
            stopping: false,
            raft,
            config,
        };
        node.campaign_if_single_voter();
        Ok(node)
    }

    /// Processes an input.
    pub fn step(&mut self, input: Input) {
        match input {
            Input::Tick => self.tick(),
            Input::Propose(proposal) => match self.rejection() {
                Some(reason) => self.proposals.fail(proposal.id, reason),
                None => {
                    if self.proposals.is_full() {
                        self.flush_proposals();
                    }
                    self.proposals.add(proposal, self.leader_deadline());
                }
            },
            Input::ProposeAsLeader { proposal, precondition } => {
                self.propose_as_leader(proposal, &precondition)
            }
            Input::ProposeConfChange { id, change } => match self.rejection() {
                Some(reason) => self.proposals.fail(id, reason),
                None => self.proposals.add_conf_change(id, &change, self.leader_deadline()),
            },
            Input::Cancel { id } => self.proposals.cancel(id),
            Input::ReadIndex { id } => self.add_read(id, Urgency::Urgent),
            Input::ConfirmLeader { id } => self.add_read(id, Urgency::Patient),
            Input::Message(message) => self.receive(message),
            Input::PeerDown { peer, turn } => self.peer_down(peer, turn),
            Input::LinkChecked { peer, loses_large } => self.health.link.record(peer, loses_large),
            Input::Receiving { parts } => self.health.received_parts = parts,
            Input::HandOver => {
                self.health.is_leaving = true;
                self.leadership.forget_offers();
                self.resign();
            }
            Input::Suspect { is_suspect } => {
                self.health.is_suspect = is_suspect;
                self.compaction.holds.withholds_snapshots = is_suspect;
            }
            Input::Committing { commit } => self.health.stalls.running_commit = commit,
            Input::DatabaseSize { bytes } => {
                self.compaction.holds.database_bytes = bytes;
                self.raft.set_snapshot_bytes(bytes);
            }
            Input::LogBounds(bounds) => self.compaction.bounds = bounds,
            Input::WaitForBackup { ticks } => self.compaction.backup_wait_ticks = ticks,
            Input::Persisted { seq } => self.raft.on_persisted(seq),
            Input::Applied { index } => {
                self.applied = self.applied.max(index);
                self.advance_applied();
            }
            Input::ConfChangeApplied { index, change } => self.conf_change_applied(index, change.as_ref()),
            Input::SnapshotSaved { index } => self.compaction.on_snapshot_saved(&mut self.raft, index),
            Input::SyncCommit => self.raft.sync_commit(),
            Input::ForceSnapshot => self.compaction.force(),
            Input::TransferLeader { to } => self.raft.transfer_leader(to),
            Input::Unreachable { peer } => {
                self.leadership.forget(peer);
                self.raft.report_unreachable(peer);
            }
            Input::OlderEntries(ends) => self.raft.restore_spilled(&ends),
            Input::SnapshotSent { peer, ok } => {
                self.compaction.holds.on_snapshot_sent(&self.raft, peer, ok, self.now);
                self.raft.report_snapshot(peer, ok);
            }
            Input::LogRead { read, entries } => {
                self.health.stalls.reads_ended += 1;
                self.compaction.holds.on_log_read(read.peer);
                self.raft.on_log_read(read, entries);
            }
            Input::Stop => {
                self.stopping = true;
                self.raft.flush_commit();
            }
        }
    }

    /// See [`Raft::restore_spilled`].
    pub fn restore_spilled(&mut self, ends: &[(Index, Term)]) {
        self.raft.restore_spilled(ends);
    }

    /// See [`Raft::mark_restored`].
    pub fn mark_restored(&mut self) {
        self.raft.mark_restored();
    }

    fn add_read(&mut self, id: u64, urgency: Urgency) {
        if let Err(reason) = self.reads.add(id, urgency) {
            self.proposals.fail(id, reason);
        }
    }

    fn receive(&mut self, message: Message) {
        if !self.message_filter.accept(&self.raft, &message, self.now) {
            return;
        }
        if !self.evidence.admit(&self.raft, &message, self.now) {
            return;
        }
        let lacks_room = backlog::refuses(&self.config, &self.raft, &message)
            || (message.kind == MessageKind::App && self.compaction.room_bytes(&self.raft) == 0);
        if lacks_room {
            return;
        }

        if let Some(note) = Note::of(&message) {
            self.receive_note(note, &message);
        } else if message.kind == MessageKind::Prop {
            let deadline = self.leader_deadline();
            self.proposals.add_forwarded(&mut self.raft, message, deadline);
        } else if message.kind == MessageKind::TimeoutNow
            && leadership::declines(&message, self.health.rank(&self.config, &self.raft).0)
        {
            // A transfer to the leader itself cancels the pending one, also in Go etcd.
            self.raft.transfer_leader(message.from);
        } else {
            if let Some(failover) = &mut self.failover {
                failover.observe(&mut self.raft, &message);
            }
            self.election.observe(&self.raft, &message);
            self.leadership.observe(&message);
            self.proposals.inflight.observe(&message);
            if message.kind == MessageKind::App && message.commit > self.raft.last_index() {
                self.last_missed = message.commit;
            }
            self.raft.step(message);
            self.health.observe_leader(&self.raft);
        }
    }

    fn receive_note(&mut self, note: Note, message: &Message) {
        match note {
            Note::Precaution => self.leadership.begin_pause(),
            _ => self.health.receive(&self.raft, note, message),
        }
    }

    fn resign(&mut self) {
        let resignation = self.leadership.resign(&self.config, &mut self.raft, &mut self.health);
        self.resignation = resignation.or(self.resignation);
    }

    fn tick(&mut self) {
        self.now += 1;
        self.tick_policy();
        self.compaction.tick(&mut self.raft, self.now);
        self.message_filter.tick(&self.raft, self.now);
        self.raft.flush_commit();
        self.proposals.expire(self.now);
    }

    fn tick_policy(&mut self) {
        let leader = self.raft.soft_state().leader;
        if !leader.is_none() {
            self.health.foreign_leader =
                (self.proposals.inflight.bound_term(&self.raft).0 == 0).then_some(leader);
        }

        let has_sent_away = self.health.sends_clients_away();
        self.health.tick(&self.config, &self.raft, self.reads.ticks(self.now));
        if self.health.sends_clients_away() && !has_sent_away {
            self.proposals.fail_pending(ProposalError::Sick);
        }

        let resignation = self.leadership.tick(&self.config, &mut self.raft, &mut self.health);
        self.resignation = resignation.or(self.resignation);
        self.election.tick(&self.config, &mut self.raft, &self.health);
        self.proposals.is_held = self.election.is_muted;
        self.health.flush(&mut self.raft);
    }

    fn flush_proposals(&mut self) {
        if self.health.link.blocks_leader(&self.raft) {
            self.proposals.flush_small(&mut self.raft, &mut self.health.link.sent_bytes);
        } else {
            self.proposals.flush(&mut self.raft);
        }
    }

    fn peer_down(&mut self, peer: MemberId, turn: u32) {
        if turn == 0 {
            self.leadership.forget(peer);
        }
        // Without pre-votes, one member with false evidence could depose the leader.
        if turn == 0 && self.config.pre_vote {
            if let Some(failover) = Failover::start(&mut self.raft, peer) {
                self.end_failover();
                self.failover = Some(failover);
                self.elects_early = true;
            } else if self.failover.is_none() {
                self.failover = Failover::join(&self.raft, peer);
            }
        }
        if let Some(failover) = &mut self.failover {
            failover.take_turn(&mut self.raft, peer, turn);
        }
    }

    fn end_failover(&mut self) {
        if let Some(failover) = self.failover.take() {
            self.proposals.fail_forwarded(failover.leader);
        }
    }

    /// Returns the work that results from all inputs since the last call.
    pub fn take_output(&mut self) -> Output {
        if self.proposals.inflight.is_unsettled(&self.raft) {
            self.proposals.settle(&self.raft, self.now + u64::from(self.config.election_ticks / 2));
        }
        match self.failover.as_ref().map(|failover| failover.progress(&self.raft)) {
            Some(Progress::Complete) => self.end_failover(),
            Some(Progress::Refuted) => self.failover = None,
            Some(Progress::Pending) | None => {}
        }

        let leads = self.raft.soft_state().role == Role::Leader;
        self.proposals.room_bytes = if leads { self.compaction.room_bytes(&self.raft) } else { u64::MAX };
        self.flush_proposals();

        let confirmed = self.raft.take_read_states();
        let mut reads = if confirmed.is_empty() { Vec::new() } else { self.confirm_reads(&confirmed) };
        self.reads.flush(&mut self.raft, self.now);

        let ready = self.raft.ready();
        if !ready.reads.is_empty() {
            reads.extend(self.confirm_reads(&ready.reads));
        }
        if let Some(snapshot) = &ready.restore {
            self.handle_restore(snapshot.index);
        }
        self.conf_changes
            .extend(ready.apply.iter().filter(|entry| entry.changes_members()).map(|entry| entry.index));

        // Like etcd, request the snapshot together with the batch that exceeds the snapshot count, not once that batch
        // is applied.
        let applied = ready.apply.last().map_or(self.raft.applied_index(), |entry| entry.index);
        self.compaction.on_apply(&ready.apply);
        let snapshot_due = self.compaction.take_due_snapshot(applied);

        let mut send = ready.messages;
        let mut send_snapshot = Vec::new();
        if send.iter().any(|message| message.kind == MessageKind::Snap) {
            send_snapshot.extend(send.extract_if(.., |message| message.kind == MessageKind::Snap));
        }

        let read_log = self.raft.take_log_reads();
        self.health.stalls.reads_begun += read_log.len() as u64;
        self.compaction.holds.observe(&self.raft, &send_snapshot, &read_log, self.now);
        self.health.forwarded.observe(&self.raft, &send, &ready.apply);

        if ready.persist.is_some() {
            send.extend(backlog::due_receipt(&self.raft));
        }
        if !send.is_empty() || !self.health.messages.is_empty() {
            self.finish_messages(&mut send);
        }
        let mut persist = ready.persist;
        if let Some(persist) = &mut persist {
            keep_last_ack(&mut persist.send);
            Inflight::announce(&mut persist.send);
        }

        let output = Output {
            persist,
            send,
            apply: ready.apply,
            reads,
            failed: self.proposals.take_failed(),
            elects_early: std::mem::take(&mut self.elects_early),
            contradiction: self.evidence.take_proof(&self.raft, self.config.election_ticks),
            resignation: self.resignation.take(),
            check_link: self.health.link.due.pop_first(),
            leadership: ready.soft_state,
            conf_state: self.conf_state.take(),
            restore: ready.restore,
            lacks_quorum: !send_snapshot.is_empty() && self.health.lacks_quorum(&self.raft),
            send_snapshot,
            hold_log: self.compaction.take_due_hold(&mut self.raft),
            read_log,
            snapshot_due,
            events: ready.events,
            suspicious: self.message_filter.take_report(),
        };
        output.assert_safe(&self.raft);
        output
    }

    /// Panics if the node or Raft contradicts itself. Reads the whole log, so only tests call it.
    pub fn assert_invariants(&self) {
        self.raft.assert_invariants();
        let applied = self.raft.applied_index();
        assert!(applied <= self.applied, "Raft takes entry {applied} for applied before the store does");
        assert!(self.conf_changes.iter().is_sorted(), "conf changes would be applied out of order");
        assert!(
            self.conf_changes.front().is_none_or(|next| *next > applied),
            "Raft has skipped a conf change"
        );
    }

    fn confirm_reads(&mut self, states: &[raft::ReadState]) -> Vec<crate::ReadState> {
        self.health.confirm(states);
        self.reads.handle_read_states(states)
    }

    /// Adds what members of Balsa tell each other to the messages of Raft.
    fn finish_messages(&mut self, send: &mut Vec<Message>) {
        keep_last_ack(send);
        self.leadership.mark(send, self.health.reported_rank(&self.config));
        Inflight::announce(send);
        backlog::mark_receipts(&self.config, &self.raft, send);

        let is_silent = || {
            backlog::is_silent(&self.config, &self.raft, &self.health.stalls, self.health.is_left_behind())
        };
        if self.election.is_muted {
            send.retain(|message| message.kind != MessageKind::Heartbeat);
        } else if is_silent() {
            send.retain(|message| message.kind != MessageKind::HeartbeatResp);
        }
        send.append(&mut self.health.messages);
    }

    /// Returns why this member cannot serve writes and linearizable reads, or `None` if it can.
    #[must_use]
    pub fn sickness(&self) -> Option<Sickness> {
        self.health.sickness
    }

    /// Returns the ticks since the start.
    #[must_use]
    pub fn ticks(&self) -> u64 {
        self.now
    }

    /// Returns the status of the node.
    #[must_use]
    pub fn status(&self) -> Status {
        let SoftState { leader, role, term } = self.raft.soft_state();
        Status {
            id: self.config.id,
            term,
            leader,
            role,
            committed: self.raft.committed(),
            applied: self.raft.applied_index(),
            first_index: self.raft.first_index(),
            last_index: self.raft.last_index(),
            last_term: self.raft.term_at(self.raft.last_index()).unwrap_or_default(),
            terms: self.raft.terms(),
            conf_state: self.raft.conf_state(),
            peers: self
                .raft
                .progress()
                .map(|peer| PeerStatus {
                    id: peer.id,
                    matched: peer.matched,
                    is_learner: peer.is_learner,
                    recent_active: peer.recent_active,
                })
                .collect(),
            transferee: self.raft.transferee(),
            snapshot_index: self.compaction.snapshot_index(),
        }
    }

    /// Returns the last entry that was committed before this process had it. Up to there, the member catches up.
    #[must_use]
    pub fn last_missed(&self) -> Index {
        self.last_missed
    }

    /// Returns the underlying Raft state machine.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns whether this member is the leader and the only member of the cluster, so that no other member waits for
    /// its messages.
    #[must_use]
    pub fn leads_single_member_cluster(&self) -> bool {
        self.raft.is_single_voter() && self.raft.progress().count() == 1
    }

    /// Returns whether [`Input::Applied`] has an immediate effect. If not, it may be delayed until the next input.
    #[must_use]
    pub fn waits_for_apply(&self) -> bool {
        let must_campaign = self.raft.is_single_voter() && self.raft.soft_state().role != Role::Leader;
        self.raft.has_unapplied_committed()
            || !self.conf_changes.is_empty()
            || must_campaign
            || self.failover.is_some()
            || self.proposals.inflight.is_unsettled(&self.raft)
    }

    fn propose_as_leader(&mut self, proposal: Proposal, precondition: &Precondition) {
        // Earlier proposals must be in the log before it is checked for conflicts.
        self.flush_proposals();
        let soft = self.raft.soft_state();
        // A proposal that waits would go to the next leader, without its precondition.
        let holds = soft.role == Role::Leader
            && soft.term == precondition.term
            && !self.proposals.is_paused(&self.raft)
            && precondition.read_set.as_deref().is_none_or(|read_set| self.is_unchanged(read_set));
        match self.rejection().or((!holds).then_some(ProposalError::Dropped)) {
            Some(reason) => self.proposals.fail(proposal.id, reason),
            // The next input may invalidate the precondition, and a full log must not keep leases from expiring.
            None => self.proposals.propose_at_once(&mut self.raft, proposal),
        }
    }

    /// Returns whether no entry conflicts with the read set. An entry that is no longer in memory counts as a conflict.
    fn is_unchanged(&self, read_set: &dyn ReadSet) -> bool {
        (read_set.applied().next().0..=self.raft.last_index().0)
            .all(|index| self.raft.entry(Index(index)).is_some_and(|entry| !read_set.conflicts_with(entry)))
    }

    fn rejection(&self) -> Option<ProposalError> {
        self.stopping.then_some(ProposalError::Stopped)
    }

    /// Returns the tick at which a new proposal stops waiting for a leader.
    fn leader_deadline(&self) -> u64 {
        self.now + self.config.proposal_ticks
    }

    /// Reports applied entries to Raft, up to the first pending conf change.
    fn advance_applied(&mut self) {
        let barrier = self.conf_changes.front().map_or(Index(u64::MAX), |index| index.prev());
        self.raft.on_applied(self.applied.min(barrier));
        self.compaction.compact(&mut self.raft, self.now);
        self.campaign_if_single_voter();
    }

    fn conf_change_applied(&mut self, index: Index, change: Option<&ConfChange>) {
        while self.conf_changes.front().is_some_and(|front| *front <= index) {
            self.conf_changes.pop_front();
        }
        // A snapshot from the leader that is being installed has already replaced the membership, including this
        // change.
        let replaced = index < self.raft.first_index();
        if let Some(change) = change.filter(|_| !replaced) {
            // The store has validated the change, so a refusal means that the two have different members.
            let changed = self.raft.apply_conf_change(&ConfChangeV2::from(change));
            assert!(changed.is_ok(), "Raft refuses entry {index}, which the store has applied: {changed:?}");
        }
        self.conf_state = Some(self.raft.conf_state());
        // The client has its response, and may propose the next change before `Input::Applied` arrives.
        self.applied = self.applied.max(index);
        self.advance_applied();
    }

    fn handle_restore(&mut self, index: Index) {
        self.conf_changes.clear();
        self.proposals.inflight.on_restore(&self.raft);
        self.compaction.on_snapshot_saved(&mut self.raft, index);
        self.conf_state = Some(self.raft.conf_state());
    }

    /// Starts an election without waiting for the election timeout if this member is the only voter.
    fn campaign_if_single_voter(&mut self) {
        if self.raft.is_single_voter() && self.raft.soft_state().role == Role::Follower {
            self.raft.campaign();
        }
    }
}

/// Removes append responses that are covered by a later one to the same peer.
pub fn keep_last_ack(messages: &mut Vec<Message>) {
    let is_ack = |message: &Message| message.kind == MessageKind::AppResp && !message.reject;
    let Some(last) = messages.iter().rposition(is_ack) else { return };
    let Message { to, term, index, .. } = messages[last];
    let mut position = 0;
    messages.retain(|message| {
        let covered = is_ack(message) && (message.to, message.term) == (to, term) && message.index <= index;
        position += 1;
        !covered || position > last
    });
}
