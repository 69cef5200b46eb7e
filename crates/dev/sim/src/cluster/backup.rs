//! Runs a shipper on each member against a failing store, and compares every restorable state with the model.
//!
//! The store already has the backup of another cluster with the same cluster id, as after a restore. That backup must
//! stay restorable too.
//!
//! Wall clocks jump in most runs. In half of all runs the store also loses data. Whenever a member calls a state restorable, the
//! state is restored. In the other half, no member may report a loss.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};

use backend::SnapshotSource;
use backup::{
    ApplyOptions, Archive, Catalog, Error, Jump, Keys, Mark, Marks, Objects, Policy, Position, Shipper,
    Source, Span, Target, Warning,
};
use disk::MemDisk;
use pitr::{Replay, Scratch};
use raft::{Entry, Index, Role, Term};
use replica::PinRequest;

use super::bucket::Bucket;
use super::world::World;
use crate::ledger::Ledger;
use crate::model::Model;
use crate::process::{Halt, Process};
use crate::rng::Rng;
use crate::{Mutation, boot};

const INTERVAL_MS: u64 = 100;
const RETENTION_MS: u64 = 6000;
/// The Unix time at which a run begins.
const EPOCH_MS: u64 = 1 << 40;
/// Steps of each shipper after the faults. A base needs one for each of its small parts.
const SETTLE_STEPS: u64 = 400;
/// Steps of the earlier cluster.
const EARLIER_STEPS: u64 = 2000;

/// The backup of a run.
pub(super) struct Backup {
    bucket: Bucket,
    keys: Keys,
    shippers: BTreeMap<u64, (Shipper, Local)>,
    /// Whether the store loses data.
    is_forgetful: bool,
    has_wrong_clocks: bool,
    /// Whether a member with a damaged database may have recorded revisions.
    has_wrong_revisions: bool,
    /// The error of the wall clock of each member.
    clock_errors_ms: BTreeMap<u64, i64>,
    /// What each member keeps across restarts.
    positions: BTreeMap<u64, Position>,
    /// The time at which each entry was first seen as committed.
    committed_ms: Vec<u64>,
    /// The steady clock is ahead of the simulated time by this much.
    clock_offset_ms: u64,
    /// The last timeline and the history of the earlier cluster.
    earlier: Option<(u64, Ledger)>,
}

/// What a process keeps for its shipper.
struct Local {
    tail: wal::Tail,
    marks: Marks,
    copy: Option<Arc<SnapshotSource>>,
}

struct ProcessSource<'a> {
    process: &'a mut Process,
    disk: &'a MemDisk,
    local: &'a mut Local,
    rng: &'a mut Rng,
    steady_ms: u64,
    now_ms: u64,
    peers: Vec<(String, Position)>,
    committed: u64,
    differs: bool,
    halt: Option<Halt>,
}

impl Backup {
    /// Runs the earlier cluster and returns its backup.
    pub fn new(seed: u64) -> Result<Backup, String> {
        let bucket = Bucket::new(seed);
        let keys = Keys::parse(&Keys::format([1; 32]).1)?;
        let mut world = World::new(!seed, None, false)?;
        // Real request ids contain the time, so no request of two clusters is the same.
        world.clients.next_id = 1 << 20;
        world.backup = Some(Backup::with(bucket, keys));
        world.run_with_faults(EARLIER_STEPS)?;

        let backup = world.backup.take().ok_or("no backup")?;
        backup.bucket.stop_faults();
        let timelines = backup.bucket.list("timelines", "").map_err(|error| error.to_string())?.len() as u64;

        // During an outage at the start, the new cluster passes the last index of the earlier one.
        backup.bucket.failure_interval.set(seed % 2);
        Ok(Backup {
            is_forgetful: seed % 4 >= 2,
            has_wrong_clocks: !seed.is_multiple_of(3),
            clock_offset_ms: world.now_ms(),
            earlier: Some((timelines, world.ledger)),
            ..Backup::with(backup.bucket, backup.keys)
        })
    }

    fn with(bucket: Bucket, keys: Keys) -> Backup {
        Backup {
            bucket,
            keys,
            shippers: BTreeMap::new(),
            is_forgetful: false,
            has_wrong_clocks: true,
            has_wrong_revisions: false,
            clock_errors_ms: BTreeMap::new(),
            positions: BTreeMap::new(),
            committed_ms: Vec::new(),
            clock_offset_ms: 0,
            earlier: None,
        }
    }

    /// Restores a state as an operator would, and compares it with the model. Returns its index.
    fn restore(&self, ledger: &Ledger, timeline: u64, target: Target) -> Result<u64, Error> {
        let archive = Archive { objects: &self.bucket.frozen(), keys: &self.keys };
        let catalog = Catalog::read(archive)?;
        let replay =
            Replay::to(archive, catalog.select(Some(timeline), target)?, target, &scratch(), &mut |_| ())?;
        let found = Model::from_store(&replay.store().reader());
        found.and_then(|found| ledger.check_model(replay.mark().index, &found)).map_err(Error::Failed)?;
        Ok(replay.mark().index)
    }

    /// Checks that retention has left all states of the period, by the true time.
    fn check_retention(&self, now_ms: u64) -> Result<(), Error> {
        let archive = Archive { objects: &self.bucket.frozen(), keys: &self.keys };
        let earlier = self.earlier.as_ref().map_or(0, |(last, _)| *last);
        for span in Catalog::read(archive)?.spans.iter().filter(|span| span.timeline > earlier) {
            let is_within_period = self.committed_ms[span.first.index as usize] + RETENTION_MS > now_ms;
            let first_base = format!("{:06}/bases/00000001", span.timeline);
            if is_within_period && archive.objects.get(&first_base)?.is_none() {
                return Err(Error::Failed(format!(
                    "retention has deleted a base of timeline {} too early",
                    span.timeline
                )));
            }
        }
        Ok(())
    }

    /// Returns whether `warning` reports something that has not happened, provided that the store loses no data.
    fn is_false_alarm(&self, warning: &Warning) -> bool {
        match warning {
            Warning::Gap { .. } | Warning::EntriesPurged(_) | Warning::OtherHistory { .. } => false,
            Warning::ClockJumped(_) | Warning::Shortened(_) => !self.has_wrong_clocks,
            Warning::StoreChanged(_)
            | Warning::Broken(_)
            | Warning::HistoryLost(_)
            | Warning::Unshared(_) => true,
        }
    }

    /// Drops the shipper of a process, and the files that it has pinned.
    pub fn process_ended(&mut self, id: u64) {
        self.shippers.remove(&id);
    }

    /// Checks all spans. Returns them, and the number of states that were compared.
    fn check(&self, ledger: &Ledger, rng: &mut Rng) -> Result<(Vec<Span>, u64), Error> {
        let archive = Archive { objects: &self.bucket, keys: &self.keys };
        let scratch = scratch();
        let catalog = Catalog::read(archive)?;
        if let Some(problem) = pitr::verify(archive, &catalog, &scratch, &mut |_| ())?.problems.pop() {
            return Err(problem);
        }

        let mut states = 0;
        for span in &catalog.spans {
            let earlier = self.earlier.as_ref().filter(|(last, _)| span.timeline <= *last);
            let ledger = earlier.map_or(ledger, |(_, ledger)| ledger);
            let mut check = |replay: &Replay<'_>, is_at_target: bool| {
                states += 1;
                let mark = replay.mark();
                let found = Model::from_store(&replay.store().reader())?;
                ledger.check_model(mark.index, &found)?;
                if is_at_target {
                    Ok(())
                } else {
                    Err(format!("a replay misses its target and ends at {mark:?}"))
                }
            };

            let mut replay =
                Replay::to(archive, span, Target::Index(span.first.index), &scratch, &mut |_| ())?;
            for index in span.first.index..=span.last.index {
                replay.advance(Target::Index(index), &mut |_| ())?;
                check(&replay, replay.mark().index == index).map_err(Error::Failed)?;
            }
            check(&replay, replay.mark().term == span.last.term).map_err(Error::Failed)?;
            let last_revision = replay.mark().revision;
            drop(replay);

            for _ in 0..span.base_count() {
                let revisions = span.last.revision.abs_diff(span.first.revision) + 1;
                let revision = span.first.revision + rng.below(revisions) as i64;
                let replay = Replay::to(archive, span, Target::Revision(revision), &scratch, &mut |_| ());
                if self.has_wrong_revisions && revision > last_revision && replay.is_err() {
                    continue;
                }
                let replay = replay?;
                check(&replay, replay.mark().revision == revision).map_err(Error::Failed)?;
            }
        }
        Ok((catalog.spans, states))
    }
}

/// Returns the shipper of a member that has started, which continues at `position`.
fn start_shipper(id: u64, position: Option<Position>, mutation: Option<Mutation>) -> (Shipper, Local) {
    let options = boot::store_options(id);
    let policy = Policy {
        cluster_id: options.cluster_id,
        options: ApplyOptions::new(&options),
        interval_ms: INTERVAL_MS,
        base_interval_ms: RETENTION_MS / 3,
        retention_ms: RETENTION_MS,
        object_bytes: 16 << 10,
        sample_bytes: 1 << 20,
    };
    let mut shipper = Shipper::new(policy, position);
    shipper.inject(mutation);

    let local = Local { tail: wal::Tail::new(boot::WAL_DIR.into()), marks: Marks::default(), copy: None };
    (shipper, local)
}

fn scratch() -> Scratch {
    Scratch { disk: Arc::new(MemDisk::new(0)), path: "/db".into(), options: boot::backend_options() }
}

impl World {
    /// Sometimes changes the health of the store or a clock, or steps a shipper.
    pub fn step_backup(&mut self) -> Result<(), String> {
        let Some(backup) = &self.backup else { return Ok(()) };

        if self.rng.once_in(2000) {
            backup.bucket.failure_interval.set(*self.rng.pick(&[0, 100, 30, 10, 1]));
        }

        if backup.is_forgetful && self.faults_enabled && self.rng.once_in(700) {
            let loss = backup.bucket.forget();
            self.trace(0, || format!("backup: the store {loss}"));
        }

        if self.rng.once_in(500)
            && let Some((id, backup)) = self.random_running_member().zip(self.backup.as_mut())
            && backup.has_wrong_clocks
        {
            let error_ms = *self.rng.pick(&[0, 0, 0, 300, -5000, 5000, -1 << 32, 1 << 32]);
            backup.clock_errors_ms.insert(id, error_ms);
        }

        match self.random_running_member().filter(|_| self.rng.once_in(10)) {
            Some(id) if self.members[&id].paused_until_ms <= self.now_ms() => self.step_shipper(id),
            _ => Ok(()),
        }
    }

    fn step_shipper(&mut self, id: u64) -> Result<(), String> {
        let now_ms = self.now_ms();
        let committed = self.ledger.committed_count();
        let (Some(backup), Some(member)) = (&mut self.backup, self.members.get_mut(&id)) else {
            return Ok(());
        };
        let Some(process) = &mut member.process else { return Ok(()) };

        let peers = backup.shippers.iter().filter(|(other, _)| **other != id);
        let peers = peers
            .filter_map(|(other, (shipper, _))| Some((other.to_string(), shipper.position()?.clone())))
            .collect();
        let (shipper, local) = backup
            .shippers
            .entry(id)
            .or_insert_with(|| start_shipper(id, backup.positions.get(&id).cloned(), self.mutation));

        local.copy.take_if(|_| self.faults_enabled && self.rng.once_in(100));
        let now_ms = now_ms + backup.clock_offset_ms;
        let before = shipper.status();
        backup.committed_ms.resize(committed as usize + 1, now_ms);
        let deleted = backup.bucket.deleted.get();

        // Each member believes for a while that its database differs.
        let pretends_to_differ = self.faults_enabled && (now_ms / 3000 + id).is_multiple_of(7);
        let differs = pretends_to_differ || process.applier.database().data_status().is_suspect();
        backup.has_wrong_revisions |= process.is_damaged;
        let mut source = ProcessSource {
            process,
            disk: &member.disk,
            local,
            rng: &mut self.rng,
            steady_ms: now_ms,
            now_ms: (EPOCH_MS + now_ms).saturating_add_signed(*backup.clock_errors_ms.entry(id).or_default()),
            peers,
            committed,
            differs,
            halt: None,
        };

        let result = shipper.step(Archive { objects: &backup.bucket, keys: &backup.keys }, &mut source);
        let halt = source.halt;
        let status = shipper.status();
        let warnings = shipper.take_warnings();

        let mut verdict = Ok(());
        if let Some(claim) = status.restorable.filter(|_| status.restorable != before.restorable) {
            backup.positions.extend(shipper.position().map(|position| (id, position.clone())));
            verdict = backup.restore(&self.ledger, status.timeline, Target::Index(claim.index)).map(drop);
            self.summary.restored_states += 1;
        }
        if !backup.is_forgetful {
            if let Some(warning) = warnings.iter().find(|warning| backup.is_false_alarm(warning)) {
                verdict = Err(Error::Failed(format!("false alarm: {warning}")));
            } else if backup.bucket.deleted.get() > deleted {
                verdict = verdict.and(backup.check_retention(now_ms));
            }
        }

        if status != before || result.is_err() || !warnings.is_empty() {
            self.trace(id, || format!("backup: {status:?}, {result:?}, {warnings:?}"));
        }
        verdict.map_err(|error| format!("backup after {status:?}: {error}"))?;
        halt.map_or(Ok(()), |halt| self.handle_exit(id, halt))
    }

    /// Checks that every state in the store can be restored. Returns the last index of the newest timeline.
    pub fn check_backup(&mut self) -> Result<Option<u64>, String> {
        let Some(backup) = &self.backup else { return Ok(None) };
        backup.bucket.stop_faults();
        if backup.is_forgetful {
            return Ok(None);
        }

        let (spans, states) =
            backup.check(&self.ledger, &mut self.rng).map_err(|error| format!("backup: {error}"))?;
        self.summary.restored_states += states;
        self.summary.expired_objects = backup.bucket.deleted.get();
        Ok(spans.last().map(|span| span.last.index))
    }

    /// Checks that the backup of a settled cluster catches up.
    pub fn settle_backup(&mut self) -> Result<(), String> {
        for _ in 0..SETTLE_STEPS {
            let Some(backup) = &mut self.backup else { return Ok(()) };
            backup.bucket.stop_faults();
            backup.clock_offset_ms += INTERVAL_MS;
            for id in Vec::from_iter(self.members.keys().copied()) {
                self.step_shipper(id)?;
            }
        }

        let mut last = self.check_backup()?;
        if let Some(backup) = self.backup.as_ref().filter(|backup| backup.is_forgetful) {
            let statuses = backup.shippers.values().map(|(shipper, _)| shipper.status());
            let claim = statuses.filter_map(|status| Some((status.restorable?.index, status.timeline))).max();
            let restored = claim.map(|(_, timeline)| backup.restore(&self.ledger, timeline, Target::Latest));
            last = restored.transpose().map_err(|error| format!("the backup has not healed: {error}"))?;
        }

        match (last, self.ledger.committed_count()) {
            (Some(last), committed) if last == committed => Ok(()),
            // Disputed members give no base to a new timeline.
            _ if self.disputes_with_lost_member() => Ok(()),
            (last, committed) => Err(format!("the backup ends at {last:?} instead of entry {committed}")),
        }
    }
}

impl ProcessSource<'_> {
    /// Fails like a wait for the WAL that times out.
    fn require_synced(&self, index: Index) -> Result<(), Error> {
        if self.process.is_synced(index) { Ok(()) } else { Err(Error::Failed("the WAL is behind".into())) }
    }
}

impl Source for ProcessSource<'_> {
    fn steady_ms(&self) -> u64 {
        self.steady_ms
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn random(&mut self) -> Result<[u8; 32], Error> {
        Ok(std::array::from_fn(|_| self.rng.next() as u8))
    }

    fn is_leader(&self) -> bool {
        self.process.node().raft().soft_state().role == Role::Leader
    }

    fn differs(&self) -> bool {
        self.differs
    }

    fn mark(&mut self) -> Result<Mark, Error> {
        let store = self.process.store();
        let index = store.consistent_index();
        let term = store.consistent_term();
        let mark = Mark { index, term, revision: store.revision(), time_ms: self.now_ms };
        self.local.marks.add(mark, self.steady_ms);
        Ok(mark)
    }

    fn marks_after(&self, index: u64) -> Vec<Mark> {
        self.local.marks.after(index)
    }

    fn changed_ms(&self, index: u64) -> Option<u64> {
        self.local.marks.changed_ms(index)
    }

    fn take_jump(&mut self) -> Option<Jump> {
        self.local.marks.take_jump()
    }

    fn peer_positions(&mut self) -> Vec<(String, Position)> {
        self.peers.clone()
    }

    fn linearize(&mut self) -> Result<(), Error> {
        if self.mark()?.index >= self.committed {
            Ok(())
        } else {
            Err(Error::Failed("read timed out".into()))
        }
    }

    fn entries(&mut self, first: u64, last: Mark, bytes_max: usize) -> Result<Vec<Entry>, Error> {
        self.require_synced(Index(last.index))?;
        // Simulated entries are small. A lower limit lets a round take several objects.
        let bytes_max = if bytes_max < usize::MAX { *self.rng.pick(&[100, bytes_max]) } else { bytes_max };
        let entries =
            self.local.tail.read(self.disk, Index(first), (Index(last.index), Term(last.term)), bytes_max);
        entries.map_err(|error| Error::Failed(error.to_string()))
    }

    fn pin_copy(&mut self) -> Result<(), Error> {
        self.require_synced(self.process.applier.index())?;

        let (sender, receiver) = mpsc::channel();
        let index = self.process.applier.index();
        let deliver = Box::new(move |pinned| drop(sender.send(pinned)));
        self.halt = self.process.pin(PinRequest { member: u64::MAX, index, with_copy: true, deliver }).err();
        self.local.copy = receiver.try_recv().ok().and_then(|pinned| pinned.copy).map(Arc::new);
        Ok(())
    }

    /// Damage that no other member can show is outside of the fault model, so a damaged member waits for its verdict.
    fn is_copy_compared(&self) -> Option<bool> {
        Some(!self.process.is_damaged)
    }

    fn copy(&self) -> Option<Arc<SnapshotSource>> {
        assert!(!self.differs, "a member that differs uploads a base");
        self.local.copy.clone()
    }

    fn release_copy(&mut self) {
        self.local.copy = None;
    }
}
