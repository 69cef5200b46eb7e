//! The history of one key: its generations, each from creation to tombstone, as in etcd's `key_index.go`.

use crate::Revision;

/// Metadata of a key at some revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyMeta {
    /// Revision of the last put, under which the record is stored.
    pub modified: Revision,
    /// Revision that created the key.
    pub create_revision: i64,
    /// Number of puts since the creation, inclusive.
    pub version: i64,
    /// Length of the record in bytes; 0 if unknown. Only stored for the last put of each generation.
    pub record_len: u32,
}

/// The revisions of a generation. Most keys have only one, which needs no allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Revisions {
    #[default]
    None,
    One(Revision),
    Many(Vec<Revision>),
}

/// One generation of a key, from its creation on. All but the newest end with a tombstone, which is their last
/// revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Generation {
    create_revision: i64,
    /// Version after the last revision. Compaction removes revisions, but does not change it.
    version: i64,
    /// Length of the last put's record; 0 if unknown.
    last_len: u32,
    revisions: Revisions,
}

/// All generations of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyIndex {
    /// The current generation; empty if the key is deleted.
    open: Generation,
    /// Oldest first. Boxed because most keys were never deleted.
    #[allow(clippy::box_collection)]
    closed: Option<Box<Vec<Generation>>>,
}

impl KeyIndex {
    /// Creates the history of a key whose oldest record is a put. Older revisions may have been compacted.
    pub fn restored(meta: KeyMeta) -> KeyIndex {
        let KeyMeta { modified, create_revision, version, record_len } = meta;
        let revisions = Revisions::One(modified);
        KeyIndex {
            open: Generation { create_revision, version, last_len: record_len, revisions },
            closed: None,
        }
    }

    /// Creates the history of a key of which only a tombstone is left.
    pub fn restored_tombstone(revision: Revision) -> KeyIndex {
        let tombstone = KeyMeta { modified: revision, create_revision: 0, version: 1, record_len: 0 };
        let mut index = KeyIndex::restored(tombstone);
        index.close();
        index
    }

    /// Records a put. Returns false and changes nothing if `revision` is not newer than all before. `record_len`
    /// returns the length of the record for a create revision and a version.
    #[must_use]
    pub fn put(&mut self, revision: Revision, record_len: impl FnOnce(i64, i64) -> u32) -> bool {
        if !self.is_next(revision) {
            return false;
        }
        if self.open.is_empty() {
            self.open.create_revision = revision.main;
        }
        self.open.push(revision);
        self.open.last_len = record_len(self.open.create_revision, self.open.version);
        true
    }

    /// Records a delete. Returns false and changes nothing if the key does not exist or `revision` is not newer.
    #[must_use]
    pub fn tombstone(&mut self, revision: Revision) -> bool {
        if self.open.is_empty() || !self.is_next(revision) {
            return false;
        }
        self.open.push(revision);
        self.close();
        true
    }

    fn is_next(&self, revision: Revision) -> bool {
        self.newest().is_none_or(|newest| newest < revision)
    }

    /// Returns the key at revision `at`, or `None` if it did not exist.
    pub fn get(&self, at: i64) -> Option<KeyMeta> {
        if let Some(meta) = self.open.get(at, 0) {
            return Some(meta);
        }
        let generation = self.closed().iter().rev().find(|g| g.first_main() <= at)?;
        // The key did not exist if its generation ended at or before `at`.
        if generation.last().is_none_or(|tombstone| tombstone.main <= at) {
            None
        } else {
            generation.get(at, 1)
        }
    }

    /// Returns the newest revision, tombstones included.
    pub fn newest(&self) -> Option<Revision> {
        self.open.last().or_else(|| self.closed().last().and_then(Generation::last))
    }

    /// Whether the history contains `revision`.
    pub fn contains(&self, revision: Revision) -> bool {
        self.open.revisions().contains(&revision)
            || self.closed().iter().any(|g| g.revisions().contains(&revision))
    }

    /// Removes the revisions that no read at `at` or later needs. Returns the revision kept for reads at `at` itself. A
    /// tombstone at exactly `at` is kept until a later compaction.
    pub fn compact(&mut self, at: i64) -> Option<Revision> {
        let (generation, pos) = self.find_generation(at);
        let closed = self.closed.as_deref_mut();
        let chosen = match closed {
            Some(closed) => {
                closed.drain(..generation);
                closed.first_mut().unwrap_or(&mut self.open)
            }
            None => &mut self.open,
        };

        let kept = pos.map(|pos| {
            chosen.drop_before(pos);
            chosen.revisions()[0]
        });
        if self.closed().is_empty() {
            self.closed = None;
        }
        kept
    }

    /// Returns the revision that a hash at `at` includes: the one that [`KeyIndex::compact`] would return, unless it is
    /// a tombstone.
    pub fn keep(&self, at: i64) -> Option<Revision> {
        let (generation, pos) = self.find_generation(at);
        let pos = pos?;
        let chosen = self.closed().get(generation);
        if chosen.is_some_and(|g| pos + 1 == g.revisions().len()) {
            return None;
        }
        chosen.unwrap_or(&self.open).revisions().get(pos).copied()
    }

    /// Returns the only revision, if there is exactly one and the key exists.
    pub fn single(&self) -> Option<KeyMeta> {
        match self.open.revisions {
            Revisions::One(_) if self.closed.is_none() => self.open.get(i64::MAX, 0),
            _ => None,
        }
    }

    /// Whether no revision is left, so that the key can be removed from the index.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.closed().is_empty()
    }

    /// Returns the index of the oldest generation that did not end before `at`, and the position of its newest revision
    /// not above `at`. The open generation follows the closed ones.
    fn find_generation(&self, at: i64) -> (usize, Option<usize>) {
        let closed = self.closed();
        let begun = |generation: usize| closed.get(generation).unwrap_or(&self.open).first_main() <= at;
        let mut generation =
            closed.partition_point(|g| g.last().is_some_and(|tombstone| tombstone.main < at));
        // A transaction may delete a key and put it again. etcd then removes the record of the put, although its index
        // still refers to it. Balsa keeps the record.
        while generation < closed.len() && begun(generation + 1) {
            generation += 1;
        }
        (generation, closed.get(generation).unwrap_or(&self.open).pos(at))
    }

    fn closed(&self) -> &[Generation] {
        self.closed.as_deref().map_or(&[], Vec::as_slice)
    }

    fn close(&mut self) {
        let closed = self.closed.get_or_insert_default();
        if closed.is_empty() {
            // Most keys are deleted at most once.
            closed.reserve_exact(1);
        }
        closed.push(std::mem::take(&mut self.open));
    }
}

impl Generation {
    fn revisions(&self) -> &[Revision] {
        match &self.revisions {
            Revisions::None => &[],
            Revisions::One(revision) => std::slice::from_ref(revision),
            Revisions::Many(revisions) => revisions,
        }
    }

    fn is_empty(&self) -> bool {
        self.revisions().is_empty()
    }

    fn last(&self) -> Option<Revision> {
        self.revisions().last().copied()
    }

    fn first_main(&self) -> i64 {
        self.revisions().first().map_or(i64::MAX, |first| first.main)
    }

    fn push(&mut self, revision: Revision) {
        self.version += 1;
        match &mut self.revisions {
            Revisions::None => self.revisions = Revisions::One(revision),
            Revisions::One(first) => self.revisions = Revisions::Many(vec![*first, revision]),
            Revisions::Many(revisions) => revisions.push(revision),
        }
    }

    /// Returns the position of the newest revision not above `at`.
    fn pos(&self, at: i64) -> Option<usize> {
        let revisions = self.revisions();
        match revisions.last() {
            // Fast path: most reads want the newest revision.
            Some(last) if last.main <= at => Some(revisions.len() - 1),
            _ => revisions.partition_point(|revision| revision.main <= at).checked_sub(1),
        }
    }

    /// Returns the key at revision `at`. The last `tombstones` revisions are tombstones instead of puts.
    fn get(&self, at: i64, tombstones: i64) -> Option<KeyMeta> {
        let pos = self.pos(at)?;
        let revisions = self.revisions();
        let later = (revisions.len() - 1 - pos) as i64;
        let create_revision = self.create_revision;
        Some(KeyMeta {
            modified: revisions[pos],
            create_revision,
            version: self.version.saturating_sub(later),
            record_len: if later == tombstones { self.last_len } else { 0 },
        })
    }

    fn drop_before(&mut self, pos: usize) {
        let rest = &self.revisions()[pos..];
        match rest {
            [only] => self.revisions = Revisions::One(*only),
            _ if pos > 0 => self.revisions = Revisions::Many(rest.to_vec()),
            _ => {}
        }
    }
}

/// A record length for tests.
#[cfg(test)]
pub(crate) fn len_of(create_revision: i64, version: i64) -> u32 {
    (create_revision * 1000 + version) as u32
}

/// The metadata of a key right after a put, for tests.
#[cfg(test)]
pub(crate) fn meta_at(create_revision: i64, version: i64, modified: Revision) -> KeyMeta {
    KeyMeta { modified, create_revision, version, record_len: len_of(create_revision, version) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Puts at 2, 4 and 6, deleted at 8; put at 10, deleted at 12; put at 14.
    fn three_generations() -> KeyIndex {
        let mut index = KeyIndex::restored(meta_at(2, 1, Revision::new(2, 0)));
        for main in [4, 6] {
            assert!(index.put(Revision::new(main, 0), len_of));
        }
        assert!(index.tombstone(Revision::new(8, 0)));
        assert!(index.put(Revision::new(10, 0), len_of));
        assert!(index.tombstone(Revision::new(12, 0)));
        assert!(index.put(Revision::new(14, 0), len_of));
        index
    }

    fn meta(index: &KeyIndex, at: i64) -> Option<(i64, i64, i64)> {
        index.get(at).map(|meta| (meta.modified.main, meta.create_revision, meta.version))
    }

    #[test]
    fn get_returns_the_key_at_each_revision() {
        let index = three_generations();
        let expected = [
            (1, None),
            (2, Some((2, 2, 1))),
            (3, Some((2, 2, 1))),
            (5, Some((4, 2, 2))),
            (7, Some((6, 2, 3))),
            (8, None),
            (9, None),
            (11, Some((10, 10, 1))),
            (13, None),
            (99, Some((14, 14, 1))),
        ];
        for (at, expected) in expected {
            assert_eq!(meta(&index, at), expected, "at {at}");
        }
    }

    #[test]
    fn compaction_keeps_what_later_reads_need_and_a_tombstone_at_the_compact_revision() {
        // Compact revision, revision kept for reads at it, revision included in a hash.
        let expected = [
            (1, None, None),
            (2, Some(2), Some(2)),
            (5, Some(4), Some(4)),
            (8, Some(8), None),
            (9, None, None),
            (12, Some(12), None),
            (13, None, None),
            (20, Some(14), Some(14)),
        ];
        for (at, kept, hashed) in expected {
            let mut index = three_generations();
            assert_eq!(index.keep(at).map(|kept| kept.main), hashed, "at {at}");
            assert_eq!(index.compact(at).map(|kept| kept.main), kept, "at {at}");
            for later in at..20 {
                assert_eq!(meta(&index, later), meta(&three_generations(), later), "at {later} after {at}");
            }
            assert!(!index.contains(Revision::new(2, 0)) || at <= 2);
        }
    }

    #[test]
    fn deleted_key_is_removed_by_a_compaction_after_its_tombstone() {
        let mut index = KeyIndex::restored_tombstone(Revision::new(8, 0));
        index.compact(8);
        assert!(!index.is_empty());
        index.compact(9);
        assert!(index.is_empty());
    }

    #[test]
    fn key_deleted_and_put_by_one_txn_survives_compaction_at_its_revision() {
        let mut index = KeyIndex::restored(meta_at(2, 1, Revision::new(2, 0)));
        assert!(index.tombstone(Revision::new(5, 0)));
        assert!(index.put(Revision::new(5, 1), len_of));
        assert_eq!(index.keep(5), Some(Revision::new(5, 1)));
        assert_eq!(index.compact(5), Some(Revision::new(5, 1)));
        assert_eq!(meta(&index, 5), Some((5, 5, 1)));
    }

    #[test]
    fn old_revisions_and_deletes_of_missing_keys_are_rejected() {
        let mut index = three_generations();
        let before = index.clone();
        assert!(!index.put(Revision::new(14, 0), len_of));
        assert!(!index.tombstone(Revision::new(13, 0)));
        assert_eq!(index, before);
        assert!(index.tombstone(Revision::new(14, 1)));
        assert!(!index.tombstone(Revision::new(15, 0)));
        assert!(!index.put(Revision::new(14, 1), len_of));
    }
}
