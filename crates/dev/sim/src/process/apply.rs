//! Simulates the apply thread, the commit thread and the watch thread.

use std::io::ErrorKind;

use backend::SnapshotSource;
use mvcc::watch::StreamId;
use node::Input;
use raft::{Index, Message};
use replica::{ApplyJob, ApplyResponse, ApplyResult, ControlJob, EntryBatch, FileJob, LeaseUpdate};
use store::Response;

use super::{ActionResult, Env, Halt, Outgoing, Process, Reply, exit_with_context};
use crate::model::Model;
use crate::watchers::Watchers;

/// Average number of rounds of the apply thread between two requests that wait for a commit.
const FLUSH_ROUNDS: u64 = 200;

/// Limit on the jobs of one round of the apply thread.
pub(super) const JOBS_MAX: usize = 5;

/// The client of a request, with the index of its entry.
pub(super) struct Client {
    id: u64,
    index: Index,
}

impl Process {
    pub(super) fn can_apply(&self) -> bool {
        !self.compactor.has_turn
            && self.to_apply.front().is_some_and(|job| self.applier.sync_before(job).is_none())
    }

    /// A round of the apply thread: processes some of the queued jobs.
    pub(super) fn apply(&mut self, env: &mut Env<'_>) -> ActionResult {
        let count = (1 + env.rng.below(JOBS_MAX as u64) as usize).min(self.to_apply.len());
        let jobs = self.to_apply.drain(..count).collect();
        // The results must not depend on whether entries are decoded before the previous ones are applied.
        if let Some(ApplyJob::Entries(batch)) = self.to_apply.back_mut()
            && env.rng.once_in(2)
        {
            batch.decode();
        }

        let before = self.applier.index();
        let line = self.apply_jobs(jobs, env)?;
        self.compactor.end_round(self.applier.index().0 - before.0);
        Ok(line)
    }

    /// Processes jobs, then passes on all results. The thread that steps the node may do this, too.
    pub(super) fn apply_jobs(&mut self, jobs: Vec<ApplyJob>, env: &mut Env<'_>) -> ActionResult {
        let mut line = format!("apply {} jobs", jobs.len());

        let mut jobs = jobs.into_iter().peekable();
        while let Some(job) = jobs.next_if(|job| self.applier.sync_before(job).is_none()) {
            self.execute(job, env)?;
        }
        for job in jobs.rev() {
            self.to_apply.push_front(job);
        }

        self.dispatch_results(env)?;
        line += &format!(", up to {}", self.applier.index());

        // Like a request that waits for a commit, such as a physical compaction.
        if env.rng.once_in(FLUSH_ROUNDS) {
            self.applier.flush();
            self.flushes.push(self.applier.index());
        }
        line += &self.dispatch_buffer()?;
        Ok(line)
    }

    /// Pins the state for a comparison. A request that would wait for the WAL times out.
    pub fn pin(&mut self, request: replica::PinRequest) -> Result<(), Halt> {
        if self.applier.sync_before_pin(&request).is_some() {
            return Ok(());
        }
        self.applier.pin(request).map_err(exit_with_context("pin"))?;
        self.dispatch_buffer().map(drop)
    }

    fn execute(&mut self, job: ApplyJob, env: &mut Env<'_>) -> Result<(), Halt> {
        let Some(job) = self.compactor.deferred.admit(job) else { return Ok(()) };
        let applied = self.applier.index();

        if let ApplyJob::Control(ControlJob::Restore(snapshot)) = &job
            && snapshot.index <= applied
        {
            let index = snapshot.index;
            return Err(Halt::Violation(format!(
                "the snapshot at {index} is older than the applied {applied}"
            )));
        }

        if self.applier.must_dispatch_before(&job, &self.results) {
            self.dispatch_results(env)?;
        }

        let may_block = self.applier.may_block(&job);
        let ops = self.disk.ops();
        let done = match job {
            ApplyJob::Entries(batch) => self.apply_entries(&batch, env),
            ApplyJob::Control(job) => self.control(job, env),
        };
        self.check_blocking(may_block, ops)?;
        done
    }

    /// Applies entries, and checks each of them.
    fn apply_entries(&mut self, batch: &EntryBatch, env: &mut Env<'_>) -> Result<(), Halt> {
        let term = self.node().raft().soft_state().term;
        for (position, next) in batch.iter().enumerate() {
            if self.compactor.deferred.must_defer(next, self.applier.store()) {
                self.compactor.deferred.defer(batch, position);
                self.compactor.deferrals += 1;
                break;
            }

            let index = next.entry.index;
            let expected = Index(self.applier.index().0 + 1);
            if index != expected {
                return Err(Halt::Violation(format!("entry {index} is applied instead of {expected}")));
            }

            let applied = self.applier.apply(next, |id| {
                self.waiters.remove(&id);
                Some(Client { id, index })
            });
            if applied.is_err() {
                // The commit for a pinned copy can fail after the entry has reached the file.
                env.ledger.check_entry(next.entry, term).map_err(Halt::Violation)?;
            }
            let applied = applied.map_err(exit_with_context("apply"))?;

            let checked = match self.is_damaged {
                true => env.ledger.check_entry(next.entry, term),
                false => env.ledger.check_applied(next.entry, applied.outcome(), term),
            };
            checked.map_err(Halt::Violation)?;
            for update in self.results.add(applied) {
                self.update_lease_clock(update, env);
            }
        }
        Ok(())
    }

    fn control(&mut self, job: ControlJob, env: &Env<'_>) -> Result<(), Halt> {
        let update = self.applier.control(job, &mut self.results).map_err(exit_with_context("apply"))?;
        if let Some(update) = update {
            self.update_lease_clock(update, env);
        }
        Ok(())
    }

    fn update_lease_clock(&mut self, update: LeaseUpdate, env: &Env<'_>) {
        let clock_ms = self.clock_ms(env.ledger.leases.now_ms);
        self.lessor.update(clock_ms, update);
    }

    fn dispatch_results(&mut self, env: &mut Env<'_>) -> Result<(), Halt> {
        let mut results = std::mem::take(&mut self.results);
        results.drain().try_for_each(|result| self.dispatch_result(result, env))?;
        self.results = results;
        Ok(())
    }

    fn dispatch_result(&mut self, result: ApplyResult<'_, Client>, env: &mut Env<'_>) -> Result<(), Halt> {
        match result {
            ApplyResult::Inputs(inputs) => inputs.drain(..).for_each(|input| self.push(input)),
            ApplyResult::Removed => self.removed = true,
            ApplyResult::Publish(index, _) => self.published = index,
            ApplyResult::Responses(responses) => {
                responses.drain(..).try_for_each(|(client, response)| self.respond(&client, response))?;
            }
            ApplyResult::Events(events) => {
                let revision = events.last().map_or(0, |last| last.revision);
                self.watch_is_woken |= self.events.push(events, revision, |batch| batch.put_bytes());
                events.clear();
            }
            ApplyResult::Restored(revision) if self.is_damaged || crate::boot::is_altered(self.store()) => {
                self.is_damaged = true;
                env.watchers.streams().for_each(|stream| self.disconnect_watcher(stream, env.watchers));
                self.watch_is_woken |= self.events.push_missed(revision)
            }
            ApplyResult::Restored(revision) => {
                let found = Model::from_store(&self.store().reader()).map_err(Halt::Violation)?;
                env.ledger.check_model(self.applier.index().0, &found).map_err(Halt::Violation)?;
                self.restores += 1;
                self.watch_is_woken |= self.events.push_missed(revision);
            }
            ApplyResult::Snapshots(snapshots) => {
                for (message, source) in snapshots.drain(..) {
                    if let Some(at) = &message.snapshot
                        && !env.log_model.is_persisted(at.index, at.term)
                    {
                        return Err(Halt::Violation("the database was committed ahead of the log".into()));
                    }
                    self.send_snapshot(message, &source)?;
                }
            }
            ApplyResult::Applied(index) => _ = self.to_node.push_without_wake(Input::Applied { index }),
            // These concern connections and the validation of requests, which are not simulated.
            ApplyResult::MembersChanged
            | ApplyResult::ClusterVersion(_)
            | ApplyResult::LeaderStart(_)
            | ApplyResult::AuthChanged => {}
        }
        Ok(())
    }

    /// Sends a copy of the database with `message`. Only a damaged database may fail its checksums while it is read.
    fn send_snapshot(&mut self, message: Message, source: &SnapshotSource) -> Result<(), Halt> {
        let mut database = vec![0; source.len() as usize];
        match source.read_at(&mut database, 0) {
            Ok(_) => self.out.push(Outgoing::Snapshot(message, database.into())),
            Err(error) if error.kind() != ErrorKind::InvalidData => {
                return Err(exit_with_context("copy the database")(error));
            }
            Err(_) if self.is_damaged => self.push(Input::SnapshotSent { peer: message.to, ok: false }),
            Err(error) => return Err(Halt::Violation(format!("an intact database is not copied: {error}"))),
        }
        Ok(())
    }

    fn respond(&mut self, client: &Client, response: ApplyResponse) -> Result<(), Halt> {
        let Client { id, index } = *client;
        if index > self.published {
            return Err(Halt::Violation(format!(
                "entry {index} is acknowledged before its index is published"
            )));
        }

        let result = match response {
            ApplyResponse::Request { result, .. } => result,
            ApplyResponse::ConfChange(result) => result.map(|_| Response::Nothing),
        };
        self.resume_keep_alive(id);
        // The client learns no result of such a request, as if the response were lost.
        if !matches!(result, Err(store::ApplyError::ResponseUnreadable(_))) {
            self.replies.push(Reply::Applied { index: index.0, id, result: Box::new(result) });
        }
        Ok(())
    }

    /// Passes on the write buffer, and completes the snapshots and flushes that have waited for a commit.
    pub(super) fn dispatch_buffer(&mut self) -> ActionResult {
        let output = self.applier.take_output().map_err(exit_with_context("commit"))?;
        self.to_commit.extend(output.sealed);
        self.is_interval_running |= output.starts_interval;
        if output.starts_compaction {
            self.compactor.start();
        }
        self.is_defragmentation_scheduled |= output.starts_defragmentation;
        for snapshot in output.snapshots {
            self.files.push(FileJob::Save(snapshot));
        }

        let flushed = self.flushes.drain(..output.flushed).max();
        if let Some(index) = flushed {
            self.check_committed("a flush", index)?;
        }
        Ok(output.sealed.map_or(String::new(), |buffer| format!(", sealed buffer {}", buffer.number)))
    }

    /// The commit thread: commits a sealed write buffer.
    pub(super) fn commit(&mut self) -> ActionResult {
        let Some(replica::SealedBuffer { number, .. }) = self.to_commit.pop_front() else {
            return Ok(String::new());
        };
        self.commit_synced().map_err(exit_with_context("commit"))?;
        self.to_apply.push_back(ControlJob::Committed(number).into());
        Ok(format!("committed buffer {number}"))
    }

    pub(super) fn commit_synced(&self) -> Result<(), backend::Error> {
        self.committer.commit_up_to(self.consensus.synced().get().0, &mut |_| {}).map(drop)
    }

    /// A step of a defragmentation. If a write buffer is sealed, the step commits it before [`Process::commit`] does.
    pub(super) fn defragment(&mut self) -> ActionResult {
        if self.committer.is_defragmenting() {
            self.commit_defragment_step()?;
        }
        self.is_defragmentation_scheduled = self.committer.is_defragmenting();
        Ok("defragment".into())
    }

    /// The watch thread: distributes the queued events. Watchers get dropped events from the store.
    pub(super) fn distribute(&mut self) -> Result<String, String> {
        self.watch_is_woken = false;
        let mut batches = Vec::new();
        let missed = self.events.take(&mut batches);

        let reader = self.store().reader();
        for batch in &batches {
            self.hub.notify(batch, reader.kv()).map_err(|error| error.to_string())?;
        }
        if let Some(revision) = missed {
            self.hub.report_missed(revision);
        }

        self.hub.send_extra_progress(self.watch_clock());
        Ok(format!("distribute the events of {} entries, missed {missed:?}", batches.len()))
    }

    /// Returns the time for the watch hub, for which each applied entry takes a millisecond.
    pub(super) fn watch_clock(&self) -> std::time::Duration {
        std::time::Duration::from_millis(self.applier.index().0)
    }

    /// Connects all watchers that are not connected to another member.
    pub fn resume_watchers(&mut self, watchers: &mut Watchers) -> Result<(), String> {
        if self.is_damaged {
            return Ok(());
        }
        for stream in watchers.disconnected() {
            self.events.open_stream();
            // The watch thread does this before it handles new streams.
            self.distribute()?;
            watchers.connect(stream, self.id(), &mut self.hub, self.applier.store().revision())?;
        }
        Ok(())
    }

    /// Closes the stream of a watcher if it is connected to this member. Events in flight are lost.
    pub fn disconnect_watcher(&mut self, stream: StreamId, watchers: &mut Watchers) {
        if watchers.disconnect(stream, self.id()) {
            self.hub.drop_stream(stream);
            self.events.close_stream();
        }
    }

    pub(super) fn deliver(&mut self, env: &mut Env<'_>) -> Result<String, String> {
        let waiting: Vec<_> = env.watchers.streams().filter(|id| self.hub.outbox_len(*id) > 0).collect();
        let stream = *env.rng.pick(&waiting);

        let outputs = mvcc::watch::merge(self.hub.poll(stream, 1 + env.rng.below(1000) as usize));
        let count = outputs.len();
        let id = self.id();
        let revision = self.store().revision();
        for output in outputs {
            env.watchers.receive(output, id, &mut self.hub, revision, env.ledger)?;
        }
        Ok(format!("deliver {count} watch responses of stream {}", stream.0))
    }
}
