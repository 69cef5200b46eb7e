//! One level of the tree of keys.
use std::time::{Duration, Instant};

use client::range;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use revert::Scan;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::key::{self, Key};
use crate::past::{Moment, Past};
use crate::problem::Result;
use crate::source::Source;

const ENTRIES_MAX: usize = 100;
const REQUESTS_MAX: usize = 8;
/// A page ends early if counting its folders takes longer.
const DURATION_MAX: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
pub struct Request {
    prefix: Key,
    /// `next` of the previous page.
    #[serde(default)]
    from: Key,
    #[serde(flatten)]
    moment: Moment,
}

#[derive(Serialize)]
struct Entry {
    key: Key,
    /// Number of keys in a folder. `None` for a key.
    count: Option<i64>,
    /// In an earlier state: the number of keys that have this name or prefix now.
    #[serde(skip_serializing_if = "Option::is_none")]
    now: Option<i64>,
}

pub async fn list(source: &Source, past: &Past, Request { prefix, from, moment }: Request) -> Result<Value> {
    let state = past.state(source, moment, &prefix.0).await?;
    let (start, mut scan, mut entries) =
        (Instant::now(), Scan::keys(range::prefix(&prefix.0)), Vec::<Entry>::new());
    scan.skip_to(from.0);
    while start.elapsed() < DURATION_MAX
        && let Some(page) = scan.next(&state).await?
    {
        for kv in &page {
            let folder = key::folder(&kv.key, prefix.0.len());
            match entries.last_mut() {
                Some(Entry { key, count: Some(count), .. }) if folder == Some(&key.0) => *count += 1,
                _ => entries.push(Entry {
                    key: Key::copy(folder.unwrap_or(&kv.key)),
                    count: folder.map(|_| 1),
                    now: None,
                }),
            }
        }
        if entries.len() > ENTRIES_MAX {
            break;
        }
        // A folder that continues beyond the page is counted instead of read.
        if let Some(Entry { key, count: Some(count), .. }) = entries.last_mut()
            && scan.cursor().is_some_and(|cursor| cursor.starts_with(&key.0))
        {
            *count = state.count(range::prefix(&key.0)).await?;
            scan.skip_prefix(&key.0);
        }
    }
    let next = entries.get(ENTRIES_MAX).map(|entry| &entry.key.0).or(scan.cursor()).cloned().map(Key);
    entries.truncate(ENTRIES_MAX);
    if moment.revision > 0 {
        let present = source.state();
        let compare = async |entry: &mut Entry| -> Result<()> {
            let key = &entry.key.0;
            let range =
                if entry.count.is_some() { range::prefix(key) } else { (key.clone(), bytes::Bytes::new()) };
            entry.now = Some(present.count(range).await?);
            Ok(())
        };
        stream::iter(&mut entries).map(Ok).try_for_each_concurrent(REQUESTS_MAX, compare).await?;
    }
    Ok(json!({"entries": entries, "total": scan.total.unwrap_or(0), "next": next}))
}
