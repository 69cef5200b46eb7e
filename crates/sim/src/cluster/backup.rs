//! Runs a shipper on each member against a failing store, and compares every restorable state with the model.
//!
//! The store already has the backup of another cluster with the same cluster id, as after a restore. That backup must
//! stay restorable too.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};

use backend::SnapshotSource;
use backup::{
    ApplyOptions, Archive, Catalog, Error, Keys, Mark, Marks, Objects, Policy, Replay, Scratch, Shipper,
    Source, Span, Target,
};
use disk::MemDisk;
use raft::{Entry, Index, Role, Term};
use replica::PinRequest;

use super::bucket::Bucket;
use super::world::World;
use crate::boot;
use crate::ledger::Ledger;
use crate::model::Model;
use crate::process::{Halt, Process};
use crate::rng::Rng;

const INTERVAL_MS: u64 = 100;
const RETENTION_MS: u64 = 6000;
/// Steps of each shipper after the faults. A base needs one for each of its small parts.
const SETTLE_STEPS: u64 = 400;
/// Steps of the earlier cluster.
const EARLIER_STEPS: u64 = 2000;

/// The backup of a run.
pub(super) struct Backup {
    bucket: Bucket,
    keys: Keys,
    shippers: BTreeMap<u64, (Shipper, Local)>,
    /// The wall clock is ahead of the simulated time by this much.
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
    now_ms: u64,
    committed: u64,
    differs: bool,
    halt: Option<Halt>,
}

impl Backup {
    /// Runs the earlier cluster and returns its backup.
    pub fn new(seed: u64) -> Result<Backup, String> {
        let (bucket, keys) = (Bucket::new(seed), Keys::parse(&Keys::format([1; 32]).1)?);
        let mut world = World::new(!seed, None, false)?;
        // Real request ids contain the time, so no request of two clusters is the same.
        world.clients.next_id = 1 << 20;
        world.backup =
            Some(Backup { bucket, keys, shippers: BTreeMap::new(), clock_offset_ms: 0, earlier: None });
        world.run_with_faults(EARLIER_STEPS)?;
        let backup = world.backup.take().ok_or("no backup")?;
        backup.bucket.stop_faults();
        let timelines = backup.bucket.list("timelines", "").map_err(|error| error.to_string())?.len() as u64;
        // During an outage at the start, the new cluster passes the last index of the earlier one.
        backup.bucket.failure_interval.set(seed % 2);
        Ok(Backup {
            shippers: BTreeMap::new(),
            clock_offset_ms: world.now_ms(),
            earlier: Some((timelines, world.ledger)),
            ..backup
        })
    }

    /// Drops the shipper of a process, and the files that it has pinned.
    pub fn process_ended(&mut self, id: u64) {
        self.shippers.remove(&id);
    }

    /// Checks all spans. Returns them, and the number of states that were compared.
    fn check(&self, ledger: &Ledger, rng: &mut Rng) -> Result<(Vec<Span>, u64), Error> {
        let archive = Archive { objects: &self.bucket, keys: &self.keys };
        let scratch =
            Scratch { disk: Arc::new(MemDisk::new(0)), path: "/db".into(), options: boot::backend_options() };
        let catalog = Catalog::read(archive)?;
        backup::verify(archive, &catalog, &scratch, &mut |_| ())?.problems.pop().map_or(Ok(()), Err)?;
        let mut states = 0;
        for span in &catalog.spans {
            let earlier = self.earlier.as_ref().filter(|(last, _)| span.timeline <= *last);
            let ledger = earlier.map_or(ledger, |(_, ledger)| ledger);
            let mut check = |replay: &Replay<'_>, is_at_target: bool| {
                states += 1;
                let (mark, found) = (replay.mark(), Model::from_store(&replay.store().reader())?);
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
            drop(replay);
            for _ in 0..span.base_count() {
                let revision = span.first.revision
                    + rng.below(span.last.revision.abs_diff(span.first.revision) + 1) as i64;
                let replay = Replay::to(archive, span, Target::Revision(revision), &scratch, &mut |_| ())?;
                check(&replay, replay.mark().revision == revision).map_err(Error::Failed)?;
            }
        }
        Ok((catalog.spans, states))
    }
}

impl World {
    /// Sometimes changes the health of the store, or steps a shipper.
    pub fn step_backup(&mut self) -> Result<(), String> {
        let Some(backup) = &self.backup else { return Ok(()) };
        if self.rng.once_in(2000) {
            backup.bucket.failure_interval.set(*self.rng.pick(&[0, 100, 30, 10, 1]));
        }
        match self.random_running_member().filter(|_| self.rng.once_in(10)) {
            Some(id) if self.members[&id].paused_until_ms <= self.now_ms() => self.step_shipper(id),
            _ => Ok(()),
        }
    }

    fn step_shipper(&mut self, id: u64) -> Result<(), String> {
        let (now_ms, committed) = (self.now_ms(), self.ledger.committed_count());
        let (Some(backup), Some(member)) = (&mut self.backup, self.members.get_mut(&id)) else {
            return Ok(());
        };
        let Some(process) = &mut member.process else { return Ok(()) };
        let (shipper, local) = backup.shippers.entry(id).or_insert_with(|| {
            let options = boot::store_options(id);
            let mut shipper = Shipper::new(Policy {
                cluster_id: options.cluster_id,
                options: ApplyOptions::new(&options),
                interval_ms: INTERVAL_MS,
                base_interval_ms: RETENTION_MS / 3,
                retention_ms: RETENTION_MS,
                object_bytes: 16 << 10,
            });
            shipper.inject(self.mutation);
            (
                shipper,
                Local { tail: wal::Tail::new(boot::WAL_DIR.into()), marks: Marks::default(), copy: None },
            )
        });
        local.copy.take_if(|_| self.faults_enabled && self.rng.once_in(100));
        let (now_ms, before) = (now_ms + backup.clock_offset_ms, shipper.status());
        // Each member believes for a while that its database differs.
        let differs = self.faults_enabled && (now_ms / 3000 + id).is_multiple_of(7)
            || process.applier.database().standing().is_suspect();
        let mut source = ProcessSource {
            process,
            disk: &member.disk,
            local,
            rng: &mut self.rng,
            now_ms,
            committed,
            differs,
            halt: None,
        };
        let result = shipper.step(Archive { objects: &backup.bucket, keys: &backup.keys }, &mut source);
        let (halt, status) = (source.halt, shipper.status());
        if status != before || result.is_err() {
            self.trace(id, || format!("backup: {status:?}, {result:?}"));
        }
        halt.map_or(Ok(()), |halt| self.handle_exit(id, halt))
    }

    /// Checks that all that the store offers can be restored. Returns the last index of the newest timeline.
    pub fn check_backup(&mut self) -> Result<Option<u64>, String> {
        let Some(backup) = &self.backup else { return Ok(None) };
        backup.bucket.stop_faults();
        let (spans, states) =
            backup.check(&self.ledger, &mut self.rng).map_err(|error| format!("backup: {error}"))?;
        let now_ms = self.now_ms() + backup.clock_offset_ms;
        for span in spans.iter().filter(|span| span.first.time_ms + RETENTION_MS > now_ms) {
            if backup.bucket.get(&format!("{:06}/bases/00000001", span.timeline)) == Ok(None) {
                return Err(format!("retention has deleted a base of timeline {} too early", span.timeline));
            }
        }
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
            Vec::from_iter(self.members.keys().copied())
                .into_iter()
                .try_for_each(|id| self.step_shipper(id))?;
        }
        match (self.check_backup()?, self.ledger.committed_count()) {
            (Some(last), committed) if last == committed => Ok(()),
            // Disputed members give no base to a new timeline.
            _ if self.disputes_with_lost_member() => Ok(()),
            (last, committed) => Err(format!("the backup ends at {last:?} instead of entry {committed}")),
        }
    }
}

impl Source for ProcessSource<'_> {
    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn random(&mut self) -> [u8; 32] {
        std::array::from_fn(|_| self.rng.next() as u8)
    }

    fn is_leader(&self) -> bool {
        self.process.node().raft().soft_state().role == Role::Leader
    }

    fn differs(&self) -> bool {
        self.differs
    }

    fn mark(&mut self) -> Result<Mark, Error> {
        let store = self.process.store();
        let (index, term) = (store.consistent_index(), store.consistent_term());
        let mark = Mark { index, term, revision: store.revision(), time_ms: self.now_ms };
        self.local.marks.add(mark);
        Ok(mark)
    }

    fn marks_after(&self, index: u64) -> Vec<Mark> {
        self.local.marks.after(index).to_vec()
    }

    fn linearize(&mut self) -> Result<(), Error> {
        if self.mark()?.index >= self.committed {
            Ok(())
        } else {
            Err(Error::Failed("read timed out".into()))
        }
    }

    fn entries(&mut self, first: u64, last: Mark, bytes_max: usize) -> Result<Vec<Entry>, Error> {
        // Simulated entries are small. A lower limit lets a round take several objects.
        let bytes_max = if bytes_max < usize::MAX { *self.rng.pick(&[100, bytes_max]) } else { bytes_max };
        let entries =
            self.local.tail.read(self.disk, Index(first), (Index(last.index), Term(last.term)), bytes_max);
        entries.map_err(|error| Error::Failed(error.to_string()))
    }

    fn pin_copy(&mut self) -> Result<(), Error> {
        let (sender, receiver) = mpsc::channel();
        let (index, deliver) =
            (self.process.applier.index(), Box::new(move |pinned| drop(sender.send(pinned))));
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
