//! Executes txns in three steps: evaluate all compares, check all operations of the selected branches, execute them. A
//! rejected txn therefore changes nothing.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response as OpResponse;
use proto::mvccpb::KeyValue;

use std::cmp::Ordering;

use bytes::Bytes;
use mvcc::{KvReader, RangeQuery, View};
use smallvec::SmallVec;

use crate::apply::kv::{StoreWrite, decode, reads_previous};
use crate::apply::{header, kv_error};
use crate::{ApplyError, Outcome, Response, Store, range};

impl Store {
    pub(crate) fn txn(
        &mut self,
        r: &pb::TxnRequest,
        needs_response: bool,
        outcome: &mut Outcome,
    ) -> Result<Response, ApplyError> {
        let compact_revision = self.kv.compact_revision();
        let mut budget = ResponseBudget::new(needs_response, self.options.txn_response_bytes);
        let mut write = self.begin();

        let mut branches = SmallVec::new();
        evaluate_compares(&write, r, &mut branches, &mut outcome.reads.checks)?;
        check(&write, r, &mut branches.iter(), compact_revision, &mut outcome.reads.checks)?;

        let mut response = execute(&mut write, r, &mut branches.iter(), &mut budget)?;
        response.header = header(write.txn.revision());
        write.finish_request(outcome)?;
        // The changes stay even if the response is too large. Other members skip the ranges and cannot reach the limit,
        // so it must not affect the state.
        budget.check()?;
        Ok(Response::Txn(response))
    }
}

/// Executes a read-only Txn (see [`crate::check::is_txn_read_only`]) on a reader, at one revision. Calls `is_canceled`
/// before each compare and range; once it returns true, the response is incomplete.
///
/// # Errors
/// Returns the same errors as a Txn applied from the log, and [`ApplyError::Fatal`] if the store is corrupt.
pub fn execute_read_only(
    kv: &KvReader,
    r: &pb::TxnRequest,
    response_bytes_max: usize,
    is_canceled: impl Fn() -> bool,
) -> Result<pb::TxnResponse, ApplyError> {
    with_current_view(kv, |view| read_at(kv, view, r, response_bytes_max, &is_canceled))
}

fn with_current_view<T>(
    kv: &KvReader,
    read: impl Fn(&View) -> Result<T, ApplyError>,
) -> Result<T, ApplyError> {
    loop {
        let view = kv.view(0).map_err(kv_error)?;
        match read(&view) {
            // The revision of the view has been compacted. The client did not request a specific revision, so read a
            // newer one.
            Err(ApplyError::Compacted) if view.revision() < kv.compact_revision() => {}
            response => return response,
        }
    }
}

/// Estimates the number of keys that a read-only txn visits individually, whichever branch it selects.
#[must_use]
pub fn keys_visited(r: &pb::TxnRequest) -> usize {
    let compares = r.compare.iter().map(|compare| compare_query(compare).keys_visited());
    let ranges = r.success.iter().chain(&r.failure).map(|op| match &op.request {
        Some(Op::RequestRange(range)) => range::query(range).keys_visited(),
        _ => 0,
    });
    compares.chain(ranges).fold(0, usize::saturating_add)
}

/// A selection of the records that a request reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadScope {
    /// The records on which its changes depend. A member that cannot read them cannot apply the entry.
    Changes,
    /// Also the records that only its response needs.
    All,
}

/// Returns the query for the record that a put reads.
#[must_use]
pub fn read_of_put(r: &pb::PutRequest, scope: ReadScope) -> Option<RangeQuery> {
    let reads = r.ignore_value || r.ignore_lease || (r.prev_kv && scope == ReadScope::All);
    reads.then(|| RangeQuery::key(r.key.clone()))
}

/// Returns the query for the records that a delete reads.
#[must_use]
pub fn read_of_delete(r: &pb::DeleteRangeRequest, scope: ReadScope) -> Option<RangeQuery> {
    (r.prev_kv && scope == ReadScope::All).then(|| RangeQuery::range(r.key.clone(), r.range_end.clone()))
}

/// Returns the queries for the records that a txn may read, whichever branches it selects.
#[must_use]
pub fn possible_reads(r: &pb::TxnRequest, scope: ReadScope) -> Vec<RangeQuery> {
    let mut reads = Vec::new();
    add_possible_reads(r, scope, &mut reads);
    reads
}

fn add_possible_reads(r: &pb::TxnRequest, scope: ReadScope, reads: &mut Vec<RangeQuery>) {
    reads.extend(r.compare.iter().filter(|compare| !is_indexed(compare)).map(compare_query));
    for op in r.success.iter().chain(&r.failure) {
        match &op.request {
            Some(Op::RequestRange(range)) if scope == ReadScope::All => reads.push(range::query(range)),
            Some(Op::RequestPut(put)) => reads.extend(read_of_put(put, scope)),
            Some(Op::RequestDeleteRange(delete)) => reads.extend(read_of_delete(delete, scope)),
            Some(Op::RequestTxn(nested)) => add_possible_reads(nested, scope, reads),
            Some(Op::RequestRange(_)) | None => {}
        }
    }
}

/// Returns whether a range of a txn names a revision, in any branch.
#[must_use]
pub fn names_revision(r: &pb::TxnRequest) -> bool {
    crate::permission::has_op(r, |op| matches!(op, Op::RequestRange(range) if range.revision != 0))
}

/// Checks the revisions of the ranges that a txn would read if it ran now.
pub fn check_revisions(kv: &KvReader, r: &pb::TxnRequest) -> Result<(), ApplyError> {
    with_current_view(kv, |view| check_revisions_at(view, r, kv.compact_revision()))
}

fn check_revisions_at(view: &View, r: &pb::TxnRequest, compact_revision: i64) -> Result<(), ApplyError> {
    let mut succeeded = true;
    for compare in &r.compare {
        let found = view.range(&compare_query(compare)).map_err(kv_error)?;
        if !compare_holds(compare, found.kvs)? {
            succeeded = false;
            break;
        }
    }

    branch(r, succeeded).iter().try_for_each(|op| match &op.request {
        Some(Op::RequestRange(range)) => check_revision(range.revision, view.revision(), compact_revision),
        Some(Op::RequestTxn(nested)) => check_revisions_at(view, nested, compact_revision),
        _ => Ok(()),
    })
}

/// Returns whether the index contains the target of a compare, so that no record has to be read.
pub(crate) fn is_indexed(compare: &pb::Compare) -> bool {
    use CompareTarget::{Create, Mod, Version};
    matches!(CompareTarget::try_from(compare.target), Ok(Version | Create | Mod))
}

/// Returns the query for the records of a compare.
fn compare_query(compare: &pb::Compare) -> RangeQuery {
    RangeQuery {
        keys_only: is_indexed(compare),
        skip_count: true,
        ..RangeQuery::range(compare.key.clone(), compare.range_end.clone())
    }
}

fn read_at(
    kv: &KvReader,
    view: &View,
    r: &pb::TxnRequest,
    response_bytes_max: usize,
    is_canceled: &dyn Fn() -> bool,
) -> Result<pb::TxnResponse, ApplyError> {
    let mut succeeded = true;
    for compare in &r.compare {
        if is_canceled() {
            return Ok(pb::TxnResponse::default());
        }
        let found = view.range(&compare_query(compare)).map_err(kv_error)?;
        if !compare_holds(compare, found.kvs)? {
            succeeded = false;
            break;
        }
    }

    let current = view.revision();
    let ranges = || {
        branch(r, succeeded).iter().filter_map(|op| match &op.request {
            Some(Op::RequestRange(range)) => Some(range),
            _ => None,
        })
    };
    ranges().try_for_each(|range| check_revision(range.revision, current, kv.compact_revision()))?;

    let mut responses = Vec::new();
    let mut budget = ResponseBudget::new(true, response_bytes_max);
    for request in ranges() {
        if is_canceled() {
            return Ok(pb::TxnResponse::default());
        }
        let query = budget.query(request);
        let result = match request.revision {
            ..=0 => view.range(&query),
            revision => kv.view(revision).and_then(|view| view.range(&query)),
        };
        let mut response = range::response(result.map_err(kv_error)?)
            .map_err(|e| ApplyError::Fatal(crate::FatalKind::UnreadableRecord, e.to_string()))?;
        response.header = header(current);
        let response = budget.charge(response);
        budget.check()?;
        responses.push(pb::ResponseOp { response: Some(OpResponse::ResponseRange(response)) });
    }
    Ok(pb::TxnResponse { header: header(current), succeeded, responses })
}

/// Limits the memory for the range results of a txn: each of 128 operations can read the whole database.
struct ResponseBudget {
    needs_response: bool,
    bytes: usize,
    bytes_max: usize,
}

impl ResponseBudget {
    fn new(needs_response: bool, bytes_max: usize) -> ResponseBudget {
        ResponseBudget { needs_response, bytes: 0, bytes_max }
    }

    /// Returns a query that fails before it reads more than is left.
    fn query(&self, request: &pb::RangeRequest) -> RangeQuery {
        let bytes_max = Some(self.bytes_max.saturating_sub(self.bytes));
        RangeQuery { bytes_max, ..range::query(request) }
    }

    /// Reads a range of a txn that writes. Such a txn must run to its end, even if its response is too long.
    fn read(
        &mut self,
        write: &mut StoreWrite<'_>,
        request: &pb::RangeRequest,
    ) -> Result<pb::RangeResponse, ApplyError> {
        if self.must_read_ranges() {
            match write.range(&self.query(request)) {
                Err(ApplyError::ResponseTooLong) => self.bytes = usize::MAX,
                response => return Ok(self.charge(response?)),
            }
        }
        Ok(pb::RangeResponse::default())
    }

    /// Reads the records that a delete is about to remove. The delete itself counts that read.
    ///
    /// The records are returned whatever their size, because the client cannot read them again. The member estimates
    /// their size before it proposes the txn.
    fn read_deleted(
        &self,
        write: &mut StoreWrite<'_>,
        delete: &pb::DeleteRangeRequest,
    ) -> Result<Vec<KeyValue>, ApplyError> {
        if !self.must_read_ranges() {
            return Ok(Vec::new());
        }
        let reads = write.reads;
        let found = write.range(&RangeQuery::range(delete.key.clone(), delete.range_end.clone()))?;
        write.reads = reads;
        Ok(found.kvs)
    }

    /// Returns whether further ranges must be read.
    fn must_read_ranges(&self) -> bool {
        self.needs_response && self.bytes <= self.bytes_max
    }

    /// Counts a response. Drops its records if the total exceeds the limit.
    fn charge(&mut self, mut response: pb::RangeResponse) -> pb::RangeResponse {
        let bytes = |kv: &KeyValue| size_of::<KeyValue>() + kv.key.len() + kv.value.len();
        self.bytes += response.kvs.iter().map(bytes).sum::<usize>();
        if self.bytes > self.bytes_max {
            response.kvs = Vec::new();
        }
        response
    }

    fn check(&self) -> Result<(), ApplyError> {
        if self.bytes > self.bytes_max { Err(ApplyError::ResponseTooLong) } else { Ok(()) }
    }
}

fn branch(r: &pb::TxnRequest, succeeded: bool) -> &[pb::RequestOp] {
    if succeeded { &r.success } else { &r.failure }
}

/// Evaluates the compares of the txn and of all nested txns that will be executed, against the state before the txn.
/// Appends the results to `branches` in depth-first order.
fn evaluate_compares(
    write: &StoreWrite<'_>,
    r: &pb::TxnRequest,
    branches: &mut SmallVec<bool, 16>,
    reads: &mut u64,
) -> Result<(), ApplyError> {
    let mut succeeded = true;
    for compare in &r.compare {
        *reads += 1;
        if !evaluate_compare(write, compare)? {
            succeeded = false;
            break;
        }
    }

    branches.push(succeeded);
    for op in branch(r, succeeded) {
        if let Some(Op::RequestTxn(nested)) = &op.request {
            evaluate_compares(write, nested, branches, reads)?;
        }
    }
    Ok(())
}

fn evaluate_compare(write: &StoreWrite<'_>, compare: &pb::Compare) -> Result<bool, ApplyError> {
    let records = match &compare.range_end[..] {
        b"" if is_indexed(compare) => {
            return Ok(compare_holds_for(compare, &write.txn.get_indexed(&compare.key).unwrap_or_default()));
        }
        b"" => write.txn.get(&compare.key).map(|record| record.into_iter().collect()),
        _ => write.txn.range(&compare_query(compare)).map(|result| result.kvs),
    };
    compare_holds(compare, records.map_err(kv_error)?)
}

/// Checks all operations of the selected branches, so that the execution cannot fail halfway.
fn check<'p>(
    write: &StoreWrite<'_>,
    r: &pb::TxnRequest,
    branches: &mut impl Iterator<Item = &'p bool>,
    compact_revision: i64,
    reads: &mut u64,
) -> Result<(), ApplyError> {
    for op in branch(r, next_branch(branches)) {
        match &op.request {
            Some(Op::RequestRange(r)) => check_revision(r.revision, write.txn.revision(), compact_revision)?,
            Some(Op::RequestPut(r)) => {
                *reads += u64::from(reads_previous(r));
                write.check_put(r)?;
            }
            Some(Op::RequestTxn(nested)) => check(write, nested, branches, compact_revision, reads)?,
            Some(Op::RequestDeleteRange(_)) | None => {}
        }
    }
    Ok(())
}

/// Checks the revision of a range in a txn. Unlike in a plain Range, only 0 stands for the current revision. Negative
/// revisions are compared with the compact revision.
fn check_revision(revision: i64, current: i64, compact_revision: i64) -> Result<(), ApplyError> {
    match revision {
        0 => Ok(()),
        _ if revision > current => Err(ApplyError::FutureRevision),
        _ if revision < compact_revision => Err(ApplyError::Compacted),
        _ => Ok(()),
    }
}

fn execute<'p>(
    write: &mut StoreWrite<'_>,
    r: &pb::TxnRequest,
    branches: &mut impl Iterator<Item = &'p bool>,
    budget: &mut ResponseBudget,
) -> Result<pb::TxnResponse, ApplyError> {
    let succeeded = next_branch(branches);
    let ops = branch(r, succeeded);
    let mut responses = Vec::with_capacity(ops.len());
    for op in ops {
        let response = match &op.request {
            Some(Op::RequestRange(r)) => Some(OpResponse::ResponseRange(budget.read(write, r)?)),
            Some(Op::RequestPut(r)) => Some(OpResponse::ResponsePut(write.put(r, budget.needs_response)?)),
            Some(Op::RequestDeleteRange(r)) => {
                let prev_kvs = if r.prev_kv { budget.read_deleted(write, r)? } else { Vec::new() };
                Some(OpResponse::ResponseDeleteRange(pb::DeleteRangeResponse {
                    prev_kvs,
                    ..write.delete_range(r, false)?
                }))
            }
            Some(Op::RequestTxn(nested)) => {
                let mut response = execute(write, nested, branches, budget)?;
                response.header = Some(pb::ResponseHeader::default());
                Some(OpResponse::ResponseTxn(response))
            }
            None => None,
        };
        responses.push(pb::ResponseOp { response });
    }
    Ok(pb::TxnResponse { header: None, succeeded, responses })
}

fn next_branch<'p>(branches: &mut impl Iterator<Item = &'p bool>) -> bool {
    *branches.next().expect("evaluate_compares has visited the same txns")
}

/// Returns whether a compare holds for all its records. Without records, it is evaluated for a missing key.
fn compare_holds(compare: &pb::Compare, records: Vec<Bytes>) -> Result<bool, ApplyError> {
    if records.is_empty() {
        let compares_value = compare.target == i32::from(CompareTarget::Value);
        return Ok(!compares_value && compare_holds_for(compare, &KeyValue::default()));
    }
    for record in &records {
        if !compare_holds_for(compare, &decode(record)?) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn compare_holds_for(compare: &pb::Compare, kv: &KeyValue) -> bool {
    use TargetUnion::{CreateRevision, Lease, ModRevision, Value, Version};
    // If the operand is missing or belongs to another target, the record is compared with zero or an empty value.
    let operand = compare.target_union.as_ref();
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Version) => kv.version.cmp(&match operand {
            Some(Version(n)) => *n,
            _ => 0,
        }),
        Ok(CompareTarget::Create) => kv.create_revision.cmp(&match operand {
            Some(CreateRevision(n)) => *n,
            _ => 0,
        }),
        Ok(CompareTarget::Mod) => kv.mod_revision.cmp(&match operand {
            Some(ModRevision(n)) => *n,
            _ => 0,
        }),
        Ok(CompareTarget::Lease) => kv.lease.cmp(&match operand {
            Some(Lease(n)) => *n,
            _ => 0,
        }),
        Ok(CompareTarget::Value) => match operand {
            Some(Value(bytes)) => kv.value.cmp(bytes),
            _ => kv.value[..].cmp(&[]),
        },
        // As in etcd, an unknown target compares as equal. Members of a mixed cluster must select the same branch.
        Err(_) => Ordering::Equal,
    };

    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        // As in etcd, a compare with an unknown operator holds.
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    #[test]
    fn ranges_of_a_txn_return_a_limited_number_of_bytes() {
        let long = KeyValue { value: vec![0; 300 << 20].into(), ..Default::default() };
        let range = || pb::RangeResponse { kvs: vec![long.clone()], count: 1, ..Default::default() };
        let mut budget = ResponseBudget::new(true, 512 << 20);
        assert_eq!(budget.charge(range()).kvs.len(), 1);
        assert!(budget.must_read_ranges() && budget.check().is_ok());
        assert_eq!(budget.charge(range()).kvs.len(), 0);
        assert!(!budget.must_read_ranges());
        assert_eq!(budget.check(), Err(ApplyError::ResponseTooLong));
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn read_only_txn_at_current_revision_never_fails_with_compacted() {
        let disk = Arc::new(disk::MemDisk::new(0));
        let path = std::path::Path::new("/db");
        let mut backend = backend::Backend::open(disk, path, backend::Options::default()).unwrap();
        let mut kv = mvcc::Kv::open(&mut backend).unwrap();
        let reader = kv.reader(&backend);
        let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
        let ops = vec![pb::RequestOp { request: Some(Op::RequestRange(range)) }; 50];
        let txn = pb::TxnRequest { success: ops, ..Default::default() };
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..1000 {
                    let mut write = kv.begin(&mut backend);
                    write.put("k".into(), "v".into(), 0).unwrap();
                    write.finish();
                    let revision = kv.current_revision();
                    kv.compact(&mut backend, revision).unwrap();
                    while kv.is_compacting() {
                        kv.compact_step(&mut backend, 1000).unwrap();
                    }
                    backend.commit().unwrap();
                }
                done.store(true, Relaxed);
            });
            while !done.load(Relaxed) {
                let response = execute_read_only(&reader, &txn, usize::MAX, || false);
                if response.is_err() {
                    done.store(true, Relaxed);
                }
                response.unwrap();
            }
        });
    }

    #[test]
    fn indexed_compares_and_unneeded_responses_read_no_record() {
        let disk = Arc::new(disk::MemDisk::new(0));
        let backend = backend::Backend::open(disk, "/db".as_ref(), backend::Options::default()).unwrap();
        let mut store = Store::open(backend, crate::Options::default()).unwrap();
        for _ in 0..3 {
            let mut write = store.begin();
            write.put(&pb::PutRequest { key: "k".into(), ..Default::default() }, true).unwrap();
            write.finish();
        }
        store.backend.delete(backend::Bucket::Key, &mvcc::Revision::new(4, 0).to_bytes());
        store.commit().unwrap();
        let mut equals = |target: CompareTarget, operand| {
            let (target, target_union) = (target.into(), Some(operand));
            evaluate_compare(
                &store.begin(),
                &pb::Compare { key: "k".into(), target, target_union, ..Default::default() },
            )
        };
        assert_eq!(equals(CompareTarget::Create, TargetUnion::CreateRevision(2)), Ok(true));
        assert_eq!(equals(CompareTarget::Version, TargetUnion::Version(3)), Ok(true));
        assert_eq!(equals(CompareTarget::Mod, TargetUnion::ModRevision(4)), Ok(true));
        assert_eq!(equals(CompareTarget::Mod, TargetUnion::ModRevision(3)), Ok(false));
        assert!(equals(CompareTarget::Lease, TargetUnion::Lease(0)).is_err(), "the record is missing");
        let put = pb::PutRequest { key: "k".into(), prev_kv: true, ..Default::default() };
        let delete = pb::DeleteRangeRequest { key: "k".into(), prev_kv: true, ..Default::default() };
        let mut outcome = Outcome::new(0);
        let mut write = store.begin();
        write.range(&RangeQuery::key("k")).unwrap();
        assert!(matches!(write.finish_request(&mut outcome), Err(ApplyError::ResponseUnreadable(_))));

        let mut write = store.begin();
        let copy = pb::PutRequest { ignore_value: true, ..put.clone() };
        assert!(write.put(&copy, false).is_err_and(|error| error.is_fatal()));
        assert!(write.put(&put, false).is_ok());
        assert_eq!(write.delete_range(&delete, false).map(|r| (r.deleted, r.prev_kvs.len())), Ok((1, 0)));
        assert_eq!(write.finish_request(&mut outcome), Ok(()));
    }
}
