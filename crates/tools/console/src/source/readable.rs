//! Reads all keys that the user may read, in order.
use std::collections::VecDeque;

use bytes::Bytes;
use client::range;
use mvcc::key_after;
use proto::authpb::permission::Type;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;

use super::{Scan, Source};
use crate::problem::Result;

pub struct Readable {
    parts: VecDeque<Part>,
    pub total: i64,
    /// Whether the user may not read all keys.
    pub is_restricted: bool,
}

enum Part {
    Prefix(Scan),
    /// The request for the next page.
    Range(RangeRequest),
}

impl Readable {
    pub async fn open(source: &Source, with_values: bool) -> Result<Readable> {
        let scan =
            |prefix: &[u8]| Part::Prefix(if with_values { Scan::values(prefix) } else { Scan::keys(prefix) });
        match source.count(b"").await {
            Err(problem) if problem.is_denied() && source.cluster()?.user.is_some() => {}
            total => return Ok(Readable { parts: [scan(b"")].into(), total: total?, is_restricted: false }),
        }
        let mut all = Readable { parts: VecDeque::new(), total: 0, is_restricted: true };
        let limit = if with_values { 100 } else { 10_000 };
        for (key, range_end) in permitted_ranges(source).await? {
            let request = RangeRequest { range_end, limit, keys_only: !with_values, ..range::key(key) };
            all.total += source.range(RangeRequest { count_only: true, ..request.clone() }).await?.count;
            let is_prefix = range::prefix_end(&request.key) == request.range_end;
            all.parts.push_back(if is_prefix { scan(&request.key) } else { Part::Range(request) });
        }
        Ok(all)
    }

    /// Returns the next page, which may be empty, or `None` at the end.
    pub async fn next(&mut self, source: &Source) -> Result<Option<Vec<KeyValue>>> {
        let (page, has_more) = match self.parts.front_mut() {
            None => return Ok(None),
            Some(Part::Prefix(scan)) => {
                (scan.next(source).await?.unwrap_or_default(), scan.cursor().is_some())
            }
            Some(Part::Range(request)) => {
                let response = source.range(request.clone()).await?;
                if let Some(last) = response.kvs.last() {
                    request.key = key_after(&last.key);
                }
                (response.kvs, response.more)
            }
        };
        if !has_more {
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
