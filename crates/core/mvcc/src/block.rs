//! Consecutive keys of the index, with their histories.
//!
//! The common prefix of the keys is stored once, and the suffixes are stored in one buffer. A binary search over the
//! buffer would cause a cache miss at every step. A block therefore also stores the first 8 bytes of each suffix as an
//! integer in one array. A search uses this array, and then compares only one or two suffixes.

use std::cmp::Ordering;

use crate::Revision;
use crate::histories::Histories;
use crate::history::History;
use crate::lease_ids::LeaseIds;

/// Maximum number of keys in a block. Small in unit tests, so that they cover many blocks.
pub(crate) const BLOCK_MAX: usize = if cfg!(test) { 4 } else { 128 };
/// Maximum length of all suffixes in a block, unless a single key is longer.
pub(crate) const BYTES_MAX: usize = if cfg!(test) { 64 } else { 64 << 10 };

/// Byte strings in one buffer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keys {
    bytes: Vec<u8>,
    /// End offset of each string.
    ends: Vec<u32>,
}

/// Sorted keys and their histories.
#[derive(Debug, Default)]
pub(crate) struct Block {
    prefix: Box<[u8]>,
    suffixes: Keys,
    /// The [`head`] of each suffix.
    heads: Vec<u64>,
    histories: Histories,
    /// The lease in the newest record of each key.
    pub leases: LeaseIds,
}

impl Keys {
    fn with_capacity(keys: usize, bytes: usize) -> Keys {
        Keys { bytes: Vec::with_capacity(bytes), ends: Vec::with_capacity(keys) }
    }

    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the total length in bytes.
    pub fn bytes_len(&self) -> usize {
        self.bytes.len()
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }

    fn start(&self, pos: usize) -> usize {
        pos.checked_sub(1).map_or(0, |before| self.ends[before] as usize)
    }

    pub fn get(&self, pos: usize) -> &[u8] {
        &self.bytes[self.start(pos)..self.ends[pos] as usize]
    }

    /// Appends the concatenation of the two parts.
    pub fn push(&mut self, start: &[u8], suffix: &[u8]) {
        self.bytes.extend_from_slice(start);
        self.bytes.extend_from_slice(suffix);
        // Cannot overflow: runs and parts check the total length. Any other buffer holds at most 64 KiB and one more key,
        // or the keys of one block, and the length of a key is limited by the 32-bit length of its message.
        self.ends.push(self.bytes.len() as u32);
    }

    pub fn iter_from(&self, pos: usize) -> impl Iterator<Item = &[u8]> {
        (pos..self.len()).map(|pos| self.get(pos))
    }

    /// Returns the position of `key` among sorted keys, or as an error the position to insert it at.
    pub fn find(&self, key: &[u8]) -> Result<usize, usize> {
        match self.len() {
            len if len == 0 || self.get(len - 1) < key => Err(len),
            len => self.find_between(key, 0, len),
        }
    }

    #[inline]
    fn find_between(&self, key: &[u8], mut low: usize, mut high: usize) -> Result<usize, usize> {
        while low < high {
            let middle = low + (high - low) / 2;
            match self.get(middle).cmp(key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    pub fn remove(&mut self, pos: usize) {
        let start = self.start(pos);
        let end = self.ends.remove(pos) as usize;
        self.bytes.drain(start..end);
        for later in &mut self.ends[pos..] {
            *later -= (end - start) as u32;
        }

        if self.bytes.len() < self.bytes.capacity() / 4 {
            *self = self.clone();
        }
    }

    pub fn split_off(&mut self, pos: usize) -> Keys {
        let start = self.start(pos);
        let ends = self.ends.drain(pos..).map(|end| end - start as u32).collect();
        let upper = Keys { bytes: self.bytes.split_off(start), ends };
        // The clone has exactly the needed capacity. An allocator may keep the memory of a buffer that shrinks to half.
        *self = self.clone();
        upper
    }

    pub fn insert(&mut self, pos: usize, key: &[u8]) {
        let start = self.start(pos);
        if self.bytes.capacity() - self.bytes.len() < key.len() {
            self.bytes.reserve_exact(key.len() + self.bytes.len() / 8);
        }

        self.bytes.extend_from_slice(key);
        self.bytes[start..].rotate_right(key.len());
        reserve_eighth(&mut self.ends);
        self.ends.insert(pos, start as u32);
        for end in &mut self.ends[pos..] {
            *end += key.len() as u32;
        }
    }
}

/// Reserves an eighth more if the list is full. There are many blocks and they seldom grow, so doubling would waste
/// memory.
fn reserve_eighth<T>(list: &mut Vec<T>) {
    if list.len() == list.capacity() {
        list.reserve_exact(list.len() / 8 + 4);
    }
}

impl Block {
    /// Creates a block of sorted keys with one history each.
    pub fn new(keys: &Keys, histories: Vec<History>) -> Block {
        let mut block = Block { histories: histories.into(), ..Block::default() };
        block.set_keys(keys);
        block
    }

    fn set_keys(&mut self, keys: &Keys) {
        let shared = match keys.len() {
            0 => 0,
            len => shared_len(keys.get(0), keys.get(len - 1)),
        };
        self.prefix = keys.bytes[..shared].into();
        self.suffixes = Keys::with_capacity(keys.len(), keys.bytes_len() - keys.len() * shared);
        for pos in 0..keys.len() {
            self.suffixes.push(&[], &keys.get(pos)[shared..]);
        }
        self.heads = (0..keys.len()).map(|pos| head(self.suffixes.get(pos), 0)).collect();
    }

    pub fn len(&self) -> usize {
        self.histories.len()
    }

    /// Returns the prefix and the suffix of the key at `pos`.
    pub fn key(&self, pos: usize) -> (&[u8], &[u8]) {
        (&self.prefix, self.suffixes.get(pos))
    }

    /// Writes the key at `pos` into `key`, replacing its contents.
    pub fn read_key(&self, pos: usize, key: &mut Vec<u8>) {
        let (start, suffix) = self.key(pos);
        key.clear();
        key.extend_from_slice(start);
        key.extend_from_slice(suffix);
    }

    /// Returns the least key; empty if there is none.
    pub fn first_key(&self) -> Vec<u8> {
        if self.len() == 0 { Vec::new() } else { [&self.prefix, self.suffixes.get(0)].concat() }
    }

    /// Returns the greatest key; empty if there is none.
    pub fn last_key(&self) -> Vec<u8> {
        match self.len().checked_sub(1) {
            None => Vec::new(),
            Some(last) => [&self.prefix, self.suffixes.get(last)].concat(),
        }
    }

    /// Whether the least key is less than or equal to `key`.
    pub fn begins_at_or_before(&self, key: &[u8]) -> bool {
        match key.strip_prefix(&self.prefix[..]) {
            Some(suffix) => self.suffixes.get(0) <= suffix,
            None => self.prefix[..] < *key,
        }
    }

    pub fn histories(&self) -> &Histories {
        &self.histories
    }

    pub fn histories_mut(&mut self) -> &mut Histories {
        &mut self.histories
    }

    /// Returns the position of `key`, or as an error the position to insert it at.
    pub fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(suffix) = key.strip_prefix(&self.prefix[..]) else {
            return Err(if *key < self.prefix[..] { 0 } else { self.len() });
        };

        let head = head(suffix, 0);
        let from = partition_point(&self.heads, |other| *other < head);
        // Fast path: the key exists and no other key has the same head.
        if self.heads.get(from) == Some(&head) && self.suffixes.get(from) == suffix {
            return Ok(from);
        }

        let same_heads = self.heads[from..].iter().take_while(|other| **other == head).count();
        self.suffixes.find_between(suffix, from, from + same_heads)
    }

    /// Whether the block can take another key.
    pub fn has_capacity(&self, key: &[u8]) -> bool {
        let shared = shared_len(&self.prefix, key);
        // A shorter common prefix makes all existing suffixes longer.
        let growth = (self.prefix.len() - shared).saturating_mul(self.len());
        let bytes = self.suffixes.bytes_len().saturating_add(growth).saturating_add(key.len() - shared);
        self.len() == 0 || (self.len() < BLOCK_MAX && bytes <= BYTES_MAX)
    }

    /// Inserts a key at the position returned by [`Block::find`].
    pub fn insert(&mut self, pos: usize, key: &[u8], history: History) {
        let histories = self.histories.apply_delete_all();
        reserve_eighth(histories);
        histories.insert(pos, history);
        self.leases.insert(pos);

        match key.strip_prefix(&self.prefix[..]) {
            Some(suffix) if !self.heads.is_empty() => {
                self.suffixes.insert(pos, suffix);
                reserve_eighth(&mut self.heads);
                self.heads.insert(pos, head(suffix, 0));
            }
            _ => {
                let mut keys = self.keys(0..self.heads.len());
                keys.insert(pos, key);
                self.set_keys(&keys);
            }
        }
    }

    /// Splits off the keys from `pos` on into a new block.
    pub fn split_off(&mut self, pos: usize) -> Block {
        let left = self.keys(0..pos);
        let right = self.keys(pos..self.len());
        let histories = self.histories.apply_delete_all();
        let right =
            Block { leases: self.leases.split_off(pos), ..Block::new(&right, histories.split_off(pos)) };
        histories.shrink_to_fit();
        self.set_keys(&left);
        right
    }

    /// Appends the keys of the next block.
    pub fn append(&mut self, mut next: Block) {
        for (pos, lease) in (self.len()..).zip(next.leases.iter()) {
            self.leases.replace(pos, lease);
        }
        let mut keys = self.keys(0..self.len());
        for pos in 0..next.len() {
            keys.push(&next.prefix, next.suffixes.get(pos));
        }
        self.histories.apply_delete_all().append(next.histories.apply_delete_all());
        self.set_keys(&keys);
    }

    /// Compacts the histories of the keys after `after` and removes keys whose history becomes empty. Passes the
    /// revisions kept for reads at `at` to `kept`. Returns whether keys were removed.
    pub fn compact(&mut self, after: Option<&[u8]>, at: i64, kept: impl FnMut(Revision)) -> bool {
        let first = after.map_or(0, |after| self.find(after).map_or_else(|pos| pos, |pos| pos + 1));
        let histories = self.histories.compact(first, at, kept);
        if !histories[first..].iter().any(History::is_empty) {
            return false;
        }

        let mut keys = Keys::default();
        let mut leases = std::mem::take(&mut self.leases);
        for (pos, history) in histories.iter().enumerate() {
            if !history.is_empty() {
                let lease = leases.replace(pos, 0);
                self.leases.replace(keys.len(), lease);
                keys.push(&self.prefix, self.suffixes.get(pos));
            }
        }

        histories.retain(|history| !history.is_empty());
        histories.shrink_to_fit();
        self.set_keys(&keys);
        true
    }

    /// Returns the whole keys at `positions`, with spare capacity for inserting one more.
    fn keys(&self, positions: std::ops::Range<usize>) -> Keys {
        let mut keys = Keys::with_capacity(
            positions.len() + 1,
            self.suffixes.bytes_len() + (positions.len() + 1) * (self.prefix.len() + 16),
        );
        positions.for_each(|pos| keys.push(&self.prefix, self.suffixes.get(pos)));
        keys
    }
}

/// Returns the 8 bytes of `key` from `at` on as an integer. If two keys agree before `at`, the one with the lower head
/// is lower; keys with equal heads must be compared.
pub(crate) fn head(key: &[u8], at: usize) -> u64 {
    let suffix = key.get(at..).unwrap_or_default();
    let first = suffix.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; 8];
        padded[..suffix.len()].copy_from_slice(suffix);
        padded
    });
    u64::from_be_bytes(first)
}

/// Like [`slice::partition_point`], for short lists that are seldom in the cache. It reads every eighth item, and then
/// those between two of them. Unlike the steps of a binary search, these reads do not wait for each other.
pub(crate) fn partition_point<T>(items: &[T], is_below: impl Fn(&T) -> bool) -> usize {
    const STRIDE: usize = 8;
    let skipped =
        STRIDE * items.as_chunks::<STRIDE>().0.iter().filter(|part| is_below(&part[STRIDE - 1])).count();
    skipped + items[skipped..].iter().take(STRIDE - 1).filter(|item| is_below(item)).count()
}

/// Returns the length of the common prefix of two keys. All keys between them have it, too.
pub(crate) fn shared_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_index::meta_at;

    fn history() -> History {
        History::from_put(meta_at(2, 1, Revision::new(2, 0)))
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn keys_with_any_common_prefix_are_found() {
        let mut keys: Vec<Vec<u8>> = vec![b"".into(), b"a".into(), b"a\0".into(), b"a\0\0".into()];
        for start in ["/registry/pods/default/", "/registry/pods/kube-system/", "/registry/leases/"] {
            keys.extend(
                (0..20u8).map(|n| [start.as_bytes(), b"name-of-", &[n / 4], &vec![0; n as usize]].concat()),
            );
        }
        keys.sort();
        for skip in 0..keys.len() {
            let keys = &keys[skip..];
            let mut grown = Block::default();
            // Inserts the upper half in ascending and the lower half in descending order.
            for key in keys.iter().skip(keys.len() / 2).chain(keys.iter().take(keys.len() / 2).rev()) {
                let pos = grown.find(key).unwrap_err();
                grown.insert(pos, key, history());
            }
            let mut all = Keys::default();
            keys.iter().for_each(|key| all.push(&key[..1.min(key.len())], &key[1.min(key.len())..]));
            let mut joined = Block::new(&all, vec![history(); keys.len()]);
            let right = joined.split_off(keys.len() / 2);
            joined.append(right);
            for block in [&grown, &joined] {
                let mut read = Vec::new();
                for (pos, key) in keys.iter().enumerate() {
                    block.read_key(pos, &mut read);
                    assert_eq!(read, *key);
                    assert_eq!(block.find(key), Ok(pos));
                    let next = [&key[..], &[0]].concat();
                    assert_eq!(block.find(&next).unwrap_or_else(|pos| pos), pos + 1);
                    assert!(block.begins_at_or_before(key));
                    assert_eq!(
                        keys[0][..] > key[..key.len() / 2],
                        !block.begins_at_or_before(&key[..key.len() / 2])
                    );
                }
                assert_eq!(block.find(b"~"), Err(keys.len()));
                assert_eq!(
                    (block.first_key(), block.last_key()),
                    (keys[0].clone(), keys[keys.len() - 1].clone())
                );
            }
        }
    }

    #[test]
    fn inserting_long_keys_reserves_little_more_than_their_bytes() {
        let mut keys = Keys::default();
        keys.insert(0, &[b'a'; 1000]);
        keys.insert(1, &[b'b'; 1000]);
        assert!(keys.bytes.capacity() <= 2000 + 2000 / 8, "{}", keys.bytes.capacity());
    }
}
