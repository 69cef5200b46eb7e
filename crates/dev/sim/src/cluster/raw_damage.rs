//! Damage that the checksums must reveal without the help of another member.
//!
//! A trial opens two copies of a member's database, and damages one. That store may fail. Whatever it does read, apply
//! or copy must equal the result of its intact twin.

use std::io::ErrorKind;

use bytes::Bytes;
use disk::{Disk, MemDisk, Open};
use mvcc::RangeQuery;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::mvccpb::KeyValue;
use replica::Classify as _;
use store::{ApplyError, Store};

use super::Summary;
use super::betrayal::SECTOR_BYTES;
use crate::boot::{self, BootError, Identity};
use crate::model::Model;
use crate::rng::Rng;
use crate::workload::{self, Keys};

const TRIALS: usize = 4;
/// Limit on the keys that a trial reads and compares one by one.
const KEYS_MAX: usize = 8;
const RANDOM_ENTRIES: u64 = 8;
/// Higher than any term of a run.
const TERM: u64 = 1 << 20;

type Result<T> = std::result::Result<T, BootError>;

/// Runs some trials with the database on `disk`. They draw no random numbers from the run.
pub(super) fn run_trials(disk: &MemDisk, identity: Identity, seed: u64, summary: &mut Summary) -> Result<()> {
    let mut rng = Rng::new(seed);
    let mut store = boot::boot(disk, identity, false, &mut rng, None)?.store;
    replica::replay::finish(&mut store)?;
    if !boot::is_covered(&store) {
        return Ok(());
    }

    let image = boot::image(&store)?;
    (0..TRIALS).try_for_each(|_| run_trial(&image, &mut rng, summary))
}

fn run_trial(image: &[u8], rng: &mut Rng, summary: &mut Summary) -> Result<()> {
    let intact = open(&boot::disk_with_database(image)?)?;
    let disk = boot::disk_with_database(image)?;
    let mut running = None;
    if !rng.once_in(3) {
        let store = open(&disk)?;
        // An earlier read must not vouch for a later one.
        Model::from_store(&store.reader())?;
        running = Some(store);
    }

    let what = damage(&disk, rng)?;
    let Some(damaged) = running.or_else(|| open(&disk).ok()) else { return Ok(()) };
    let mut twins = Twins { intact, damaged, summary };
    twins.check(rng).map_err(|error| BootError(format!("after {what}: {}", error.0)))
}

fn open(disk: &MemDisk) -> Result<Store> {
    boot::open_store(&boot::database(disk), 1)
}

/// Flips a bit or zeroes a sector behind the meta pages, and describes the change.
fn damage(disk: &MemDisk, rng: &mut Rng) -> Result<String> {
    let file = disk.open(&boot::database(disk).path(), Open::write())?;
    let mut bytes = vec![0_u8; file.len()? as usize];
    file.read_exact_at(&mut bytes, 0)?;
    let meta_bytes = 2 * boot::backend_options().page_size as usize;
    let targets: Vec<usize> = (meta_bytes..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    let at = *rng.pick(&targets);

    if rng.once_in(3) {
        file.write_at(&[0; SECTOR_BYTES], (at - at % SECTOR_BYTES) as u64)?;
        return Ok(format!("zeroing the sector of byte {at}"));
    }
    let bit = rng.below(8);
    file.write_at(&[bytes[at] ^ (1_u8 << bit)], at as u64)?;
    Ok(format!("flipping bit {bit} of byte {at}"))
}

struct Twins<'a> {
    intact: Store,
    damaged: Store,
    summary: &'a mut Summary,
}

impl Twins<'_> {
    fn check(&mut self, rng: &mut Rng) -> Result<()> {
        self.check_reads()?;
        self.check_copy()?;

        // Some keys are left out, so that damaged values also reach the commit.
        let mut requests: Vec<Bytes> =
            self.records()?.into_iter().filter(|_| rng.once_in(2)).map(rewrite_if_equal).collect();
        let revision = self.intact.revision();
        requests.extend((1..=RANDOM_ENTRIES).map(|id| workload::request(rng, Keys::Few, id, revision, 10)));
        for request in &requests {
            if !self.apply(request)? {
                self.summary.refused_entries += 1;
                return Ok(());
            }
        }

        // Neither a compaction nor a commit may give the damage a valid checksum.
        replica::replay::finish(&mut self.intact)?;
        match replica::replay::finish(&mut self.damaged) {
            Err(error) if error.finding().is_some_and(replica::Finding::is_repairable) => return Ok(()),
            result => result?,
        }
        self.check_reads()?;
        self.check_copy()
    }

    fn records(&self) -> Result<Vec<KeyValue>> {
        let model = Model::from_store(&self.intact.reader())?;
        Ok(model.keys.into_values().take(KEYS_MAX).collect())
    }

    /// Reads single keys, and all keys at the newest and at the oldest revision.
    fn check_reads(&mut self) -> Result<()> {
        let all = RangeQuery::range(Bytes::from_static(&[0]), Bytes::from_static(&[0]));
        let oldest = RangeQuery { revision: self.intact.reader().compact_revision().max(0), ..all.clone() };
        let gets = self.records()?.into_iter().map(|record| RangeQuery::key(record.key));
        for query in gets.chain([all, oldest]) {
            let expected = self.intact.reader().kv().range(&query)?;
            let found = self.damaged.reader().kv().range(&query);
            match found {
                Ok(found) if found == expected => {}
                Err(mvcc::Error::Damaged(_) | mvcc::Error::Backend(_)) => self.summary.refused_reads += 1,
                found => return Err(format!("{query:?} returns {found:?} instead of {expected:?}").into()),
            }
        }
        Ok(())
    }

    fn check_copy(&mut self) -> Result<()> {
        let image = match boot::image(&self.damaged) {
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                self.summary.refused_copies += 1;
                return Ok(());
            }
            result => result?,
        };
        let copy = open(&boot::disk_with_database(&image)?)?;
        if let Some(error) = copy.backend().check().pop() {
            return Err(format!("a snapshot has copied the damage: {error}").into());
        }

        let found = Model::from_store(&copy.reader())?;
        let expected = Model::from_store(&self.intact.reader())?;
        if found != expected {
            return Err(format!("a snapshot has {found:?} instead of {expected:?}").into());
        }
        Ok(())
    }

    /// Applies an entry to both stores. Returns false if it stops the damaged one.
    fn apply(&mut self, data: &Bytes) -> Result<bool> {
        let index = self.intact.consistent_index() + 1;
        let expected = self.intact.apply(store::Entry { index, term: TERM, data }, |_| true).result;
        let found = self.damaged.apply(store::Entry { index, term: TERM, data }, |_| true).result;
        if found.as_ref().is_err_and(ApplyError::is_fatal) {
            return Ok(false);
        }
        // Only the response is lost. The later reads show that both stores have made the same changes.
        if expected.is_ok() && matches!(found, Err(ApplyError::ResponseUnreadable(_))) {
            return Ok(true);
        }
        if found.as_ref().map_err(ToString::to_string) != expected.as_ref().map_err(ToString::to_string) {
            let request = workload::describe(data);
            return Err(format!("{request} results in {found:?} instead of {expected:?}").into());
        }
        Ok(true)
    }
}

/// Returns a transaction that compares the stored value, and copies it to a new revision.
fn rewrite_if_equal(record: KeyValue) -> Bytes {
    let compare = pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Value.into(),
        key: record.key.clone(),
        target_union: Some(TargetUnion::Value(record.value)),
        ..Default::default()
    };
    let put = pb::PutRequest { key: record.key, ignore_value: true, ..Default::default() };
    let success = vec![pb::RequestOp { request: Some(Op::RequestPut(put)) }];
    let txn = pb::TxnRequest { compare: vec![compare], success, failure: Vec::new() };
    workload::encode(1, |request| request.txn = Some(txn))
}
