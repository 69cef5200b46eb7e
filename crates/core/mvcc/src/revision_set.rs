//! A compact set of revisions. Compactions and hashes collect one revision for each key of the store.

use std::collections::BTreeMap;

use crate::Revision;

/// Number of consecutive main revisions that share a word.
const GROUP_LEN: i64 = u64::BITS as i64;

/// A sparse bitmap of revisions.
#[derive(Debug, Default)]
pub(crate) struct RevisionSet {
    /// One bit for each main revision, by group and sub-revision.
    words: BTreeMap<(i64, i64), u64>,
}

/// Returns the key of the word of a revision, and the mask of its bit.
fn locate(revision: Revision) -> ((i64, i64), u64) {
    ((revision.main.div_euclid(GROUP_LEN), revision.sub), 1 << revision.main.rem_euclid(GROUP_LEN))
}

impl RevisionSet {
    pub fn insert(&mut self, revision: Revision) {
        let (key, bit) = locate(revision);
        *self.words.entry(key).or_default() |= bit;
    }

    pub fn contains(&self, revision: Revision) -> bool {
        let (key, bit) = locate(revision);
        self.words.get(&key).is_some_and(|word| word & bit != 0)
    }

    pub fn len(&self) -> usize {
        self.words.values().map(|word| word.count_ones() as usize).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Frees memory by removing revisions below `revision`. Those close to it may remain.
    pub fn prune_below(&mut self, revision: Revision) {
        let ((group, _), _) = locate(revision);
        while let Some(first) = self.words.first_entry().filter(|first| first.key().0 < group) {
            first.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_share_a_word_and_pruning_keeps_later_revisions() {
        let all = || (0..256).flat_map(|main| [0, 1].map(|sub| Revision::new(main, sub)));
        let is_member = |revision: &Revision| (revision.main + revision.sub) % 3 == 0;
        let mut set = RevisionSet::default();
        all().filter(is_member).for_each(|revision| set.insert(revision));
        assert_eq!(set.words.len(), 8);
        for revision in all() {
            set.prune_below(revision);
            assert_eq!(set.contains(revision), is_member(&revision), "{revision}");
        }
        assert_eq!(set.words.len(), 2);
    }
}
