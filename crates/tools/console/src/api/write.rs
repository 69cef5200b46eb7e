//! Puts and deletes a key.
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::StatusCode;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut};
use proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::key::Key;
use crate::objects;
use crate::problem::{Problem, Result};
use crate::source::Source;

#[derive(Deserialize)]
pub struct Request {
    key: Key,
    /// Revision of the version that the user has seen, or 0 to create the key.
    revision: i64,
    change: Change,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Change {
    /// The new value in Base64.
    Put(String),
    Delete,
}

pub async fn write(source: &Source, Request { key: Key(key), revision, change }: Request) -> Result<Value> {
    let cluster = source.writable()?;
    let is_unchanged = Compare {
        key: key.clone(),
        target: CompareTarget::Mod.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };

    let request = match change {
        Change::Put(value) => {
            let value = BASE64_STANDARD.decode(value).map_err(Problem::bad_request)?;
            objects::check_put(source, &key, &value).await?;
            let value = value.into();
            RequestPut(PutRequest { key, value, ignore_lease: revision != 0, ..PutRequest::default() })
        }
        Change::Delete => RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }),
    };

    let txn = TxnRequest {
        compare: vec![is_unchanged],
        success: vec![RequestOp { request: Some(request) }],
        failure: Vec::new(),
    };
    match cluster.client.txn(txn).await.map_err(Problem::from) {
        Ok(response) if response.succeeded => {
            Ok(json!({"revision": response.header.unwrap_or_default().revision}))
        }
        Ok(_) if revision == 0 => Err(Problem::new(
            StatusCode::CONFLICT,
            "The key exists already. Nothing was written.",
            "Choose another name, or edit that key.",
        )),
        Ok(_) => Err(Problem::new(
            StatusCode::CONFLICT,
            "The key has changed meanwhile. Nothing was written.",
            "Cancel to see its current value.",
        )),
        Err(problem) if problem.is_timeout() => Err(Problem {
            advice: "The change may still take effect. Look at the key before you try again.",
            ..problem
        }),
        Err(problem) => Err(problem),
    }
}
