//! A sorted set of keys that takes little more memory than their bytes. A large cluster has millions of keys with leases.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use crate::block::{BLOCK_MAX, BYTES_MAX, Keys};

/// Sorted keys, in parts of limited size.
#[derive(Debug, Default)]
pub struct KeySet {
    /// The keys below all of `parts`. Most sets have no other keys, so they need no tree node.
    lowest: Keys,
    /// Further parts by their lower bounds, none empty.
    parts: BTreeMap<Box<[u8]>, Keys>,
    len: usize,
}

impl KeySet {
    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the keys in order, beginning with the least one that is not below `from`.
    pub fn iter_from<'a>(&'a self, from: &[u8]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let first = self.parts.range::<[u8], _>((Unbounded, Included(from))).next_back();
        let first = first.map_or(&self.lowest, |(_, part)| part);
        let (Ok(pos) | Err(pos)) = first.find(from);
        let later = self.parts.range::<[u8], _>((Excluded(from), Unbounded));
        first.iter_from(pos).chain(later.flat_map(|(_, part)| part.iter_from(0)))
    }

    /// Adds a key. Returns whether it is new.
    pub fn insert(&mut self, key: &[u8]) -> bool {
        let (_, part) = self.part_of(key);
        let Err(pos) = part.find(key) else { return false };
        part.insert(pos, key);
        let is_too_large = part.len() > BLOCK_MAX || (part.len() > 1 && part.bytes_len() > BYTES_MAX);
        if is_too_large {
            let upper = part.split_off(part.len() / 2);
            self.parts.insert(upper.get(0).into(), upper);
        }
        self.len += 1;
        true
    }

    /// Removes a key if the set has it.
    pub fn remove(&mut self, key: &[u8]) {
        let (bound, part) = self.part_of(key);
        let Ok(pos) = part.find(key) else { return };
        part.remove(pos);
        if let Some(bound) = bound
            && part.len() == 0
        {
            let bound = Box::<[u8]>::from(bound);
            self.parts.remove(&bound);
        }
        self.len -= 1;
    }

    /// Returns the part to which a key belongs, with its bound.
    fn part_of(&mut self, key: &[u8]) -> (Option<&[u8]>, &mut Keys) {
        // Fast path: when a store is opened, its keys are added in ascending order.
        let is_in_last_part = self.parts.last_key_value().is_some_and(|(bound, _)| **bound <= *key);
        let found = if is_in_last_part {
            self.parts.iter_mut().next_back()
        } else {
            self.parts.range_mut::<[u8], _>((Unbounded, Included(key))).next_back()
        };
        found.map_or((None, &mut self.lowest), |(bound, part)| (Some(bound), part))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn set_behaves_like_a_tree() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut set, mut model) = (KeySet::default(), BTreeSet::new());
        let steps = if cfg!(miri) { 100 } else { 5000 };
        for step in 0..steps {
            let key = vec![random.u8(..30); [0, 1, 2, 70][random.usize(..4)]];
            if random.usize(..steps) > step {
                assert_eq!(set.insert(&key), model.insert(key.clone()));
            } else {
                set.remove(&key);
                model.remove(&key);
            }
            assert!(set.iter_from(&key).eq(model.range(key..)));
            assert_eq!((set.len(), set.iter_from(b"").count()), (model.len(), model.len()));
            assert!(set.parts.values().all(|part| (1..=BLOCK_MAX).contains(&part.len())));
        }
    }
}
