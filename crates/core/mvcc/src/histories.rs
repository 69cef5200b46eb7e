//! The histories of a block's keys. Deleting all keys of a block takes constant time.

use crate::Revision;
use crate::history::History;
use crate::key_index::KeyMeta;

/// Histories by position of the key in its block.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    list: Vec<History>,
    /// If set, all keys that exist according to `list` have been deleted: the first at this revision, each following
    /// one at the next sub-revision. Applied to `list` lazily, before its next mutation.
    all_deleted_at: Option<Revision>,
}

impl From<Vec<History>> for Histories {
    fn from(list: Vec<History>) -> Histories {
        Histories { list, all_deleted_at: None }
    }
}

impl Histories {
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Whether the key currently exists.
    pub fn exists(&self, pos: usize) -> bool {
        self.all_deleted_at.is_none() && self.list[pos].exists()
    }

    /// Returns the key at revision `at`, or `None` if it did not exist.
    pub fn get(&self, pos: usize, at: i64) -> Option<KeyMeta> {
        if self.all_deleted_at.is_some_and(|all_deleted_at| all_deleted_at.main <= at) {
            None
        } else {
            self.list[pos].get(at)
        }
    }

    /// See [`History::keep`].
    pub fn keep(&self, pos: usize, at: i64) -> Option<Revision> {
        let history = &self.list[pos];
        let deleted =
            self.all_deleted_at.is_some_and(|all_deleted_at| all_deleted_at.main <= at) && history.exists();
        if deleted { None } else { history.keep(at) }
    }

    /// See [`History::contains`].
    pub fn contains(&self, pos: usize, revision: Revision) -> bool {
        self.list[pos].contains(revision) || self.tombstone(pos) == Some(revision)
    }

    /// Returns the main part of the newest revision of all keys; 0 if there is none.
    pub fn newest(&self) -> i64 {
        let newest = self.list.iter().filter_map(History::newest).chain(self.all_deleted_at).max();
        newest.map_or(0, |newest| newest.main)
    }

    /// Returns whether a key may have been put or deleted at `revision` or later.
    pub fn may_have_changed(&self, pos: usize, revision: i64) -> bool {
        self.list[pos].newest().max(self.all_deleted_at).is_some_and(|newest| newest.main >= revision)
    }

    /// Returns the tombstone of a key deleted by [`Histories::delete_all`] that `list` does not contain yet.
    fn tombstone(&self, pos: usize) -> Option<Revision> {
        let first = self.all_deleted_at.filter(|_| self.list[pos].exists())?;
        let before = self.list[..pos].iter().filter(|history| history.exists()).count();
        Some(Revision::new(first.main, first.sub + before as i64))
    }

    /// Deletes all existing keys, of which there must be at least one: the first at revision `first`, each following
    /// one at the next sub-revision. `first` must be newer than all revisions so far.
    pub fn delete_all(&mut self, first: Revision) {
        self.all_deleted_at = Some(first);
    }

    /// Compacts the histories from position `first` on and passes the revisions kept for reads at `at` to `kept`.
    /// Histories may be empty afterwards.
    pub fn compact(&mut self, first: usize, at: i64, kept: impl FnMut(Revision)) -> &mut Vec<History> {
        // A compaction before the delete removes none of the deleted keys, so the delete can still be applied later.
        if self.all_deleted_at.is_some_and(|all_deleted_at| all_deleted_at.main <= at) {
            self.apply_delete_all();
        }
        self.list[first..].iter_mut().filter_map(|history| history.compact(at)).for_each(kept);
        &mut self.list
    }

    /// Applies a pending [`Histories::delete_all`] and returns the list for mutation.
    pub fn apply_delete_all(&mut self) -> &mut Vec<History> {
        if let Some(mut tombstone) = self.all_deleted_at.take() {
            for history in self.list.iter_mut().filter(|history| history.exists()) {
                history.set_deleted(tombstone);
                tombstone.sub += 1;
            }
        }
        &mut self.list
    }
}
