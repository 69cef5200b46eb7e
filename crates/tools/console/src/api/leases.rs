//! Leases with their time left and their keys.
use futures_util::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::key::Key;
use crate::problem::{Problem, Result};
use crate::source::Source;

const LEASES_MAX: usize = 50;
const KEYS_IN_LIST_MAX: usize = 3;
const KEYS_MAX: usize = 200;
const CONCURRENT_CALLS: usize = 4;

#[derive(Deserialize)]
pub struct ListRequest {
    #[serde(default)]
    offset: usize,
}

#[derive(Deserialize)]
pub struct Request {
    id: String,
    /// Number of keys to skip.
    #[serde(default)]
    offset: usize,
}

/// Formats an id as `etcdctl lease` does. JavaScript would round it as a number.
pub fn id_text(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}

pub fn parse_id(text: &str) -> Result<i64> {
    let advice =
        "An ID is a hexadecimal or decimal number. To find the lease of a key, open that key under Keys.";
    golang::parse_int(text.trim(), 16)
        .map_err(|_| Problem::new(StatusCode::BAD_REQUEST, "This is not the ID of a lease.", advice))
}

pub async fn list(source: &Source, request: ListRequest) -> Result<Value> {
    let mut ids = source.lease_ids().await?;
    ids.sort_unstable();
    let page =
        ids.iter().skip(request.offset).take(LEASES_MAX).map(|id| describe(source, *id, 0, KEYS_IN_LIST_MAX));
    let mut leases: Vec<Value> = stream::iter(page).buffered(CONCURRENT_CALLS).try_collect().await?;
    leases.retain(|lease| !lease.is_null());
    Ok(json!({"leases": leases, "total": ids.len(), "pageSize": LEASES_MAX}))
}

pub async fn show(source: &Source, request: Request) -> Result<Value> {
    // `etcdctl lease` prints IDs in hexadecimal, but JSON and client libraries print them in decimal.
    let text = request.id.trim();
    let decimal = text.parse::<i64>().ok().filter(|_| !text.starts_with('0'));
    let ids = match parse_id(text) {
        Ok(hexadecimal) => Vec::from_iter([hexadecimal].into_iter().chain(decimal)),
        Err(problem) => vec![decimal.ok_or(problem)?],
    };

    let mut lease = Value::Null;
    for id in ids {
        lease = describe(source, id, request.offset, KEYS_MAX).await?;
        if !lease.is_null() {
            break;
        }
    }
    Ok(json!({"lease": lease, "pageSize": KEYS_MAX}))
}

/// Returns `null` for a lease that has ended.
async fn describe(source: &Source, id: i64, offset: usize, limit: usize) -> Result<Value> {
    let (lease, problem) = match source.lease(id, true).await {
        Err(problem) if problem.status.is_client_error() => (source.lease(id, false).await?, Some(problem)),
        result => (result?, None),
    };
    let Some(mut lease) = lease else { return Ok(Value::Null) };
    lease.keys.sort_unstable();
    let keys: Vec<Key> = lease.keys.iter().skip(offset).take(limit).cloned().map(Key).collect();
    Ok(json!({
        "id": id_text(id),
        "left": lease.ttl,
        "granted": lease.granted_ttl,
        "count": lease.keys.len(),
        "keys": keys,
        "keysProblem": problem,
    }))
}
