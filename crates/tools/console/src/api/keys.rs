//! One level of the tree of keys.
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bulk::{KeyRange, KeySet, State};
use bytes::Bytes;
use client::range;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::key::{self, Key};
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

impl Entry {
    fn range(&self) -> KeyRange {
        let Key(key) = &self.key;
        if self.count.is_some() { range::prefix(key) } else { (key.clone(), Bytes::new()) }
    }
}

#[derive(Serialize)]
struct Page {
    entries: Vec<Entry>,
    total: i64,
    next: Option<Key>,
}

pub async fn list(source: &Source, past: &Past, Request { prefix, from, moment }: Request) -> Result<Value> {
    let state = past.state(source, moment, &prefix.0).await?;
    let (mut page, readable) = match whole_page(&state, &prefix, &from).await {
        Err(problem) if problem.is_denied() => {
            let readable = KeySet::of(source.readable(&prefix.0).await?);
            (partial_page(&state, &readable, &prefix, &from).await?, readable)
        }
        page => (page?, KeySet::of([range::prefix(&prefix.0)])),
    };

    if moment.revision > 0 {
        let present = source.state();
        let compare = async |entry: &mut Entry| -> Result<()> {
            entry.now = Some(count(&present, &readable, entry.range()).await?);
            Ok(())
        };
        stream::iter(&mut page.entries).map(Ok).try_for_each_concurrent(REQUESTS_MAX, compare).await?;
    }
    Ok(json!(page))
}

async fn whole_page(state: &State, prefix: &Key, from: &Key) -> Result<Page> {
    let start = Instant::now();
    let mut entries = Vec::new();
    let mut level = Level::new(&prefix.0);
    level.skip_to(from.0.clone());

    while start.elapsed() < DURATION_MAX
        && entries.len() <= ENTRIES_MAX
        && let Some(page) = level.next(state).await?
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
    Ok(Page { entries, total: level.total(), next })
}

/// Lists a level of which the user may read only parts. A folder that leads to a part is listed even without keys.
async fn partial_page(state: &State, readable: &KeySet, prefix: &Key, from: &Key) -> Result<Page> {
    let mut is_folder_by_key = BTreeMap::<Bytes, bool>::new();
    let (start, end) = range::prefix(&prefix.0);
    for part in readable.within((start.max(from.0.clone()), end)) {
        if is_folder_by_key.len() > ENTRIES_MAX {
            break;
        }
        if let Some(folder) = key::folder(&part.0, prefix.0.len()) {
            is_folder_by_key.insert(Bytes::copy_from_slice(folder), true);
        }
        let mut level = Level::within(&prefix.0, part);
        while is_folder_by_key.len() <= ENTRIES_MAX
            && let Some(children) = level.next_names(state).await?
        {
            is_folder_by_key.extend(children.into_iter().map(|child| (child.key.0, child.is_folder)));
        }
    }

    let next = is_folder_by_key.keys().nth(ENTRIES_MAX).cloned().map(Key);
    let mut entries = Vec::new();
    for (key, is_folder) in is_folder_by_key.into_iter().take(ENTRIES_MAX) {
        let count = if is_folder { Some(count(state, readable, range::prefix(&key)).await?) } else { None };
        entries.push(Entry { key: Key(key), count, now: None });
    }
    Ok(Page { entries, total: count(state, readable, range::prefix(&prefix.0)).await?, next })
}

/// Counts the readable keys in a range.
async fn count(state: &State, readable: &KeySet, range: KeyRange) -> Result<i64> {
    let mut count = 0;
    for part in readable.within(range) {
        count += state.count(part).await?;
    }
    Ok(count)
}
