//! Reads the keys of a range page by page.
//!
//! Go etcd counts all keys of a range, whatever the limit is, and delays writes meanwhile. If each request extended to
//! the end of the range, a scan would take quadratic time. Requests therefore end with a *window*: a prefix of the last
//! key, which gets longer while it has too many keys, and shorter when it has none left.
use bytes::Bytes;
use client::range;
use mvcc::key_after;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::mvccpb::KeyValue;

use crate::error::MESSAGE_TOO_LARGE;
use crate::{KeyRange, Result, State};

const PAGE_KEYS_MAX: usize = 1000;
/// Limit on the keys of a page with values. It is lower, because large values can follow small ones.
const PAGE_VALUES_MAX: usize = 250;
/// The first page with values is small, because nothing is known about their size yet.
const FIRST_PAGE_VALUES: usize = 16;
/// The factor by which the limit may grow from one page to the next.
const PAGE_GROWTH_MAX: usize = 4;
/// The limit adapts, so that a page has about this size.
const PAGE_BYTES: usize = 4 << 20;
/// A window with more keys is narrowed.
const WINDOW_KEYS_MAX: i64 = 20_000;
/// Bytes by which a window may be longer than the prefix. Each of them can cost a request.
const WINDOW_DEPTH_MAX: usize = 64;

/// The position of a scan.
pub struct Scan {
    prefix_len: usize,
    end: Bytes,
    window: Vec<u8>,
    /// The first key of the next page, or `None` at the end.
    cursor: Option<Bytes>,
    limit: usize,
    keys_only: bool,
    /// Number of keys from the start of the scan to the end of the range. Known after the first page.
    pub total: Option<i64>,
}

impl Scan {
    /// Starts a scan without values.
    pub fn keys(range: KeyRange) -> Scan {
        let window = Scan::prefix_of(&range).to_vec();
        let (start, end) = range;
        let cursor = (end.is_empty() || is_before(&start, &end)).then_some(start);
        Scan {
            prefix_len: window.len(),
            end,
            window,
            cursor,
            limit: PAGE_KEYS_MAX,
            keys_only: true,
            total: None,
        }
    }

    /// Starts a scan with values.
    pub fn values(range: KeyRange) -> Scan {
        Scan { limit: FIRST_PAGE_VALUES, keys_only: false, ..Scan::keys(range) }
    }

    /// Returns a prefix of all keys in a range.
    pub(crate) fn prefix_of((start, end): &KeyRange) -> Bytes {
        match &end[..] {
            [0] => Bytes::new(),
            _ if end.is_empty() || *end == range::prefix_end(start) => start.clone(),
            _ => start.slice(..common_len(start, end)),
        }
    }

    /// Returns the first key of the next page.
    pub fn cursor(&self) -> Option<&Bytes> {
        self.cursor.as_ref()
    }

    /// Returns the next page, which may be empty, or `None` at the end.
    pub async fn next(&mut self, state: &State) -> Result<Option<Vec<KeyValue>>> {
        while let Some(request) = self.request() {
            match state.range(request).await {
                Ok(response) => return Ok(Some(self.advance(response))),
                Err(error) if error.has(MESSAGE_TOO_LARGE) && self.limit > 1 => self.limit = 1,
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Reads at most `keys` keys with the next page, but at least one.
    pub fn limit_next_page(&mut self, keys: usize) {
        self.limit = keys.clamp(1, self.limit);
    }

    /// Skips the keys before `key`.
    pub fn skip_to(&mut self, key: Bytes) {
        self.cursor = self.cursor.take().map(|cursor| cursor.max(key));
        let Some(cursor) = &self.cursor else { return };
        self.window.truncate(common_len(&self.window, cursor));
        if !is_before(cursor, &self.end) {
            self.cursor = None;
        }
    }

    /// Skips the keys up to the end of a prefix.
    pub fn skip_prefix(&mut self, prefix: &[u8]) {
        match range::prefix_end(prefix) {
            end if end[..] == [0] => self.cursor = None,
            end => self.skip_to(end),
        }
    }

    fn request(&self) -> Option<RangeRequest> {
        let window_end = range::prefix_end(&self.window);
        let limit = self.limit as i64;
        let range_end = if window_end[..] != [0] && is_before(&window_end, &self.end) {
            window_end
        } else {
            self.end.clone()
        };
        Some(RangeRequest { range_end, limit, keys_only: self.keys_only, ..range::key(self.cursor.clone()?) })
    }

    fn advance(&mut self, RangeResponse { kvs, more, count, .. }: RangeResponse) -> Vec<KeyValue> {
        self.total.get_or_insert(count);
        let (Some(first), Some(last), true) = (kvs.first(), kvs.last(), more) else {
            // The window has no keys left.
            self.skip_prefix(&self.window.clone());
            return kvs;
        };

        if count > WINDOW_KEYS_MAX {
            let len =
                self.window.len().midpoint(common_len(&first.key, &last.key)).max(self.window.len() + 1);
            self.window =
                last.key.iter().take(len.min(self.prefix_len + WINDOW_DEPTH_MAX)).copied().collect();
        }
        self.skip_to(key_after(&last.key));

        let bytes: usize = kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        let limit_max = if self.keys_only { PAGE_KEYS_MAX } else { PAGE_VALUES_MAX };
        let limit_max = limit_max.min(self.limit * PAGE_GROWTH_MAX);
        self.limit = (kvs.len() * PAGE_BYTES / bytes.max(1)).clamp(1, limit_max);
        kvs
    }
}

fn is_before(key: &[u8], end: &[u8]) -> bool {
    end == [0] || key < end
}

fn common_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn respond(keys: &[Bytes], request: &RangeRequest) -> RangeResponse {
        let keys = &keys[keys.partition_point(|key| *key < request.key)..];
        let keys =
            &keys[..keys.partition_point(|key| request.range_end[..] == [0] || *key < request.range_end)];
        let page = keys.iter().take(request.limit as usize);
        let kvs = page.map(|key| KeyValue { key: key.clone(), ..KeyValue::default() }).collect();
        RangeResponse { header: None, kvs, more: keys.len() as i64 > request.limit, count: keys.len() as i64 }
    }

    #[test]
    fn server_counts_each_of_a_million_keys_only_a_few_times() {
        let keys: Vec<Bytes> = (0..1_000_000)
            .map(|n| format!("/registry/pods/team-{:04}/pod-{n:07}", n / 1500).into())
            .collect();
        let (mut scan, mut read, mut counted, mut requests) = (Scan::keys(range::prefix(b"")), 0, 0, 0);
        while let Some(request) = scan.request() {
            let response = respond(&keys, &request);
            (counted, requests) = (counted + response.count, requests + 1);
            read += scan.advance(response).len();
        }
        assert_eq!((read, scan.total), (1_000_000, Some(1_000_000)));
        // Without windows, the server would count 500 million keys for 1,000 requests.
        assert!(counted < 30_000_000 && requests < 2000, "{counted} keys for {requests} requests");
    }

    fn key(len: std::ops::Range<usize>) -> impl Strategy<Value = Bytes> {
        prop::collection::vec(prop::sample::select(&b"\0a\xfe\xff"[..]), len).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn windows_neither_skip_nor_repeat_keys(keys in prop::collection::btree_set(key(1..6), 0..80), prefix in key(0..3), other in prop::option::of((key(1..4), key(1..4)))) {
            let (start, end) = other.unwrap_or(range::prefix(&prefix));
            let (mut keys, mut scan, mut read) = (Vec::from_iter(keys), Scan::keys((start.clone(), end.clone())), Vec::new());
            while let Some(request) = scan.request() {
                let response = RangeResponse { count: i64::MAX, ..respond(&keys, &RangeRequest { limit: 2, ..request }) };
                read.extend(scan.advance(response).into_iter().map(|kv| kv.key));
            }
            keys.retain(|key| *key >= start && (end[..] == [0] || *key < end));
            prop_assert_eq!(read, keys);
        }
    }
}
