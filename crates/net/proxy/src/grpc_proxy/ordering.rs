//! `--experimental-serializable-ordering`: a read never returns an older revision than an earlier response did, also
//! after a change of the member. A stale read is retried as a linearizable one.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use bytes::Bytes;
use grpc::frame::decode_unary;
use prost::Message;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{RangeRequest, ResponseHeader, TxnRequest};
use proto::methods::Method;

/// The highest revision in a response so far.
#[derive(Default)]
pub struct Ordering(AtomicI64);

/// The part that the responses of the service KV have in common.
#[derive(Message)]
struct AnyResponse {
    #[prost(message, tag = "1")]
    header: Option<ResponseHeader>,
}

impl Ordering {
    pub fn revision(&self) -> i64 {
        self.0.load(Relaxed)
    }

    /// Records the revision of a unary response, and returns it. Returns `None` for other services than KV.
    pub fn observe(&self, method: Method, response: &[u8]) -> Option<i64> {
        if method.info().service != Method::KvRange.info().service {
            return None;
        }
        let revision = AnyResponse::decode(response).ok()?.header?.revision;
        self.0.fetch_max(revision, Relaxed);
        Some(revision)
    }
}

/// Returns the linearizable form of a request, or `None` if the request is not a read and must not be retried.
pub fn linearizable(method: Method, request: &[u8]) -> Option<Bytes> {
    match method {
        Method::KvRange | Method::KvRangeStream => {
            Some(RangeRequest { serializable: false, ..decode_unary(request).ok()? }.encode_to_vec().into())
        }
        Method::KvTxn => {
            let mut txn: TxnRequest = decode_unary(request).ok()?;
            for op in txn.success.iter_mut().chain(&mut txn.failure) {
                let Some(Request::RequestRange(range)) = &mut op.request else { return None };
                range.serializable = false;
            }
            Some(txn.encode_to_vec().into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::etcdserverpb::{PutRequest, PutResponse, RequestOp};

    #[test]
    fn highest_revision_of_the_service_kv_is_kept() {
        let ordering = Ordering::default();
        let observe = |method, revision| {
            let header = Some(ResponseHeader { revision, ..Default::default() });
            ordering.observe(method, &PutResponse { header, prev_kv: None }.encode_to_vec())
        };
        assert_eq!((observe(Method::KvPut, 7), observe(Method::KvRange, 5)), (Some(7), Some(5)));
        assert_eq!((observe(Method::LeaseGrant, 9), ordering.revision()), (None, 7));
    }

    #[test]
    fn only_reads_are_repeated() {
        let range = |serializable| RangeRequest { key: "k".into(), serializable, ..Default::default() };
        let txn = |request| {
            TxnRequest { success: vec![RequestOp { request: Some(request) }], ..Default::default() }
                .encode_to_vec()
        };
        let repeated = linearizable(Method::KvRange, &range(true).encode_to_vec());
        assert_eq!(repeated.unwrap(), range(false).encode_to_vec());
        let repeated = linearizable(Method::KvTxn, &txn(Request::RequestRange(range(true))));
        assert_eq!(repeated.unwrap(), txn(Request::RequestRange(range(false))));
        assert_eq!(linearizable(Method::KvTxn, &txn(Request::RequestPut(PutRequest::default()))), None);
        assert_eq!(linearizable(Method::KvPut, &[]), None);
    }
}
