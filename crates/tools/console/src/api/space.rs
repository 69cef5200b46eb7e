//! Measures the database, and the keys below a prefix.
//!
//! No call of etcd returns sizes, so a snapshot is read. A watch would also reveal deleted keys, but Go etcd loads its
//! whole history into memory for each batch of events.
use std::time::{Duration, Instant};

use proto::etcdserverpb::{RangeRequest, StatusRequest};
use proto::mvccpb::KeyValue;
use serde_json::json;

use super::stream::Output;
use crate::account;
use crate::key::Key;
use crate::problem::{Problem, Result};
use crate::source::{Readable, Source, blocking};
use crate::usage::{Tree, Usage};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The range of a page may have had any number of keys at the oldest revision.
const OLD_KEYS_MAX: i64 = 10_000;

pub async fn measure(source: &Source, prefix: Key, output: &Output) -> Result<()> {
    let report = |read: u64, total: u64| output.offer(json!({"read": read, "total": total, "isDone": false}));
    let tx = match source {
        Source::Snapshot(snapshot) => snapshot.file.tx.clone(),
        Source::Cluster(cluster) => match cluster.download(report).await {
            Ok(tx) => tx,
            Err(problem) => return estimate(source, prefix, problem, output).await,
        },
    };
    let page = output.clone();
    if let Some((file, tree)) = blocking(move || account::measure(&tx, &prefix, || page.is_open())).await? {
        output.send(json!({"tree": tree, "file": file, "isDone": true})).await;
    }
    Ok(())
}

/// Reads the current values and estimates their history, because `obstacle` prevents a snapshot.
async fn estimate(source: &Source, prefix: Key, mut obstacle: Problem, output: &Output) -> Result<()> {
    if obstacle.is_denied() {
        let advice = "Use a user with that role, or open a backup with `--snapshot`.";
        obstacle = Problem::new(obstacle.status, "Only the role root may read the whole database.", advice);
    }

    let mut keys = Readable::open(source, &source.state(), &prefix.0, true).await?;
    let mut oldest = source.state().oldest_revision(&keys.start).await?;
    let mut tree = Tree::new(prefix);
    let mut reported = Instant::now();
    let status = source.cluster()?.client.status(StatusRequest {}).await.ok();
    let file =
        status.map(|status| json!({"size": status.db_size, "free": status.db_size - status.db_size_in_use}));
    let message = |tree: &Tree, total: i64, is_done: bool| {
        json!({
            "tree": tree.summary(),
            "file": file,
            "obstacle": obstacle,
            "total": total,
            "isDone": is_done,
        })
    };

    while let Some(page) = keys.next(&source.state()).await? {
        let old = loop {
            match old_keys(source, &page, oldest).await {
                Err(problem) if problem.is_compacted() => {
                    oldest = source.state().oldest_revision(&keys.start).await?
                }
                result => break result?,
            }
        };
        for kv in &page {
            let bytes = (kv.key.len() + kv.value.len()) as u64;
            let stored_bytes = bytes.saturating_mul(stored_versions(kv, oldest, &old).unsigned_abs());
            tree.add(&kv.key, Usage::of_key(bytes, stored_bytes, kv.version.unsigned_abs()));
        }
        if reported.elapsed() > PROGRESS_INTERVAL {
            output.send(message(&tree, keys.total, false)).await;
            reported = Instant::now();
        }
    }
    output.send(message(&tree, keys.total, true)).await;
    Ok(())
}

/// Returns the state at the revision `oldest` of those keys of a page that have changed since.
async fn old_keys(source: &Source, page: &[KeyValue], oldest: i64) -> Result<Vec<KeyValue>> {
    let mut changed = page.iter().filter(|kv| (kv.create_revision..kv.mod_revision).contains(&oldest));
    let Some(first) = changed.next() else { return Ok(Vec::new()) };
    let range_end = changed.next_back().map(|last| mvcc::key_after(&last.key)).unwrap_or_default();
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
