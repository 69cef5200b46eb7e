//! The key index: every key with its history, in key order.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use crate::Revision;
use crate::block::{BLOCK_MAX, Block};
use crate::history::History;
use crate::key_index::KeyMeta;
use crate::slots::{Slot, Slots};

/// In budgets for deletes, a key counts as one, plus one for each multiple of this length in bytes.
pub(crate) const LONG_KEY: usize = 256;

/// A range of keys, as `key` and `range_end` of etcd's requests express it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyRange {
    /// One key.
    One(Bytes),
    /// From the first key (inclusive) to the second (exclusive).
    Between(Bytes, Bytes),
    /// All keys greater than or equal to this one.
    From(Bytes),
}

impl KeyRange {
    /// Creates a range from a request's `key` and `range_end`.
    pub fn new(key: Bytes, end: Bytes) -> KeyRange {
        match end.as_ref() {
            [] => KeyRange::One(key),
            [0] => KeyRange::From(key),
            _ => KeyRange::Between(key, end),
        }
    }

    /// Returns the range as a request's `key` and `range_end`.
    pub fn as_request(&self) -> (&[u8], &[u8]) {
        match self {
            KeyRange::One(key) => (key, b""),
            KeyRange::Between(key, end) => (key, end),
            KeyRange::From(key) => (key, b"\0"),
        }
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeyRange::One(only) => only == key,
            KeyRange::Between(start, end) => start <= key && end > key,
            KeyRange::From(start) => start <= key,
        }
    }

    /// Returns the part of the range after `key`, or `None` if it is empty.
    pub fn after(&self, key: &[u8]) -> Option<KeyRange> {
        let next = crate::key_after(key);
        match self {
            KeyRange::One(_) => None,
            KeyRange::Between(_, end) => (next < *end).then(|| KeyRange::Between(next, end.clone())),
            KeyRange::From(_) => Some(KeyRange::From(next)),
        }
    }
}

/// All keys with their histories and leases, as sorted blocks of sorted keys. Each slot has the number of existing keys in
/// its block, so that counting does not have to visit them.
#[derive(Debug, Default)]
pub(crate) struct Index {
    slots: Slots,
    /// Number of blocks that were split.
    pub splits: u64,
}

/// A block and a position in it. The position after the last key of a block is equivalent to the start of the next one.
type Position = (usize, usize);

/// The position of a key, or as an error the position to insert it at. Valid until the index changes.
pub(crate) type Found = Result<Position, Position>;

impl Index {
    /// Creates an index from blocks in key order.
    pub fn new(blocks: impl IntoIterator<Item = Block>) -> Index {
        let mut slots = Slots::default();
        for block in blocks.into_iter().filter(|block| block.len() > 0) {
            slots.insert(slots.len(), Slot::new(block));
        }
        Index { slots, splits: 0 }
    }

    /// Returns the length of each existing key.
    pub fn key_lens(&self) -> impl Iterator<Item = usize> {
        self.slots.iter_from(0).flat_map(|Slot { block, .. }| {
            let existing = (0..block.len()).filter(|pos| block.histories().exists(*pos));
            existing.map(|pos| block.key(pos)).map(|(start, rest)| start.len() + rest.len())
        })
    }

    /// Passes each existing key that has a lease to `each`, in order.
    pub fn for_each_leased(&self, mut each: impl FnMut(&[u8], i64)) {
        let mut key = Vec::new();
        for Slot { block, .. } in self.slots.iter_from(0) {
            for (pos, lease) in block.leases.iter().enumerate().filter(|(_, lease)| *lease != 0) {
                block.read_key(pos, &mut key);
                each(&key, lease);
            }
        }
    }

    /// Returns the key at revision `at`, or `None` if it did not exist.
    pub fn get(&self, key: &[u8], at: i64) -> Option<KeyMeta> {
        self.get_found(self.find(key), at)
    }

    /// Like [`Index::get`], with the result of [`Index::find`].
    pub fn get_found(&self, found: Found, at: i64) -> Option<KeyMeta> {
        let (number, pos) = found.ok()?;
        self.slots.get(number)?.block.histories().get(pos, at)
    }

    /// Whether the index contains `revision` of `key`.
    pub fn contains_revision(&self, key: &[u8], revision: Revision) -> bool {
        let Ok((number, pos)) = self.find(key) else { return false };
        self.slots.get(number).is_some_and(|slot| slot.block.histories().contains(pos, revision))
    }

    /// Finds a key, and calls [`Index::put_found`].
    #[cfg(test)]
    pub fn put(
        &mut self,
        key: &[u8],
        revision: Revision,
        lease: i64,
        record_len: impl FnOnce(i64, i64) -> u32,
    ) -> Option<(KeyMeta, i64)> {
        self.put_found(self.find(key), key, revision, lease, record_len)
    }

    /// Records a put and returns the new state of the key with its previous lease, or `None` if `revision` is not newer than
    /// all before. For `record_len` see [`KeyIndex::put`](crate::key_index::KeyIndex::put).
    pub fn put_found(
        &mut self,
        found: Found,
        key: &[u8],
        revision: Revision,
        lease: i64,
        record_len: impl FnOnce(i64, i64) -> u32,
    ) -> Option<(KeyMeta, i64)> {
        let (number, pos) = match found {
            Ok(position) => position,
            Err(pos) => {
                let create_revision = revision.main;
                let version = 1;
                let record_len = record_len(create_revision, version);
                let meta = KeyMeta { modified: revision, create_revision, version, record_len };
                self.insert(pos, key, History::from_put(meta), lease);
                return Some((meta, 0));
            }
        };

        let slot = &mut self.slots[number];
        debug_assert_eq!(slot.block.find(key), Ok(pos), "the index has changed since the search");
        let history = slot.block.histories_mut().apply_delete_all().get_mut(pos)?;
        let existed = history.exists();
        if !history.put(revision, record_len) {
            return None;
        }

        slot.live += u32::from(!existed);
        slot.newest = slot.newest.max(revision.main);
        Some((history.get(i64::MAX)?, slot.block.leases.replace(pos, lease)))
    }

    /// Deletes the existing keys of `range` in order: the first at revision `first`, each following one at the next
    /// sub-revision. Passes each deleted key, in two parts, and its lease to `each`.
    ///
    /// Stops after about `budget` keys; long keys count as several (see [`LONG_KEY`]). Returns the last key visited if
    /// there may be more.
    ///
    /// # Errors
    /// Returns the revision of the delete if the key has a revision that is not older.
    pub fn delete(
        &mut self,
        range: &KeyRange,
        budget: usize,
        first: Revision,
        mut each: impl FnMut(&[u8], &[u8], i64),
    ) -> Result<Option<Bytes>, Revision> {
        let Some((from, to)) = self.span(range) else { return Ok(None) };
        let mut count = 0;
        let mut tombstone = first;
        for (slot, positions) in slot_ranges(self.slots.iter_mut_from(from.0), |slot| slot.len, from, to) {
            let block = &mut slot.block;
            let last = positions.end - 1;
            count += positions.len();

            let begin = tombstone;
            // `delete_all` does not check revisions. A block that this transaction has already changed is therefore deleted
            // key by key.
            let whole_block = positions.len() == block.len() && slot.newest < begin.main;
            for pos in positions {
                if !block.histories().exists(pos) {
                    continue;
                }
                let lease = block.leases.replace(pos, 0);
                let (start, rest) = block.key(pos);
                each(start, rest, lease);
                count += (start.len() + rest.len()) / LONG_KEY;
                if !whole_block {
                    let history = &mut block.histories_mut().apply_delete_all()[pos];
                    if !history.tombstone(tombstone) {
                        return Err(tombstone);
                    }
                }
                tombstone.sub += 1;
                slot.live -= 1;
            }

            if begin < tombstone {
                slot.newest = slot.newest.max(first.main);
                if whole_block {
                    debug_assert_eq!(slot.live, 0, "a key would be deleted without an event");
                    block.histories_mut().delete_all(begin);
                }
            }

            if count >= budget {
                let (start, rest) = block.key(last);
                return Ok(Some([start, rest].concat().into()));
            }
        }
        Ok(None)
    }

    /// Passes the keys of `range` that existed at revision `at` to `each`, in order. Visits at most `budget` keys of
    /// the index. If the budget or `each` ended the walk, returns the last key visited, to continue after it.
    pub fn visit(
        &self,
        range: &KeyRange,
        at: i64,
        budget: usize,
        mut each: impl FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) -> Option<Bytes> {
        self.visit_with_leases(range, at, budget, |key, meta, _| each(key, meta))
    }

    /// Like [`Index::visit`], with the lease of each key. The index lacks the lease of a key that has changed after `at`.
    pub fn visit_with_leases(
        &self,
        range: &KeyRange,
        at: i64,
        budget: usize,
        mut each: impl FnMut(&[u8], KeyMeta, Option<i64>) -> ControlFlow<()>,
    ) -> Option<Bytes> {
        let (from, to) = self.span(range)?;
        let mut count = 0;
        let mut key = Vec::new();
        for (slot, positions) in self.slot_ranges(from, to) {
            for pos in positions {
                let mut stop = false;
                if let Some(meta) = slot.block.histories().get(pos, at) {
                    slot.block.read_key(pos, &mut key);
                    // Only the newest lease is stored, and an older revision of the key may have had another one.
                    let has_changed =
                        slot.newest > at && slot.block.histories().may_have_changed(pos, at + 1);
                    let lease = (!has_changed).then(|| slot.block.leases.get(pos));
                    stop = each(&key, meta, lease).is_break();
                }

                count += 1;
                if stop || count >= budget {
                    slot.block.read_key(pos, &mut key);
                    return Some(key.into());
                }
            }
        }
        None
    }

    /// Counts the keys of `range` that existed at revision `at`. Blocks without a newer revision are counted in one
    /// step. After about `budget` steps it stops and also returns the last key counted.
    pub fn count(&self, range: &KeyRange, at: i64, budget: usize) -> (usize, Option<Bytes>) {
        let Some((from, to)) = self.span(range) else { return (0, None) };
        let mut count = 0;
        let mut steps = 0;
        let mut counted = None;
        for (slot, positions) in self.slot_ranges(from, to) {
            if let Some(last) = counted.filter(|_| steps >= budget) {
                return (count, Some(Block::last_key(last).into()));
            }
            debug_assert_eq!(slot.len as usize, slot.block.len());
            if positions.len() == slot.len as usize && slot.newest <= at {
                count += slot.live as usize;
                steps += 1;
            } else {
                steps += positions.len();
                let histories = slot.block.histories();
                count += positions.filter(|pos| histories.get(*pos, at).is_some()).count();
            }
            counted = Some(&*slot.block);
        }
        (count, None)
    }

    /// Returns true if no key of `range` was put or deleted at `revision` or later, which must be above the compacted
    /// revision. Gives up on a range of more than `blocks_max` blocks.
    pub fn is_unchanged_since(&self, range: &KeyRange, revision: i64, blocks_max: usize) -> bool {
        let Some((from, to)) = self.span(range) else { return true };
        if to.0 - from.0 >= blocks_max {
            return false;
        }
        self.slot_ranges(from, to).all(|(slot, mut positions)| {
            slot.newest < revision
                || !positions.any(|pos| slot.block.histories().may_have_changed(pos, revision))
        })
    }

    /// Whether `range` spans at most `max` keys, including deleted ones that are not compacted yet.
    pub fn has_at_most(&self, range: &KeyRange, max: usize) -> bool {
        let Some((from, to)) = self.span(range) else { return true };
        let mut left = max;
        self.slot_ranges(from, to).all(|(_, positions)| {
            let fits = positions.len() <= left;
            left = left.saturating_sub(positions.len());
            fits
        })
    }

    /// Compacts about `budget` keys after `after` and passes the revisions kept for reads at `at` to `kept`. Returns
    /// the last key compacted, or `None` at the end of the index.
    pub fn compact(
        &mut self,
        after: Option<&[u8]>,
        at: i64,
        budget: usize,
        mut kept: impl FnMut(Revision),
    ) -> Option<Bytes> {
        assert!(budget > 0, "a step without progress would look like the end of the index");
        // Puts between two steps move keys to other blocks, so a step resumes at a key and not at a position.
        let mut number = after.map_or(0, |after| {
            let (number, pos) = self.pos_after(after);
            let is_done = self.slots.get(number).is_some_and(|slot| pos >= slot.block.len());
            number + usize::from(is_done)
        });

        let mut done = 0;
        let mut last = None;
        while done < budget && number < self.slots.len() {
            let slot = &mut self.slots[number];
            done += slot.block.len();
            // The last key is read first, because the compaction may remove it.
            last = Some(slot.block.last_key());
            let has_removed = slot.block.compact(after, at, &mut kept);
            slot.len = slot.block.len() as u32;
            debug_assert!(slot.live <= slot.len, "the compaction has removed an existing key");

            let is_dissolved = self.dissolve_if_small(number);
            if !is_dissolved {
                if has_removed {
                    self.slots.first_key_changed(number);
                }
                number += 1;
            }
        }
        last.filter(|_| number < self.slots.len()).map(Bytes::from)
    }

    /// Removes a block that is empty, or merges it into the previous one if both are small. Returns whether it did either.
    fn dissolve_if_small(&mut self, number: usize) -> bool {
        let len = self.slots[number].len as usize;
        // The merged block is at most half full, so that the next put does not split it again.
        let fits = number > 0 && self.slots[number - 1].len as usize + len <= BLOCK_MAX / 2;
        if len == 0 {
            self.slots.remove(number);
        } else if fits {
            let slot = self.slots.remove(number);
            self.slots[number - 1].append(slot);
        }
        len == 0 || fits
    }

    /// Passes the revisions that a hash at `at` includes to `kept`, for at most `budget` keys after `after`. Returns
    /// the last key visited, or `None` at the end of the index.
    pub fn keep(
        &self,
        after: Option<&[u8]>,
        at: i64,
        budget: usize,
        mut kept: impl FnMut(Revision),
    ) -> Option<Bytes> {
        let from = after.map_or((0, 0), |after| self.pos_after(after));
        let mut count = 0;
        for (slot, positions) in self.slot_ranges(from, (self.slots.len(), 0)) {
            for pos in positions {
                if let Some(revision) = slot.block.histories().keep(pos, at) {
                    kept(revision);
                }
                count += 1;
                if count >= budget {
                    let mut key = Vec::new();
                    slot.block.read_key(pos, &mut key);
                    return Some(key.into());
                }
            }
        }
        None
    }

    /// Returns the number of keys, including deleted ones that are not compacted yet.
    pub fn len(&self) -> usize {
        self.slots.iter_from(0).map(|slot| slot.len as usize).sum()
    }

    /// Searches for a key. Never inlined, because `cargo xtask bench --update` counts its calls.
    #[inline(never)]
    pub fn find(&self, key: &[u8]) -> Found {
        let Some((number, slot)) = self.slots.find(key) else { return Err((0, 0)) };
        slot.block.find(key).map(|pos| (number, pos)).map_err(|pos| (number, pos))
    }

    /// Returns the position of the first key greater than or equal to `key`.
    fn pos_of(&self, key: &[u8]) -> Position {
        self.find(key).unwrap_or_else(|pos| pos)
    }

    fn pos_after(&self, key: &[u8]) -> Position {
        self.find(key).map_or_else(|pos| pos, |(number, pos)| (number, pos + 1))
    }

    fn span(&self, range: &KeyRange) -> Option<(Position, Position)> {
        match range {
            KeyRange::One(key) => self.find(key).ok().map(|found| (found, (found.0, found.1 + 1))),
            KeyRange::Between(key, end) => (key < end).then(|| (self.pos_of(key), self.pos_of(end))),
            KeyRange::From(key) => Some((self.pos_of(key), (self.slots.len(), 0))),
        }
    }

    fn slot_ranges(&self, from: Position, to: Position) -> impl Iterator<Item = (&Slot, Range<usize>)> {
        slot_ranges(self.slots.iter_from(from.0), |slot| slot.len, from, to)
    }

    fn insert(&mut self, (mut number, mut pos): Position, key: &[u8], history: History, lease: i64) {
        let count = self.slots.len();
        let full = self.slots.get(number).is_some_and(|slot| !slot.block.has_capacity(key));
        if !full && count > 0 {
            debug_assert_eq!(self.slots[number].block.find(key), Err(pos), "the keys would be out of order");
            self.slots[number].insert(pos, key, history, lease);
            if pos == 0 {
                self.slots.first_key_changed(number);
            }
            return;
        }

        let block_len = self.slots.get(number).map_or(0, |slot| slot.block.len());
        if pos > 0 && pos < block_len {
            self.split(number, block_len / 2);
            if pos > block_len / 2 {
                number += 1;
                pos -= block_len / 2;
            }
            // A long key may not fit into the half either, so the capacity is checked again.
            return self.insert((number, pos), key, history, lease);
        }

        // Inserting keys in ascending order leaves full blocks. A key between two blocks goes to the second one, so
        // that inserting in descending order does not create a block for each key.
        if pos > 0 && self.slots.get(number + 1).is_some_and(|next| next.block.has_capacity(key)) {
            return self.insert((number + 1, 0), key, history, lease);
        }
        let at = if pos > 0 { number + 1 } else { number };
        let mut slot = Slot::new(Block::default());
        slot.insert(0, key, history, lease);
        self.slots.insert(at, slot);
    }

    fn split(&mut self, number: usize, pos: usize) {
        let mut left = std::mem::take(&mut *self.slots[number].block);
        assert!(0 < pos && pos < left.len(), "an empty block has no first key to search by");
        let right = left.split_off(pos);
        self.slots[number] = Slot::new(left);
        self.slots.first_key_changed(number);
        self.slots.insert(number + 1, Slot::new(right));
        self.splits += 1;
    }
}

/// Returns the slots between two positions, with the positions in each that belong to the span. `slots` begins at `from`.
fn slot_ranges<S>(
    slots: impl Iterator<Item = S>,
    len: impl Fn(&S) -> u32,
    from: Position,
    to: Position,
) -> impl Iterator<Item = (S, Range<usize>)> {
    debug_assert!(from <= to, "the span from {from:?} to {to:?} is reversed");
    let pieces = (from.0..to.0 + 1).zip(slots).map(move |(number, slot)| {
        let start = if number == from.0 { from.1 } else { 0 };
        let end = if number == to.0 { to.1 } else { len(&slot) as usize };
        (slot, start..end)
    });
    pieces.filter(|(_, positions)| !positions.is_empty())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use fastrand::Rng;

    use super::*;
    use crate::block::Keys;
    use crate::key_index::{KeyIndex, len_of, meta_at};

    fn random_range(random: &mut Rng) -> KeyRange {
        let mut key = || Bytes::from(vec![random.u8(..70)]);
        let (key, end) = (key(), key());
        match random.u64(..3) {
            0 => KeyRange::One(key),
            1 => KeyRange::Between(key, end),
            _ => KeyRange::From(key),
        }
    }

    fn check_shape(index: &Index) {
        let mut last = Vec::new();
        index.slots.assert_invariants();
        for slot in index.slots.iter_from(0) {
            assert!((1..=BLOCK_MAX).contains(&slot.block.len()) && slot.len as usize == slot.block.len());
            let mut key = Vec::new();
            for pos in 0..slot.block.len() {
                slot.block.read_key(pos, &mut key);
                assert!(last.is_empty() || last < key);
                last.clone_from(&key);
            }
            let histories = slot.block.histories();
            let existing = (0..slot.block.len()).filter(|pos| histories.get(*pos, i64::MAX).is_some());
            assert_eq!(existing.count(), slot.live as usize);
            assert!(histories.newest() <= slot.newest);
        }
    }

    /// The index as it is built when a store is opened.
    fn rebuild_index(model: &BTreeMap<Vec<u8>, KeyIndex>) -> Index {
        let entries: Vec<_> = model.iter().collect();
        Index::new(entries.chunks(BLOCK_MAX).map(|chunk| {
            let mut keys = Keys::default();
            chunk.iter().for_each(|(key, _)| keys.push(&[], key));
            let pack = |history: &KeyIndex| match history.get(i64::MAX) {
                Some(_) => History::Full(Box::new(history.clone())),
                None => History::DeletedFull(Box::new(history.clone())),
            };
            Block::new(&keys, chunk.iter().map(|(_, history)| pack(history)).collect())
        }))
    }

    fn check_range(index: &Index, model: &BTreeMap<Vec<u8>, KeyIndex>, range: &KeyRange, at: i64) {
        let expected: Vec<&[u8]> = model
            .iter()
            .filter(|(key, history)| range.contains(key) && history.get(at).is_some())
            .map(|(key, _)| &key[..])
            .collect();
        let (mut visited, mut count) = (Vec::new(), 0);
        let mut rest = Some(range.clone());
        while let Some(range) = rest {
            let last = index.visit(&range, at, 3, |key, _| {
                visited.push(key.to_vec());
                ControlFlow::Continue(())
            });
            rest = last.and_then(|last| range.after(&last));
        }
        let mut rest = Some(range.clone());
        while let Some(range) = rest {
            let (part, last) = index.count(&range, at, 3);
            count += part;
            rest = last.and_then(|last| range.after(&last));
        }
        assert_eq!(visited, expected);
        assert_eq!(count, expected.len());
        // The bound includes deleted keys.
        let all =
            index.slot_ranges((0, 0), (index.slots.len(), 0)).map(|(_, positions)| positions.len()).sum();
        assert!(index.has_at_most(range, all));
        assert!(count == 0 || !index.has_at_most(range, count - 1));
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn index_behaves_like_a_map_of_key_histories() {
        for seed in 0..40 {
            let mut random = Rng::with_seed(seed);
            let (mut index, mut model) = (Index::default(), BTreeMap::<Vec<u8>, KeyIndex>::new());
            for main in 2..400 {
                // Mostly puts at first, mostly deletes later.
                let key = [random.u8(..64)];
                let revision = Revision::new(main, 0);
                if random.i64(0..400) > main {
                    // Two thirds of the records have a lease, which follows from their revision.
                    let previous = index.get(&key, main).map_or(0, |meta| meta.modified.main % 3);
                    assert_eq!(index.put(&key, revision, main % 3, len_of).unwrap().1, previous);
                    match model.get_mut(&key[..]) {
                        Some(history) => assert!(history.put(revision, len_of)),
                        None => {
                            drop(model.insert(key.to_vec(), KeyIndex::restored(meta_at(main, 1, revision))))
                        }
                    }
                } else {
                    // Mostly single keys, sometimes whole blocks.
                    let range = match random.u64(..4) {
                        0 => random_range(&mut random),
                        _ => KeyRange::One(Bytes::copy_from_slice(&key)),
                    };
                    let (mut deleted, mut visited) = (Vec::new(), Vec::new());
                    for (key, history) in model.iter_mut().filter(|(key, _)| range.contains(key)) {
                        if history.tombstone(Revision::new(main, deleted.len() as i64)) {
                            deleted.push(key.clone());
                        }
                    }
                    let mut rest = Some(range);
                    while let Some(range) = rest {
                        let first = Revision::new(main, visited.len() as i64);
                        let last =
                            index.delete(&range, 9, first, |a, b, _| visited.push([a, b].concat())).unwrap();
                        rest = last.and_then(|last| range.after(&last));
                        check_shape(&index);
                    }
                    assert_eq!(visited, deleted);
                }
                if main % 40 == 0 {
                    let (mut kept, mut expected) = (Vec::new(), Vec::new());
                    let mut after: Option<Bytes> = None;
                    loop {
                        after =
                            index.compact(after.as_deref(), main - 10, 1 + main as usize % 7, |revision| {
                                kept.push(revision)
                            });
                        if after.is_none() {
                            break;
                        }
                    }
                    model.values_mut().for_each(|history| expected.extend(history.compact(main - 10)));
                    model.retain(|_, history| !history.is_empty());
                    assert_eq!(kept, expected);
                }
                check_shape(&index);
                assert_eq!(index.len(), model.len());
                index.for_each_leased(|key, lease| {
                    assert_eq!(lease, model[key].get(main).unwrap().modified.main % 3)
                });
                for (key, history) in &model {
                    let sub = random.i64(0..4);
                    let known = Revision::new(main - random.i64(0..40), sub);
                    assert_eq!(index.contains_revision(key, known), history.contains(known));
                    assert_eq!(index.get(key, known.main), history.get(known.main));
                }
                let mut kept = Vec::new();
                let at = main - random.i64(0..40);
                assert_eq!(index.keep(None, at, usize::MAX, |revision| kept.push(revision)), None);
                assert_eq!(kept, model.values().filter_map(|history| history.keep(at)).collect::<Vec<_>>());
                let range = random_range(&mut random);
                check_range(&index, &model, &range, main - random.i64(0..10));
            }
            check_range(&rebuild_index(&model), &model, &KeyRange::From(Bytes::new()), 400);
        }
    }

    #[test]
    fn keys_in_ascending_or_descending_order_fill_their_blocks() {
        let (mut rising, mut falling, mut between) = (Index::default(), Index::default(), Index::default());
        for n in 0..40u8 {
            rising.put(&[n], Revision::new(2, i64::from(n)), 0, len_of).unwrap();
            falling.put(&[100 - n], Revision::new(2, i64::from(n)), 0, len_of).unwrap();
            between.put(&[n, n], Revision::new(2, i64::from(n)), 0, len_of).unwrap();
        }
        for n in (0..40u8).rev() {
            between.put(&[3, 3, n], Revision::new(3, i64::from(n)), 0, len_of).unwrap();
        }
        let blocks = |index: &Index| {
            check_shape(index);
            index.slots.len()
        };
        assert_eq!((blocks(&rising), blocks(&falling)), (40 / BLOCK_MAX, 40 / BLOCK_MAX));
        assert!(blocks(&between) <= 80 / (BLOCK_MAX / 2), "{}", blocks(&between));
    }

    #[test]
    fn range_delete_proceeds_in_order_and_in_parts() {
        let mut index = Index::default();
        for n in 0..30u8 {
            index.put(&[n], Revision::new(2, i64::from(n)), 0, len_of).unwrap();
        }
        let (mut rest, mut deleted) = (Some(KeyRange::Between(vec![3].into(), vec![20].into())), Vec::new());
        while let Some(range) = rest {
            let first = Revision::new(3, deleted.len() as i64);
            let last = index.delete(&range, 5, first, |a, b, _| deleted.push([a, b].concat()[0])).unwrap();
            rest = last.and_then(|last| range.after(&last));
            check_shape(&index);
        }
        assert_eq!(deleted, (3..20).collect::<Vec<_>>());
        assert_eq!(index.count(&KeyRange::From(Bytes::new()), 3, 1000), (13, None));
        let again = index.delete(&KeyRange::From(Bytes::new()), 1, Revision::new(1, 0), |_, _, _| {});
        assert_eq!(again, Err(Revision::new(1, 0)));
    }

    #[test]
    fn long_keys_with_a_common_prefix_share_a_block() {
        let mut index = Index::default();
        let long = |n: u8| [&[b'k'; 1000][..], &[n]].concat();
        for n in [3, 1, 2, 0] {
            index.put(&long(n), Revision::new(2, i64::from(n)), 0, len_of).unwrap();
        }
        assert_eq!(index.slots.len(), 1, "the keys have a long common prefix");
        index.put(b"a", Revision::new(3, 0), 0, len_of).unwrap();
        index.put(b"z", Revision::new(3, 1), 0, len_of).unwrap();
        check_shape(&index);
        assert_eq!(index.slots.len(), 3);
        for key in [long(0), long(1), long(2), long(3), b"a".into(), b"z".into()] {
            assert!(index.get(&key, 9).is_some());
        }
    }

    #[test]
    fn visit_lacks_the_lease_only_of_keys_that_have_changed_after_the_revision() {
        let mut index = Index::default();
        for (key, main, lease) in [(b"a", 2, 7), (b"b", 3, 8), (b"b", 4, 9)] {
            assert!(index.put(key, Revision::new(main, 0), lease, len_of).is_some());
        }
        let leases_at = |at| {
            let mut leases = Vec::new();
            index.visit_with_leases(&KeyRange::From(Bytes::new()), at, usize::MAX, |_, _, lease| {
                leases.push(lease);
                ControlFlow::Continue(())
            });
            leases
        };
        assert_eq!(leases_at(2), [Some(7)]);
        assert_eq!(leases_at(3), [Some(7), None]);
        assert_eq!(leases_at(4), [Some(7), Some(9)]);
    }
}
