//! Scan of many records of a bucket without copying them.

use super::checksum::Stored;
use super::page::{BUCKET, DEPTH_MAX, Page, PageId};
use super::snapshot::{Root, Snapshot};
use crate::error::Error;
use crate::progress::ScanCounter;
use crate::schema::Bucket;
use crate::yield_budget::YieldBudget;

/// A key and its record from a checked node, or the damage of a node whose records are left out.
pub type Scanned<'a> = Result<(&'a [u8], Stored<'a>), Error>;

impl Snapshot {
    /// Returns keys that divide the bucket into at most `parts` parts with similar numbers of pages.
    pub(crate) fn partition_keys(&self, bucket: Bucket, parts: usize) -> Result<Vec<Vec<u8>>, Error> {
        let Some(Root::Page(root)) = self.root(bucket) else { return Ok(Vec::new()) };
        // The keys of the lowest branch level are sufficient. The scan must read these pages in any case.
        let mut level = vec![(Vec::new(), *root)];
        for depth in 0.. {
            let mut below = Vec::new();
            for (_, id) in &level {
                let page = self.pages.page(*id)?;
                if page.leaf {
                    return Ok(Vec::new());
                }
                for index in 0..page.count {
                    let element = page.branch_element(index)?;
                    below.push((element.key.to_vec(), element.child));
                }
            }

            let is_lowest =
                below.first().is_some_and(|(_, id)| self.pages.page(*id).is_ok_and(|page| page.leaf));
            if depth > DEPTH_MAX || below.len() as u64 > self.meta.hwm {
                return Err(Error::damaged(*root, "tree is too deep or has a cycle"));
            }
            let keys = if is_lowest && level.len() > 1 { level } else { below };
            if is_lowest {
                let step = keys.len().div_ceil(parts).max(1);
                return Ok(keys.into_iter().step_by(step).skip(1).map(|(key, _)| key).collect());
            }
            level = keys;
        }
        Ok(Vec::new())
    }

    /// Checks that the root has only buckets, and that none of etcd's is missing while an unknown one exists.
    pub(crate) fn check_buckets(&self) -> Result<(), Error> {
        let is_complete = Bucket::ALL.iter().all(|bucket| self.root(*bucket).is_some());
        let mut pending = vec![self.meta.root];
        let mut visited = 0;
        while let Some(id) = pending.pop() {
            let page = self.pages.page(id)?;
            visited += 1;
            if visited > self.meta.hwm {
                return Err(Error::damaged(id, "tree is too deep or has a cycle"));
            }

            for index in 0..page.count {
                if !page.leaf {
                    pending.push(page.branch_element(index)?.child);
                    continue;
                }
                let element = page.leaf_element(index)?;
                if element.flags & BUCKET == 0 {
                    return Err(Error::damaged(id, "record found instead of a bucket"));
                }
                if !is_complete && Bucket::ALL.iter().all(|bucket| bucket.name().as_bytes() != element.key) {
                    return Err(Error::damaged(id, "unknown bucket found instead of one of etcd"));
                }
            }
        }
        Ok(())
    }

    /// Calls `each` with the records with `from <= key < to` in ascending order.
    pub(crate) fn scan<E: From<Error>>(
        &self,
        bucket: Bucket,
        (from, to): (&[u8], Option<&[u8]>),
        mut each: impl FnMut(Scanned<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let yields = YieldBudget::default();
        let scanned = ScanCounter::default();
        let mut walk = Walk { snapshot: self, from, to, visited: 0, yields, scanned };
        match self.root(bucket) {
            None => Ok(()),
            Some(Root::Page(id)) => walk.tree(*id, 0, &mut each),
            Some(inline) => walk.leaf(self.pages.root_page(inline)?, &mut each),
        }
    }
}

struct Walk<'a> {
    snapshot: &'a Snapshot,
    from: &'a [u8],
    to: Option<&'a [u8]>,
    visited: u64,
    yields: YieldBudget,
    scanned: ScanCounter,
}

impl Walk<'_> {
    fn is_after_end(&self, key: &[u8]) -> bool {
        self.to.is_some_and(|to| key >= to)
    }

    fn tree<E: From<Error>>(
        &mut self,
        id: PageId,
        depth: usize,
        each: &mut impl FnMut(Scanned<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.visited += 1;
        if depth > DEPTH_MAX || self.visited > self.snapshot.meta.hwm {
            return Err(Error::damaged(id, "tree is too deep or has a cycle").into());
        }
        let page = match self.snapshot.pages.page(id) {
            Ok(page) => page,
            Err(error) => return each(Err(error)),
        };

        self.scanned.add(page.bytes);
        // Processing a record costs the caller more than reading it.
        self.yields.consume(1 + page.count / 4);
        if page.leaf {
            return self.leaf(page, each);
        }
        for index in page.child_for(self.from)?..page.count {
            let element = page.branch_element(index)?;
            if self.is_after_end(element.key) {
                break;
            }
            self.tree(element.child, depth + 1, each)?;
        }
        Ok(())
    }

    fn leaf<E: From<Error>>(
        &self,
        page: Page<'_>,
        each: &mut impl FnMut(Scanned<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let end = self.to.map_or(Ok(page.count), |to| page.search(to).map(|(end, _)| end))?;
        for index in page.search(self.from)?.0..end {
            let element = page.leaf_element(index)?;
            if element.flags & BUCKET != 0 {
                return Err(Error::damaged(page.id, "bucket found instead of a record").into());
            }
            each(Ok((element.key, element.stored)))?;
        }
        Ok(())
    }
}
