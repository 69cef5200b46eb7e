//! Reads one level of the tree of keys, for the page and for `etcdctl ls`.
use bulk::{KeyRange, Scan, State};
use bytes::Bytes;
use client::range;

use crate::key::{self, Key};

/// Smaller folders are read whole, because it takes one more request to skip the rest of a folder.
const KEYS_PER_CHILD: usize = 128;

/// A key or a folder.
pub struct Child {
    /// The whole key, or the prefix of the folder with its slash.
    pub key: Key,
    /// Whether this stands for all keys that begin with `key`.
    pub is_folder: bool,
    /// Number of keys, unless some of them were skipped.
    pub count: Option<i64>,
}

/// The position in a level. At most one page of keys is read from each folder, however large it is.
pub struct Level {
    scan: Scan,
    prefix_len: usize,
}

impl Level {
    /// Starts to list what begins with `prefix`, up to the next slash.
    pub fn new(prefix: &[u8]) -> Level {
        Level::within(prefix, range::prefix(prefix))
    }

    /// Like [`Level::new`], for a part of the keys with that prefix.
    pub(crate) fn within(prefix: &[u8], part: KeyRange) -> Level {
        Level { scan: Scan::keys(part), prefix_len: prefix.len() }
    }

    /// Returns the next children in order, or `None` at the end. The first page is only empty if the level is.
    pub async fn next(&mut self, state: &State) -> bulk::Result<Option<Vec<Child>>> {
        let Some(page) = self.scan.next(state).await? else { return Ok(None) };
        let mut children = Vec::<Child>::new();
        for kv in &page {
            let folder = key::folder(&kv.key, self.prefix_len);
            match children.last_mut() {
                Some(Child { key, is_folder: true, count: Some(count) }) if folder == Some(&key.0) => {
                    *count += 1
                }
                _ => children.push(Child {
                    key: Key::copy(folder.unwrap_or(&kv.key)),
                    is_folder: folder.is_some(),
                    count: Some(1),
                }),
            }
        }

        if let Some(Child { key, is_folder: true, count }) = children.last_mut()
            && self.scan.cursor().is_some_and(|cursor| cursor.starts_with(&key.0))
        {
            *count = None;
            self.scan.skip_prefix(&key.0);
        }
        Ok(Some(children))
    }

    /// Like [`Level::next`], for a caller that needs no counts. The pages shrink while they have few children.
    pub async fn next_names(&mut self, state: &State) -> bulk::Result<Option<Vec<Child>>> {
        let children = self.next(state).await?;
        self.scan.limit_next_page(KEYS_PER_CHILD * children.as_ref().map_or(0, Vec::len).max(1));
        Ok(children)
    }

    pub(crate) fn skip_to(&mut self, key: Bytes) {
        self.scan.skip_to(key);
    }

    /// Returns the first key of the next page.
    pub(crate) fn cursor(&self) -> Option<&Bytes> {
        self.scan.cursor()
    }

    /// Returns the number of keys from the first page on, including those in folders.
    pub(crate) fn total(&self) -> i64 {
        self.scan.total.unwrap_or(0)
    }
}
