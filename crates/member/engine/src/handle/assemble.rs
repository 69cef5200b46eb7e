//! Connects the stages of a member with queues, and starts their threads.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ::raft::{Index, MemberId};
use disk::PinnedDisk;
use node::{Input, Node};
use parking_lot::Mutex;
use replica::{
    Applier, BufferLimits, Consensus, ControlJob, FileJob, Ids, LogJob, LogWriter, Retention, SnapshotFiles,
    Stage,
};
use settings::Config;
use store::lease::ClockOptions;
use store::{Store, StoreReader};
use tokio::sync::{Notify, Semaphore, watch};

use super::{Engine, ReadRounds};
use crate::copy_slots::Transfers;
use crate::end_reason::Failure;
use crate::host::Host;
use crate::opened_member::{LaunchError, OpenedMember};
use crate::peer::client::Dialer;
use crate::peer::identity::Identity;
use crate::peer::{Dependencies, FailureDetector, Peers, snapshot};
use crate::published_state::{AppliedState, Leadership};
use crate::resources::Budgets;
use crate::stats::Stats;
use crate::stats::commit_sampler::CommitSampler;
use crate::thread::background::Background;
use crate::thread::leases::Leases;
use crate::thread::mailbox::{Sender, mailbox};
use crate::thread::watch::Hub;
use crate::thread::{apply, commit, jobs, raft, snap, spawn, wal};
use crate::waiters::{RequestIds, Waiters};

/// After a snapshot was sent to a member, the log entries that follow it are kept for at least this time.
const SNAPSHOT_HELD: Duration = Duration::from_secs(30);
/// The entries that a follower misses are kept for this time: ten minutes for a reboot, and some for the start.
const ABSENT_HELD: Duration = Duration::from_secs(15 * 60);

/// Interval between the checkpoints of the remaining time of leases.
const LEASE_CHECKPOINT_MS: u64 = 300_000;

/// Default commit intervals for which a small write buffer stays open: five seconds.
const QUIET_INTERVALS: u32 = 50;

/// What the layers above need from the first applied entry on.
pub struct Hooks {
    /// Called when an entry grants or invalidates auth tokens, before its response is sent.
    pub on_token_change: Arc<dyn Fn(&store::TokenChange) + Send + Sync>,
    /// Whether the whole log is kept until the first call of [`Engine::hold_log`].
    pub holds_log: bool,
}

/// What exists before the threads of a member start.
pub struct Parts {
    pub config: Arc<Config>,
    pub host: Host,
    pub disk: Arc<PinnedDisk>,
    pub database: replica::Database,
    pub dialer: Dialer,
    pub hooks: Hooks,
    pub stats: Arc<Stats>,
    /// The event loop of the peers.
    pub peer_runtime: tokio::runtime::Handle,
    /// Becomes true when the member stops.
    pub stop: watch::Receiver<bool>,
    /// Notified when this member was removed from the cluster.
    pub removed: Arc<Notify>,
    pub failure: Failure,
}

/// The threads of the stages, and their queues.
pub struct Threads {
    handles: HashMap<Stage, JoinHandle<()>>,
    raft: Sender<jobs::Raft>,
    wal: Sender<LogJob>,
    pub snap: Sender<FileJob>,
    apply: Sender<jobs::Apply>,
    commit: Sender<jobs::Commit>,
}

/// A stage, the name of its thread, and what that thread runs.
type StageThread = (Stage, &'static str, Box<dyn FnOnce() + Send>);

impl Threads {
    /// Starts a thread for each stage. Stops all threads if one cannot be started.
    fn start(
        mut self,
        stages: [StageThread; 5],
        engine: &Engine,
        failure: &Failure,
    ) -> std::io::Result<Threads> {
        for (stage, name, run) in stages {
            match spawn(name, failure, run) {
                Ok(thread) => drop(self.handles.insert(stage, thread)),
                Err(error) => {
                    self.stop(engine);
                    return Err(error);
                }
            }
        }
        Ok(self)
    }

    /// Stops each thread, and waits for it before the next one.
    pub fn stop(mut self, engine: &Engine) {
        for stage in Stage::STOP_ORDER {
            match stage {
                Stage::Consensus => drop(self.raft.push(jobs::Raft::Stop)),
                Stage::SnapshotFiles => drop(self.snap.push(FileJob::Stop)),
                Stage::LogWriter => drop(self.wal.push(LogJob::Stop)),
                Stage::Applier => drop(self.apply.push(jobs::Apply::Step(ControlJob::Stop.into()))),
                Stage::Committer => drop(self.commit.push(jobs::Commit::Stop)),
                Stage::Watch => engine.hub.stop(),
            }
            if let Some(thread) = self.handles.remove(&stage) {
                let _ = thread.join();
            }
            if stage == Stage::LogWriter && !engine.failure.is_set() {
                engine.synced.complete();
            }
        }
    }
}

/// Creates the handle that request handlers and tasks share, and starts the threads of the stages.
pub fn assemble(parts: Parts, member: OpenedMember) -> Result<(Arc<Engine>, Threads), LaunchError> {
    let OpenedMember { member_id, cluster_id, wal: log_file, store, initial_ticks, .. } = member;
    let applied = member.restored.applied;
    let snapshot_index = member.restored.snapshot_index;

    let mut files = snapshot_files(&parts, snapshot_index);
    files.store = Some(store.reader());
    let older_entries = match store.members().list.len() {
        1 => Vec::new(),
        _ => files.survey((snapshot_index, member.restored.snapshot_term), store.reader().size_bytes()),
    };

    let log_status = parts.database.data_status().log_status;
    let config =
        node::Config { loss: log_status.loss, ..node_config(&parts.config, member_id, snapshot_index) };
    let mut node = Node::new(config, member.restored)
        .map_err(|error| LaunchError::Data(replica::DataDirError::DamagedLog(error.to_string().into())))?;
    node.restore_spilled(&older_entries);

    let (raft, raft_jobs) = mailbox();
    let (wal, wal_jobs) = mailbox();
    let (snap, snap_jobs) = mailbox();
    let (apply, apply_jobs) = mailbox();
    let (commit, commit_jobs) = mailbox();
    let mut threads = Threads { handles: HashMap::new(), raft, wal, snap, apply, commit };

    let consensus = Consensus::new(node, log_status);
    let synced = consensus.synced().clone();
    let ids = Ids { member: member_id, cluster: cluster_id };
    let engine = Arc::new(new_engine(&parts, ids, &store, applied, &consensus, &mut threads)?);

    for remote in member.remotes.iter().filter(|remote| remote.id != member_id) {
        engine.peers.add_remote(MemberId(remote.id), &remote.peer_urls);
    }
    if member.is_removed {
        parts.removed.notify_one();
    }
    engine.publish_status();
    if member.needs_snapshot {
        let _ = threads.raft.push(jobs::Raft::Input(Input::ForceSnapshot));
    }

    let committer = store.committer();
    let apply = Arc::new(Mutex::new(new_apply(&parts, &engine, &threads, store, applied)));
    let log = Arc::new(Mutex::new(new_log(&parts, &engine, &threads, log_file)));
    let consensus = raft::Raft {
        consensus,
        tick: parts.config.tick(),
        election_timeout: Duration::from_millis(parts.config.election_ms),
        slow_disk_handover: parts.config.slow_disk_handover,
        initial_ticks,
        jobs: threads.raft.clone(),
        log: log.clone(),
        wal: threads.wal.clone(),
        snap: threads.snap.clone(),
        commits: CommitSampler::default(),
        reports: Vec::new(),
        store: apply.clone(),
        apply: threads.apply.clone(),
        waiters: engine.waiters.clone(),
        outbox: Box::new(engine.peers.clone()),
        leadership: engine.leadership.clone(),
        leases: engine.leases.clone(),
        reader: engine.store.clone(),
        failure: parts.failure.clone(),
        stats: parts.stats.clone(),
    };

    let to_apply = threads.apply.clone();
    let stats = parts.stats.clone();
    let failure = parts.failure.clone();
    let run_commit = move || commit::run(committer, &synced, commit_jobs, to_apply, &stats, &failure);

    let to_wal = threads.wal.clone();
    let stats = parts.stats.clone();
    let failure = parts.failure.clone();
    let to_raft = threads.raft.clone();
    let gate = snap::WriteGate::new(engine.leadership.clone(), parts.config.tick());
    let run_snap = move || snap::run(files, gate, snap_jobs, to_wal, &to_raft, &stats, &failure);

    let to_raft = engine.raft.clone();
    let run_wal = move || wal::run(log, |input| to_raft.step(vec![input]), wal_jobs);

    let handle = engine.raft.clone();
    let run_raft = move || raft::run(&handle, consensus, raft_jobs);

    let stages: [StageThread; 5] = [
        (Stage::Committer, "commit", Box::new(run_commit)),
        (Stage::SnapshotFiles, "snap", Box::new(run_snap)),
        (Stage::LogWriter, "wal", Box::new(run_wal)),
        (Stage::Applier, "apply", Box::new(move || apply::run(apply, apply_jobs))),
        (Stage::Consensus, "raft", Box::new(run_raft)),
    ];
    let threads = threads.start(stages, &engine, &parts.failure)?;
    engine.measure_volumes();
    Ok((engine, threads))
}

/// Creates the shared handle, and starts the peers and the watch thread.
fn new_engine(
    parts: &Parts,
    ids: Ids,
    store: &Store,
    applied: Index,
    consensus: &Consensus,
    threads: &mut Threads,
) -> std::io::Result<Engine> {
    let config = parts.config.clone();
    let stats = parts.stats.clone();
    let reader = store.reader();
    let budgets = Budgets::new(&config);
    let loops = config.event_loops as usize;
    stats.metrics.etcd_debugging_mvcc_keys_total.set_int(apply::key_count(&reader));

    let background = Arc::new(Background::new()?);
    let (hub, watch_thread) =
        Hub::start(reader.clone(), loops, budgets.outboxes, stats.clone(), &parts.failure)?;
    threads.handles.insert(Stage::Watch, watch_thread);

    let raft = Arc::new(raft::RaftHandle::new(threads.raft.clone(), parts.failure.clone()));
    let clock = ClockOptions {
        retry_ms: u64::try_from(config.request_timeout().as_millis()).unwrap_or(u64::MAX),
        checkpoint_ms: config.features.lease_checkpoint.then_some(LEASE_CHECKPOINT_MS),
    };
    let leadership = Arc::new(Leadership::new());
    Ok(Engine {
        id: ids.member,
        cluster_id: ids.cluster,
        version: crate::announced_version(&config),
        host: parts.host.clone(),
        peers: Peers::start(
            peer_dependencies(parts, ids, consensus, &raft, &reader, &leadership),
            store.members(),
        ),
        raft,
        apply: threads.apply.clone(),
        waiters: Arc::new(Waiters::new(loops)),
        ids: RequestIds::new(ids.member, unix_ms()),
        applied: Arc::new(AppliedState::new(applied.0)),
        synced: consensus.synced().clone(),
        leadership,
        store: reader,
        hub,
        leases: Leases::new(clock, Duration::from_millis(config.election_ms), stats.clone()),
        reads: ReadRounds::default(),
        request_timeout: config.request_timeout(),
        background,
        unapplied_max: budgets.entries() as u64,
        stop: parts.stop.clone(),
        defragmenting: AtomicUsize::new(0),
        nospace_raised: Notify::new(),
        volume_limits: Mutex::default(),
        is_wrong: watch::Sender::new(false),
        has_intact_peer: true.into(),
        database: parts.database.clone(),
        disk: parts.disk.clone(),
        snap: threads.snap.clone(),
        failure: parts.failure.clone(),
        proposed_kib: Semaphore::new(budgets.proposals / 1024),
        stats,
        config,
    })
}

fn peer_dependencies(
    parts: &Parts,
    ids: Ids,
    consensus: &Consensus,
    raft: &Arc<raft::RaftHandle>,
    store: &StoreReader,
    leadership: &Arc<Leadership>,
) -> Dependencies {
    let config = &parts.config;
    let removed = parts.removed.clone();
    // Disaster recovery records no origin either. It is not marked as a restore, because the members that it has removed
    // must be able to connect in order to learn of their removal.
    let is_restored = consensus.node().raft().is_just_restored() && store.members().removed.is_empty();
    let unrecorded = is_restored.then(|| ::wal::origin::UNRECORDED.into());

    Dependencies {
        identity: Identity {
            id: MemberId(ids.member),
            cluster_id: ids.cluster,
            version: crate::announced_version(config),
            urls: config.advertise_peer_urls.iter().map(ToString::to_string).collect(),
            origin: parts.database.origin(&config.wal_path()).or(unrecorded),
            origin_logged: Arc::default(),
        },
        dialer: parts.dialer.clone(),
        addresses: crate::peer::Addresses::new(config, ids.member, &store.members()),
        files: snapshot::Files {
            disk: parts.disk.clone(),
            dir: config.snap_path(),
            wal_dir: config.keeps_missing_entries().then(|| config.wal_path()),
            database: parts.database.clone(),
            incoming: Transfers::new(snapshot::INCOMING_MAX),
            installing: tokio::sync::Mutex::default(),
        },
        election_timeout: Duration::from_millis(config.election_ms),
        leadership: leadership.clone(),
        failover: FailureDetector::new(config, leadership),
        raft: raft.clone(),
        store: store.clone(),
        stats: parts.stats.clone(),
        failure: parts.failure.clone(),
        runtime: parts.peer_runtime.clone(),
        removed: Box::new(move || removed.notify_one()),
    }
}

fn new_apply(
    parts: &Parts,
    engine: &Engine,
    threads: &Threads,
    store: Store,
    applied: Index,
) -> apply::Apply {
    let config = &parts.config;
    let removed = parts.removed.clone();
    let is_tuned = !config.backend_batch_interval.is_zero() || config.backend_batch_limit > 0;
    let intervals = if is_tuned { 1 } else { QUIET_INTERVALS };
    let limits =
        BufferLimits { intervals, ops: config.commit_ops_max(), bytes: Budgets::new(config).write_buffer };

    apply::Apply {
        member_id: engine.id,
        cluster_id: engine.cluster_id,
        raft: threads.raft.clone(),
        snap: threads.snap.clone(),
        commit: threads.commit.clone(),
        jobs: threads.apply.clone(),
        background: engine.background.clone(),
        waiters: engine.waiters.clone(),
        applied: engine.applied.clone(),
        hub: engine.hub.clone(),
        leases: engine.leases.clone(),
        on_token_change: parts.hooks.on_token_change.clone(),
        peers: Box::new(engine.peers.clone()),
        removed: Box::new(move || removed.notify_one()),
        commit_interval: config.commit_interval(),
        warn_after: config.warning_apply_duration,
        pace: replica::CompactionPace::new(config.compaction_batch(), config.compaction_pause()),
        epoch: std::time::Instant::now(),
        stats: parts.stats.clone(),
        failure: parts.failure.clone(),
        state: apply::State::default(),
        applier: Applier::new(store, parts.database.clone(), limits, applied, engine.synced.clone()),
        synced: engine.synced.clone(),
    }
}

fn new_log(parts: &Parts, engine: &Engine, threads: &Threads, file: ::wal::Wal) -> wal::Log {
    wal::Log {
        writer: LogWriter::new(
            file,
            parts.disk.clone(),
            parts.config.snap_path(),
            parts.config.unsafe_no_fsync,
        ),
        snap: threads.snap.clone(),
        raft: threads.raft.clone(),
        outbox: Box::new(engine.peers.clone()),
        stats: parts.stats.clone(),
        failure: parts.failure.clone(),
    }
}

fn snapshot_files(parts: &Parts, snapshot_index: Index) -> SnapshotFiles {
    let config = &parts.config;
    let retention = Retention {
        segments: usize::try_from(config.max_wals).unwrap_or(usize::MAX),
        snapshots: usize::try_from(config.max_snapshots).unwrap_or(usize::MAX),
    };
    let mut files = SnapshotFiles::new(
        parts.disk.clone(),
        config.wal_path(),
        config.snap_path(),
        retention,
        snapshot_index,
    );
    files.push(FileJob::Hold(parts.hooks.holds_log.then_some(Index(0))));
    files
}

fn node_config(config: &Config, id: u64, snapshot_index: Index) -> node::Config {
    let ticks = |time: Duration| {
        u64::try_from(time.as_nanos().div_ceil(config.tick().as_nanos().max(1))).unwrap_or(u64::MAX)
    };
    let budgets = Budgets::new(config);

    node::Config {
        election_ticks: config.election_ticks(),
        pre_vote: config.pre_vote,
        proposal_ticks: ticks(config.request_timeout()),
        held_ticks: ticks(SNAPSHOT_HELD),
        absent_ticks: ticks(ABSENT_HELD),
        waiting_proposals_max: budgets.entries(),
        held_bytes_max: budgets.backlog / 4,
        snapshot_index,
        snapshot_count: config.snapshot_count,
        catch_up_entries: config.snapshot_catchup_entries,
        keeps_missing_entries: config.keeps_missing_entries(),
        log_bytes_max: budgets.log,
        stall_ticks: ticks(config.slow_disk_handover),
        backlog_bytes_max: budgets.backlog,
        ahead_bytes_max: 2 * budgets.write_buffer,
        ahead_entries_max: config.commit_ops_max().saturating_mul(replica::OPS_FACTOR_MAX),
        avoids_leadership: config.avoid_leadership,
        avoids_sick_members: config.avoid_sick_members,
        // The second half is for the proposals that followers forward.
        uncommitted_bytes_max: budgets.proposals.saturating_mul(2),
        ..node::Config::new(MemberId(id), rand::random())
    }
}

fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
