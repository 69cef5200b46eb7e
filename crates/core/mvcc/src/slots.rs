//! The upper levels of the key index: all blocks in key order, numbered from 0.
//!
//! They are kept in groups, so that a new block moves only the slots of its group, however many keys there are. Groups
//! are small, so that their keys have a long common prefix, and the heads after it differ.

use std::ops::{Index, IndexMut};

use crate::block::{Block, head, partition_point, shared_len};
use crate::history::History;

/// Maximum number of slots in a group. Small in unit tests, so that they cover many groups.
const GROUP_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// A non-empty block, with the data that searching and counting need.
#[derive(Debug)]
pub(crate) struct Slot {
    /// Head of the first key, after the prefix of the group.
    head: [u64; 2],
    /// Main part of the newest revision of all keys in the block.
    pub newest: i64,
    /// Number of keys in the block.
    pub len: u32,
    /// Number of keys that exist at the newest revision.
    pub live: u32,
    pub block: Box<Block>,
}

impl Slot {
    pub fn new(block: Block) -> Slot {
        let histories = block.histories();
        let live = (0..block.len()).filter(|pos| histories.exists(*pos)).count() as u32;
        let newest = histories.newest();
        Slot { head: [0; 2], newest, len: block.len() as u32, live, block: Box::new(block) }
    }

    pub fn insert(&mut self, pos: usize, key: &[u8], history: History, lease: i64) {
        self.len += 1;
        self.live += u32::from(history.exists());
        self.newest = self.newest.max(history.newest().map_or(0, |newest| newest.main));
        self.block.insert(pos, key, history);
        self.block.leases.replace(pos, lease);
    }

    /// Takes over the keys of the next slot.
    pub fn append(&mut self, next: Slot) {
        self.block.append(*next.block);
        self.len += next.len;
        self.live += next.live;
        self.newest = self.newest.max(next.newest);
    }
}

/// Consecutive slots, at least one.
#[derive(Debug)]
struct Group {
    /// Number of the first slot.
    first: usize,
    /// First key of the first block.
    first_key: Vec<u8>,
    /// Length of the common prefix of the first keys of all blocks.
    shared_len: usize,
    slots: Vec<Slot>,
}

impl Group {
    fn new(first: usize, slots: Vec<Slot>) -> Group {
        let mut group = Group { first, first_key: Vec::new(), shared_len: 0, slots };
        group.set_all_heads();
        group
    }

    fn shared(&self) -> &[u8] {
        &self.first_key[..self.shared_len]
    }

    fn set_all_heads(&mut self) {
        self.first_key = self.slots[0].block.first_key();
        self.shared_len = shared_len(&self.first_key, &self.slots[self.slots.len() - 1].block.first_key());
        for slot in &mut self.slots {
            slot.head = long_head(&slot.block.first_key()[self.shared_len..]);
        }
    }

    fn set_head(&mut self, at: usize) {
        let key = self.slots[at].block.first_key();
        let Some(rest) = key.strip_prefix(self.shared()) else { return self.set_all_heads() };
        self.slots[at].head = long_head(rest);
        if at == 0 {
            self.first_key = key;
        }
    }

    fn find(&self, key: &[u8]) -> usize {
        let Some(rest) = key.strip_prefix(self.shared()) else {
            return if key < self.shared() { 0 } else { self.slots.len() - 1 };
        };

        let head = long_head(rest);
        let from = partition_point(&self.slots, |slot| slot.head < head);
        let same_head = |slot: &Slot| slot.head == head;
        if !self.slots.get(from).is_some_and(same_head) {
            return from.saturating_sub(1);
        }

        let not_above = |slot: &Slot| same_head(slot) && slot.block.begins_at_or_before(key);
        (from + self.slots[from..].partition_point(not_above)).saturating_sub(1)
    }
}

/// A list of slots.
#[derive(Debug, Default)]
pub(crate) struct Slots {
    groups: Vec<Group>,
}

impl Slots {
    pub fn len(&self) -> usize {
        self.groups.last().map_or(0, |last| last.first + last.slots.len())
    }

    /// Returns the group of a slot, and its position there. Numbers beyond the end belong to the last group.
    #[inline]
    fn locate(&self, number: usize) -> (usize, usize) {
        if self.groups.len() <= 1 {
            return (0, number);
        }
        let group = self.groups.partition_point(|group| group.first <= number) - 1;
        (group, number - self.groups[group].first)
    }

    pub fn get(&self, number: usize) -> Option<&Slot> {
        let (group, at) = self.locate(number);
        self.groups.get(group)?.slots.get(at)
    }

    /// Returns the slots from `number` on, which must not be beyond the end.
    pub fn iter_from(&self, number: usize) -> impl Iterator<Item = &Slot> {
        let groups = self.groups[self.locate(number).0..].iter();
        groups.flat_map(move |group| &group.slots[number.saturating_sub(group.first)..])
    }

    /// Like [`Slots::iter_from`].
    pub fn iter_mut_from(&mut self, number: usize) -> impl Iterator<Item = &mut Slot> {
        let (first, _) = self.locate(number);
        self.groups[first..]
            .iter_mut()
            .flat_map(move |group| &mut group.slots[number.saturating_sub(group.first)..])
    }

    /// Returns the last block whose first key is less than or equal to `key`, or else the first block, with its number.
    pub fn find(&self, key: &[u8]) -> Option<(usize, &Slot)> {
        let group = self.groups.get(1..)?.partition_point(|group| group.first_key[..] <= *key);
        let group = &self.groups[group];
        let at = group.find(key);
        Some((group.first + at, &group.slots[at]))
    }

    /// Must be called when a block has a new first key.
    pub fn first_key_changed(&mut self, number: usize) {
        let (group, at) = self.locate(number);
        self.groups[group].set_head(at);
    }

    pub fn insert(&mut self, number: usize, slot: Slot) {
        let (nth, at) = self.locate(number);
        let Some((group, later)) = self.groups[nth..].split_first_mut() else {
            return self.groups.push(Group::new(0, vec![slot]));
        };
        for later_group in later {
            later_group.first += 1;
        }
        group.slots.insert(at, slot);
        group.set_head(at);

        if group.slots.len() == GROUP_MAX {
            let upper = Group::new(group.first + GROUP_MAX / 2, group.slots.split_off(GROUP_MAX / 2));
            group.set_all_heads();
            self.groups.insert(nth + 1, upper);
        }
    }

    pub fn remove(&mut self, number: usize) -> Slot {
        let (nth, at) = self.locate(number);
        for later_group in &mut self.groups[nth + 1..] {
            later_group.first -= 1;
        }
        let group = &mut self.groups[nth];
        let slot = group.slots.remove(at);
        if group.slots.is_empty() {
            self.groups.remove(nth);
            return slot;
        }

        if at == 0 {
            group.set_head(0);
        }
        if group.slots.len() < group.slots.capacity() / 4 {
            group.slots.shrink_to_fit();
        }
        slot
    }

    #[cfg(test)]
    pub fn assert_invariants(&self) {
        let mut first = 0;
        for group in &self.groups {
            assert!(group.first == first && (1..GROUP_MAX).contains(&group.slots.len()));
            assert_eq!(group.first_key, group.slots[0].block.first_key());
            first += group.slots.len();
            for slot in &group.slots {
                assert_eq!(
                    Some(slot.head),
                    slot.block.first_key().strip_prefix(group.shared()).map(long_head)
                );
            }
        }
    }
}

impl Index<usize> for Slots {
    type Output = Slot;

    fn index(&self, number: usize) -> &Slot {
        let (group, at) = self.locate(number);
        &self.groups[group].slots[at]
    }
}

impl IndexMut<usize> for Slots {
    fn index_mut(&mut self, number: usize) -> &mut Slot {
        let (group, at) = self.locate(number);
        &mut self.groups[group].slots[at]
    }
}

/// Returns the first 16 bytes of `rest`. Longer than the heads within a block, because the first keys of many blocks
/// have a shorter common prefix.
fn long_head(rest: &[u8]) -> [u64; 2] {
    [head(rest, 0), head(rest, 8)]
}
