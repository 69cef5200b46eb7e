//! Measures the keys below a prefix. No call of etcd returns sizes, so all values are read.
use std::time::{Duration, Instant};

use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use serde_json::json;

use super::stream::Output;
use crate::key::Key;
use crate::problem::Result;
use crate::source::{Scan, Source};
use crate::usage::{Tree, Usage};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The range of a page may have had any number of keys at the oldest revision.
const OLD_KEYS_MAX: i64 = 10_000;

pub async fn measure(source: &Source, prefix: Key, output: &Output) -> Result<()> {
    let mut oldest = source.oldest_revision(&prefix.0).await?;
    let (mut scan, mut tree, mut reported) =
        (Scan::values(&prefix.0), Tree::new(prefix.clone()), Instant::now());
    while let Some(page) = scan.next(source).await? {
        let old = loop {
            match old_keys(source, &page, oldest).await {
                Err(problem) if problem.is_compacted() => oldest = source.oldest_revision(&prefix.0).await?,
                result => break result?,
            }
        };
        for kv in &page {
            let bytes = (kv.key.len() + kv.value.len()) as u64;
            let stored_bytes = bytes.saturating_mul(stored_versions(kv, oldest, &old).unsigned_abs());
            tree.add(&kv.key, Usage { keys: 1, bytes, stored_bytes, writes: kv.version.unsigned_abs() });
        }
        if reported.elapsed() > PROGRESS_INTERVAL {
            output.send(json!({"tree": tree.summary(), "total": scan.total, "isDone": false})).await;
            reported = Instant::now();
        }
    }
    output.send(json!({"tree": tree.summary(), "total": scan.total, "isDone": true})).await;
    Ok(())
}

/// Returns the state at the revision `oldest` of those keys of a page that have changed since.
async fn old_keys(source: &Source, page: &[KeyValue], oldest: i64) -> Result<Vec<KeyValue>> {
    let mut changed = page.iter().filter(|kv| (kv.create_revision..kv.mod_revision).contains(&oldest));
    let Some(first) = changed.next() else { return Ok(Vec::new()) };
    let range_end = mvcc::key_after(&changed.next_back().unwrap_or(first).key);
    let request = RangeRequest {
        range_end,
        revision: oldest,
        keys_only: true,
        limit: OLD_KEYS_MAX,
        ..client::range::key(first.key.clone())
    };
    Ok(source.range(request).await?.kvs)
}

/// Returns the number of versions of a key that are not compacted.
fn stored_versions(kv: &KeyValue, oldest: i64, old: &[KeyValue]) -> i64 {
    if kv.create_revision > oldest {
        return kv.version;
    }
    old.binary_search_by(|old| old.key.cmp(&kv.key)).map_or(1, |at| kv.version - old[at].version + 1)
}
