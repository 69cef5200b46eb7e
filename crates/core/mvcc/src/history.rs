//! The history of a key in the index, stored compactly: most keys have a single revision, which takes 24 bytes.

use crate::Revision;
use crate::key_index::{KeyIndex, KeyMeta};

/// The revisions of a key that are not compacted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum History {
    /// A single revision of an existing key.
    Single(Single),
    /// Any other history of an existing key.
    Full(Box<KeyIndex>),
    /// The history of a key until its deletion, and the tombstone. A delete does not inspect the earlier history,
    /// because it may delete a million keys at once.
    Deleted(Box<DeletedHistory>),
    /// Only the tombstone, as after a compaction at the revision of a delete.
    Tombstone(Revision),
    /// Any other history of a deleted key.
    DeletedFull(Box<KeyIndex>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Single {
    main: U48,
    create_revision: U48,
    version: u32,
    record_len: u32,
    /// Little-endian.
    sub: [u8; 3],
    padding: Padding,
}

/// Little-endian.
type U48 = [u8; 6];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeletedHistory {
    /// History of the key when it still existed.
    before: History,
    tombstone: Revision,
}

/// A byte with one valid value. The other 255 are a niche for the tag of the enclosing enum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Padding {
    Zero = 0,
}

impl Single {
    /// Placeholder while a history is replaced.
    const PLACEHOLDER: Single = Single {
        main: [0; 6],
        create_revision: [0; 6],
        version: 0,
        record_len: 0,
        sub: [0; 3],
        padding: Padding::Zero,
    };

    /// Returns `None` if a number does not fit.
    fn new(meta: KeyMeta) -> Option<Single> {
        let KeyMeta { modified: Revision { main, sub }, create_revision, version, record_len } = meta;
        let [a, b, c, 0] = u32::try_from(sub).ok()?.to_le_bytes() else { return None };
        let main = pack(main)?;
        let create_revision = pack(create_revision)?;
        let version = u32::try_from(version).ok()?;
        Some(Single { main, create_revision, version, record_len, sub: [a, b, c], padding: Padding::Zero })
    }

    fn meta(self) -> KeyMeta {
        KeyMeta {
            modified: self.modified(),
            create_revision: unpack(self.create_revision),
            version: self.version.into(),
            record_len: self.record_len,
        }
    }

    fn main(self) -> i64 {
        unpack(self.main)
    }

    fn modified(self) -> Revision {
        let [a, b, c] = self.sub;
        Revision::new(self.main(), u32::from_le_bytes([a, b, c, 0]).into())
    }
}

fn pack(number: i64) -> Option<U48> {
    let [a, b, c, d, e, f, 0, 0] = number.to_le_bytes() else { return None };
    Some([a, b, c, d, e, f])
}

fn unpack([a, b, c, d, e, f]: U48) -> i64 {
    i64::from_le_bytes([a, b, c, d, e, f, 0, 0])
}

impl History {
    /// Creates the history of a key whose oldest record is a put. Older revisions may have been compacted.
    pub fn from_put(meta: KeyMeta) -> History {
        match Single::new(meta) {
            Some(single) => History::Single(single),
            None => History::Full(Box::new(KeyIndex::restored(meta))),
        }
    }

    /// Creates the history of a key of which only a tombstone is left.
    pub fn from_tombstone(revision: Revision) -> History {
        History::Tombstone(revision)
    }

    /// Whether the key currently exists.
    pub fn exists(&self) -> bool {
        matches!(self, History::Single(_) | History::Full(_))
    }

    /// See [`KeyIndex::put`].
    #[must_use]
    pub fn put(&mut self, revision: Revision, record_len: impl FnOnce(i64, i64) -> u32) -> bool {
        if self.newest() >= Some(revision) {
            return false;
        }
        if let History::Full(full) = self {
            return full.put(revision, record_len);
        }
        let mut full = self.take().into_full();
        let changed = full.put(revision, record_len);
        *self = History::Full(full);
        changed
    }

    /// Records a delete. Returns false and changes nothing if the key does not exist or `revision` is not newer.
    #[must_use]
    pub fn tombstone(&mut self, revision: Revision) -> bool {
        let deletes = self.exists() && self.newest() < Some(revision);
        if deletes {
            self.set_deleted(revision);
        }
        deletes
    }

    /// Records a delete. The key must exist, and the revision must be newer than all before.
    pub fn set_deleted(&mut self, tombstone: Revision) {
        let before = self.take();
        *self = History::Deleted(Box::new(DeletedHistory { before, tombstone }));
    }

    /// Takes the history and leaves a placeholder, which the caller must replace.
    fn take(&mut self) -> History {
        std::mem::replace(self, History::Single(Single::PLACEHOLDER))
    }

    /// Converts to the form that can represent any history.
    fn into_full(self) -> Box<KeyIndex> {
        match self {
            History::Full(full) | History::DeletedFull(full) => full,
            History::Single(single) => Box::new(KeyIndex::restored(single.meta())),
            History::Tombstone(tombstone) => Box::new(KeyIndex::restored_tombstone(tombstone)),
            History::Deleted(deleted) => {
                let mut full = deleted.before.into_full();
                // Succeeds, because the tombstone was newer when it was recorded.
                let _changed = full.tombstone(deleted.tombstone);
                full
            }
        }
    }

    /// Returns the key at revision `at`, or `None` if it did not exist.
    pub fn get(&self, at: i64) -> Option<KeyMeta> {
        match self {
            History::Single(single) => (single.main() <= at).then(|| single.meta()),
            History::Deleted(deleted) => deleted.before.get(at).filter(|_| at < deleted.tombstone.main),
            History::Tombstone(_) => None,
            History::Full(full) | History::DeletedFull(full) => full.get(at),
        }
    }

    /// Returns the newest revision, tombstones included.
    pub fn newest(&self) -> Option<Revision> {
        match self {
            History::Single(single) => Some(single.modified()),
            History::Deleted(deleted) => Some(deleted.tombstone),
            History::Tombstone(tombstone) => Some(*tombstone),
            History::Full(full) | History::DeletedFull(full) => full.newest(),
        }
    }

    /// Whether the history contains `revision`.
    pub fn contains(&self, revision: Revision) -> bool {
        match self {
            History::Single(single) => single.modified() == revision,
            History::Deleted(deleted) => deleted.tombstone == revision || deleted.before.contains(revision),
            History::Tombstone(tombstone) => *tombstone == revision,
            History::Full(full) | History::DeletedFull(full) => full.contains(revision),
        }
    }

    /// See [`KeyIndex::compact`].
    pub fn compact(&mut self, at: i64) -> Option<Revision> {
        match self {
            History::Single(_) => self.keep(at),
            History::Deleted(deleted) if at < deleted.tombstone.main => deleted.before.compact(at),
            History::Deleted(deleted) => {
                *self = History::Tombstone(deleted.tombstone);
                self.compact(at)
            }
            History::Tombstone(tombstone) if at > tombstone.main => {
                *self = History::DeletedFull(Box::default());
                None
            }
            History::Tombstone(tombstone) => (at == tombstone.main).then_some(*tombstone),
            History::DeletedFull(full) => full.compact(at),
            History::Full(full) => {
                let kept = full.compact(at);
                if let Some(single) = full.single().and_then(Single::new) {
                    *self = History::Single(single);
                }
                kept
            }
        }
    }

    /// See [`KeyIndex::keep`].
    pub fn keep(&self, at: i64) -> Option<Revision> {
        match self {
            History::Single(single) => (single.main() <= at).then(|| single.modified()),
            History::Deleted(deleted) => deleted.before.keep(at).filter(|_| at < deleted.tombstone.main),
            History::Tombstone(_) => None,
            History::Full(full) | History::DeletedFull(full) => full.keep(at),
        }
    }

    /// Whether no revision is left, so that the key can be removed from the index.
    pub fn is_empty(&self) -> bool {
        matches!(self, History::DeletedFull(full) if full.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_index::{len_of, meta_at};

    #[test]
    fn history_takes_24_bytes() {
        assert_eq!(size_of::<History>(), 24);
    }

    #[test]
    fn numbers_above_48_bits_use_the_full_form() {
        let numbers =
            [0, 1, 255, (1 << 32) + 1, 1 << 40, (3 << 40) + 5, (1 << 48) - 1, 1 << 48, i64::MAX, -1];
        for (main, create_revision) in numbers.iter().flat_map(|a| numbers.map(|b| (*a, b))) {
            let modified = Revision::new(main, 0);
            let meta = KeyMeta { modified, create_revision, version: 3, record_len: u32::MAX - 1 };
            let history = History::from_put(meta);
            assert_eq!(history.get(i64::MAX), Some(meta));
            let fits = |number: i64| (0..1 << 48).contains(&number);
            assert_eq!(matches!(history, History::Single(_)), fits(main) && fits(create_revision));
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn packed_history_behaves_like_key_index() {
        let (above_u32, sub_max) = (i64::from(u32::MAX) + 1, (1 << 24) - 1);
        // Version and sub-revision of the first put.
        let firsts = [
            (1, 0),
            (7, 3),
            (i64::from(u32::MAX), 0),
            (above_u32, 0),
            (1, sub_max),
            (1, sub_max + 1),
            (0, 0),
        ];
        for ((version, sub), end) in firsts.into_iter().flat_map(|first| (0..4).map(move |end| (first, end)))
        {
            let first = Revision::new(5, sub);
            let mut packed = History::from_put(meta_at(2, version, first));
            let mut full = KeyIndex::restored(meta_at(2, version, first));
            for step in 0..10 {
                for at in 0..30 {
                    assert_eq!(packed.get(at), full.get(at), "version {version}, sub {sub}, step {step}");
                    assert_eq!(packed.keep(at), full.keep(at), "{packed:?} at {at}");
                }
                assert_eq!((packed.newest(), packed.is_empty()), (full.newest(), full.is_empty()));
                assert_eq!(packed.exists(), full.get(i64::MAX).is_some());
                let revision = Revision::new(10 + step, 0);
                for known in [first, Revision::new(12, 0), Revision::new(15, 0), Revision::new(18, 0)] {
                    assert_eq!(packed.contains(known), full.contains(known));
                }
                match step {
                    0 => assert_eq!(packed.compact(4), full.compact(4)),
                    1 => assert_eq!(packed.put(first, len_of), full.put(first, len_of)),
                    2 | 3 => assert_eq!(packed.put(revision, len_of), full.put(revision, len_of)),
                    4 => {
                        assert_eq!(packed.compact(20), full.compact(20));
                        let packs = version < above_u32 - 2;
                        assert_eq!(matches!(packed, History::Single(_)), packs);
                        let older = Revision::new(13, 0);
                        assert_eq!(packed.tombstone(older), full.tombstone(older));
                    }
                    5 => assert_eq!(packed.tombstone(revision), full.tombstone(revision)),
                    6 => assert_eq!(packed.tombstone(revision), full.tombstone(revision), "already deleted"),
                    // Compact before, at or after the delete, or put the key again.
                    7 if end < 3 => assert_eq!(packed.compact(14 + end), full.compact(14 + end)),
                    7 => {
                        for sub in 0..6 {
                            let revision = Revision::new(revision.main, sub);
                            assert_eq!(packed.put(revision, len_of), full.put(revision, len_of));
                            assert_eq!(packed.tombstone(first), full.tombstone(first));
                            let next = Revision::new(revision.main, sub + 1);
                            assert_eq!(packed.tombstone(next), full.tombstone(next));
                        }
                    }
                    8 => assert_eq!(packed.put(revision, len_of), full.put(revision, len_of)),
                    _ => assert_eq!(packed.compact(25), full.compact(25)),
                }
            }
            assert_eq!(packed.is_empty(), full.is_empty());
        }
    }
}
