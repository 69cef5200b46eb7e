//! The stages of a member on a volume of a fixed size, and the writes of its clients.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use backend::Committer;
use disk::{Disk, MemDisk, Open};
use node::{Input, Node, Proposal};
use proto::etcdserverpb as pb;
use raft::{Index, MemberId, Message};
use replica::{
    Applier, ApplyJob, ApplyResult, ApplyResults, BufferLimits, Compaction, Consensus, ControlJob, DataDir,
    Database, FileJob, FirstStart, Ids, LogJob, LogWriter, Retention, SealedBuffer, SnapshotFiles,
    StartedMember, Volumes, Work,
};
use store::StoreReader;

use super::{IgnoredLimit, MIB};
use crate::boot::{self, CLUSTER, SNAP_DIR, WAL_DIR};
use crate::rng::Rng;

type StepResult = Result<(), Box<dyn Error>>;

/// A thread of a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Node,
    Log,
    Apply,
    Commit,
    Files,
}

impl Stage {
    pub const ALL: [Stage; 5] = [Stage::Node, Stage::Log, Stage::Apply, Stage::Commit, Stage::Files];
}

pub(super) struct Member {
    pub id: u64,
    pub volumes: Volumes,
    pub reader: StoreReader,
    disk: Arc<dyn Disk>,
    consensus: Consensus,
    log: LogWriter,
    applier: Applier,
    committer: Committer,
    files: SnapshotFiles,
    /// A stage takes one in this many of its chances to run.
    slowness: BTreeMap<Stage, u64>,
    to_apply: VecDeque<ApplyJob>,
    to_commit: VecDeque<SealedBuffer>,
    is_compacting: bool,
    sent: Vec<Message>,
    /// The sizes of the requests in progress, by their ids.
    requests: BTreeMap<u64, u64>,
    last_id: u64,
}

impl Member {
    pub fn start(id: u64, count: u64, volume_bytes: u64, rng: &mut Rng) -> Result<Member, String> {
        let disk = MemDisk::new(rng.next());
        disk.set_volume_bytes(volume_bytes);
        let disk: Arc<dyn Disk> = Arc::new(disk);
        // A real file grows sparsely, which the simulated disk would count as used space.
        let options = backend::Options { growth_bytes: 0, map_min_bytes: volume_bytes, ..Default::default() };
        let database = Database::new(disk.clone(), SNAP_DIR.into(), options);
        database.create_dir().map_err(|error| error.to_string())?;
        let dir = DataDir::new(database.clone(), WAL_DIR.into(), wal::Options::default());
        let members = (1..=count).map(boot::member_info).collect();
        let start = FirstStart::Create(Ids { member: id, cluster: CLUSTER }, members);
        let StartedMember { wal, store, restored, .. } =
            dir.first_start(&boot::Env::default(), start, false).map_err(|error| error.to_string())?;

        // No member needs a snapshot from the leader, and slow stages move no leadership.
        let config = node::Config {
            catch_up_entries: 1 << 20,
            held_bytes_max: usize::MAX,
            avoids_sick_members: false,
            ..node::Config::new(MemberId(id), rng.next() >> 24)
        };
        let applied = restored.applied;
        let node = Node::new(config, restored).map_err(|error| error.to_string())?;
        let consensus = Consensus::new(node, Default::default());
        let limits = BufferLimits { ops: 10_000, bytes: 32 << 20, intervals: 1 };
        let retention = Retention { segments: 5, snapshots: 5 };
        let slowness = |stage| (stage, if stage == Stage::Node { 1 } else { *rng.pick(&[1, 1, 3, 20]) });
        let mut files =
            SnapshotFiles::new(disk.clone(), WAL_DIR.into(), SNAP_DIR.into(), retention, Index(0));
        files.store = Some(store.reader());
        Ok(Member {
            id,
            volumes: Volumes::read(&*disk, SNAP_DIR.as_ref(), WAL_DIR.as_ref()),
            reader: store.reader(),
            log: LogWriter::new(wal, disk.clone(), SNAP_DIR.into(), false),
            committer: store.committer(),
            applier: Applier::new(store, database, limits, applied, consensus.synced().clone()),
            consensus,
            files,
            disk,
            slowness: Stage::ALL.map(slowness).into(),
            to_apply: VecDeque::new(),
            to_commit: VecDeque::new(),
            is_compacting: false,
            sent: Vec::new(),
            requests: BTreeMap::new(),
            last_id: id << 32,
        })
    }

    pub fn set_limits(&mut self, volume_limit: Option<u64>, ignored: Option<IgnoredLimit>) {
        self.reader.set_volume_limit(volume_limit.filter(|_| ignored != Some(IgnoredLimit::Quota)));
        let mut bounds = self.volumes.log_bounds(volume_limit);
        match ignored {
            Some(IgnoredLimit::SnapshotBytes) => return,
            Some(IgnoredLimit::UnsavedBytes) => bounds.unsaved_bytes_max = u64::MAX,
            _ => {}
        }
        self.consensus.step(Input::LogBounds(bounds));
    }

    /// Returns whether the server would let another write in. Its reserve for light clients is as large as the window.
    pub fn has_window(&self, ignored: Option<IgnoredLimit>) -> bool {
        let window = match ignored {
            Some(IgnoredLimit::Window | IgnoredLimit::Quota) => 16 * MIB,
            _ => 2 * self.reader.quota().window_bytes_max(),
        };
        let has_leader = !self.consensus.node().raft().soft_state().leader.is_none();
        has_leader && self.requests.values().sum::<u64>() < window
    }

    /// Returns whether all requests have their results, and the database has all their effects.
    pub fn is_idle(&self) -> bool {
        let is_stored = self.to_commit.is_empty() && self.applier.store().pending_ops() == 0;
        let is_maintained = !self.is_compacting && !self.applier.store().is_defragmenting();
        self.requests.is_empty() && self.to_apply.is_empty() && is_stored && is_maintained
    }

    pub fn propose(&mut self, fill: impl FnOnce(&mut pb::InternalRaftRequest)) {
        self.last_id += 1;
        let data = crate::workload::encode(self.last_id, fill);
        self.requests.insert(self.last_id, data.len() as u64);
        self.consensus.step(Input::Propose(Proposal { id: self.last_id, data }));
    }

    pub fn defragment(&mut self) {
        self.to_apply.push_back(ControlJob::Defragment.into());
    }

    pub fn receive(&mut self, message: Message) {
        self.consensus.step(Input::Message(message));
    }

    pub fn tick(&mut self) {
        self.consensus.step(Input::Tick);
        self.to_apply.push_back(ControlJob::IntervalPassed.into());
    }

    /// Gives a stage a chance to run, and returns the messages that it has sent.
    pub fn step(&mut self, stage: Stage, rng: &mut Rng) -> Result<Vec<Message>, String> {
        if rng.once_in(self.slowness[&stage]) {
            let result = match stage {
                Stage::Node => self.step_node(),
                Stage::Log => self.step_log(),
                Stage::Apply => self.step_apply(),
                Stage::Commit => self.step_commit(),
                Stage::Files => self.step_files(),
            };
            result.map_err(|error| format!("member {}: {error} ({})", self.id, self.describe_files()))?;
        }
        Ok(std::mem::take(&mut self.sent))
    }

    fn describe_files(&self) -> String {
        let disk = &self.disk;
        let dir = Path::new(WAL_DIR);
        let lengths = disk
            .list(dir)
            .unwrap_or_default()
            .into_iter()
            .filter_map(|name| disk.open(&dir.join(name), Open::read()).ok()?.len().ok());
        format!("database of {} bytes, segments of {:?}", self.reader.size_bytes(), Vec::from_iter(lengths))
    }

    fn step_node(&mut self) -> StepResult {
        self.consensus.take_output();
        while let Some(work) = self.consensus.next_work() {
            match work {
                Work::Send(messages) => self.sent.extend(messages),
                Work::Persist { job, .. } => self.log.push(job),
                Work::Files(job) => self.files.push(job),
                Work::Apply { job, .. } => self.to_apply.push_back(job),
                Work::Respond { failed, .. } if !failed.is_empty() => {
                    return Err(format!("proposals fail: {failed:?}").into());
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Writes everything that is queued.
    fn step_log(&mut self) -> StepResult {
        while self.log.next_step().is_some() {
            let output = self.log.step()?;
            self.sent.extend(output.send);
            if let Some(seq) = output.persisted {
                self.consensus.step(Input::Persisted { seq });
            }
            if let Some(index) = output.released {
                self.consensus.step(Input::SnapshotSaved { index });
                self.files.push(FileJob::Release(index));
            }
        }
        Ok(())
    }

    fn step_apply(&mut self) -> StepResult {
        let mut results = ApplyResults::default();
        while self.to_apply.front().is_some_and(|job| self.applier.sync_before(job).is_none())
            && let Some(job) = self.to_apply.pop_front()
        {
            match job {
                ApplyJob::Entries(batch) => {
                    for next in batch.iter() {
                        let applied = self.applier.apply(next, |id| self.requests.remove(&id))?;
                        results.add(applied).for_each(drop);
                    }
                }
                ApplyJob::Control(job) => drop(self.applier.control(job, &mut results)?),
            }
        }
        for result in results.drain() {
            match result {
                ApplyResult::Inputs(inputs) => inputs.drain(..).for_each(|input| self.consensus.step(input)),
                ApplyResult::Applied(index) => self.consensus.step(Input::Applied { index }),
                _ => {}
            }
        }

        if self.is_compacting {
            let progress = self.applier.compact(1000, mvcc::CompactionRead::run)?;
            self.is_compacting = !matches!(progress, Compaction::Finished | Compaction::Canceled);
        }
        let output = self.applier.take_output()?;
        self.is_compacting |= output.starts_compaction;
        self.to_commit.extend(output.sealed);
        output.snapshots.into_iter().for_each(|snapshot| self.files.push(FileJob::Save(snapshot)));
        Ok(())
    }

    fn step_commit(&mut self) -> StepResult {
        let synced = self.consensus.synced().get();
        let is_due = self.to_commit.front().is_some_and(|buffer| buffer.index <= synced);
        let buffer = if is_due { self.to_commit.pop_front() } else { None };
        if buffer.is_some() || self.committer.is_defragmenting() {
            self.committer.commit_up_to(synced.0, &mut |_| {})?;
        }
        self.to_apply.extend(buffer.map(|buffer| ControlJob::Committed(buffer.number).into()));
        Ok(())
    }

    fn step_files(&mut self) -> StepResult {
        if let Some(record) = self.files.step()?.record {
            self.log.push(LogJob::RecordSnapshot(record));
        }
        Ok(())
    }
}
