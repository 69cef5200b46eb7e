//! The raft thread, and the threads that do its work while it sleeps.

use node::{Input, Output, ProposalError};
use raft::{Message, MessageKind, Role};
use replica::{ApplyJob, FileJob, LogJob, Sleep, Work};

use super::{ActionResult, Env, Halt, Outgoing, Process, Reply};
use crate::log_model::LogModel;

impl Process {
    /// Queues an input for the raft thread.
    pub(super) fn push(&mut self, input: Input) {
        let _ = self.to_node.push(input);
    }

    /// Returns whether the thread that steps the node has something to do.
    pub(super) fn raft_can_run(&self) -> bool {
        self.writes_inline.is_some() || self.tick_due || self.to_node.sleep() == Sleep::Awake
    }

    /// Fails if the raft thread ignores a report of the apply thread that the node waits for. The next tick would hide
    /// this lost wake-up, but clients would notice the delay.
    pub(super) fn check_raft_sleep(&self) -> Result<(), Halt> {
        if !self.raft_can_run() && !self.to_node.is_empty() && self.node().waits_for_apply() {
            return Err(Halt::Violation(
                "the raft thread sleeps although the node waits for a queued report".into(),
            ));
        }
        Ok(())
    }

    /// The raft thread: processes all queued inputs, or goes to sleep if there are none.
    pub(super) fn run_raft(&mut self, env: &mut Env<'_>) -> ActionResult {
        if let Some(seq) = self.writes_inline {
            return self.write_inline(seq, env);
        }
        if !self.tick_due && self.to_node.try_sleep(self.consensus.permitted_sleep()) {
            return Ok(String::new());
        }

        let mut queued = Vec::new();
        self.to_node.take(&mut queued);
        if std::mem::take(&mut self.tick_due) {
            self.tick();
        }

        let mut line = format!("node takes {} inputs", queued.len());
        self.record_inputs(&queued);
        for input in queued {
            self.check_cancellation(&input, env);
            self.consensus.step(input);
        }
        line += &self.dispatch(env)?;
        Ok(line)
    }

    /// Tells the node the size of the database and the running commit, and advances its clock.
    fn tick(&mut self) {
        // The log of a run is tiny. Some members scale their database down, so that a snapshot can be smaller.
        let scale = if self.id().is_multiple_of(3) { 64 } else { 1 };
        self.consensus.step(Input::DatabaseSize { bytes: self.store().reader().size_bytes() / scale });

        let committing = self.to_commit.front().filter(|buffer| self.is_synced(buffer.index));
        self.consensus.step(Input::Committing { commit: committing.map(|buffer| buffer.number) });

        self.consensus.step(Input::Tick);
    }

    /// Another thread with inputs for the node. It processes them itself if the raft thread sleeps.
    pub(super) fn call_node(&mut self, env: &mut Env<'_>) -> ActionResult {
        let count = (1 + env.rng.below(3) as usize).min(self.calls.len());
        let mut inputs: Vec<Input> = self.calls.drain(..count).collect();

        let mut queued = Vec::new();
        if self.writes_inline.is_none() && self.to_node.take_if_asleep(&mut queued) {
            self.record_inputs(&queued);
            self.unsent.clear();
            let may_block = env.rng.once_in(2);
            inputs = self.consensus.step_on_caller(queued, inputs, may_block);
            if inputs.is_empty() {
                let line = self.dispatch(env)?;
                return Ok(format!("node takes {count} inputs on the calling thread{line}"));
            }
        }

        for input in inputs {
            self.push(input);
        }
        Ok(String::new())
    }

    /// A step of writing the log on the thread that steps the node. All other threads can run in between, except the
    /// WAL thread and those that step the node.
    fn write_inline(&mut self, seq: u64, env: &mut Env<'_>) -> ActionResult {
        let mut line = self.log_step(env)?.0;
        if self.log.next_step().is_none() {
            self.writes_inline = None;
            self.consensus.step(Input::Persisted { seq });
            line += &self.dispatch(env)?;
        }
        Ok(line)
    }

    /// Records the requests whose clients give up while the member knows no leader. They must not be executed later.
    fn check_cancellation(&mut self, input: &Input, env: &mut Env<'_>) {
        if !self.node().raft().soft_state().leader.is_none() {
            self.unsent.clear();
            return;
        }

        match input {
            Input::Propose(proposal) => _ = self.unsent.insert(proposal.id),
            Input::Cancel { id } if self.unsent.remove(id) => _ = env.ledger.canceled.insert(*id),
            _ => {}
        }
    }

    /// Records the conf changes and snapshots that the node is about to process.
    fn record_inputs(&mut self, inputs: &[Input]) {
        for input in inputs {
            if let Input::ConfChangeApplied { index, .. } = input {
                self.conf_applied = self.conf_applied.max(*index);
                self.conf_index = self.conf_index.max(*index);
            }
            if let (Input::Message(message), Some(installing)) = (input, &mut self.installing)
                && message.kind == MessageKind::Snap
            {
                installing.waits_for_node = false;
            }
        }
    }

    /// Passes on the work that follows from the inputs so far.
    fn dispatch(&mut self, env: &mut Env<'_>) -> ActionResult {
        let output = self.consensus.take_output();
        let line = describe_output(output);
        let conf_state = output.conf_state.clone();
        let receivers = Vec::from_iter(output.send_snapshot.iter().map(|message| message.to));
        if self.node().raft().committed() < self.node().raft().last_index() {
            self.needed_for_quorum.extend(receivers);
        }

        self.dispatch_work(env)?;

        if let Some(found) = conf_state {
            // A snapshot may have arrived after the change that led to this membership.
            let expected = [self.conf_applied, self.conf_index].map(|index| env.ledger.conf_at(index));
            if !expected.contains(&Some(found.clone())) {
                let index = self.conf_index;
                return Err(Halt::Violation(format!(
                    "membership after entry {index} is {found:?}, expected {expected:?}"
                )));
            }
        }
        Ok(line)
    }

    fn dispatch_work(&mut self, env: &mut Env<'_>) -> Result<(), Halt> {
        while let Some(work) = self.consensus.next_work() {
            match work {
                Work::LocalReads(index) => self.local_reads = index,
                Work::EarlyElection => {
                    self.early_elections += 1;
                    self.lessor.cover_early_election(self.clock_ms(env.ledger.leases.now_ms));
                }
                Work::Contradicted(finding) => return Err(Halt::Violation(finding.to_string())),
                Work::Loss(loss) => {
                    let stored =
                        self.applier.database().update_log_status(|log_status| log_status.loss = loss);
                    stored.map_err(|error| Halt::Exited(error.to_string()))?;
                }
                Work::OnlyCopy(has_only_copy) => {
                    let database = self.applier.database();
                    let stored =
                        database.update_log_status(|log_status| log_status.has_only_copy = has_only_copy);
                    stored.map_err(|error| Halt::Exited(error.to_string()))?;
                }
                Work::CheckLink(peer) => self.out.push(Outgoing::LinkCheck(peer.0)),
                Work::Send(messages) => self.send(messages, env.log_model)?,
                Work::Persist { job, inline } => self.persist_or_queue(job, inline, env.log_model),
                Work::Files(job) => self.queue_file_job(job, env.ledger.leases.now_ms),
                Work::Resigning(resignation) => {
                    if resignation.rank == node::Rank::Slow {
                        env.ledger.precaution_ms.get_or_insert(env.ledger.leases.now_ms);
                    }
                }
                Work::Log { .. } | Work::AccessChange(_) | Work::Sickness(_) => {}
                Work::Leadership(state) => {
                    if state.role == Role::Leader {
                        let raft = self.consensus.node().raft();
                        env.ledger.leader_elected(state.term, self.id(), raft).map_err(Halt::Violation)?;
                    }
                }
                Work::Apply { job, inline } => self.apply_or_queue(job, inline, env)?,
                Work::Respond { reads, failed } => {
                    self.lessor.observe_log(self.consensus.node().raft());
                    for read in &reads {
                        self.read_confirmed(read);
                        self.leadership_confirmed(read, &mut env.ledger.leases);
                    }
                    for (id, error) in failed {
                        if let (Some(lease), ProposalError::Dropped) = (self.revocations.remove(&id), error) {
                            self.lessor.retry_soon(self.clock_ms(env.ledger.leases.now_ms), lease);
                        }
                        self.fail(id, error);
                    }
                }
                Work::Sleep(sleep) => _ = self.to_node.change_sleep(sleep),
            }
        }
        Ok(())
    }

    /// Queues a job for the WAL thread, or begins it on this thread if `inline` permits that.
    fn persist_or_queue(&mut self, job: LogJob, inline: bool, log_model: &mut LogModel) {
        if let LogJob::Persist(persist) = &job {
            log_model.persist_requested(persist);
            if let Some(snapshot) = &persist.snapshot {
                self.conf_index = self.conf_index.max(snapshot.index);
            }

            // While the log writer has work left, the WAL thread holds its lock.
            if inline && self.log.next_step().is_none() {
                self.writes_inline = Some(persist.seq);
                self.log.push(job);
                return;
            }
        }
        self.to_log.push_back(job);
    }

    fn queue_file_job(&mut self, mut job: FileJob, now_ms: u64) {
        match &mut job {
            FileJob::HoldForFollowers(hold) => {
                self.held = hold.first;
                // The limit counts in the server's segments, and those of a run are tiny.
                hold.bytes_max = hold.bytes_max.max(64 * wal::Options::default().segment_bytes);
            }
            FileJob::Read(read) => {
                self.pending_log_reads.entry(read.peer.0).or_insert(now_ms);
            }
            _ => {}
        }
        self.files.push(job);
    }

    /// Retries a failed proposal if the server would, and otherwise ends its request.
    fn fail(&mut self, id: u64, error: ProposalError) {
        let repeated = self.waiters.get(&id).map_or(Err(error), |(proposal, since)| {
            let is_old = self.node().ticks() >= since + u64::from(super::ELECTION_TICKS);
            // Every second client has other endpoints.
            node::Waiting { proposal, is_movable: id % 2 == 1, is_old }.repeat(error, self.node().sickness())
        });

        if repeated.is_err() {
            self.waiters.remove(&id);
        }

        match repeated {
            Ok(again) => self.calls.push_back(again),
            // The request has its result, or may still be applied, like one without a response.
            Err(ProposalError::Lost | ProposalError::LeaderLost) => {}
            Err(_) => self.replies.push(Reply::Rejected { id }),
        }
    }

    fn apply_or_queue(&mut self, mut job: ApplyJob, inline: bool, env: &mut Env<'_>) -> Result<(), Halt> {
        if let ApplyJob::Entries(batch) = &job {
            let committed = self.consensus.node().raft().committed();
            let is_durable = |entry: &raft::Entry| env.log_model.is_persisted(entry.index, entry.term);
            let is_too_early = |entry: &&raft::Entry| {
                entry.index > committed || (entry.changes_members() && !is_durable(entry))
            };
            if let Some(entry) = batch.entries().iter().find(is_too_early) {
                let index = entry.index;
                return Err(Halt::Violation(format!(
                    "entry {index} is applied but not persisted or committed (commit index {committed})"
                )));
            }
        }

        let is_free = self.to_node.is_empty() && self.to_apply.is_empty() && !self.compactor.has_turn;
        if inline && self.consensus.may_apply_inline(&mut job, &self.applier, || is_free) {
            self.apply_jobs(vec![job], env)?;
        } else {
            self.to_apply.push_back(job);
        }
        Ok(())
    }

    pub(super) fn send(&mut self, messages: Vec<Message>, log_model: &LogModel) -> Result<(), Halt> {
        for mut message in messages {
            if self.is_foreign && matches!(message.kind, MessageKind::Vote | MessageKind::Heartbeat) {
                message.reject_hint = raft::Index(0);
            }
            log_model.check_message(&message).map_err(Halt::Violation)?;
            self.out.push(Outgoing::Message(message));
        }
        Ok(())
    }
}

/// Describes an output of the node in a few words.
fn describe_output(output: &Output) -> String {
    let mut line = String::new();
    if let Some(persist) = &output.persist {
        let seq = persist.seq;
        let entries = persist.entries.len();
        line += &format!(", persist {seq}: {entries} entries, {:?}", persist.hard_state);
        if let Some(snapshot) = &persist.snapshot {
            line += &format!(", snapshot {}", snapshot.index);
        }
    }
    if let Some(resignation) = &output.resignation {
        line += &format!(", {resignation:?}");
    }
    if let Some(soft) = &output.leadership {
        line += &format!(", {:?} of {} in term {}", soft.role, soft.leader, soft.term);
    }
    if let (Some(first), Some(last)) = (output.apply.first(), output.apply.last()) {
        line += &format!(", apply {} to {}", first.index, last.index);
    }
    if let Some(conf) = &output.conf_state {
        line += &format!(", voters {:?} learners {:?}", conf.voters, conf.learners);
    }
    if let Some(snapshot) = &output.restore {
        line += &format!(", restore {}", snapshot.index);
    }
    for read in &output.reads {
        line += &format!(", read {:x} at {}", read.id, read.index);
    }
    for message in &output.send_snapshot {
        line += &format!(", snapshot requested for {}", message.to);
    }
    if let Some(index) = output.snapshot_due {
        line += &format!(", snapshot due at {index}");
    }
    if !output.failed.is_empty() {
        line += &format!(", rejected {:?}", output.failed);
    }
    line
}
