//! Fills small volumes of a fixed size, and checks that no member runs out of space.
//!
//! Unlike the other simulations, this one has the sizes of production, because the limits are sums of them. Each stage of
//! each member gets its own speed, so that any of them can fall behind. Clients write as fast as the members admit.

mod member;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use replica::VolumeLimits;

use crate::rng::Rng;
use member::{Member, Stage};

const MIB: u64 = 1 << 20;
/// Steps of stages between two ticks.
const TICK_STEPS: u64 = 400;
/// A phase that takes more steps is stuck.
const STEPS_MAX: u64 = 3_000_000;
/// The keys are spread over this many prefixes.
const PREFIXES: u8 = 32;

/// A limit that a run ignores, to show that the run needs it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IgnoredLimit {
    /// Snapshots do not follow bytes.
    SnapshotBytes,
    /// The log does not wait for snapshots.
    UnsavedBytes,
    /// The quota does not follow the volumes.
    Quota,
    /// Clients may have any number of writes in progress.
    Window,
    /// No delete is refused.
    Tombstones,
}

/// The size of the keys and values of a run, and how many a request puts.
#[derive(Clone, Copy, Debug)]
struct Shape {
    key_bytes: usize,
    value_bytes: usize,
    puts: usize,
}

/// A run. The seed determines the members, their volumes, and what is written.
pub struct FullVolumes {
    rng: Rng,
    members: Vec<Member>,
    shape: Shape,
    ignored: Option<IgnoredLimit>,
    /// Whether puts leave no room for tombstones, as in data of an earlier release. Otherwise all keys are deleted at once
    /// and without a check, as by the end of a lease.
    is_older_data: bool,
    steps: u64,
    keys: u64,
}

impl FullVolumes {
    /// Prepares the run of a seed.
    ///
    /// # Errors
    /// A member does not start.
    pub fn new(seed: u64, ignored: Option<IgnoredLimit>) -> Result<FullVolumes, String> {
        let mut rng = Rng::new(seed);
        let count = *rng.pick(&[1, 3, 3, 5]);
        // ext4 leaves 50 MiB of 64.
        let volume_bytes = *rng.pick(&[50, 50, 64, 100]) * MIB;
        let shapes = [(500, 0, 128), (40, 2100, 64), (40, 60_000, 1), (40, 1_500_000, 1)];
        let (key_bytes, value_bytes, puts) = shapes[seed as usize % shapes.len()];
        let members = (1..=count).map(|id| Member::start(id, count, volume_bytes, &mut rng));
        let mut members: Vec<Member> = members.collect::<Result<_, _>>()?;

        let mut limits = VolumeLimits::default();
        for member in &members {
            limits.record(member.id, member.volumes.database_limit());
        }
        for member in &mut members {
            member.set_limits(limits.of_quorum(1..=count), ignored);
        }
        Ok(FullVolumes {
            rng,
            members,
            shape: Shape { key_bytes, value_bytes, puts },
            ignored,
            is_older_data: seed % 8 >= 4,
            steps: 0,
            keys: 0,
        })
    }

    /// Fills the database, empties it as the manual advises, and fills it again.
    ///
    /// # Errors
    /// Returns the violation and the kind of run.
    pub fn execute(mut self) -> Result<(), String> {
        let result = self.fill().and_then(|()| self.empty()).and_then(|()| self.fill());
        let count = self.members.len();
        let volume = self.members[0].volumes.database.bytes;
        result.map_err(|what| format!("{what}, with {count} volumes of {volume} bytes and {:?}", self.shape))
    }

    /// Writes through all members until each of them refuses.
    fn fill(&mut self) -> Result<(), String> {
        let mut request = self.next_puts();
        let is_older_data = self.is_older_data;
        self.run_until("fill the database", |run| {
            let mut is_full = true;
            for at in 0..run.members.len() {
                let fits = |member: &Member, request: &pb::TxnRequest| {
                    let reader = &member.reader;
                    let cost_bytes = store::quota::txn_cost(request);
                    match is_older_data {
                        true => {
                            Some(reader.reported_sizes().0 + cost_bytes)
                                < reader.quota().without_keys().limit()
                        }
                        false => reader.has_space(cost_bytes),
                    }
                };
                while run.members[at].has_window(run.ignored) && fits(&run.members[at], &request) {
                    let txn = std::mem::replace(&mut request, run.next_puts());
                    run.members[at].propose(|request| request.txn = Some(txn));
                }
                is_full &= !fits(&run.members[at], &request) && run.members[at].is_idle();
            }
            is_full
        })?;

        let reader = &self.members[0].reader;
        let limit = self.members[0].volumes.database_limit();
        let reserved_bytes = if is_older_data { 0 } else { reader.quota().tombstone_bytes };
        match Some((reader.size_in_use_bytes() + reserved_bytes) / 8 * 10) < limit {
            true => Err(format!("writes end with {} bytes in use", reader.size_in_use_bytes())),
            false => Ok(()),
        }
    }

    fn next_puts(&mut self) -> pb::TxnRequest {
        let Shape { key_bytes, value_bytes, puts } = self.shape;
        let value = Bytes::from(vec![1; value_bytes]);
        let put = |number: u64| {
            let mut key = vec![1 + (number % u64::from(PREFIXES)) as u8];
            key.extend(format!("{number:0key_bytes$}").bytes());
            let put = pb::PutRequest { key: key.into(), value: value.clone(), ..Default::default() };
            pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
        };
        self.keys += puts as u64;
        pb::TxnRequest {
            success: (self.keys - puts as u64..self.keys).map(put).collect(),
            ..Default::default()
        }
    }

    /// Deletes as many prefixes at a time as the first member permits, compacts after each delete, and defragments.
    fn empty(&mut self) -> Result<(), String> {
        let mut first = 1;
        while first <= PREFIXES {
            let reader = self.members[0].reader.clone();
            let is_checked = self.is_older_data && self.ignored != Some(IgnoredLimit::Tombstones);
            let bytes_max = reader.tombstone_bytes_max().filter(|_| is_checked);
            let range = |last: u8| mvcc::RangeQuery::range(vec![first], vec![last + 1]);
            let fits =
                |last: &u8| bytes_max.is_none_or(|max| reader.kv().tombstone_bytes(&range(*last)) <= max);
            let last = (first..=PREFIXES).rev().find(fits).ok_or("not even one prefix can be deleted")?;

            let mvcc::RangeQuery { key, end: range_end, .. } = range(last);
            let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
            self.members[0].propose(|request| request.delete_range = Some(delete));
            self.settle("delete")?;
            let compaction = pb::CompactionRequest { revision: reader.revision(), physical: false };
            self.members[0].propose(|request| request.compaction = Some(compaction));
            self.settle("compact")?;
            first = last + 1;
        }
        self.members.iter_mut().for_each(Member::defragment);
        self.settle("defragment")
    }

    fn settle(&mut self, what: &str) -> Result<(), String> {
        self.run_until(what, |run| {
            let revision = run.members[0].reader.revision();
            run.members.iter().all(|member| member.is_idle() && member.reader.revision() == revision)
        })
    }

    fn run_until(
        &mut self,
        what: &str,
        mut is_done: impl FnMut(&mut FullVolumes) -> bool,
    ) -> Result<(), String> {
        for _ in 0..STEPS_MAX {
            if is_done(self) {
                return Ok(());
            }
            self.step().map_err(|error| format!("cannot {what}: {error}"))?;
        }
        Err(format!("it takes too long to {what}"))
    }

    fn step(&mut self) -> Result<(), String> {
        self.steps += 1;
        if self.steps.is_multiple_of(TICK_STEPS) {
            self.members.iter_mut().for_each(Member::tick);
        }
        let stage = *self.rng.pick(&Stage::ALL);
        for at in 0..self.members.len() {
            let sent = self.members[at].step(stage, &mut self.rng)?;
            for message in sent {
                let to = message.to.0 as usize - 1;
                self.members[to].receive(message);
            }
        }
        Ok(())
    }
}
