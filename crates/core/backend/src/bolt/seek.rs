//! Lookup of many records of a bucket. Reuses the path to the previous record.

use super::checksum::Stored;
use super::page::{BUCKET, DEPTH_MAX, Page, PageId, order};
use super::snapshot::{Root, Snapshot};
use crate::error::Error;
use crate::schema::Bucket;

/// Finds records. Efficient if consecutive keys are close to each other.
pub(crate) struct Seeker<'a> {
    snapshot: &'a Snapshot,
    bucket: Bucket,
    /// Path from the root to the leaf of the last key.
    path: Vec<Subtree<'a>>,
}

/// A page and the range of keys in its subtree.
struct Subtree<'a> {
    page: Page<'a>,
    from: &'a [u8],
    to: Option<&'a [u8]>,
    /// Index after the element of the last key, where the next key is most likely.
    next: usize,
}

impl<'a> Subtree<'a> {
    fn is_outside(&self, key: &[u8]) -> bool {
        order(key, self.from).is_lt() || self.to.is_some_and(|to| order(key, to).is_ge())
    }

    /// Returns the index of the child whose subtree may contain `key`.
    fn child_for(&mut self, key: &[u8]) -> Result<usize, Error> {
        let page = &self.page;
        let next = self.next;
        let is_next = next < page.count
            && order(key, page.key_at(next)?).is_ge()
            && (next + 1 == page.count || order(key, page.key_at(next + 1)?).is_lt());
        let index = if is_next { next } else { page.child_for(key)? };
        self.next = index + 1;
        Ok(index)
    }

    /// Returns the value of `key` in a leaf.
    fn value_of(&mut self, key: &[u8]) -> Result<Option<Stored<'a>>, Error> {
        if self.next < self.page.count {
            let element = self.page.leaf_element(self.next)?;
            if order(element.key, key).is_eq() {
                self.next += 1;
                return Ok((element.flags & BUCKET == 0).then_some(element.stored));
            }
        }

        let (index, exact) = self.page.search(key)?;
        self.next = index + usize::from(exact);
        if !exact {
            return Ok(None);
        }
        let element = self.page.leaf_element(index)?;
        Ok((element.flags & BUCKET == 0).then_some(element.stored))
    }
}

impl<'a> Seeker<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot, bucket: Bucket) -> Seeker<'a> {
        Seeker { snapshot, bucket, path: Vec::new() }
    }

    fn page(&self, id: PageId) -> Result<Page<'a>, Error> {
        if self.bucket.is_append_only() {
            self.snapshot.pages.page_towards_revision(id)
        } else {
            self.snapshot.pages.page(id)
        }
    }

    /// Returns the value of `key`.
    pub(crate) fn find(&mut self, key: &[u8]) -> Result<Option<Stored<'a>>, Error> {
        let root = match self.snapshot.root(self.bucket) {
            None => return Ok(None),
            Some(Root::Page(root)) => *root,
            Some(inline) => {
                let found = self.snapshot.pages.find(inline, key)?;
                return Ok(found.filter(|found| !found.bucket).map(|found| found.stored));
            }
        };

        self.unwind_path(root, key)?;
        while let Some(tree) = self.path.last_mut() {
            if tree.page.leaf {
                return tree.value_of(key);
            }
            self.descend(key)?;
        }
        Ok(None)
    }

    /// Removes the part of the path that does not lead to `key`.
    fn unwind_path(&mut self, root: PageId, key: &[u8]) -> Result<(), Error> {
        while self.path.pop_if(|tree| tree.is_outside(key)).is_some() {}
        if self.path.is_empty() {
            let page = self.page(root)?;
            self.path.push(Subtree { page, from: &[], to: None, next: 0 });
        }
        Ok(())
    }

    /// Descends from a branch to the child for `key`.
    fn descend(&mut self, key: &[u8]) -> Result<(), Error> {
        let is_deep = self.path.len() > DEPTH_MAX;
        let Some(tree) = self.path.last_mut() else { return Ok(()) };
        let Subtree { page, from, to, .. } = *tree;
        if is_deep {
            return Err(Error::damaged(page.id, "tree is too deep or has a cycle"));
        }

        let index = tree.child_for(key)?;
        let element = page.branch_element(index)?;
        // Keys below the first one also belong to the first child.
        let from = if index == 0 { from } else { element.key };
        let to = if index + 1 < page.count { Some(page.branch_element(index + 1)?.key) } else { to };
        let page = self.page(element.child)?;
        self.path.push(Subtree { page, from, to, next: 0 });
        Ok(())
    }

    /// Calls `found` with the index and value of each key. Keys must be in ascending order. All leaves are prefetched
    /// first, so that their cache misses overlap.
    pub(crate) fn find_all<K: AsRef<[u8]>>(
        &mut self,
        keys: &[K],
        mut found: impl FnMut(usize, Option<Stored<'a>>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Some(Root::Page(root)) = self.snapshot.root(self.bucket) else {
            return keys.iter().enumerate().try_for_each(|(nth, key)| found(nth, self.find(key.as_ref())?));
        };
        let leaf_ranges = self.leaf_ranges(*root, keys)?;
        self.snapshot
            .pages
            .prefetch_leaves(leaf_ranges.iter().map(|range| (range.leaf, range.end - range.begin)));

        for LeafRange { leaf, begin, end } in leaf_ranges {
            let page = self.page(leaf)?;
            // The caller repeats each miss with all checks.
            let is_trusted = !(self.bucket.is_append_only() && page.may_be_foreign());
            let mut leaf = Subtree { page, from: &[], to: None, next: 0 };
            for (nth, key) in keys.iter().enumerate().take(end).skip(begin) {
                found(nth, leaf.value_of(key.as_ref())?.filter(|_| is_trusted))?;
            }
        }
        Ok(())
    }

    /// Groups `keys` by their leaves. Reads branches and the first leaf, but no other leaves.
    fn leaf_ranges<K: AsRef<[u8]>>(&mut self, root: PageId, keys: &[K]) -> Result<Vec<LeafRange>, Error> {
        let mut leaf_ranges = Vec::<LeafRange>::new();
        let mut depth = 0;
        let mut upper = None;
        for (nth, key) in keys.iter().enumerate() {
            let key = key.as_ref();
            if let Some(last) =
                leaf_ranges.last_mut().filter(|_| upper.is_none_or(|upper| order(key, upper).is_lt()))
            {
                last.end = nth + 1;
                continue;
            }

            if depth == 0 {
                // All leaves have the same depth.
                self.find(key)?;
                depth = self.path.len();
            }

            self.path.truncate(depth - 1);
            let mut leaf = root;
            if depth > 1 {
                self.unwind_path(root, key)?;
                while self.path.len() + 1 < depth {
                    self.descend(key)?;
                }
                let Some(branch) = self.path.last_mut() else { continue };
                let index = branch.child_for(key)?;
                leaf = branch.page.branch_element(index)?.child;
                upper = if index + 1 < branch.page.count {
                    Some(branch.page.branch_element(index + 1)?.key)
                } else {
                    branch.to
                };
            }
            leaf_ranges.push(LeafRange { leaf, begin: nth, end: nth + 1 });
        }
        Ok(leaf_ranges)
    }
}

/// The range of keys that belong to one leaf.
struct LeafRange {
    leaf: PageId,
    begin: usize,
    end: usize,
}
