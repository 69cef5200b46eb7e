//! A compact set of revisions. Compactions and hashes collect one revision for each key of the store.

use std::collections::BTreeMap;

use crate::Revision;

/// Number of consecutive main revisions that share a word.
const GROUP_LEN: i64 = u64::BITS as i64;

/// A sparse bitmap of revisions.
#[derive(Debug, Default)]
pub(crate) struct RevisionSet {
    /// Words by group and position within the group. For a sub-revision below `GROUP_LEN`, a word has one bit for each main
    /// revision of the group. For later sub-revisions, of which a large delete has millions, a word covers consecutive
    /// sub-revisions of one main revision.
    words: BTreeMap<(i64, i64), u64>,
}

/// Returns the key of the word of a revision, and the mask of its bit.
fn locate(revision: Revision) -> ((i64, i64), u64) {
    let group = revision.main.div_euclid(GROUP_LEN);
    let nth = revision.main.rem_euclid(GROUP_LEN);
    match revision.sub {
        ..GROUP_LEN => ((group, revision.sub), 1 << nth),
        sub => ((group, sub - sub % GROUP_LEN + nth), 1 << (sub % GROUP_LEN)),
    }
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

    #[test]
    fn changes_of_a_large_revision_share_their_words() {
        let mut set = RevisionSet::default();
        (0..6400).step_by(2).for_each(|sub| set.insert(Revision::new(70, sub)));
        assert_eq!((set.len(), set.words.len()), (3200, 32 + 99));
        for (main, sub) in (69..72).flat_map(|main| (0..6500).map(move |sub| (main, sub))) {
            assert_eq!(set.contains(Revision::new(main, sub)), main == 70 && sub < 6400 && sub % 2 == 0);
        }
    }
}
