//! Conversion between Range messages and queries of the key-value store.

use bytes::Bytes;
use mvcc::{RangeQuery, RangeResult, SortOrder, SortTarget};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request as rr;
use proto::mvccpb::KeyValue;

use crate::apply::header;

/// Converts a request to a query. Invalid sort options are ignored, because requests with such options are rejected
/// before they are proposed or served.
#[must_use]
pub fn query(r: &pb::RangeRequest) -> RangeQuery {
    RangeQuery {
        key: r.key.clone(),
        end: r.range_end.clone(),
        revision: r.revision,
        limit: r.limit,
        sort_order: match rr::SortOrder::try_from(r.sort_order) {
            Ok(rr::SortOrder::Ascend) => SortOrder::Ascend,
            Ok(rr::SortOrder::Descend) => SortOrder::Descend,
            _ => SortOrder::None,
        },
        sort_target: match rr::SortTarget::try_from(r.sort_target) {
            Ok(rr::SortTarget::Version) => SortTarget::Version,
            Ok(rr::SortTarget::Create) => SortTarget::Create,
            Ok(rr::SortTarget::Mod) => SortTarget::Mod,
            Ok(rr::SortTarget::Value) => SortTarget::Value,
            _ => SortTarget::Key,
        },
        keys_only: r.keys_only,
        count_only: r.count_only,
        min_mod_revision: r.min_mod_revision,
        max_mod_revision: r.max_mod_revision,
        min_create_revision: r.min_create_revision,
        max_create_revision: r.max_create_revision,
        ..RangeQuery::default()
    }
}

/// Returns the decoded response for a Range within a Txn. A plain Range response contains the stored records unchanged.
///
/// # Errors
/// Returns an error if a stored record is malformed.
pub fn response(result: RangeResult) -> Result<pb::RangeResponse, prost::DecodeError> {
    let RangeResult { kvs, count, more, revision } = result;
    let kvs = kvs.into_iter().map(|record: Bytes| KeyValue::decode(record)).collect::<Result<_, _>>()?;
    Ok(pb::RangeResponse { header: header(revision), kvs, more, count })
}

/// Returns the value that the put of `kv` has replaced, if it is still stored.
pub fn previous_value(reader: &mvcc::KvReader, kv: &proto::mvccpb::KeyValue) -> Option<bytes::Bytes> {
    let request =
        pb::RangeRequest { key: kv.key.clone(), revision: kv.mod_revision - 1, ..Default::default() };
    let result = reader.range(&query(&request)).ok()?;
    let previous = response(result).ok()?.kvs.pop()?;
    Some(previous.value)
}
