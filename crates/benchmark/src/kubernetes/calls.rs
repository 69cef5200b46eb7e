//! The writes and watches of an API server, and the checks of their responses.
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    Compare, RangeRequest, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use proto::mvccpb::Event;

use crate::{Result, request};

/// Returns a transaction that makes a change if the key has `mod_revision`, and else reads the key.
pub fn guarded(key: Bytes, mod_revision: i64, change: RequestOp) -> TxnRequest {
    let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    TxnRequest {
        compare: vec![Compare {
            key,
            target: CompareTarget::Mod.into(),
            result: CompareResult::Equal.into(),
            target_union: Some(TargetUnion::ModRevision(mod_revision)),
            ..Compare::default()
        }],
        success: vec![change],
        failure: vec![RequestOp { request: Some(Request::RequestRange(get)) }],
    }
}

/// Takes the revision of a key from the response to a [`guarded`] write. Fails if the compare has failed.
pub fn refresh(mod_revision: &mut i64, response: Bytes) -> Result<()> {
    let response = TxnResponse::decode(response)?;
    if response.succeeded {
        *mod_revision = request::revision(response.header)?;
        return Ok(());
    }
    if let Some(Response::ResponseRange(range)) = response.responses.into_iter().find_map(|op| op.response) {
        *mod_revision = range.kvs.first().map_or(0, |kv| kv.mod_revision);
    }
    Err("the key has changed since its last acknowledged write".into())
}

/// Returns a request that watches a prefix.
pub fn watch(prefix: &str, start_revision: i64, prev_kv: bool) -> Vec<u8> {
    let (key, range_end) = client::range::prefix(prefix.as_bytes());
    let create = WatchCreateRequest { key, range_end, start_revision, prev_kv, ..Default::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }.encode_to_vec()
}

/// Returns the events of a response, and advances `revision` to the last. Fails unless each has a newer revision.
pub fn events_after(revision: &mut i64, response: Bytes) -> Result<Vec<Event>> {
    let response = WatchResponse::decode(response)?;
    if response.canceled {
        let reason = if response.compact_revision > 0 { "compacted" } else { &response.cancel_reason };
        return Err(format!("a watcher was canceled: {reason}").into());
    }
    for event in &response.events {
        let last = std::mem::replace(revision, event.kv.as_ref().ok_or("an event has no key")?.mod_revision);
        if *revision <= last {
            return Err(format!("a watcher received revision {revision} after {last}").into());
        }
    }
    Ok(response.events)
}

/// Returns the error for the end of a watch.
pub fn watch_ended(result: std::result::Result<(), String>) -> String {
    format!("a watch ended: {}", result.err().as_deref().unwrap_or("EOF"))
}
