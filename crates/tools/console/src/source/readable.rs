//! Reads all keys that the user may read, in order.
use std::collections::VecDeque;

use bytes::Bytes;
use client::range;
use proto::authpb::permission::Type;
use proto::mvccpb::KeyValue;
use revert::{Scan, State};

use super::Source;
use crate::problem::Result;

pub struct Readable {
    parts: VecDeque<Scan>,
    pub total: i64,
    /// Whether the user may not read all keys.
    pub is_restricted: bool,
}

impl Readable {
    pub async fn open(source: &Source, state: &State, with_values: bool) -> Result<Readable> {
        let scan = if with_values { Scan::values } else { Scan::keys };
        match source.count(b"").await {
            Err(problem) if problem.is_denied() && source.cluster()?.user.is_some() => {}
            now => {
                now?;
                return Ok(Readable {
                    parts: [scan(range::prefix(b""))].into(),
                    total: state.count(range::prefix(b"")).await?,
                    is_restricted: false,
                });
            }
        }
        let mut all = Readable { parts: VecDeque::new(), total: 0, is_restricted: true };
        for range in permitted_ranges(source).await? {
            all.total += state.count(range.clone()).await?;
            all.parts.push_back(scan(range));
        }
        Ok(all)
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

/// Returns the ranges that the user may read, in order and without overlaps.
async fn permitted_ranges(source: &Source) -> Result<Vec<(Bytes, Bytes)>> {
    let mut permissions = Vec::from_iter(source.access().await?.roles.into_iter().flat_map(|role| role.1));
    permissions.retain(|permission| permission.perm_type() != Type::Write);
    permissions.sort_by(|left, right| left.key.cmp(&right.key));
    let mut ranges: Vec<(Bytes, Bytes)> = Vec::new();
    for permission in permissions {
        let (key, end) = (range::from_key(&permission.key).0, Bytes::copy_from_slice(&permission.range_end));
        match ranges.last_mut() {
            Some((_, last_end)) if last_end[..] == [0] => break,
            Some((_, last_end)) if key < *last_end => {
                if end[..] == [0] || end > *last_end {
                    *last_end = end;
                }
            }
            // A single key has an empty end, and is part of any range that starts with it.
            Some(last) if last.0 == key => last.1 = end,
            _ => ranges.push((key, end)),
        }
    }
    Ok(ranges)
}
