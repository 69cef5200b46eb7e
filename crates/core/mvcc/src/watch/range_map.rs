//! Maps keys to watchers: single keys in a map, ranges in an interval tree (a treap whose nodes have the greatest end
//! in their subtree). A lookup takes logarithmic time in the number of distinct ranges, plus one step per hit.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::watcher::Serial;
use crate::index::KeyRange;

#[derive(Debug, Default)]
pub(super) struct RangeMap {
    keys: BTreeMap<Bytes, BTreeSet<Serial>>,
    ranges: Link,
    /// Counts insertions. The treap's priorities are derived from it, so that equal histories build equal trees.
    insertions: u64,
}

type Link = Option<Box<Node>>;

#[derive(Debug)]
struct Node {
    start: Bytes,
    end: End,
    /// The greatest end of this node and all below it.
    max_end: End,
    watchers: BTreeSet<Serial>,
    priority: u64,
    left: Link,
    right: Link,
}

/// End of a range. An unbounded range sorts last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Unbounded,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            End::Before(end) => key < &end[..],
            End::Unbounded => true,
        }
    }
}

impl RangeMap {
    pub fn insert(&mut self, range: &KeyRange, watcher: Serial) {
        let Some((start, end)) = interval(range) else {
            if let KeyRange::One(key) = range {
                self.keys.entry(key.clone()).or_default().insert(watcher);
            }
            return;
        };
        self.insertions += 1;
        insert(&mut self.ranges, start, end, watcher, mix(self.insertions));
    }

    pub fn remove(&mut self, range: &KeyRange, watcher: Serial) {
        if let Some((start, end)) = interval(range) {
            return remove(&mut self.ranges, &start, &end, watcher);
        }
        if let KeyRange::One(key) = range
            && let Some(watchers) = self.keys.get_mut(key)
        {
            watchers.remove(&watcher);
            if watchers.is_empty() {
                self.keys.remove(key);
            }
        }
    }

    /// Calls `each` for every watcher whose range contains `key`, once each, in a deterministic but unspecified order.
    pub fn visit(&self, key: &[u8], mut each: impl FnMut(Serial)) {
        if let Some(watchers) = self.keys.get(key) {
            watchers.iter().copied().for_each(&mut each);
        }
        visit(&self.ranges, key, &mut each);
    }
}

fn interval(range: &KeyRange) -> Option<(Bytes, End)> {
    match range {
        KeyRange::One(_) => None,
        KeyRange::Between(start, end) => Some((start.clone(), End::Before(end.clone()))),
        KeyRange::From(start) => Some((start.clone(), End::Unbounded)),
    }
}

/// Hashes a counter (finalizer of splitmix64).
fn mix(count: u64) -> u64 {
    let z = count.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

impl Node {
    fn compare(&self, start: &Bytes, end: &End) -> Ordering {
        start.cmp(&self.start).then_with(|| end.cmp(&self.end))
    }

    fn update(&mut self) {
        let below = [&self.left, &self.right].into_iter().flatten().map(|node| &node.max_end).max();
        self.max_end = below.map_or(&self.end, |below| below.max(&self.end)).clone();
    }
}

fn insert(link: &mut Link, start: Bytes, end: End, watcher: Serial, priority: u64) {
    let Some(node) = link else {
        let watchers = BTreeSet::from([watcher]);
        let max_end = end.clone();
        *link = Some(Box::new(Node { start, end, max_end, watchers, priority, left: None, right: None }));
        return;
    };
    match node.compare(&start, &end) {
        Ordering::Equal => {
            node.watchers.insert(watcher);
        }
        Ordering::Less => {
            insert(&mut node.left, start, end, watcher, priority);
            node.update();
            if node.left.as_ref().is_some_and(|left| left.priority > node.priority) {
                rotate_right(link);
            }
        }
        Ordering::Greater => {
            insert(&mut node.right, start, end, watcher, priority);
            node.update();
            if node.right.as_ref().is_some_and(|right| right.priority > node.priority) {
                rotate_left(link);
            }
        }
    }
}

fn rotate_right(link: &mut Link) {
    let Some(mut node) = link.take() else { return };
    if let Some(mut left) = node.left.take() {
        node.left = left.right.take();
        node.update();
        left.right = Some(node);
        node = left;
    }
    node.update();
    *link = Some(node);
}

fn rotate_left(link: &mut Link) {
    let Some(mut node) = link.take() else { return };
    if let Some(mut right) = node.right.take() {
        node.right = right.left.take();
        node.update();
        right.left = Some(node);
        node = right;
    }
    node.update();
    *link = Some(node);
}

fn remove(link: &mut Link, start: &Bytes, end: &End, watcher: Serial) {
    let Some(node) = link else { return };
    match node.compare(start, end) {
        Ordering::Less => remove(&mut node.left, start, end, watcher),
        Ordering::Greater => remove(&mut node.right, start, end, watcher),
        Ordering::Equal => {
            node.watchers.remove(&watcher);
            if node.watchers.is_empty() {
                let left = node.left.take();
                let right = node.right.take();
                *link = merge(left, right);
                return;
            }
        }
    }
    node.update();
}

/// Merges two trees, where all nodes of `left` sort before those of `right`.
fn merge(left: Link, right: Link) -> Link {
    match (left, right) {
        (None, rest) | (rest, None) => rest,
        (Some(mut left), Some(right)) if left.priority > right.priority => {
            left.right = merge(left.right.take(), Some(right));
            left.update();
            Some(left)
        }
        (left, Some(mut right)) => {
            right.left = merge(left, right.left.take());
            right.update();
            Some(right)
        }
    }
}

fn visit(link: &Link, key: &[u8], each: &mut impl FnMut(Serial)) {
    let Some(node) = link else { return };
    if !node.max_end.is_after(key) {
        return;
    }
    visit(&node.left, key, each);
    if key >= &node.start[..] {
        if node.end.is_after(key) {
            node.watchers.iter().copied().for_each(&mut *each);
        }
        visit(&node.right, key, each);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hits(map: &RangeMap, key: &[u8]) -> BTreeSet<Serial> {
        let mut found = BTreeSet::new();
        map.visit(key, |watcher| assert!(found.insert(watcher), "{watcher} visited twice"));
        found
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn lookup_returns_exactly_the_watchers_whose_range_contains_the_key() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut draw = |below: u64| rng.u64(..below);
        let mut map = RangeMap::default();
        let mut model: BTreeMap<Serial, KeyRange> = BTreeMap::new();
        for serial in 0..3000 {
            let key = Bytes::from(vec![draw(12) as u8; 1 + draw(2) as usize]);
            let end = Bytes::from(vec![draw(14) as u8; 1 + draw(3) as usize]);
            let range = match draw(3) {
                0 => KeyRange::One(key),
                1 if key < end => KeyRange::Between(key, end),
                _ => KeyRange::From(key),
            };
            map.insert(&range, serial);
            model.insert(serial, range);
            if draw(3) > 0 {
                let removed = draw(serial + 1);
                if let Some(range) = model.remove(&removed) {
                    map.remove(&range, removed);
                }
            }
            if serial % 10 == 0 {
                for key in 0..14u8 {
                    let key = [key, key];
                    let expected = model
                        .iter()
                        .filter(|(_, range)| range.contains(&key))
                        .map(|(serial, _)| *serial)
                        .collect();
                    assert_eq!(hits(&map, &key), expected);
                }
            }
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn ascending_insertions_build_a_balanced_tree() {
        fn depth(link: &Link) -> usize {
            link.as_ref().map_or(0, |node| 1 + depth(&node.left).max(depth(&node.right)))
        }
        let mut map = RangeMap::default();
        let name = |n: u64| Bytes::from(format!("{n:06}"));
        for n in 0..10_000 {
            map.insert(&KeyRange::Between(name(n), name(n + 1)), n);
        }
        assert!(depth(&map.ranges) < 50, "depth {}", depth(&map.ranges));
        assert_eq!(hits(&map, &name(777)), BTreeSet::from([777]));
    }
}
