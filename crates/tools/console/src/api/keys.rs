//! One level of the tree of keys.
use std::time::{Duration, Instant};

use client::range;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::key::Key;
use crate::level::{Child, Level};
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
    let start = Instant::now();
    let mut entries = Vec::new();
    let mut level = Level::new(&prefix.0);
    level.skip_to(from.0);
    while start.elapsed() < DURATION_MAX
        && entries.len() <= ENTRIES_MAX
        && let Some(page) = level.next(&state).await?
    {
        for Child { key, is_folder, mut count } in page {
            // A folder that continues beyond the page is counted instead of read.
            if count.is_none() && entries.len() < ENTRIES_MAX {
                count = Some(state.count(range::prefix(&key.0)).await?);
            }
            entries.push(Entry { key, count: count.filter(|_| is_folder), now: None });
        }
    }
    let next = entries.get(ENTRIES_MAX).map(|entry| &entry.key.0).or(level.cursor()).cloned().map(Key);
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
    Ok(json!({"entries": entries, "total": level.total(), "next": next}))
}
