//! Adds up sizes and writes by prefix, in bounded memory.
use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;

use crate::key::{self, Key};

/// Levels of folders below the root.
const DEPTH_MAX: usize = 6;
/// Children that a pruned folder keeps for each measure.
const CHILDREN_MAX: usize = 40;
/// A folder loses its children if it has less than this fraction of the total in each measure.
const DETAIL_DIVISOR: u64 = 50;
/// The tree is pruned each time it has grown by this much.
const GROWTH_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Usage {
    pub keys: u64,
    /// Length of the keys and their current values.
    pub bytes: u64,
    /// Length of the older versions of existing keys.
    pub history_bytes: u64,
    /// Length of the versions and tombstones of keys that no longer exist.
    pub deleted_bytes: u64,
    /// Sum of the three lengths.
    pub stored_bytes: u64,
    pub writes: u64,
}

impl Usage {
    /// Returns the usage of one key. `bytes` is 0 if the key is deleted.
    pub fn of_key(bytes: u64, stored_bytes: u64, writes: u64) -> Usage {
        let usage = Usage { bytes, stored_bytes, writes, ..Usage::default() };
        match bytes {
            0 => Usage { deleted_bytes: stored_bytes, ..usage },
            _ => Usage { keys: 1, history_bytes: stored_bytes.saturating_sub(bytes), ..usage },
        }
    }
}

const MEASURES: [fn(&Usage) -> u64; 6] = [
    |usage| usage.keys,
    |usage| usage.bytes,
    |usage| usage.history_bytes,
    |usage| usage.deleted_bytes,
    |usage| usage.stored_bytes,
    |usage| usage.writes,
];

/// The usage of a folder or a key. Small children are dropped, and only count for their parent.
///
/// Sums are exact if keys are added in order. Otherwise, a child that was dropped starts from zero again.
#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    key: Key,
    is_folder: bool,
    #[serde(flatten)]
    usage: Usage,
    #[serde(serialize_with = "values")]
    children: BTreeMap<bytes::Bytes, Node>,
}

fn values<K, S: serde::Serializer>(children: &BTreeMap<K, Node>, out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(children.values())
}

pub struct Tree {
    root: Node,
    growth_bytes: usize,
}

impl Tree {
    pub fn new(prefix: Key) -> Tree {
        Tree { root: Node::new(prefix, true), growth_bytes: 0 }
    }

    pub fn add(&mut self, key: &[u8], usage: Usage) {
        let mut node = &mut self.root;
        for depth in 0.. {
            node.usage.keys += usage.keys;
            node.usage.bytes += usage.bytes;
            node.usage.history_bytes += usage.history_bytes;
            node.usage.deleted_bytes += usage.deleted_bytes;
            node.usage.stored_bytes += usage.stored_bytes;
            node.usage.writes += usage.writes;
            if !node.is_folder || depth == DEPTH_MAX {
                break;
            }
            let folder = key::folder(key, node.key.0.len());
            let name = Key::copy(folder.unwrap_or(key));
            node = node.children.entry(name.0.clone()).or_insert_with(|| {
                self.growth_bytes += size_of::<Node>() + name.0.len();
                Node::new(name, folder.is_some())
            });
        }

        if self.growth_bytes > GROWTH_BYTES_MAX {
            self.growth_bytes = 0;
            self.root.prune(self.root.usage, key);
        }
    }

    /// Returns the largest folders and keys.
    pub fn summary(&self) -> Node {
        let mut root = self.root.clone();
        root.prune(root.usage, b"");
        root
    }
}

impl Node {
    fn new(key: Key, is_folder: bool) -> Node {
        Node { key, is_folder, usage: Usage::default(), children: BTreeMap::new() }
    }

    /// Drops small nodes, except for the folders of the key `latest`, which may still grow.
    fn prune(&mut self, total: Usage, latest: &[u8]) {
        let is_open = |node: &Node| latest.starts_with(&node.key.0);
        let is_large = MEASURES.iter().any(|measure| measure(&self.usage) > measure(&total) / DETAIL_DIVISOR);
        let mut children: Vec<Node> = std::mem::take(&mut self.children).into_values().collect();
        if !is_large && !is_open(self) {
            return;
        }

        for measure in MEASURES.iter().filter(|measure| measure(&total) > 0) {
            children.sort_by_key(|child| Reverse((is_open(child), measure(&child.usage))));
            for mut child in children.drain(..children.len().min(CHILDREN_MAX)) {
                child.prune(total, latest);
                self.children.insert(child.key.0.clone(), child);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn len(node: &Node) -> usize {
        1 + node.children.values().map(len).sum::<usize>()
    }

    #[test]
    fn pruning_keeps_exact_sums_and_the_largest_of_each_measure() {
        let mut tree = Tree::new(Key::default());
        for n in 0..200_000 {
            let (bytes, writes) =
                (if n == 70_007 { 1_000_010 } else { 10 }, if n == 199_000 { 9001 } else { 1 });
            tree.add(format!("/a/{:04}/{n:06}", n / 100).as_bytes(), Usage::of_key(bytes, bytes, writes));
        }
        assert!(len(&tree.root) < 20_000);
        let root = tree.summary();
        assert!(len(&root) < 400, "{}", len(&root));
        assert_eq!(
            root.usage,
            Usage {
                keys: 200_000,
                bytes: 3_000_000,
                stored_bytes: 3_000_000,
                writes: 209_000,
                ..Usage::default()
            }
        );
        let folders = &root.children[&b"/a/"[..]].children;
        assert!(folders.values().all(|folder| folder.usage.keys == 100));
        assert_eq!(folders[&b"/a/0700/"[..]].children[&b"/a/0700/070007"[..]].usage.bytes, 1_000_010);
        assert_eq!(folders[&b"/a/1990/"[..]].usage.writes, 9100);
    }
}
