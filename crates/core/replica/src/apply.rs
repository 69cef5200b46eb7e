//! Applies committed entries to the store and passes its write buffers to the commit thread.
//!
//! [`Applier::apply`] executes an entry and [`Applier::control`] any other job. Their results are collected in
//! [`ApplyResults`]. After one or more jobs, the caller passes on the results and calls [`Applier::take_output`]. It
//! also passes them on before a job for which [`Applier::must_dispatch_before`] returns true.
//!
//! The store collects changes in a write buffer. The buffer is sealed after its commit intervals, when it is
//! full, or when a snapshot or a flush needs its content in the database. Sealed buffers are numbered. The commit
//! thread writes them to the database and reports their numbers.
//!
//! Entries may be applied before this member has synced them, but must not reach the database before. The caller waits
//! for the WAL as [`Applier::sync_before`] and [`SealedBuffer`] say.

use mvcc::{CompactionRead, NextStep};
use raft::{ConfChange, ConfState, Entry, Index, MemberId, Message, Role, Snapshot, SoftState, Term};
use store::{ApplyError, ConfChangeOutcome, DecodedEntry, Outcome, Store};

use crate::data::admission::Record;
use crate::mutation::InjectedMutation;
use crate::results::{AppliedEntry, ApplyJob, ApplyResults, ControlJob, EntryOutcome, Fatal};
use crate::{BatchEntry, Database, LeaseUpdate, Mutation, PinRequest, Pinned, SyncedIndex};

/// Maximum number of snapshots that wait for a commit. Further ones are skipped.
const SNAPSHOTS_MAX: usize = 100;
/// The apply thread blocks on a commit once the number of entries applied since the last seal reaches this multiple of
/// [`BufferLimits::ops`].
pub const OPS_FACTOR_MAX: usize = 10;
/// The apply thread blocks on a commit once the write buffer reaches this multiple of [`BufferLimits::bytes`].
const BYTES_FACTOR_MAX: usize = 4;
/// Work that a compaction may add to one commit, in written bytes. Syncs of the log wait for the same disk.
const PRUNE_COST_MAX: usize = 4 << 20;

/// The first commits of a compaction are smaller. All members compact at once, so no quorum hides a long commit.
const GENTLE_COMMITS: u64 = 32;
const GENTLE_PRUNE_COST_MAX: usize = 512 << 10;

/// A write buffer is small below this size.
const SMALL_BYTES: usize = 1 << 20;

/// Commit intervals without an entry after which even a small buffer is sealed, because other programs copy the file.
const PAUSE_INTERVALS: u32 = 3;

/// When a write buffer is sealed: at once if it reaches a size, and otherwise at the end of a commit interval.
#[derive(Clone, Copy, Debug)]
pub struct BufferLimits {
    /// Number of changes.
    pub ops: usize,
    /// Size of keys and values.
    pub bytes: usize,
    /// Number of commit intervals for which a small buffer stays open. Its commit would mostly write overhead.
    pub intervals: u32,
}

/// A write buffer for the commit thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SealedBuffer {
    /// Its number.
    pub number: u64,
    /// Its last entry, which the [`SyncedIndex`] must reach first.
    pub index: Index,
}

/// Work that results from applied entries.
#[derive(Default, Debug)]
pub struct ApplyOutput {
    /// A sealed write buffer. The commit thread must write the buffer to the database, then report
    /// [`ControlJob::Committed`].
    pub sealed: Option<SealedBuffer>,
    /// Whether the caller must report [`ControlJob::IntervalPassed`] after the commit interval.
    pub starts_interval: bool,
    /// Whether the caller must start to call [`Applier::compact`] repeatedly.
    pub starts_compaction: bool,
    /// Whether the commit thread must run defragmentation steps until
    /// [`backend::Committer::is_defragmenting`] returns false.
    pub starts_defragmentation: bool,
    /// Snapshots whose data is completely in the database. The caller passes them on as [`crate::FileJob::Save`].
    pub snapshots: Vec<Snapshot>,
    /// Number of calls of [`Applier::flush`] that have completed since the last output. They complete in the order of
    /// the calls.
    pub flushed: usize,
}

/// Result of [`Applier::compact`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compaction {
    /// Records are deleted faster than they are committed. Nothing is done until [`ControlJob::Committed`].
    Delayed,
    /// Nothing is done until the [`CompactionRead`] has run.
    Reading,
    /// The disk has no space for the pages that a step changes. The caller tries again after a pause.
    Postponed,
    /// More records must be processed.
    Unfinished,
    /// The compaction is complete. No further step is needed.
    Finished,
    /// A snapshot has replaced the store that was being compacted. No further step is needed.
    Canceled,
}

/// Applies committed entries to the store and passes its write buffers to the commit thread.
pub struct Applier {
    store: Store,
    database: Database,
    limits: BufferLimits,
    synced: SyncedIndex,
    index: Index,
    term: Term,
    /// Term in which this member is the leader.
    leader_term: Option<Term>,
    /// Whether the lease clock runs. It starts when this member, as leader, applies the first entry of its term.
    is_lease_clock_running: bool,
    /// Entries applied since the last seal.
    unsealed: usize,
    /// Number of the newest sealed buffer.
    sealed: u64,
    /// Number of the newest buffer that the database contains.
    committed: u64,
    /// Number of the newest buffer that a flush or a snapshot waits for. It is sealed as soon as possible.
    flush_target: u64,
    /// The sealed buffer that was not passed to the commit thread yet.
    to_commit: Option<SealedBuffer>,
    is_interval_running: bool,
    /// Commit intervals for which the write buffer may still stay open.
    intervals_left: u32,
    /// Number of the buffer from which on the running compaction makes full commits.
    gentle_until: u64,
    /// The applied index at the end of the last commit interval.
    interval_index: Index,
    /// Commit intervals in a row in which no entry was applied or being synced.
    idle_intervals: u32,
    /// Whether the caller calls [`Applier::compact`] repeatedly.
    is_compaction_scheduled: bool,
    /// Whether a defragmentation was started since the last output.
    starts_defragmentation: bool,
    /// Snapshots that wait for a commit, oldest first, each with the number of the buffer that must be committed.
    snapshots: Vec<(u64, Snapshot)>,
    /// For each flush that is not complete, oldest first, the number of the buffer that must be committed.
    flushes: Vec<u64>,
    /// Requests for the state after an entry that is not applied yet, at most one for each member.
    pins: Vec<PinRequest>,
    /// Whether the next request is the first of a new or restored cluster.
    awaits_first_request: bool,
    mutation: InjectedMutation,
}

impl Applier {
    /// Creates an applier. `applied` is the applied index with which Raft was started.
    pub fn new(
        store: Store,
        database: Database,
        limits: BufferLimits,
        applied: Index,
        synced: SyncedIndex,
    ) -> Applier {
        Applier {
            synced,
            index: applied,
            // A log begins with one entry for each member, and the empty entry of the first leader.
            awaits_first_request: applied.0 <= store.members().list.len() as u64 + 1,
            term: Term(store.consistent_term()),
            store,
            database,
            limits,
            leader_term: None,
            is_lease_clock_running: false,
            unsealed: 0,
            sealed: 0,
            committed: 0,
            flush_target: 0,
            to_commit: None,
            is_interval_running: false,
            intervals_left: 0,
            gentle_until: 0,
            interval_index: applied,
            idle_intervals: 0,
            is_compaction_scheduled: false,
            starts_defragmentation: false,
            snapshots: Vec::new(),
            flushes: Vec::new(),
            pins: Vec::new(),
            mutation: InjectedMutation::default(),
        }
    }

    /// Injects a bug. Has no effect without the feature `mutations`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
        self.database.inject(mutation);
        #[cfg(feature = "mutations")]
        if self.mutation.is(Mutation::SealedWithoutIndex) {
            self.store.seal_without_index();
        }
    }

    /// Returns the database.
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// Returns the store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the store, for changes that do not come from log entries.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Returns the index of the last applied entry.
    pub fn index(&self) -> Index {
        self.index
    }

    /// Panics if the applier or its store contradicts itself. Too slow for production.
    pub fn assert_invariants(&self) {
        self.store.assert_invariants();
        assert!(
            self.index.0 <= self.store.consistent_index(),
            "the store lacks the applied entry {}",
            self.index
        );
        assert!(self.committed <= self.sealed, "a write buffer is committed before it is sealed");
        assert!(self.flush_target <= self.sealed + 1, "a flush waits for a write buffer that does not exist");
        assert!(self.flushes.is_sorted(), "flushes would complete out of order");
        assert!(
            !self.is_lease_clock_running || self.leader_term.is_some(),
            "a follower runs the lease clock"
        );
    }

    /// Applies the next committed entry. `find_client` returns the client that waits for the request with a given id.
    /// Without a client, reads are skipped. After an error the process must exit.
    pub fn apply<C: Send>(
        &mut self,
        next: BatchEntry<'_>,
        find_client: impl FnOnce(u64) -> Option<C> + Send,
    ) -> Result<AppliedEntry<C>, Fatal> {
        let Entry { index, term, .. } = *next.entry;
        assert!(index <= self.index.next(), "entry {index} would be applied after entry {}", self.index);

        let mut client = None;
        let mut conf_change = None;
        let mut lease_clock_start = None;
        let outcome = if next.entry.changes_members() {
            let (outcome, change) = apply_conf_change(&mut self.store, next.entry);
            let twice = outcome.is_replay && self.mutation.is(Mutation::ConfChangeTwice);
            conf_change = change.filter(|_| outcome.to_raft || twice);
            client = find_client(outcome.id);
            EntryOutcome::ConfChange(outcome)
        } else {
            let outcome = self.apply_request(next, |id| {
                client = find_client(id);
                client.is_some()
            });
            if let Err(error @ ApplyError::Fatal(kind, _)) = &outcome.result {
                return Err(self.fail_entry(error, kind));
            }
            if self.awaits_first_request && !next.entry.data.is_empty() {
                self.begin_history(&next.entry.data);
            }
            if outcome.is_leader_start {
                lease_clock_start = self.start_lease_clock(term);
            }
            EntryOutcome::Request(outcome)
        };

        // Tools read members, auth and versions from the file.
        let is_read_by_tools = match &outcome {
            EntryOutcome::Request(request) => request.auth_changed || request.cluster_version.is_some(),
            EntryOutcome::ConfChange(_) => true,
        };
        if is_read_by_tools {
            self.intervals_left = 0;
        }

        assert!(index.0 <= self.store.consistent_index(), "a restart would repeat entry {index}");
        self.index = index;
        self.term = term;
        self.unsealed += 1;
        if !self.pins.is_empty() {
            self.deliver_pins()?;
        }
        Ok(AppliedEntry { index, term, outcome, client, conf_change, lease_clock_start })
    }

    /// Returns the error with which the member ends after the store has failed to apply an entry.
    #[cold]
    fn fail_entry(&self, error: &ApplyError, kind: &store::FatalKind) -> Fatal {
        if self.store.reader().kv().peek_damage().is_some_and(|damage| damage.is_lost_record()) {
            // The member ends with the first error, also if the disk fails here.
            let _ = self.database.mark_incomplete();
        }

        let finding = match kind {
            store::FatalKind::UnreadableRecord => Some(crate::Finding::DamagedDatabase),
            store::FatalKind::UnsupportedEntry => None,
        };
        Fatal { what: "failed to apply a committed entry", error: crate::Explanation::new(error), finding }
    }

    #[cold]
    fn begin_history(&mut self, request: &[u8]) {
        self.awaits_first_request = false;
        // The next comparison repeats a failed save.
        let _ = self
            .database
            .update_status(|own| own.first_request = Some(crate::data::status::hash_of(request)));
    }

    /// Pins the state as soon as the requested entry is applied. May block. After an error the process must exit.
    pub fn pin(&mut self, request: PinRequest) -> Result<(), Fatal> {
        self.pins.retain(|pin| pin.member != request.member);
        self.pins.push(request);
        self.deliver_pins()
    }

    #[cold]
    fn deliver_pins(&mut self) -> Result<(), Fatal> {
        self.pins.retain(|pin| pin.index >= self.index);
        while let Some(at) = self.pins.iter().position(|pin| pin.index == self.index) {
            let PinRequest { with_copy, deliver, .. } = self.pins.swap_remove(at);
            if with_copy {
                self.commit()?;
            }
            // The copy reads only the file. Without the commit above, it would be older than the pinned state.
            let copy = with_copy.then(|| self.store.backend().read().snapshot_source());
            deliver(Pinned { state: self.store.pin(), copy });
        }
        Ok(())
    }

    fn reaches_pin(&self, entries: &[Entry]) -> bool {
        self.pins.iter().any(|pin| entries.last().is_some_and(|last| pin.index <= last.index))
    }

    fn apply_request(
        &mut self,
        next: BatchEntry<'_>,
        needs_response: impl FnOnce(u64) -> bool + Send,
    ) -> Outcome {
        let Entry { index, term, data, .. } = next.entry;
        let entry = store::Entry { index: index.0, term: term.0, data };
        match next.decoded {
            Some(decoded) => self.store.apply_decoded(entry, decoded, needs_response),
            None => self.store.apply_decoded(entry, &DecodedEntry::new(data), needs_response),
        }
    }

    /// Starts the lease clock after an empty entry of `term`, if this member leads in that term. The clock may be
    /// running already: Raft appends an empty entry at the start of a term, but also in place of a membership change
    /// that is not permitted yet.
    fn start_lease_clock(&mut self, term: Term) -> Option<LeaseUpdate> {
        let leads = self.leader_term == Some(term) || self.mutation.is(Mutation::LeaseExpiredByFollower);
        if !leads || self.is_lease_clock_running {
            return None;
        }
        self.is_lease_clock_running = true;
        let leases = self.store.reader().leases();
        let leases = leases.into_iter().map(|lease| (lease.id, lease.ttl, lease.remaining_ttl));
        Some(LeaseUpdate::Started(term, leases.collect()))
    }

    /// Executes a job and adds its results to `results`. Returns an update that the caller must apply to the lease
    /// clock before the next job. After an error the process must exit.
    pub fn control<C>(
        &mut self,
        job: ControlJob,
        results: &mut ApplyResults<C>,
    ) -> Result<Option<LeaseUpdate>, Fatal> {
        match job {
            ControlJob::Leadership(state) => return Ok(self.set_leadership(state)),
            ControlJob::Restore(snapshot) => self.restore(&snapshot, results)?,
            ControlJob::SendSnapshot { message, lacks_quorum } => {
                self.attach_snapshot(message, lacks_quorum, results)?
            }
            ControlJob::TakeSnapshot => self.take_snapshot(),
            ControlJob::Defragment => {
                self.seal_soon();
                self.store.start_defragment();
                self.starts_defragmentation = !self.mutation.is(Mutation::DefragmentationNotScheduled);
            }
            ControlJob::IntervalPassed => self.end_interval(results),
            ControlJob::Committed(number) => {
                assert!(number <= self.sealed, "buffer {number} is committed before it is sealed");
                // A blocking commit or a restore may have overtaken this report, so `committed` must not fall back to it.
                let wrong = self.mutation.is(Mutation::CommitOfWrongBuffer);
                self.committed = self.committed.max(if wrong { self.sealed } else { number });
            }
            ControlJob::Stop if self.mutation.is(Mutation::StoppedWithoutCommit) => {}
            ControlJob::Stop => self.commit()?,
        }
        Ok(None)
    }

    /// Seals the write buffer at the end of a commit interval, unless the buffer is small and may stay open.
    fn end_interval<C>(&mut self, results: &mut ApplyResults<C>) {
        self.is_interval_running = false;
        self.intervals_left = self.intervals_left.saturating_sub(1);

        let has_applied = self.interval_index != self.index;
        self.interval_index = self.index;
        // On a slow disk, the next write would wait behind the sync that a pause causes.
        let is_idle = !has_applied && !self.synced.is_syncing();
        self.idle_intervals = if is_idle { self.idle_intervals.saturating_add(1) } else { 0 };

        if self.intervals_left == 0 || self.idle_intervals >= PAUSE_INTERVALS || !self.is_small() {
            self.seal();
        } else if is_idle {
            results.inputs.push(node::Input::SyncCommit);
        }
    }

    /// Records a change of leadership. Stops the lease clock if this member no longer leads in the same term.
    fn set_leadership(&mut self, state: SoftState) -> Option<LeaseUpdate> {
        let term = (state.role == Role::Leader).then_some(state.term);
        let former_term = std::mem::replace(&mut self.leader_term, term);
        if former_term.is_none() || former_term == term || self.mutation.is(Mutation::LeaseExpiredByFollower)
        {
            return None;
        }
        self.is_lease_clock_running = false;
        Some(LeaseUpdate::Stopped)
    }

    /// Returns whether a job may have to wait for the disk. This is also the case if entries fill the write buffer
    /// while the previous one is still being committed.
    pub fn may_block(&self, job: &ApplyJob) -> bool {
        match job {
            ApplyJob::Entries(batch) => {
                !self.has_space_for(batch.entries())
                    || self.reaches_pin(batch.entries())
                    || self.awaits_first_request
            }
            ApplyJob::Control(job) => match job {
                ControlJob::Restore(_) | ControlJob::SendSnapshot { .. } | ControlJob::Stop => true,
                ControlJob::Leadership(_)
                | ControlJob::TakeSnapshot
                | ControlJob::Defragment
                | ControlJob::IntervalPassed
                | ControlJob::Committed(_) => false,
            },
        }
    }

    /// Returns the index that the [`SyncedIndex`] must reach before a job, because the job may commit.
    pub fn sync_before(&self, job: &ApplyJob) -> Option<Index> {
        let index = match job {
            ApplyJob::Entries(batch) => {
                let last = batch.entries().last()?.index;
                let copies = self.pins.iter().any(|pin| pin.with_copy && pin.index <= last);
                (copies || self.is_overfull()).then_some(last)?
            }
            ApplyJob::Control(ControlJob::SendSnapshot { .. })
                if !self.mutation.is(Mutation::CopyAheadOfLog) =>
            {
                self.index
            }
            ApplyJob::Control(_) => return None,
        };
        (index > self.synced.get()).then_some(index)
    }

    /// Like [`Applier::sync_before`], for [`Applier::pin`].
    pub fn sync_before_pin(&self, request: &PinRequest) -> Option<Index> {
        (request.with_copy && request.index == self.index && self.index > self.synced.get())
            .then_some(self.index)
    }

    /// Returns whether the caller must pass on `results` before it executes `job`. Clients should not wait for a job
    /// that blocks, and watchers must learn of a restored snapshot before they receive later events.
    pub fn must_dispatch_before<C>(&self, job: &ApplyJob, results: &ApplyResults<C>) -> bool {
        results.restored.is_some() || self.may_block(job)
    }

    fn has_space_for(&self, entries: &[Entry]) -> bool {
        let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
        !self.is_full()
            && self.unsealed + entries.len() < self.ops_max()
            && self.store.pending_bytes() + bytes < self.bytes_max()
    }

    fn is_full(&self) -> bool {
        self.store.pending_ops() >= self.limits.ops || self.store.pending_bytes() >= self.limits.bytes
    }

    /// Returns whether the write buffer holds little, frees no pages, and cannot take the file to its quota.
    fn is_small(&self) -> bool {
        self.store.pending_bytes() < SMALL_BYTES
            && self.store.backend().pending_prune_cost() == 0
            && self.store.reader().has_space(4 * SMALL_BYTES as u64)
    }

    /// Sealing resets the count of entries and of bytes, so a single large entry does not overfill the buffer.
    fn is_overfull(&self) -> bool {
        self.unsealed >= self.ops_max() || self.store.pending_bytes() >= self.bytes_max()
    }

    /// Returns whether a compaction has used up its share of the next commit.
    fn is_full_of_deletes(&self) -> bool {
        let cost = self.store.backend().pending_prune_cost();
        let is_gentle = self.sealed < self.gentle_until;
        cost >= self.prune_cost_max() || (is_gentle && cost >= GENTLE_PRUNE_COST_MAX)
    }

    fn prune_cost_max(&self) -> usize {
        PRUNE_COST_MAX.min(self.limits.bytes)
    }

    fn ops_max(&self) -> usize {
        self.limits.ops.saturating_mul(OPS_FACTOR_MAX)
    }

    fn bytes_max(&self) -> usize {
        self.limits.bytes.saturating_mul(BYTES_FACTOR_MAX)
    }

    fn is_committing(&self) -> bool {
        self.committed < self.sealed
    }

    /// Seals the write buffer unless the previous one is still being committed.
    fn seal(&mut self) {
        if self.store.seal() {
            self.sealed += 1;
            self.unsealed = 0;
            self.intervals_left = self.limits.intervals;
            self.to_commit =
                Some(SealedBuffer { number: self.sealed, index: Index(self.store.consistent_index()) });
        }
    }

    /// Starts a flush. It completes ([`ApplyOutput::flushed`]) when the database contains everything applied so far.
    pub fn flush(&mut self) {
        let number = self.seal_soon();
        self.flushes.push(number);
    }

    /// Seals the write buffer as soon as possible. Returns the number of the buffer after whose commit the database
    /// contains everything applied so far.
    fn seal_soon(&mut self) -> u64 {
        self.seal();
        // Changes remain if the previous commit is still running. They will be in the next buffer.
        self.flush_target = if self.store.pending_ops() > 0 { self.sealed + 1 } else { self.sealed };
        self.flush_target
    }

    /// Commits everything applied so far. Blocks on disk I/O. After an error the process must exit.
    fn commit(&mut self) -> Result<(), Fatal> {
        self.store.commit().map_err(Fatal::with_context("failed to commit to the backend"))?;
        debug_assert_eq!(self.store.pending_ops(), 0, "a flush would complete without its changes");
        self.all_committed();
        Ok(())
    }

    /// Records that everything applied so far is committed. Uses up one buffer number, because a flush or a snapshot
    /// may wait for the buffer that would have been sealed next.
    fn all_committed(&mut self) {
        self.unsealed = 0;
        self.sealed += 1;
        self.committed = self.sealed;
        self.to_commit = None;
    }

    /// Returns the work that results from the entries applied since the last call. Also call this before the first job,
    /// to resume an interrupted compaction. Blocks on a commit if entries are applied much faster than they are
    /// committed. After an error the process must exit.
    pub fn take_output(&mut self) -> Result<ApplyOutput, Fatal> {
        if self.is_full() || self.is_full_of_deletes() || self.flush_target > self.sealed {
            self.seal();
        }
        // Committing entries that the WAL has not synced would leave the database ahead of the log after a crash.
        if self.is_overfull() && self.index <= self.synced.get() {
            self.commit()?;
        }

        let starts_interval =
            self.store.pending_ops() > 0 && !self.is_interval_running && !self.is_committing();
        self.is_interval_running |= starts_interval;
        let starts_compaction = self.store.needs_maintenance()
            && !self.is_compaction_scheduled
            && !self.mutation.is(Mutation::CompactionNotScheduled);
        if starts_compaction {
            self.is_compaction_scheduled = true;
            self.gentle_until = self.sealed + GENTLE_COMMITS;
        }

        assert!(
            self.to_commit.is_none_or(|buffer| buffer.number == self.sealed),
            "the commit thread would report the wrong buffer"
        );

        let committed = self.committed;
        let snapshots = self.snapshots.extract_if(.., |(number, _)| *number <= committed);
        let durable = if self.mutation.is(Mutation::FlushedBeforeCommit) { self.sealed } else { committed };
        Ok(ApplyOutput {
            flushed: self.flushes.extract_if(.., |number| *number <= durable).count(),
            snapshots: snapshots.map(|(_, snapshot)| snapshot).collect(),
            sealed: self.to_commit.take(),
            starts_interval,
            starts_compaction,
            starts_defragmentation: std::mem::take(&mut self.starts_defragmentation),
        })
    }

    /// Processes at most `budget` records of a compaction. `read` passes its work to another thread. After an error the
    /// process must exit.
    pub fn compact(&mut self, budget: usize, read: impl FnOnce(CompactionRead)) -> Result<Compaction, Fatal> {
        if !self.store.needs_maintenance() {
            self.is_compaction_scheduled = false;
            return Ok(Compaction::Canceled);
        }
        match self.store.prepare_maintenance(budget) {
            NextStep::Ready => {}
            NextStep::Reading => return Ok(Compaction::Reading),
            NextStep::Read(work) => {
                read(work);
                return Ok(Compaction::Reading);
            }
        }

        let Database { disk, dir, .. } = &self.database;
        let free_bytes = disk.free_bytes(dir).unwrap_or(u64::MAX);
        let batch_bytes = self.prune_cost_max() as u64;
        // If space is short, each step is committed alone, so that the next one can reuse the pages that it frees.
        let is_short = free_bytes < disk::with_reserve(2 * batch_bytes);
        let awaits_previous_step = is_short && self.committed < self.flush_target;
        if self.is_committing() && (self.is_full_of_deletes() || awaits_previous_step) {
            return Ok(Compaction::Delayed);
        }

        let has_room = || match disk.copies_on_write(dir) {
            true => free_bytes >= batch_bytes,
            // A step writes about a quarter of a batch, to free pages if there are any.
            false => {
                let file = self.store.reader();
                free_bytes + file.size_bytes().saturating_sub(file.size_in_use_bytes()) >= batch_bytes / 3
            }
        };
        if (is_short && !has_room()) || self.would_fill_volume(free_bytes) {
            return Ok(Compaction::Postponed);
        }

        let more = self.store.maintain(budget).map_err(Fatal::with_context("failed to compact"))?;
        if is_short && self.store.backend().pending_prune_cost() > 0 {
            self.seal_soon();
        }
        self.is_compaction_scheduled = more;
        Ok(if more { Compaction::Unfinished } else { Compaction::Finished })
    }

    /// Returns whether a compaction would take the space that the log needs. While a long reader such as a snapshot holds the
    /// old pages, each step grows the file, and no quota stops that.
    fn would_fill_volume(&self, free_bytes: u64) -> bool {
        let Database { disk, dir, .. } = &self.database;
        let file = self.store.reader();
        self.store.backend().reader().commits_since_oldest_reader() > 2
            && free_bytes < disk.volume(dir).reserve_bytes(true) / 4
            && file.size_bytes() < file.size_held_bytes() + self.prune_cost_max() as u64
    }

    /// Returns a snapshot at the last applied entry, without the content of the database.
    fn snapshot(&self) -> Snapshot {
        // Raft's own membership may be outdated, because Raft applies a conf change after the store.
        let mut conf_state = conf_state(&self.store);
        if self.mutation.is(Mutation::SnapshotWithoutNewestMember) && conf_state.voters.len() > 1 {
            conf_state.voters.pop();
        }
        Snapshot { index: self.index, term: self.term, conf_state, data: self.store.snapshot_data() }
    }

    /// Takes a snapshot. [`Applier::take_output`] returns it once the database contains all data that it covers. A
    /// restart from the snapshot record in the WAL depends on this.
    fn take_snapshot(&mut self) {
        if self.snapshots.len() < SNAPSHOTS_MAX {
            let snapshot = self.snapshot();
            let early = self.mutation.is(Mutation::SnapshotBeforeCommit);
            let number = if early { 0 } else { self.seal_soon() };
            self.snapshots.push((number, snapshot));
        }
    }

    /// Adds a snapshot to a message for a member that is too far behind, with the source for a copy of the database at
    /// the same index. A member that [must not send](crate::DataStatus::sends_snapshot) reports a failed transfer instead.
    fn attach_snapshot<C>(
        &mut self,
        mut message: Message,
        lacks_quorum: bool,
        results: &mut ApplyResults<C>,
    ) -> Result<(), Fatal> {
        let is_needed = lacks_quorum && self.store.members().voters().any(|id| id == message.to.0);
        let may_send = self.database.data_status().sends_snapshot(message.to.0, is_needed);
        if !may_send && !self.mutation.is(Mutation::SuspectSendsSnapshot) {
            results.inputs.push(node::Input::SnapshotSent { peer: message.to, ok: false });
            return Ok(());
        }

        // Without this commit, the follower would continue after entries that its copy of the database lacks.
        if !self.mutation.is(Mutation::SnapshotAheadOfItsCopy) {
            self.commit()?;
        }
        message.snapshot = Some(Box::new(self.snapshot()));
        results.snapshots.push((message, self.store.backend().read().snapshot_source()));
        Ok(())
    }

    /// Loads the database that has come with `snapshot`, and corrects its members.
    fn open_received(&mut self, snapshot: &Snapshot) -> Result<Store, store::Error> {
        let mut store = Store::open(self.database.open()?, self.store.options_mut().clone())?;
        let members = Record::of(snapshot).admit(&store::Inspection::of(store.backend())?);
        let members = members.map_err(|what| store::Error::Damaged { bucket: "members", what })?;

        // Watchers would miss events. After a restart, they learn that their revision does not exist.
        let received = store.revision();
        let own = self.store.revision();
        if received < own {
            let what =
                format!("the leader's database has revision {received}, but this member has served {own}");
            return Err(store::Error::Damaged { bucket: "key", what });
        }

        if members != *store.members() {
            store.correct_members(members);
        }
        Ok(store)
    }

    /// Replaces the store with the database that was received with a snapshot. If a crash interrupts this, the next
    /// start completes it, because the WAL already has the record of the snapshot.
    fn restore<C>(&mut self, snapshot: &Snapshot, results: &mut ApplyResults<C>) -> Result<(), Fatal> {
        let was_defragmenting = self.store.is_defragmenting();
        let keeps_origin =
            self.mutation.is(Mutation::OriginKeptAfterSnapshot) && self.store.reader().owns_nospace();

        let adopted = self.database.adopt_received(snapshot.index);
        adopted.map_err(Fatal::with_context("failed to open snapshot backend"))?;
        let restored = self.open_received(snapshot);
        restored
            .and_then(|store| self.store.replace(store, snapshot.index.0, snapshot.term.0))
            .map_err(Fatal::with_context("failed to restore from a snapshot"))?;
        assert!(snapshot.index.0 <= self.store.consistent_index(), "the store is behind its snapshot");
        debug_assert_eq!(self.store.pending_ops(), 0, "the restored state is not completely committed");

        self.index = snapshot.index;
        self.term = snapshot.term;
        if keeps_origin {
            let member = self.store.options_mut().member_id;
            self.store.claim_nospace(member);
        }
        self.awaits_first_request = false;

        if was_defragmenting {
            // The received file has the free pages of the leader's.
            self.store.start_defragment();
            self.starts_defragmentation = true;
        }

        // These snapshots are obsolete: the WAL already has the record of a newer one.
        self.snapshots.clear();
        self.all_committed();
        results.applied = Some((self.index, self.term));
        results.restored = Some(self.store.revision());
        results.cluster_version = self.store.members().cluster_version.or(results.cluster_version);
        results.members_changed = true;
        Ok(())
    }
}

/// Applies an entry that changes the membership, and returns the change that it contains. An entry that etcd cannot
/// apply, such as a `ConfChangeV2`, leaves the membership unchanged, and no change is returned.
pub fn apply_conf_change(store: &mut Store, entry: &Entry) -> (ConfChangeOutcome, Option<ConfChange>) {
    let index = entry.index.0;
    let term = entry.term.0;
    match wal::codec::conf_change_of(entry) {
        Ok((change, stored)) => (store.apply_conf_change(index, term, &stored), Some(change)),
        Err(error) => (store.refuse_conf_change(index, term, error.to_string()), None),
    }
}

/// Returns the membership of the store as a Raft configuration.
pub fn conf_state(store: &Store) -> ConfState {
    let state = store.members().conf_state();
    let ids = |list: Vec<u64>| list.into_iter().map(MemberId).collect();
    ConfState { voters: ids(state.voters), learners: ids(state.learners), ..ConfState::default() }
}

#[cfg(test)]
mod tests;
