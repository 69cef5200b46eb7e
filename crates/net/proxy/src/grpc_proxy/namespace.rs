//! `--namespace`: adds a prefix to the keys of requests, and removes it from those of responses.

use bytes::Bytes;
use grpc::frame::decode_unary;
use grpc::status::Status;
use prost::{Message, Name};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::methods::Method;
use proto::mvccpb::KeyValue;
use proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};

use super::upstream;

/// A key prefix. The empty one changes nothing.
pub struct Namespace(Bytes);

impl Namespace {
    pub fn new(prefix: &str) -> Namespace {
        Namespace(Bytes::copy_from_slice(prefix.as_bytes()))
    }

    /// Rewrites a request of any method but Watch.
    pub fn request(&self, method: Method, bytes: Bytes) -> Result<Bytes, Status> {
        match method {
            _ if self.0.is_empty() => Ok(bytes),
            Method::KvRange | Method::KvRangeStream => edit_request(&bytes, |r: &mut pb::RangeRequest| {
                self.add_to_range(&mut r.key, &mut r.range_end)
            }),
            Method::KvPut => edit_request(&bytes, |r: &mut pb::PutRequest| self.add_to_key(&mut r.key)),
            Method::KvDeleteRange => edit_request(&bytes, |r: &mut pb::DeleteRangeRequest| {
                self.add_to_range(&mut r.key, &mut r.range_end);
            }),
            Method::KvTxn => edit_request(&bytes, |r| self.add_to_txn(r)),
            Method::Lock => edit_request(&bytes, |r: &mut lock::LockRequest| self.add(&mut r.name)),
            Method::LockUnlock => {
                edit_request(&bytes, |r: &mut lock::UnlockRequest| self.add_to_key(&mut r.key))
            }
            Method::ElectionCampaign => {
                edit_request(&bytes, |r: &mut election::CampaignRequest| self.add(&mut r.name))
            }
            Method::ElectionLeader | Method::ElectionObserve => {
                edit_request(&bytes, |r: &mut election::LeaderRequest| self.add(&mut r.name))
            }
            Method::ElectionProclaim => {
                edit_request(&bytes, |r: &mut election::ProclaimRequest| self.add_to_leader(&mut r.leader))
            }
            Method::ElectionResign => {
                edit_request(&bytes, |r: &mut election::ResignRequest| self.add_to_leader(&mut r.leader))
            }
            _ => Ok(bytes),
        }
    }

    /// Rewrites a response of any method but Watch.
    pub fn response(&self, method: Method, bytes: Bytes) -> Result<Bytes, Status> {
        match method {
            _ if self.0.is_empty() => Ok(bytes),
            Method::KvRange => edit_response(bytes, |r: &mut pb::RangeResponse| self.strip_all(&mut r.kvs)),
            Method::KvRangeStream => edit_response(bytes, |r: &mut pb::RangeStreamResponse| {
                self.strip_all(r.range_response.iter_mut().flat_map(|part| &mut part.kvs));
            }),
            Method::KvPut => edit_response(bytes, |r: &mut pb::PutResponse| self.strip_all(&mut r.prev_kv)),
            Method::KvDeleteRange => {
                edit_response(bytes, |r: &mut pb::DeleteRangeResponse| self.strip_all(&mut r.prev_kvs))
            }
            Method::KvTxn => edit_response(bytes, |r| self.strip_txn(r)),
            Method::LeaseTimeToLive => edit_response(bytes, |r: &mut pb::LeaseTimeToLiveResponse| {
                r.keys.retain(|key| key.starts_with(&self.0));
                r.keys.iter_mut().for_each(|key| self.strip(key));
            }),
            Method::Lock => edit_response(bytes, |r: &mut lock::LockResponse| self.strip(&mut r.key)),
            Method::ElectionCampaign => edit_response(bytes, |r: &mut election::CampaignResponse| {
                if let Some(leader) = &mut r.leader {
                    self.strip(&mut leader.name);
                    self.strip(&mut leader.key);
                }
            }),
            Method::ElectionLeader | Method::ElectionObserve => {
                edit_response(bytes, |r: &mut election::LeaderResponse| self.strip_all(&mut r.kv))
            }
            _ => Ok(bytes),
        }
    }

    pub fn add_to_watch(&self, create: &mut pb::WatchCreateRequest) {
        if create.key.is_empty() {
            // Members watch the smallest key instead of an empty one.
            create.key = Bytes::from_static(b"\0");
        }
        self.add_to_range(&mut create.key, &mut create.range_end);
    }

    pub fn strip_watch(&self, response: &mut pb::WatchResponse) {
        self.strip_all(
            response.events.iter_mut().flat_map(|event| event.kv.iter_mut().chain(&mut event.prev_kv)),
        );
    }

    pub fn add(&self, name: &mut Bytes) {
        *name = [&self.0[..], &name[..]].concat().into();
    }

    /// An empty key stays empty, so that the member refuses it.
    fn add_to_key(&self, key: &mut Bytes) {
        if !key.is_empty() {
            self.add(key);
        }
    }

    fn add_to_range(&self, key: &mut Bytes, end: &mut Bytes) {
        self.add_to_key(key);
        match &end[..] {
            // A range from the empty key would begin outside the namespace.
            _ if key.is_empty() => end.clear(),
            b"\0" => *end = client::range::prefix_end(&self.0),
            _ => self.add_to_key(end),
        }
    }

    fn add_to_leader(&self, leader: &mut Option<election::LeaderKey>) {
        if let Some(leader) = leader {
            self.add(&mut leader.name);
            self.add_to_key(&mut leader.key);
        }
    }

    /// The decoder limits the depth of the recursion.
    fn add_to_txn(&self, txn: &mut pb::TxnRequest) {
        for compare in &mut txn.compare {
            self.add_to_range(&mut compare.key, &mut compare.range_end);
        }
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut op.request {
                Some(Request::RequestRange(range)) => self.add_to_range(&mut range.key, &mut range.range_end),
                Some(Request::RequestPut(put)) => self.add_to_key(&mut put.key),
                Some(Request::RequestDeleteRange(delete)) => {
                    self.add_to_range(&mut delete.key, &mut delete.range_end)
                }
                Some(Request::RequestTxn(nested)) => self.add_to_txn(nested),
                // The member refuses an empty operation.
                None => {}
            }
        }
    }

    fn strip(&self, key: &mut Bytes) {
        if key.starts_with(&self.0) {
            *key = key.slice(self.0.len()..);
        }
    }

    fn strip_all<'a>(&self, records: impl IntoIterator<Item = &'a mut KeyValue>) {
        records.into_iter().for_each(|record| self.strip(&mut record.key));
    }

    fn strip_txn(&self, txn: &mut pb::TxnResponse) {
        for response in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
            match response {
                Response::ResponseRange(range) => self.strip_all(&mut range.kvs),
                Response::ResponsePut(put) => self.strip_all(&mut put.prev_kv),
                Response::ResponseDeleteRange(delete) => self.strip_all(&mut delete.prev_kvs),
                Response::ResponseTxn(nested) => self.strip_txn(nested),
            }
        }
    }
}

/// Decodes, changes and encodes a request. Unknown fields are dropped, because they could contain keys.
fn edit_request<M: Message + Name + Default>(
    bytes: &[u8],
    edit: impl FnOnce(&mut M),
) -> Result<Bytes, Status> {
    let mut request = decode_unary(bytes)?;
    edit(&mut request);
    Ok(request.encode_to_vec().into())
}

fn edit_response<M: Message + Default>(bytes: Bytes, edit: impl FnOnce(&mut M)) -> Result<Bytes, Status> {
    let mut response = upstream::decode(bytes)?;
    edit(&mut response);
    Ok(response.encode_to_vec().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, end: &'static str) -> pb::RangeRequest {
        pb::RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }
    }

    fn rewritten<M: Message + Default>(method: Method, request: &M) -> M {
        M::decode(Namespace::new("ns/").request(method, request.encode_to_vec().into()).unwrap()).unwrap()
    }

    #[test]
    fn ranges_stay_within_the_namespace() {
        for (given, expected) in [
            (range("a", ""), range("ns/a", "")),
            (range("a", "c"), range("ns/a", "ns/c")),
            (range("\0", "\0"), range("ns/\0", "ns0")),
            (range("", "\0"), range("", "")),
        ] {
            assert_eq!(rewritten(Method::KvRange, &given), expected);
        }
    }

    #[test]
    fn watch_of_the_empty_key_stays_within_the_namespace() {
        for (prefix, key, end) in [("ns/", "ns/\0", "ns0"), ("", "\0", "\0")] {
            let mut create = pb::WatchCreateRequest { range_end: "\0".into(), ..Default::default() };
            Namespace::new(prefix).add_to_watch(&mut create);
            assert_eq!((create.key, create.range_end), (key.into(), end.into()));
        }
    }

    #[test]
    fn comparisons_and_both_branches_of_nested_txns_get_the_prefix() {
        let txn = |key: &'static str| {
            let op = |request| pb::RequestOp { request: Some(request) };
            let inner = pb::TxnRequest {
                compare: vec![pb::Compare { key: key.into(), ..Default::default() }],
                success: vec![op(Request::RequestRange(range(key, ""))), pb::RequestOp::default()],
                failure: vec![
                    op(Request::RequestPut(pb::PutRequest { key: key.into(), ..Default::default() })),
                    op(Request::RequestDeleteRange(pb::DeleteRangeRequest {
                        key: key.into(),
                        ..Default::default()
                    })),
                ],
            };
            pb::TxnRequest { failure: vec![op(Request::RequestTxn(inner.clone()))], ..inner }
        };
        assert_eq!(rewritten(Method::KvTxn, &txn("k")), txn("ns/k"));
    }

    #[test]
    fn lease_lists_only_the_keys_of_the_namespace() {
        let response = |keys: &[&'static str]| {
            let keys = keys.iter().map(|key| Bytes::from(*key)).collect();
            Bytes::from(pb::LeaseTimeToLiveResponse { keys, ..Default::default() }.encode_to_vec())
        };
        let stripped = Namespace::new("ns/").response(Method::LeaseTimeToLive, response(&["other", "ns/a"]));
        assert_eq!(stripped, Ok(response(&["a"])));
    }
}
