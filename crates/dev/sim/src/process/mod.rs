//! A running member. Runs the stages of the server in steps, in any order in which its threads could run them. Queues
//! take the place of the channels between the threads.

mod apply;
mod compaction;
mod consensus;
mod files;
mod leases;
mod log;
mod reads;
mod settings;
pub(crate) mod space;
mod stop;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use disk::{Disk, MemDisk};
pub(crate) use files::File;
use leases::KeepAlive;
use log::PendingInstall;
use mvcc::EventBatch;
use mvcc::watch::WatchHub;
use node::{Input, Node, Precondition, Proposal};
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use raft::{ConfChange, Index, Message, Role};
use reads::{Read, Round};
use replica::{
    Applier, ApplyJob, ApplyResults, AutoCompaction, Consensus, ControlJob, EventQueue, FileJob, Inbox,
    Lessor, LogJob, LogWriter, ReadQueue, RetainedRevisions, Retention, SnapshotFiles, StartedMember,
};
pub(crate) use settings::{BACKLOG_BYTES_MAX, ELECTION_TICKS};
use store::lease::ClockOptions;
use store::{ApplyError, Response, Store};

use crate::Mutation;
use crate::boot::{self, BootError, Identity, SNAP_DIR, WAL_DIR};
use crate::lease_checker::LEASE_CLOCK_REQUEST;
use crate::ledger::Ledger;
use crate::log_model::LogModel;
use crate::rng::Rng;
use crate::watchers::Watchers;

/// Average number of ticks between purges of old files.
const PURGE_TICKS: u64 = 20;
/// Time by which a new leader extends every lease.
const LEASE_EXTEND_MS: u64 = 1000;
/// Interval at which the remaining time of leases is replicated.
const CHECKPOINT_MS: u64 = 1500;
/// Period whose revisions an automatic compaction retains.
const RETAINED_MS: u64 = 5000;
/// Number of revisions that an automatic compaction retains in the other mode.
const RETAINED_COUNT: i64 = 10;
/// Upper bound for the interval of automatic compactions, which can otherwise be longer than a run.
const COMPACTION_INTERVAL_MAX_MS: u64 = 2000;
/// Average number of ticks between requests for a snapshot or a defragmentation.
const MAINTENANCE_TICKS: u64 = 100;
/// Average number of ticks between migrations of the database to the format of the cluster version.
const MIGRATION_TICKS: u64 = 10;

/// Reason why a process cannot continue.
#[derive(Debug)]
pub(crate) enum Halt {
    /// An I/O error, on which the process must exit.
    Exited(String),
    /// An error that a repair can resolve.
    Damaged(replica::Finding, String),
    /// A bug: no injected fault explains the state.
    Violation(String),
}

type ActionResult = Result<String, Halt>;

/// A step of one thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Tick,
    /// The raft thread processes its inputs.
    Node,
    /// Another thread has inputs for the node.
    Call,
    Log,
    Snap,
    Receive,
    Apply,
    /// The commit interval has passed.
    Interval,
    Commit,
    /// The commit thread executes a step of a defragmentation.
    Defragment,
    Compact,
    /// The watch thread takes events.
    Distribute,
    CatchUp,
    Deliver,
    Read,
    Expire,
}

impl Action {
    pub const ALL: [Action; 16] = [
        Action::Tick,
        Action::Node,
        Action::Call,
        Action::Log,
        Action::Snap,
        Action::Receive,
        Action::Apply,
        Action::Interval,
        Action::Commit,
        Action::Defragment,
        Action::Compact,
        Action::Distribute,
        Action::CatchUp,
        Action::Deliver,
        Action::Read,
        Action::Expire,
    ];
}

/// Reply to a client.
#[derive(Debug)]
pub(crate) enum Reply {
    /// The request was applied by this member.
    Applied { index: u64, id: u64, result: Box<Result<Response, ApplyError>> },
    /// Result of a linearizable read.
    Read { id: u64, kv: Option<KeyValue>, revision: i64 },
    /// The read has failed, or the proposal was dropped and will never be applied.
    Rejected { id: u64 },
    /// Result of a keep-alive.
    Renewed { id: u64, ttl: i64 },
}

impl Reply {
    pub fn id(&self) -> u64 {
        let (Reply::Applied { id, .. }
        | Reply::Read { id, .. }
        | Reply::Rejected { id }
        | Reply::Renewed { id, .. }) = self;
        *id
    }
}

/// Output for other members.
#[derive(Debug)]
pub(crate) enum Outgoing {
    Message(Message),
    /// A large request for this member.
    LinkCheck(u64),
    /// With a copy of the database.
    Snapshot(Message, Bytes),
    /// Reports to the sender of a snapshot whether this member has received it.
    Received {
        from: u64,
        ok: bool,
    },
}

/// State of the simulation that a process uses and that outlives it.
pub(crate) struct Env<'a> {
    pub rng: &'a mut Rng,
    pub ledger: &'a mut Ledger,
    pub watchers: &'a mut Watchers,
    pub log_model: &'a mut LogModel,
}

pub(crate) struct Process {
    identity: Identity,
    disk: MemDisk,
    mutation: Option<Mutation>,
    consensus: Consensus,
    log: LogWriter,
    files: SnapshotFiles,
    /// The first entry that the node wants to keep in the WAL.
    held: Option<Index>,
    /// The followers that wait for a read of the WAL, each with the time of the request.
    pub pending_log_reads: BTreeMap<u64, u64>,
    pub applier: Applier,
    hub: WatchHub,
    /// Queue of the raft thread.
    to_node: Inbox<Input>,
    /// A tick is due. The raft thread wakes up for it by itself.
    tick_due: bool,
    /// Inputs of other threads, which can step the node themselves.
    calls: VecDeque<Input>,
    to_log: VecDeque<LogJob>,
    /// Snapshots from leaders, each with its database.
    incoming: VecDeque<(Message, Bytes)>,
    /// The received snapshot that is being installed.
    installing: Option<PendingInstall>,
    to_apply: VecDeque<ApplyJob>,
    /// Commits sealed write buffers. As in the server, it is kept when a snapshot replaces the database.
    committer: backend::Committer,
    /// Sealed write buffers.
    to_commit: VecDeque<replica::SealedBuffer>,
    /// Requests that wait for a commit: the index that was applied when each was made.
    flushes: Vec<Index>,
    /// The commit interval is running. It may end at any step.
    is_interval_running: bool,
    pub compactor: compaction::Compactor,
    /// The timer for steps of a defragmentation is running.
    is_defragmentation_scheduled: bool,
    /// Results of the applier that were not passed on yet.
    results: ApplyResults<apply::Client>,
    /// The applied index that reads see.
    published: Index,
    /// Sequence number of the write that the thread that steps the node is executing.
    writes_inline: Option<u64>,
    /// Requests that the node has received while it knew no leader.
    unsent: BTreeSet<u64>,
    /// The proposals that have no result yet, with the ticks at which they were first made.
    pub waiters: BTreeMap<u64, (Input, u64)>,
    /// Whether this process stands in for Go etcd as a leader: it does not announce that it takes bound proposals.
    is_foreign: bool,
    pub replies: Vec<Reply>,
    pub out: Vec<Outgoing>,
    /// Index of the last conf change passed to raft.
    conf_applied: Index,
    /// Index of the entry that led to raft's current membership.
    conf_index: Index,
    lessor: Lessor,
    /// Keep-alives by the id of the read index request or the proposal that they wait for.
    keep_alives: BTreeMap<u64, KeepAlive>,
    /// Offset of the clock of this process from the simulated time.
    ahead_ms: u64,
    compaction: AutoCompaction,
    retain: RetainedRevisions,
    pub space: space::Space,
    /// Time of the next call of [`AutoCompaction::due_revision`].
    next_compaction_ms: u64,
    /// Due leases were collected and wait for a linearizable read.
    confirms_leases: bool,
    /// The expired leases by the ids of their revocations.
    revocations: BTreeMap<u64, i64>,
    /// Once this index is applied, reads need no quorum.
    local_reads: Option<Index>,
    /// Reads that wait for the next round.
    reads: ReadQueue<Read>,
    rounds: Vec<Round>,
    /// Reads that may be served.
    readable: VecDeque<Read>,
    /// Events that the watch hub does not have yet.
    events: EventQueue<Arc<EventBatch>>,
    /// Whether the watch thread was woken to take them.
    watch_is_woken: bool,
    next_id: u64,
    /// The member was removed and must stop.
    pub removed: bool,
    /// Bits of the database were flipped, so its content is not checked.
    pub is_damaged: bool,
    /// The members for which the node has requested a snapshot while entries waited for a quorum.
    pub needed_for_quorum: BTreeSet<raft::MemberId>,
    pub snapshots_saved: u64,
    pub restores: u64,
    pub log_reads: u64,
    pub early_elections: u64,
}

impl Process {
    pub fn new(
        disk: &MemDisk,
        identity: Identity,
        started: StartedMember,
        seed: u64,
        now_ms: u64,
        mutation: Option<Mutation>,
    ) -> Result<Self, String> {
        let removed = started.is_removed();
        let mut calls: VecDeque<Input> =
            (0..started.initial_ticks(ELECTION_TICKS)).map(|_| Input::Tick).collect();
        calls.extend(started.needs_snapshot().then_some(Input::ForceSnapshot));
        let StartedMember { wal, store, restored, .. } = started;

        let mut rng = Rng::new(seed);
        let limits = settings::buffer_limits(&mut rng);
        let mut config = settings::node_config(identity.member, seed, limits, &mut rng);
        config.snapshot_index = restored.snapshot_index;
        settings::inject(&mut config, mutation);

        #[cfg_attr(not(feature = "mutations"), allow(unused_mut))]
        let mut hub = WatchHub::new(store.revision()).with_bursts();
        #[cfg(feature = "mutations")]
        if mutation == Some(Mutation::CatchUpSkipsRevision) {
            hub.skip_at_catch_up();
        }
        #[cfg(feature = "mutations")]
        if mutation == Some(Mutation::MissedEventsForgotten) {
            hub.forget_missed();
        }

        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let mut log = LogWriter::new(wal, shared.clone(), SNAP_DIR.into(), identity.no_fsync);
        log.inject(mutation);

        let keep = 1 + seed as usize % 2;
        let keep = Retention { segments: keep, snapshots: keep };
        let needed = restored.snapshot_index;
        let mut files = SnapshotFiles::new(shared, WAL_DIR.into(), SNAP_DIR.into(), keep, needed);
        files.inject(mutation);

        let conf_index = Index(store.consistent_index());
        let retain =
            *rng.pick(&[RetainedRevisions::Period(RETAINED_MS), RetainedRevisions::Count(RETAINED_COUNT)]);
        let compaction = AutoCompaction::new(retain, now_ms, store.revision());

        let applied = restored.applied;
        let snapshot = (restored.snapshot_index, restored.snapshot_term);
        let log_status = boot::database(disk).load_status().unwrap_or_default().log_status;
        let mut node = Node::new(node::Config { loss: log_status.loss, ..config }, restored)
            .map_err(|error| format!("the node does not start: {error}"))?;
        // Half of the members have a database that fills their volume.
        node.restore_spilled(&files.survey(snapshot, if seed % 4 < 2 { u64::MAX } else { 0 }));
        let mut consensus = Consensus::new(node, log_status);
        consensus.inject(mutation);

        let mut applier =
            Applier::new(store, boot::database(disk), limits, applied, consensus.synced().clone());
        applier.inject(mutation);
        let is_suspect = applier.database().load_status().is_ok_and(|own| own.is_suspect());
        calls.extend(is_suspect.then_some(Input::Suspect { is_suspect }));
        let first = applier.take_output().map_err(|error| error.to_string())?;
        let mut compactor = compaction::Compactor::new(settings::compaction_pace(&mut rng), &mut rng);
        if first.starts_compaction {
            compactor.start();
        }

        let mut to_node = Inbox::new();
        to_node.inject(mutation);
        let mut reads = ReadQueue::new();
        reads.inject(mutation);
        let checkpoint_ms = identity.has_lease_checkpoints.then_some(CHECKPOINT_MS);
        let options = ClockOptions { checkpoint_ms, ..ClockOptions::default() };
        let mut lessor = Lessor::new(options, LEASE_EXTEND_MS);
        lessor.inject(mutation);

        Ok(Process {
            identity,
            disk: disk.clone(),
            mutation,
            log,
            files,
            held: None,
            pending_log_reads: BTreeMap::new(),
            hub,
            to_node,
            tick_due: false,
            calls,
            to_log: VecDeque::new(),
            incoming: VecDeque::new(),
            installing: None,
            to_apply: VecDeque::new(),
            committer: applier.store().committer(),
            to_commit: first.sealed.into_iter().collect(),
            flushes: Vec::new(),
            is_interval_running: first.starts_interval,
            compactor,
            is_defragmentation_scheduled: first.starts_defragmentation,
            results: ApplyResults::default(),
            published: applier.index(),
            writes_inline: None,
            unsent: BTreeSet::new(),
            waiters: BTreeMap::new(),
            is_foreign: rng.once_in(4),
            replies: Vec::new(),
            out: Vec::new(),
            conf_applied: conf_index,
            conf_index,
            lessor,
            keep_alives: BTreeMap::new(),
            ahead_ms: 1_000_000 + seed % 1_000_000,
            next_compaction_ms: now_ms + compaction.interval_ms().min(COMPACTION_INTERVAL_MAX_MS),
            retain,
            space: space::Space::new(identity.member, mutation),
            compaction,
            confirms_leases: false,
            revocations: BTreeMap::new(),
            local_reads: None,
            reads,
            rounds: Vec::new(),
            readable: VecDeque::new(),
            events: EventQueue::new(1 + seed as usize % 20, 1 << (8 + seed % 13)),
            watch_is_woken: false,
            next_id: LEASE_CLOCK_REQUEST | seed << 20,
            removed,
            is_damaged: false,
            needed_for_quorum: BTreeSet::new(),
            snapshots_saved: 0,
            restores: 0,
            log_reads: 0,
            early_elections: 0,
            consensus,
            applier,
        })
    }

    pub fn node(&self) -> &Node {
        self.consensus.node()
    }

    pub fn store(&self) -> &Store {
        self.applier.store()
    }

    pub fn id(&self) -> u64 {
        self.identity.member
    }

    /// Proposes a client's request.
    pub fn propose(&mut self, id: u64, data: Bytes) {
        self.submit(id, Input::Propose(Proposal { id, data }));
    }

    /// Proposes a request that is dropped unless the precondition holds.
    pub fn propose_as_leader(&mut self, id: u64, data: Bytes, precondition: Precondition) {
        self.submit(id, Input::ProposeAsLeader { proposal: Proposal { id, data }, precondition });
    }

    /// Proposes a membership change.
    pub fn propose_conf_change(&mut self, id: u64, change: ConfChange) {
        self.submit(id, Input::ProposeConfChange { id, change });
    }

    fn submit(&mut self, id: u64, proposal: Input) {
        self.waiters.insert(id, (proposal.clone(), self.node().ticks()));
        self.calls.push_back(proposal);
    }

    /// Returns whether the WAL has the applied entry at `index`.
    pub fn is_synced(&self, index: Index) -> bool {
        index <= self.consensus.synced().get()
    }

    /// Queues an input of another thread for the node.
    pub fn input(&mut self, input: Input) {
        if let Input::Cancel { id } = &input {
            self.waiters.remove(id);
        }
        self.calls.push_back(input);
    }

    /// Queues a received snapshot.
    pub fn receive_snapshot(&mut self, message: Message, db: Bytes) {
        self.incoming.push_back((message, db));
    }

    /// Returns whether the action has something to do. Ticks always do.
    pub fn can_run(&self, step: Action, watchers: &Watchers, now_ms: u64) -> bool {
        match step {
            Action::Tick => true,
            Action::Node => self.raft_can_run(),
            Action::Call => !self.calls.is_empty(),
            Action::Log => self.can_log(),
            Action::Snap => self.files.next_step().is_some(),
            Action::Receive => self.can_receive(),
            Action::Apply => self.can_apply(),
            Action::Interval => self.is_interval_running,
            Action::Commit => self.to_commit.front().is_some_and(|buffer| self.is_synced(buffer.index)),
            Action::Defragment => self.is_defragmentation_scheduled,
            Action::Compact => self.can_compact(),
            Action::Distribute => self.watch_is_woken,
            Action::CatchUp => self.hub.has_lagging(),
            Action::Deliver => watchers.streams().any(|stream| self.hub.outbox_len(stream) > 0),
            Action::Read => self.can_read(),
            Action::Expire => !self.is_damaged && self.leases_are_due(now_ms),
        }
    }

    /// Returns the time of this process's own clock.
    fn clock_ms(&self, now_ms: u64) -> u64 {
        now_ms + self.ahead_ms
    }

    /// Stops the clock of this process for `ms`. The process must be paused for that time.
    pub fn hold_clock(&mut self, ms: u64) {
        self.ahead_ms -= ms;
    }

    /// Proposes a compaction if one is due. Its reply is not awaited.
    fn compact_automatically(&mut self, env: &mut Env<'_>) -> Result<(), String> {
        let now_ms = env.ledger.leases.now_ms;
        if now_ms < self.next_compaction_ms || self.is_damaged {
            return Ok(());
        }
        self.next_compaction_ms = now_ms + self.compaction.interval_ms().min(COMPACTION_INTERVAL_MAX_MS);
        let is_leader = self.node().raft().soft_state().role == Role::Leader;
        let revision = self.store().revision();
        let Some(revision) = self.compaction.due_revision(now_ms, revision, is_leader) else { return Ok(()) };
        env.ledger.check_auto_compaction(revision, self.retain)?;
        if !env.rng.once_in(4) {
            self.compaction.record_compaction(now_ms, revision);
        }
        let compaction = pb::CompactionRequest { revision, physical: false };
        self.propose_unawaited(|request| request.compaction = Some(compaction));
        Ok(())
    }

    /// Fails if a step that must not block has changed something on the disk. `ops` is the number of disk operations
    /// before the step.
    fn check_blocking(&self, may_block: bool, ops: u64) -> Result<(), Halt> {
        if may_block || self.disk.ops() == ops {
            return Ok(());
        }
        Err(Halt::Violation("a step that must not block has written to the disk".into()))
    }

    /// Fails unless the database file contains the entries up to `index`. `what` names the operation that needs them.
    fn check_committed(&self, what: &str, index: Index) -> Result<(), Halt> {
        if self.is_damaged {
            return Ok(());
        }
        let committed = boot::committed_index(self.store()).map_err(|error| self.failed_check(error))?;
        if committed < index {
            return Err(Halt::Violation(format!(
                "{what} at {index} is complete, but the database ends at {committed}"
            )));
        }
        Ok(())
    }

    /// Classifies the error of a check that reads the disk.
    fn failed_check(&self, error: BootError) -> Halt {
        if self.disk.has_lost_power() { Halt::Exited(error.0) } else { Halt::Violation(error.0) }
    }

    /// Returns whether all work is finished and all replies are sent.
    pub fn is_idle(&self, watchers: &Watchers, now_ms: u64) -> bool {
        let busy = |step: &Action| *step != Action::Tick && self.can_run(*step, watchers, now_ms);
        let is_unfinished = self.store().needs_maintenance() || self.store().is_defragmenting();
        let is_waiting = !self.flushes.is_empty() || !self.rounds.is_empty();
        !Action::ALL.iter().any(busy) && !is_unfinished && !is_waiting
    }

    /// Executes one action and returns a description of it.
    pub fn step(&mut self, step: Action, env: &mut Env<'_>) -> ActionResult {
        self.check_raft_sleep()?;
        let line = self.perform(step, env)?;
        self.node().assert_invariants();
        if !self.is_damaged {
            self.applier.assert_invariants();
        }
        Ok(line)
    }

    /// Marks a tick as due for the raft thread, and sometimes starts maintenance.
    fn begin_tick(&mut self, env: &mut Env<'_>) -> ActionResult {
        self.tick_due = true;

        if env.rng.once_in(PURGE_TICKS) {
            self.files.push(FileJob::Purge);
        }
        if env.rng.once_in(MAINTENANCE_TICKS) {
            self.push(Input::ForceSnapshot);
        }
        if env.rng.once_in(MAINTENANCE_TICKS) {
            self.to_apply.push_back(ControlJob::Defragment.into());
        }
        if env.rng.once_in(MIGRATION_TICKS) {
            self.applier
                .store_mut()
                .migrate_storage(store::Version::V3_5)
                .map_err(exit_with_context("migrate"))?;
            self.dispatch_buffer()?;
        }

        self.compact_automatically(env).map_err(Halt::Violation)?;
        Ok("tick".into())
    }

    fn perform(&mut self, step: Action, env: &mut Env<'_>) -> ActionResult {
        match step {
            Action::Tick => self.begin_tick(env),
            Action::Node => self.run_raft(env),
            Action::Call => self.call_node(env),
            Action::Log => self.write_log(env),
            Action::Snap => self.snap(),
            Action::Receive => self.receive(Some(self.node().raft().committed())),
            Action::Apply => self.apply(env),
            Action::Interval => {
                self.is_interval_running = false;
                self.to_apply.push_back(ControlJob::IntervalPassed.into());
                Ok("the commit interval has passed".into())
            }
            Action::Commit => self.commit(),
            Action::Defragment => self.defragment(),
            Action::Compact => self.compact(env),
            Action::Distribute => self.distribute().map_err(Halt::Violation),
            Action::CatchUp => {
                let reader = self.store().reader();
                let budget = 1 + env.rng.below(20) as usize;
                self.hub.catch_up_step(reader.kv(), budget).map_err(|e| Halt::Violation(e.to_string()))?;
                Ok("catch up".into())
            }
            Action::Deliver => self.deliver(env).map_err(Halt::Violation),
            Action::Read => self.serve_reads(env).map_err(Halt::Violation),
            Action::Expire => Ok(self.expire(env)),
        }
    }
}

fn exit_with_context<E: replica::Classify>(what: &'static str) -> impl FnOnce(E) -> Halt {
    move |error| match error.finding() {
        Some(finding) if finding.is_repairable() => Halt::Damaged(finding, format!("{what}: {error}")),
        _ => Halt::Exited(format!("{what}: {error}")),
    }
}
