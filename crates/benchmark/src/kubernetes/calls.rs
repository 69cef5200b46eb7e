//! The writes of an API server, and the checks of their responses.
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest, TxnResponse};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;

use super::Release;
use crate::{Result, request};

/// Returns a transaction that makes a change if the key has `mod_revision`. Before 1.38, it otherwise reads the key.
pub fn guarded(key: Bytes, mod_revision: i64, change: RequestOp, release: Release) -> TxnRequest {
    let failure = match release {
        Release::Current => Vec::new(),
        Release::Earlier => {
            let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
            vec![RequestOp { request: Some(Request::RequestRange(get)) }]
        }
    };
    TxnRequest {
        compare: vec![Compare {
            key,
            target: CompareTarget::Mod.into(),
            result: CompareResult::Equal.into(),
            target_union: Some(TargetUnion::ModRevision(mod_revision)),
            ..Compare::default()
        }],
        success: vec![change],
        failure,
    }
}

/// Takes the revision of a key from the response to a [`guarded`] write. Fails if the compare has failed, and then
/// takes `watched_revision` unless the transaction has read the key.
pub fn refresh(mod_revision: &mut i64, watched_revision: i64, response: Bytes) -> Result<()> {
    let response = TxnResponse::decode(response)?;
    if response.succeeded {
        *mod_revision = request::revision(response.header)?;
        return Ok(());
    }

    *mod_revision = match response.responses.into_iter().find_map(|op| op.response) {
        Some(Response::ResponseRange(range)) => range.kvs.first().map_or(0, |kv| kv.mod_revision),
        _ => watched_revision,
    };
    Err("the key has changed since its last acknowledged write".into())
}

/// Returns the `mod_revision` that a key has after an event, which is 0 after a delete.
pub fn revision_after(event: &Event) -> i64 {
    let put = event.kv.as_ref().filter(|_| event.r#type() == EventType::Put);
    put.map_or(0, |kv| kv.mod_revision)
}

/// Returns the error for the end of a watch.
pub fn watch_ended(result: std::result::Result<(), String>) -> String {
    format!("a watch ended: {}", result.err().as_deref().unwrap_or("EOF"))
}
