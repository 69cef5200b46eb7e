//! Reads all keys with a prefix that the user may read, in order.
use std::collections::VecDeque;

use bulk::{Scan, State};
use bytes::Bytes;
use client::range;
use proto::mvccpb::KeyValue;

use super::Source;
use crate::problem::Result;

pub struct Readable {
    parts: VecDeque<Scan>,
    /// A key that the user may read. It need not exist.
    pub start: Bytes,
    pub total: i64,
    /// Whether the user may not read all keys with the prefix.
    pub is_restricted: bool,
}

impl Readable {
    pub async fn open(source: &Source, state: &State, prefix: &[u8], with_values: bool) -> Result<Readable> {
        let scan = if with_values { Scan::values } else { Scan::keys };
        let ranges = source.readable(prefix).await?;
        let mut total = 0;
        for range in &ranges {
            total += state.count(range.clone()).await?;
        }
        Ok(Readable {
            start: ranges[0].0.clone(),
            total,
            is_restricted: ranges != [range::prefix(prefix)],
            parts: ranges.into_iter().map(scan).collect(),
        })
    }

    /// Returns the next page, which may be empty, or `None` at the end.
    pub async fn next(&mut self, state: &State) -> Result<Option<Vec<KeyValue>>> {
        let Some(scan) = self.parts.front_mut() else { return Ok(None) };
        let page = scan.next(state).await?.unwrap_or_default();
        if scan.cursor().is_none() {
            self.parts.pop_front();
        }
        Ok(Some(page))
    }
}
