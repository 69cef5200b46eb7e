//! Estimates the memory of a response from the index, and reserves it before the response is built.

use engine::AuthInfo;
use engine::grpc_status::{self, OrStatus, Status};
use engine::resources::Budgets;
use grpc::memory::{Reservation, Stage};
use mvcc::{KvReader, RangeQuery};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use store::ApplyError;
use store::permission::PermissionCheck;

use crate::rpc::Call;
use crate::rpc::KEYS_PER_LOOP_MAX;

/// A response of this size takes no more memory than its call, and needs no reservation.
pub const NEGLIGIBLE_BYTES: usize = 4 << 10;

/// The ranges whose records a request returns, for each of its two outcomes.
pub struct Returned([Outcome; 2]);

#[derive(Default)]
struct Outcome {
    queries: Vec<RangeQuery>,
    nested: Vec<Returned>,
    writes: bool,
}

impl Returned {
    /// Describes a put or a delete that returns the previous records.
    pub fn by_write(query: RangeQuery) -> Returned {
        Returned([Outcome { queries: vec![query], nested: Vec::new(), writes: true }, Outcome::default()])
    }

    pub fn by_txn(txn: &pb::TxnRequest) -> Returned {
        let failure = if txn.compare.is_empty() { &[][..] } else { &txn.failure };
        Returned([Outcome::of(&txn.success), Outcome::of(failure)])
    }

    /// Returns whether the ranges of each outcome have about `keys_max` keys at most.
    fn is_short(&self, kv: &KvReader, keys_max: usize) -> bool {
        self.0.iter().all(|Outcome { queries, nested, .. }| {
            let share = keys_max / (queries.len() + nested.len()).max(1);
            queries.iter().all(|query| kv.is_short(query, share))
                && nested.iter().all(|txn| txn.is_short(kv, share))
        })
    }

    fn bytes(&self, kv: &KvReader) -> [usize; 2] {
        self.0.each_ref().map(|Outcome { queries, nested, .. }| {
            let own: usize = queries.iter().map(|query| kv.result_bytes(query)).sum();
            own + nested.iter().flat_map(|txn| txn.bytes(kv).into_iter().max()).sum::<usize>()
        })
    }
}

impl Outcome {
    fn of(operations: &[pb::RequestOp]) -> Outcome {
        let mut outcome = Outcome::default();
        for request in operations.iter().filter_map(|operation| operation.request.as_ref()) {
            outcome.writes |= !matches!(request, Request::RequestRange(_));
            let query = match request {
                Request::RequestRange(range) if !range.count_only => store::range::query(range),
                Request::RequestPut(put) if put.prev_kv => RangeQuery::key(put.key.clone()),
                Request::RequestDeleteRange(delete) if delete.prev_kv => {
                    RangeQuery::range(delete.key.clone(), delete.range_end.clone())
                }
                Request::RequestTxn(txn) => {
                    outcome.nested.push(Returned::by_txn(txn));
                    continue;
                }
                _ => continue,
            };
            outcome.queries.push(query);
        }
        outcome
    }
}

impl Call {
    /// Waits until a response of `bytes` may be built.
    pub(in crate::rpc) async fn reserve(&self, bytes: usize) -> Option<Reservation> {
        if bytes <= NEGLIGIBLE_BYTES {
            return None;
        }
        if let Some(memory) = self.meter.memory().try_reserve(Stage::Response, bytes) {
            return Some(memory);
        }
        self.meter.count_delay();
        Some(self.meter.memory().reserve(Stage::Response, bytes).await)
    }

    /// Waits until the response with these records may be built. A request is refused if it could write and then
    /// withhold its response.
    ///
    /// A user whom `check` rejects causes no long read, and learns nothing about the size of the records.
    pub(in crate::rpc) async fn reserve_records(
        &self,
        returned: Returned,
        auth_info: &AuthInfo,
        check: impl FnOnce(&PermissionCheck<'_>) -> Result<(), ApplyError>,
    ) -> Result<Option<Reservation>, Status> {
        let store = self.member.store();
        let quick = returned.is_short(store.kv(), KEYS_PER_LOOP_MAX).then(|| returned.bytes(store.kv()));
        if quick.is_some_and(|bytes| bytes.iter().all(|bytes| *bytes <= NEGLIGIBLE_BYTES)) {
            return Ok(None);
        }
        // The execution decides on the permission, because this member may not have applied the latest change.
        if store.check(auth_info.identity(), check).or_status().is_err() {
            return Ok(None);
        }

        let writes = returned.0.each_ref().map(|outcome| outcome.writes);
        let [success, failure] = match quick {
            Some(bytes) => bytes,
            None => {
                let kv = store.kv().clone();
                Box::pin(self.long_read(move |_| returned.bytes(&kv))).await?
            }
        };
        let limit = Budgets::new(self.member.config()).txn_response;
        if writes.into_iter().zip([success, failure]).any(|(writes, bytes)| writes && bytes > limit) {
            return Err(grpc_status::RESPONSE_WOULD_BE_TOO_LONG);
        }
        Ok(self.reserve(success.max(failure).min(limit)).await)
    }
}
