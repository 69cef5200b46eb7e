//! Steps the node and splits its output into work items, in the order in which the caller must process them.

use node::{Input, Node, Output, ProposalError, ReadState, Resignation, Sickness, SuspiciousMessage};
use raft::{Event, Index, Loss, MemberId, Message, SoftState};

use crate::access::AccessChanges;
use crate::mutation::InjectedMutation;
use crate::{
    Applier, ApplyJob, ControlJob, EntryBatch, FileJob, Finding, LogJob, Mutation, Sleep, SyncedIndex,
};

/// Maximum number of entries that may be applied at once on the thread that steps the node.
const ENTRIES_MAX: usize = 8;

/// Work item from an output of the node.
#[derive(Debug)]
pub enum Work {
    /// This member serves linearizable reads without a quorum once it has applied this index. `None` if every read
    /// needs a quorum. Must take effect before messages are sent.
    LocalReads(Option<Index>),
    /// This member has given up its leader before the election timeout. Call [`crate::Lessor::cover_early_election`].
    EarlyElection,
    /// This leader has committed a change of users, roles or members that it cannot apply yet. Requests must wait for
    /// this index before they are checked. Must take effect before messages are sent.
    AccessChange(Index),
    /// This member tries to give up its leadership. Write that to the log output.
    Resigning(Resignation),
    /// See [`Output::check_link`].
    CheckLink(MemberId),
    /// [`Node::sickness`] has changed.
    Sickness(Option<Sickness>),
    /// The leader has proved the log of this member wrong. End the member.
    Contradicted(Finding),
    /// Store this as [`crate::LogStatus::loss`]. Must be durable before messages are sent.
    Loss(Option<Loss>),
    /// Store this as [`crate::LogStatus::has_only_copy`].
    OnlyCopy(bool),
    /// Send messages.
    Send(Vec<Message>),
    /// Pass this to the [`crate::LogWriter`], which persists it, then report [`Input::Persisted`].
    Persist {
        /// The write.
        job: LogJob,
        /// Whether the thread that steps the node may execute the write instead of the WAL thread. Such a write is the
        /// last work item of its output, so that the apply thread works during the sync.
        inline: bool,
    },
    /// Pass this to [`crate::SnapshotFiles`].
    Files(FileJob),
    /// Write events to the log output.
    Log {
        /// Events of the Raft state machine.
        events: Vec<Event>,
        /// An invalid message.
        suspicious: Option<SuspiciousMessage>,
    },
    /// Publish leader, role and term.
    Leadership(SoftState),
    /// Pass this to the [`crate::Applier`].
    Apply {
        /// The job.
        job: ApplyJob,
        /// Whether the thread that steps the node may execute the job instead of the apply thread, provided that
        /// [`Consensus::may_apply_inline`] also returns true.
        inline: bool,
    },
    /// Serve confirmed reads, and report failed requests. Call [`crate::Lessor::observe_log`] first.
    Respond {
        /// Confirmed reads.
        reads: Vec<ReadState>,
        /// Failed proposals and reads.
        failed: Vec<(u64, ProposalError)>,
    },
    /// [`Consensus::permitted_sleep`] has changed. Pass this to [`crate::Inbox::change_sleep`], because the raft thread
    /// may be asleep while another thread steps the node.
    Sleep(Sleep),
}

/// Steps the node and orders the resulting work.
pub struct Consensus {
    node: Node,
    output: Output,
    /// Whether the current output has a write that may be executed on the thread that steps the node.
    writes_inline: bool,
    /// New leadership that the applier does not know yet.
    leadership: Option<SoftState>,
    /// Latest value of [`Work::LocalReads`].
    local_reads: Option<Index>,
    local_reads_changed: bool,
    access_changes: AccessChanges,
    synced: SyncedIndex,
    /// Latest value of [`Work::Sickness`].
    sickness: Option<Sickness>,
    /// Latest value of [`Work::Loss`].
    loss: Option<Loss>,
    /// The commit index when the lost entries were back in memory.
    regained: Option<Index>,
    /// The commit index with which the log has conflicted with that of a leader, until another leader continues it.
    conflict: Option<Index>,
    /// Sequence number of the last write, until it is persisted.
    unpersisted: Option<u64>,
    /// Latest value of [`Work::Sleep`].
    sleep: Sleep,
    mutation: InjectedMutation,
}

impl Consensus {
    /// Creates the stage for a new node, whose log has this status.
    pub fn new(mut node: Node, log_status: crate::data::status::LogStatus) -> Consensus {
        let raft = node.raft();
        let snapshot = Index(raft.first_index().0 - 1);
        if log_status.is_just_restored(snapshot, raft.term_at(raft.last_index()).unwrap_or_default()) {
            node.mark_restored();
        }

        let synced = SyncedIndex::default();
        synced.advance(node.raft().committed());
        Consensus {
            loss: node.raft().loss(),
            regained: None,
            conflict: log_status.has_only_copy.then(|| node.raft().committed()),
            node,
            synced,
            sickness: None,
            output: Output::default(),
            writes_inline: false,
            leadership: None,
            local_reads: None,
            local_reads_changed: false,
            access_changes: AccessChanges::default(),
            unpersisted: None,
            sleep: Sleep::Deep,
            mutation: InjectedMutation::default(),
        }
    }

    /// Injects a bug. Has no effect without the feature `mutations`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Returns the node.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns how far files may follow the store.
    pub fn synced(&self) -> &SyncedIndex {
        &self.synced
    }

    /// Processes an input.
    pub fn step(&mut self, mut input: Input) {
        if let Input::Persisted { seq } = input {
            self.unpersisted = self.unpersisted.filter(|newest| *newest > seq);
        }
        if self.mutation.is(Mutation::CancelForgotten) && matches!(input, Input::Cancel { .. }) {
            return;
        }
        if self.mutation.is(Mutation::LeaseExpiredByFollower)
            && let Input::ProposeAsLeader { proposal, .. } = input
        {
            input = Input::Propose(proposal);
        }
        self.node.step(input);
    }

    /// Processes inputs on the calling thread while the raft thread sleeps. `queued` are earlier inputs for which the
    /// raft thread was not woken. Returns the inputs that only the raft thread can process. In a single-member cluster,
    /// the thread that steps the node also writes the WAL. There, all `inputs` are returned if the caller must not
    /// block or if earlier work is not complete.
    pub fn step_on_caller(
        &mut self,
        queued: impl IntoIterator<Item = Input>,
        inputs: Vec<Input>,
        may_block: bool,
    ) -> Vec<Input> {
        for input in queued {
            self.step(input);
        }

        let is_idle = self.unpersisted.is_none() && !self.node.waits_for_apply();
        if self.node.leads_single_member_cluster() && !(may_block && is_idle) {
            return if self.mutation.is(Mutation::InputsForgotten) { Vec::new() } else { inputs };
        }

        for input in inputs {
            self.step(input);
        }
        Vec::new()
    }

    /// Returns how the raft thread may sleep once all work is passed on. [`Input::Applied`] only needs to wake it if
    /// the node waits for that report.
    pub fn permitted_sleep(&self) -> Sleep {
        self.sleep
    }

    /// Collects the work that results from all inputs since the last call. The caller must have processed all earlier
    /// work.
    pub fn take_output(&mut self) -> &Output {
        self.output = self.node.take_output();
        let committed = self.node.raft().committed();
        let persisted = self.node.raft().persisted_index();
        self.synced.advance(if self.mutation.is(Mutation::DatabaseAheadOfLog) {
            committed
        } else {
            committed.min(persisted)
        });
        self.synced.set_syncing(persisted < self.node.raft().last_index());

        let is_only_member = self.node.leads_single_member_cluster();
        self.writes_inline = is_only_member && self.unpersisted.is_none() && self.output.persist.is_some();
        self.update_local_reads(is_only_member || self.mutation.is(Mutation::ReadWithoutQuorum));
        &self.output
    }

    /// Updates the value of [`Work::LocalReads`]. A single member applies each write before acknowledging it.
    /// Members that were removed may have acknowledged writes that this member has not applied yet, but the log
    /// contains these writes. Reads therefore wait until the current last index is applied.
    fn update_local_reads(&mut self, is_only_member: bool) {
        if is_only_member != self.local_reads.is_some() {
            self.local_reads = is_only_member.then(|| self.node.raft().last_index());
            self.local_reads_changed = true;
        }
    }

    /// Follows a change of [`raft::Raft::loss`]. The stored loss ends only when the regained entries are synced.
    #[cold]
    fn follow_loss(&mut self) -> Option<Work> {
        let raft = self.node.raft();
        if raft.loss().is_none() {
            let regained = *self.regained.get_or_insert(raft.committed());
            if self.synced.get() < regained {
                return None;
            }
        }

        self.loss = raft.loss();
        self.regained = None;
        Some(Work::Loss(self.loss))
    }

    /// Returns [`Work::OnlyCopy`] if a conflict with the log of a leader has begun or ended.
    #[cold]
    fn follow_conflict(&mut self) -> Option<Work> {
        let raft = self.node.raft();
        let is_contradicted =
            self.output.contradiction == Some(node::Contradiction::OtherHistory) && !raft.is_just_restored();
        // Only a leader that has all committed entries of this member can commit one of its own after them.
        let is_continued = |index: Index| {
            raft.committed() > index && raft.term_at(raft.committed()) == Some(raft.soft_state().term)
        };
        self.conflict = match self.conflict {
            None if is_contradicted => Some(raft.committed()),
            Some(index) if !is_contradicted && is_continued(index) => None,
            None | Some(_) => return None,
        };
        Some(Work::OnlyCopy(self.conflict.is_some()))
    }

    /// Returns the next work item of the current output.
    pub fn next_work(&mut self) -> Option<Work> {
        if std::mem::take(&mut self.local_reads_changed) {
            return Some(Work::LocalReads(self.local_reads));
        }
        if self.node.raft().loss() != self.loss
            && let Some(work) = self.follow_loss()
        {
            return Some(work);
        }
        if (self.conflict.is_some() || self.output.contradiction.is_some())
            && let Some(work) = self.follow_conflict()
        {
            return Some(work);
        }
        if let Some(contradiction) = self.output.contradiction.take() {
            return Some(Work::Contradicted(match contradiction {
                _ if self.node.raft().is_just_restored() => Finding::OldClusterRuns,
                node::Contradiction::LostEntries => Finding::LeaderExpectsEntries,
                node::Contradiction::OtherHistory => Finding::OtherHistory,
            }));
        }

        let output = &mut self.output;
        if std::mem::take(&mut output.elects_early) {
            return Some(Work::EarlyElection);
        }
        if let Some(resignation) = output.resignation.take() {
            return Some(Work::Resigning(resignation));
        }
        if let Some(peer) = output.check_link.take() {
            return Some(Work::CheckLink(peer));
        }
        if self.sickness != self.node.sickness() {
            self.sickness = self.node.sickness();
            return Some(Work::Sickness(self.sickness));
        }

        if !output.send.is_empty() {
            if let Some(index) = self.access_changes.find(self.node.raft()) {
                return Some(Work::AccessChange(index));
            }
            return Some(Work::Send(std::mem::take(&mut output.send)));
        }
        if !self.writes_inline && output.persist.is_some() {
            return self.next_write();
        }
        if let Some(hold) = output.hold_log.take() {
            return Some(Work::Files(FileJob::HoldForFollowers(hold)));
        }
        if let Some(read) = output.read_log.pop() {
            return Some(Work::Files(FileJob::Read(read)));
        }

        if !output.events.is_empty() || output.suspicious.is_some() {
            let events = std::mem::take(&mut output.events);
            return Some(Work::Log { events, suspicious: output.suspicious.take() });
        }
        if let Some(state) = output.leadership.take() {
            self.leadership = Some(state);
            return Some(Work::Leadership(state));
        }

        if let Some((job, inline)) = self.next_apply_job() {
            return Some(Work::Apply { job, inline });
        }
        let output = &mut self.output;
        if !output.reads.is_empty() || !output.failed.is_empty() {
            let reads = std::mem::take(&mut output.reads);
            let failed = std::mem::take(&mut output.failed);
            return Some(Work::Respond { reads, failed });
        }

        let sleep = if self.node.waits_for_apply() { Sleep::Light } else { Sleep::Deep };
        if self.sleep != sleep {
            self.sleep = sleep;
            return Some(Work::Sleep(sleep));
        }
        self.next_write()
    }

    fn next_write(&mut self) -> Option<Work> {
        let persist = self.output.persist.take()?;
        self.unpersisted = Some(persist.seq);
        Some(Work::Persist { job: LogJob::Persist(persist), inline: self.writes_inline })
    }

    /// Returns the next job for the applier, and whether it may be executed on the thread that steps the node.
    fn next_apply_job(&mut self) -> Option<(ApplyJob, bool)> {
        let output = &mut self.output;
        if let Some(state) = self.leadership.take() {
            return Some((ControlJob::Leadership(state).into(), false));
        }
        if let Some(snapshot) = output.restore.take() {
            return Some((ControlJob::Restore(snapshot).into(), false));
        }
        if output.apply.is_empty() {
            let take = output.snapshot_due.take().map(|_| ControlJob::TakeSnapshot);
            let lacks_quorum = output.lacks_quorum;
            let send = |message| ControlJob::SendSnapshot { message, lacks_quorum };
            let job = take.or_else(|| output.send_snapshot.pop().map(send));
            return job.map(|job| (job.into(), false));
        }

        let inline = output.snapshot_due.is_none() && !self.writes_inline;
        if inline && self.mutation.is(Mutation::AppliedTwice) {
            // Once per process: the thread that steps the node and the apply thread both apply these entries.
            self.mutation = InjectedMutation::default();
            self.writes_inline = true;
            let batch = EntryBatch::new(output.apply.clone(), self.node.last_missed());
            return Some((ApplyJob::Entries(batch), true));
        }
        let batch = EntryBatch::new(std::mem::take(&mut output.apply), self.node.last_missed());
        Some((ApplyJob::Entries(batch), inline))
    }

    /// Returns whether the thread that steps the node may execute this job. This is the case if it takes less time than
    /// waking the apply thread. `is_free` returns whether the apply thread sleeps, and neither it nor the raft thread
    /// has queued jobs. Entries that are decoded for this decision stay decoded in `job`.
    pub fn may_apply_inline(
        &self,
        job: &mut ApplyJob,
        applier: &Applier,
        is_free: impl FnOnce() -> bool,
    ) -> bool {
        if applier.may_block(job) {
            return false;
        }
        let ApplyJob::Entries(batch) = job else { return false };
        if batch.entries().len() > ENTRIES_MAX
            || !(is_free() || self.mutation.is(Mutation::AppliedOutOfOrder))
        {
            return false;
        }

        if self.node.leads_single_member_cluster() {
            return true;
        }
        // A long apply would delay the heartbeats to other members.
        batch.decode();
        batch.is_cheap_to_apply()
    }
}
