//! Deletes a folder. The page first shows the number of its keys, and then confirms that state.
use bulk::{KeyRange, State};
use client::range;
use http::StatusCode;
use kubernetes::Decoded;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request::RequestDeleteRange;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, RangeRequest, RequestOp, TxnRequest};
use serde::Deserialize;
use serde_json::{Value, json};

use super::stream::Below;
use crate::key::Key;
use crate::past::Past;
use crate::problem::{Problem, Result};
use crate::source::Source;

/// Number of values that are read to recognize the objects of Kubernetes.
const SAMPLES: i64 = 4;

/// The state of a folder that the user has seen.
#[derive(Deserialize)]
pub struct Confirmation {
    prefix: Key,
    revision: i64,
    count: i64,
}

/// Returns the number of keys in a folder, and the revision at which they were counted.
pub async fn count(source: &Source, past: &Past, Below { prefix }: Below) -> Result<Value> {
    let present = State::of_cluster(&source.writable()?.client);
    let response = present.range(sample(folder_range(&prefix)?)).await?;
    let mut samples = response.kvs;

    // The objects need not be the first keys of a folder above the registry.
    let registry = past.registry.prefix().as_bytes();
    if registry.starts_with(&prefix.0) {
        samples.extend(present.range(sample(range::prefix(registry))).await?.kvs);
    }
    let has_objects = samples.iter().any(|kv| {
        matches!(
            kubernetes::decode(&kv.value),
            Decoded::Object(_) | Decoded::UnknownKind(_) | Decoded::Encrypted { .. }
        )
    });

    let revision = response.header.unwrap_or_default().revision;
    Ok(json!({"count": response.count, "revision": revision, "hasObjects": has_objects}))
}

/// Deletes all keys of a folder in one transaction, unless the folder has changed.
pub async fn delete(source: &Source, confirmation: Confirmation) -> Result<Value> {
    let client = &source.writable()?.client;
    let (key, range_end) = folder_range(&confirmation.prefix)?;

    // A comparison cannot see that a key is missing, so the keys are counted again. If another client deletes a key
    // between this count and the transaction, the transaction still deletes only keys that the user has confirmed.
    if State::of_cluster(client).count((key.clone(), range_end.clone())).await? != confirmation.count {
        return Err(changed());
    }

    let has_no_later_write = Compare {
        key: key.clone(),
        range_end: range_end.clone(),
        target: CompareTarget::Mod.into(),
        result: CompareResult::Less.into(),
        target_union: Some(TargetUnion::ModRevision(confirmation.revision.saturating_add(1))),
    };
    let deletion = RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false });
    let txn = TxnRequest {
        compare: vec![has_no_later_write],
        success: vec![RequestOp { request: Some(deletion) }],
        failure: Vec::new(),
    };
    match client.txn(txn).await.map_err(Problem::from) {
        Ok(response) if response.succeeded => {
            Ok(json!({"revision": response.header.unwrap_or_default().revision}))
        }
        Ok(_) => Err(changed()),
        Err(problem) if problem.is_timeout() => Err(Problem {
            advice: "The deletion may still take effect. Look at the folder before you try again.",
            ..problem
        }),
        Err(problem) => Err(problem),
    }
}

/// Refuses other prefixes than folders: `/app` would include `/apple`, and an empty prefix all keys.
fn folder_range(prefix: &Key) -> Result<KeyRange> {
    if !prefix.0.ends_with(b"/") {
        return Err(Problem::bad_request("the name of a folder ends with a slash"));
    }
    Ok(range::prefix(&prefix.0))
}

fn sample((key, range_end): KeyRange) -> RangeRequest {
    RangeRequest { range_end, limit: SAMPLES, ..range::key(key) }
}

fn changed() -> Problem {
    Problem::new(
        StatusCode::CONFLICT,
        "The folder has changed meanwhile. Nothing was deleted.",
        "Try again to count its keys anew. If it keeps changing, stop the program that writes to it.",
    )
}
