//! The apply thread: runs the [`Applier`], and passes its results to clients, watchers and the other threads.
//!
//! The thread takes all queued jobs, executes them, and then sends all results at once. No result depends on the clock.
//! While the apply thread sleeps, the thread that steps the node may apply short entries itself (docs/decisions/0006
//! and 0012).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use ::raft::{Entry, Snapshot};
use logging as log;
use node::Input;
use parking_lot::Mutex;
use replica::{
    Applier, ApplyJob, ApplyResult, ApplyResults, Compaction, CompactionPace, ControlJob, DeferredJobs,
    EntryBatch, EntryOutcome, Fatal, FileJob,
};
use store::{ApplyError, ConfChangeOutcome};

use super::background::Background;
use super::compaction_log::CompactionLog;
use super::mailbox::{Receiver, Sender};
use super::{jobs, synced};
use crate::end_reason::Failure;
use crate::published_state::AppliedState;
use crate::stats::Stats;
use crate::thread::leases::Leases;
use crate::thread::watch::Hub;
use crate::waiters::{BUFFERED_MAX, Buffers, RequestResult, Waiter, Waiters};

/// The applier with the receivers of its results.
pub struct Apply {
    /// Id of this member.
    pub member_id: u64,
    /// Id of the cluster.
    pub cluster_id: u64,
    /// Applies entries.
    pub applier: Applier,
    /// The index up to which the WAL is synced.
    pub synced: replica::SyncedIndex,
    /// The raft thread.
    pub raft: Sender<jobs::Raft>,
    /// Saves snapshots.
    pub snap: Sender<FileJob>,
    /// Writes sealed write buffers to the database.
    pub commit: Sender<jobs::Commit>,
    /// The queue of this thread.
    pub jobs: Sender<jobs::Apply>,
    /// Reads records for compactions.
    pub background: Arc<Background>,
    /// Clients that wait for responses.
    pub waiters: Arc<Waiters>,
    /// Publishes the applied index.
    pub applied: Arc<AppliedState>,
    /// Distributes events to watchers.
    pub hub: Hub,
    /// The lease clock.
    pub leases: Leases,
    /// Called when an entry grants or invalidates auth tokens.
    pub on_token_change: Arc<dyn Fn(&store::TokenChange) + Send + Sync>,
    /// The other members.
    pub peers: Box<dyn PeerConnections>,
    /// Called when this member was removed from the cluster.
    pub removed: Box<dyn Fn() + Send>,
    /// Time from a change to [`ControlJob::IntervalPassed`].
    pub commit_interval: Duration,
    /// Entries that take longer are logged.
    pub warn_after: Duration,
    /// Schedules the steps of compactions.
    pub pace: CompactionPace,
    /// The moment from which the times of `pace` count.
    pub epoch: Instant,
    /// The metrics of the member.
    pub stats: Arc<Stats>,
    /// Ends the member.
    pub failure: Failure,
    /// State of the thread.
    pub state: State,
}

/// Connections to the other members.
pub trait PeerConnections: Send {
    /// Starts and stops connections after a change of the membership.
    fn set_members(&self, members: &store::Members);

    /// Sends a snapshot with the database `source`, and reports the result to the node.
    fn send_snapshot(&self, message: ::raft::Message, source: backend::SnapshotSource);
}

/// State of the apply thread besides the [`Applier`].
#[derive(Default)]
pub struct State {
    /// Results that were not passed on yet.
    results: ApplyResults<Arc<Waiter>>,
    /// Reusable buffers for responses.
    buffers: Buffers,
    /// End of the commit interval, while one is running.
    interval_end: Option<Instant>,
    /// Start of the current compaction.
    compaction_begun: Option<Instant>,
    compaction_log: CompactionLog,
    deferred: DeferredJobs,
    /// Callbacks of the flushes that are not complete, oldest first.
    flushes: Vec<jobs::FlushCallback>,
}

/// Runs the apply thread until it receives [`ControlJob::Stop`].
pub fn run(apply: Arc<Mutex<Apply>>, work: Receiver<jobs::Apply>) {
    apply.lock().open_compaction_log();
    let mut jobs = Vec::new();
    let mut turns = super::turns::Turns::new();

    loop {
        let mut locked = apply.lock();
        let must_stop = locked.unless_failed(|apply| {
            let start = Instant::now();
            if apply.state.interval_end.take_if(|end| *end <= start).is_some() {
                jobs.insert(0, jobs::Apply::Step(ControlJob::IntervalPassed.into()));
            }
            let due = apply.state.deferred.take_due(apply.applier.store());
            let must_stop = apply.round(due.into_iter().map(jobs::Apply::Step).chain(jobs.drain(..)))?;
            if !must_stop {
                apply.compact(start.elapsed())?;
            }
            Ok(must_stop)
        });
        if must_stop.unwrap_or(true) {
            return;
        }

        let next_step = locked.pace.wake_at().map(|at| locked.epoch + at);
        let has_due_jobs = locked.state.deferred.is_due(locked.applier.store());
        let wake_at = next_step.into_iter().chain(locked.state.interval_end).min();
        drop(locked);

        if has_due_jobs || next_step.is_some_and(|at| at <= Instant::now()) {
            turns.give_way();
            work.take_now(&mut jobs);
        } else {
            work.take(&mut jobs, wake_at);
        }
    }
}

impl Apply {
    /// Runs `work`, unless the member has failed. An error ends the member, because it leaves the state unknown. The
    /// results that were not passed on by then are never passed on.
    fn unless_failed<T>(&mut self, work: impl FnOnce(&mut Apply) -> Result<T, Fatal>) -> Option<T> {
        if self.failure.is_set() {
            return None;
        }
        let result = work(self)
            .map_err(|Fatal { what, error, finding }| crate::end_reason::Fatal::new(what, error, finding));
        result.map_err(|fatal| self.failure.set_fatal(fatal)).ok()
    }

    /// Executes a job on the caller's thread while the apply thread sleeps. `jobs` is the queue of the apply thread.
    pub fn apply_on_caller(&mut self, job: ApplyJob, jobs: &Sender<jobs::Apply>) {
        let timers = |apply: &Apply| (apply.pace.next_step(), apply.state.interval_end);
        let before = timers(self);
        self.unless_failed(|apply| apply.round([jobs::Apply::Step(job)]));
        if timers(self) != before {
            let _ = jobs.push(jobs::Apply::Wake);
        }
    }

    /// Processes jobs, then passes on all results. Returns whether the thread must end.
    fn round(&mut self, jobs: impl IntoIterator<Item = jobs::Apply>) -> Result<bool, Fatal> {
        let mut must_stop = false;
        for job in jobs {
            must_stop |= matches!(job, jobs::Apply::Step(ApplyJob::Control(ControlJob::Stop)));
            let job = match job {
                jobs::Apply::Step(job) => self.state.deferred.admit(job).map(jobs::Apply::Step),
                other => Some(other),
            };
            let Some(job) = job else { continue };

            if !self.wait_for_log(&job)? {
                return Ok(true);
            }
            match job {
                jobs::Apply::Step(ApplyJob::Control(ControlJob::Restore(snapshot))) => {
                    self.restore(snapshot)?
                }
                jobs::Apply::Step(job) => self.step(job)?,
                jobs::Apply::Task(task) => task(self.applier.store_mut()),
                jobs::Apply::Flush(flushed) => {
                    self.applier.flush();
                    self.state.flushes.push(flushed);
                }
                jobs::Apply::Pin(request) => self.applier.pin(request)?,
                jobs::Apply::Wake => {}
            }
        }

        self.dispatch_results();
        self.dispatch_buffer()?;
        Ok(must_stop)
    }

    /// Waits until the WAL has all that the job may commit. Returns false if the member has failed meanwhile.
    fn wait_for_log(&mut self, job: &jobs::Apply) -> Result<bool, Fatal> {
        let index = match job {
            jobs::Apply::Step(job) => self.applier.sync_before(job),
            jobs::Apply::Pin(request) => self.applier.sync_before_pin(request),
            _ => None,
        };
        let Some(index) = index else { return Ok(true) };
        self.dispatch_results();
        self.dispatch_buffer()?;
        Ok(synced::wait(&self.synced, index, &self.failure))
    }

    fn step(&mut self, job: ApplyJob) -> Result<(), Fatal> {
        if matches!(job, ApplyJob::Control(ControlJob::TakeSnapshot)) {
            self.stats.count_v2_store_operations(self.applier.store().members());
        }
        if self.applier.must_dispatch_before(&job, &self.state.results) {
            self.dispatch_results();
        }
        match job {
            ApplyJob::Entries(batch) => self.apply_entries(&batch),
            ApplyJob::Control(job) => {
                if let Some(update) = self.applier.control(job, &mut self.state.results)? {
                    self.leases.update(update);
                }
                Ok(())
            }
        }
    }

    fn apply_entries(&mut self, batch: &EntryBatch) -> Result<(), Fatal> {
        // The end of an entry is the start of the next one, so that the clock is read once per entry.
        let mut now = Instant::now();
        for (position, next) in batch.iter().enumerate() {
            if self.state.deferred.must_defer(next, self.applier.store()) {
                self.state.deferred.defer(batch, position);
                break;
            }
            let applied = self.applier.apply(next, |id| self.waiters.remove(id))?;
            let start = std::mem::replace(&mut now, Instant::now());
            self.observe(next.entry, applied.outcome(), now.duration_since(start));
            for change in applied.token_changes() {
                (self.on_token_change)(change);
            }
            self.state.results.add(applied).for_each(|update| self.leases.update(update));
        }
        Ok(())
    }

    /// Records the metrics of an entry, and logs it if it is slow or invalid.
    fn observe(&self, entry: &Entry, outcome: &EntryOutcome, took: Duration) {
        let error = match outcome {
            EntryOutcome::Request(outcome) => {
                self.stats.count_changes(outcome);
                self.stats.observe_apply(&entry.data, outcome.result.is_ok(), took);
                if outcome.is_contested && self.applier.store().reader().admits_older_members() {
                    log::warning!(
                        "refused a transaction that Go etcd before 3.5.30 or 3.6.11 may have executed; if such a release \
                         has served it, this member lacks a write. See docs/switching.md#stricter-permissions",
                        "index" = entry.index.0
                    );
                }
                outcome.result.as_ref().err()
            }
            EntryOutcome::ConfChange(outcome) => {
                self.log_conf_change(outcome);
                outcome.result.as_ref().err()
            }
        };

        if let Some(error @ ApplyError::InvalidEntry(_)) = error {
            // If the entry was garbled on its way, the others have executed it.
            self.applier.database().request_comparison();
            log::error!(
                "skipped a committed entry that no member can execute",
                "index" = entry.index.0,
                "term" = entry.term.0,
                "error" = error.to_string()
            );
        }

        if took > self.warn_after {
            let result = match outcome {
                EntryOutcome::Request(outcome) => Some(&outcome.result),
                EntryOutcome::ConfChange(_) => None,
            };
            self.stats.log_slow_apply(took, self.warn_after, entry, result);
        }
    }

    fn log_conf_change(&self, outcome: &ConfChangeOutcome) {
        if let Some(store::MemberChange::Added(member)) = &outcome.change {
            let Apply { cluster_id, member_id, .. } = self;
            log::info!(
                if outcome.is_replay { "ignore already added member" } else { "added member" },
                "cluster-id" = format!("{cluster_id:x}"),
                "local-member-id" = format!("{member_id:x}"),
                "added-peer-id" = format!("{:x}", member.id),
                "added-peer-peer-urls" = log::Value::list(&member.peer_urls),
                "added-peer-is-learner" = member.is_learner
            );
        }
    }

    fn open_compaction_log(&mut self) {
        self.state.compaction_log = CompactionLog::open(&self.applier.store().reader());
    }

    /// Runs the steps of a compaction that are due, after a round of jobs that took `round`.
    fn compact(&mut self, round: Duration) -> Result<(), Fatal> {
        if self.pace.next_step().is_none() {
            return Ok(());
        }
        if self.is_compaction_awaited() {
            self.pace.hurry(self.epoch.elapsed());
        }

        self.pace.begin_turn(round, self.epoch.elapsed());
        while let Some(budget) = self.pace.due_budget(self.epoch.elapsed()) {
            let progress = self.compact_step(budget)?;
            match self.pace.wait_in_turn(progress, self.applier.store(), self.epoch.elapsed()) {
                Some(Duration::ZERO) => {}
                Some(wait) => std::thread::sleep(wait),
                None => break,
            }
        }
        Ok(())
    }

    fn is_compaction_awaited(&self) -> bool {
        self.applier.store().reader().compaction_done() < self.stats.awaited_compaction.load(Relaxed)
    }

    fn compact_step(&mut self, budget: usize) -> Result<Compaction, Fatal> {
        let start = Instant::now();
        let store = self.applier.store().reader();
        self.state.compaction_log.before_step(&store);
        let progress = self.applier.compact(budget, |read| {
            let jobs = self.jobs.clone();
            let failure = self.failure.clone();
            self.background.spawn(move || {
                let _guard = failure.on_panic("background");
                read.run();
                let _ = jobs.push(jobs::Apply::Wake);
            });
        })?;
        self.state.compaction_log.after_step(&store);

        let records = self.applier.store().maintenance_step_records();
        self.pace.record_step(progress, records, start.duration_since(self.epoch), self.epoch.elapsed());
        self.state.deferred.record_step(progress);
        if !self.state.deferred.is_empty() || self.is_compaction_awaited() {
            self.pace.hurry(self.epoch.elapsed());
        }

        let is_postponed = progress == Compaction::Postponed;
        let was_postponed = self.stats.is_compaction_postponed.swap(is_postponed, Relaxed);
        if is_postponed && !was_postponed {
            log::warning!(
                "postponed a compaction, because the disk is nearly full; free some space, or wait if a snapshot is being saved"
            );
        }
        if !matches!(progress, Compaction::Unfinished | Compaction::Finished) {
            return Ok(progress);
        }

        let is_finished = progress == Compaction::Finished;
        let begun = *self.state.compaction_begun.get_or_insert(start);
        self.stats.observe_compaction_step(start.elapsed(), begun, is_finished);
        if is_finished {
            self.state.compaction_begun = None;
        }
        self.dispatch_buffer()?;
        Ok(progress)
    }

    /// Passes on the results of all jobs since the last call.
    fn dispatch_results(&mut self) {
        let mut is_restored = false;
        for result in self.state.results.drain() {
            match result {
                ApplyResult::Inputs(inputs) => {
                    for input in inputs.drain(..) {
                        let _ = self.raft.push(jobs::Raft::Input(input));
                    }
                }
                ApplyResult::MembersChanged => self.peers.set_members(self.applier.store().members()),
                ApplyResult::Removed => (self.removed)(),
                ApplyResult::ClusterVersion(version) => self.applied.publish_cluster_version(version),
                ApplyResult::LeaderStart(term) => self.applied.publish_leader_start(term.0),
                ApplyResult::Publish(index, term) => self.applied.publish(index.0, term.0),
                ApplyResult::Responses(responses) => {
                    let mut batch = self.waiters.batch_in(std::mem::take(&mut self.state.buffers));
                    for (waiter, response) in responses.drain(..) {
                        batch.push(waiter, RequestResult::Applied(response));
                    }
                    responses.shrink_to(BUFFERED_MAX);
                    self.state.buffers = batch.finish();
                }
                ApplyResult::Events(events) => self.hub.notify(events),
                ApplyResult::Restored(revision) => {
                    self.hub.notify_restored(revision);
                    is_restored = true;
                }
                ApplyResult::AuthChanged => self.hub.auth_changed(),
                ApplyResult::Snapshots(snapshots) => {
                    for (message, database) in snapshots.drain(..) {
                        self.peers.send_snapshot(message, database);
                    }
                }
                ApplyResult::Applied(index) => {
                    let _ = self.raft.push_without_wake(jobs::Raft::Input(Input::Applied { index }));
                }
            }
        }
        // The node refuses proposals until it has the new applied index.
        if is_restored {
            self.applied.publish_restore();
        }
    }

    /// Sends the sealed write buffer to the commit thread, starts timers, and completes the snapshots and flushes that
    /// waited for a commit.
    fn dispatch_buffer(&mut self) -> Result<(), Fatal> {
        let output = self.applier.take_output()?;
        if let Some(buffer) = output.sealed {
            let _ = self.commit.push(jobs::Commit::Sealed(buffer));
        }
        if output.starts_interval {
            self.state.interval_end = Some(Instant::now() + self.commit_interval);
        }
        if output.starts_defragmentation {
            let _ = self.commit.push(jobs::Commit::Defragment);
        }
        if output.starts_compaction {
            self.pace.start(self.epoch.elapsed());
        }
        for snapshot in output.snapshots {
            let _ = self.snap.push(FileJob::Save(snapshot));
        }
        for on_flushed in self.state.flushes.drain(..output.flushed) {
            on_flushed();
        }
        Ok(())
    }

    /// Replaces the store with a snapshot from the leader.
    fn restore(&mut self, snapshot: Snapshot) -> Result<(), Fatal> {
        let before = self.applier.index().0;
        let start = Instant::now();
        let index = snapshot.index.0;
        let term = snapshot.term.0;
        let log_progress = |what: &'static str| {
            log::info!(
                what,
                "current-snapshot-index" = before,
                "current-applied-index" = before,
                "incoming-leader-snapshot-index" = index,
                "incoming-leader-snapshot-term" = term
            );
        };

        log_progress("applying snapshot");
        let stats = self.stats.clone();
        let metrics = &stats.metrics;
        metrics.etcd_server_snapshot_apply_in_progress_total.set(1.0);
        self.state.compaction_begun = None;
        if store::v2::has_keys(&snapshot.data) {
            warn_of_v2_keys("snapshot of the leader");
        }

        self.step(ControlJob::Restore(snapshot).into())?;
        self.open_compaction_log();
        metrics.etcd_debugging_mvcc_keys_total.set_int(key_count(&self.applier.store().reader()));
        metrics.etcd_server_snapshot_apply_in_progress_total.set(0.0);
        log_progress("applied snapshot");
        log::info!("restored the store from a snapshot", "took" = start.elapsed());
        Ok(())
    }
}

/// Warns that `source` has keys of the v2 API.
pub fn warn_of_v2_keys(source: &str) {
    log::warning!(
        "dropping keys of the v2 API; if they are needed, copy them to v3 from a member or a backup of etcd 3.5",
        "source" = source
    );
}

/// Returns the number of keys in the store.
pub fn key_count(reader: &store::StoreReader) -> i64 {
    let all = mvcc::RangeQuery {
        count_only: true,
        ..mvcc::RangeQuery::range(bytes::Bytes::from_static(b"\0"), bytes::Bytes::from_static(b"\0"))
    };
    reader.kv().range(&all).map_or(0, |found| found.count)
}
