//! Free pages. The freelist is kept in memory only and rebuilt when the file is opened, as etcd does not store it.
//!
//! A page freed by transaction t is part of all trees from the transaction that wrote it (`written_by`, 0 if unknown)
//! to t-1. It remains pending while a reader uses one of these trees.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::page::PageId;
use crate::error::Error;
use crate::yield_budget::YieldBudget;

/// Contiguous pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Extent {
    pub(crate) start: PageId,
    pub(crate) pages: u64,
}

impl Extent {
    pub(crate) fn end(self) -> PageId {
        self.start + self.pages
    }
}

#[derive(Debug)]
struct Pending {
    extent: Extent,
    written_by: u64,
    freed_by: u64,
}

/// Free pages, and freed pages that readers may still access.
#[derive(Default)]
pub(crate) struct Freelist {
    by_start: BTreeMap<PageId, u64>,
    by_size: BTreeSet<(u64, PageId)>,
    free_pages: u64,
    pending: Vec<Pending>,
    pending_pages: u64,
    /// Transaction that wrote each extent, by first page. Contains only transactions after that of the oldest reader.
    written_by: HashMap<PageId, u64>,
    /// Allocate multiple pages at the lowest position instead of the best fit. Set during defragmentation.
    pub(crate) low_first: bool,
}

impl Freelist {
    /// Adds unused pages and merges them with adjacent free pages.
    pub(crate) fn add(&mut self, extent: Extent) -> Result<(), Error> {
        let before =
            self.by_start.range(..extent.end()).next_back().map(|(s, n)| Extent { start: *s, pages: *n });
        let mut joined = extent;
        if let Some(before) = before {
            if before.end() > extent.start {
                return Err(Error::damaged(extent.start, "page is freed twice"));
            }
            if before.end() == extent.start {
                self.remove_extent(before);
                joined = Extent { start: before.start, pages: before.pages + extent.pages };
            }
        }
        if let Some(pages) = self.by_start.get(&extent.end()).copied() {
            self.remove_extent(Extent { start: extent.end(), pages });
            joined.pages += pages;
        }
        self.insert_extent(joined);
        Ok(())
    }

    fn insert_extent(&mut self, extent: Extent) {
        if extent.pages > 0 {
            self.by_start.insert(extent.start, extent.pages);
            self.by_size.insert((extent.pages, extent.start));
            self.free_pages += extent.pages;
        }
    }

    fn remove_extent(&mut self, extent: Extent) {
        self.by_start.remove(&extent.start);
        self.by_size.remove(&(extent.pages, extent.start));
        self.free_pages -= extent.pages;
    }

    /// Allocates contiguous pages for transaction `txid`: a single page at the lowest position, several pages at the
    /// best fit. Returns `None` if the file must be extended.
    pub(crate) fn allocate(&mut self, pages: u64, txid: u64) -> Option<PageId> {
        let found = if pages == 1 || self.low_first {
            let fits = self.by_start.iter().find(|(_, free)| **free >= pages);
            fits.map(|(start, pages)| Extent { start: *start, pages: *pages })
        } else {
            self.by_size
                .range((pages, 0)..)
                .next()
                .map(|(pages, start)| Extent { start: *start, pages: *pages })
        }?;
        self.remove_extent(found);
        self.insert_extent(Extent { start: found.start + pages, pages: found.pages - pages });
        self.written_by.insert(found.start, txid);
        Some(found.start)
    }

    /// Records that `txid` wrote pages at the end of the file.
    pub(crate) fn record_growth(&mut self, start: PageId, txid: u64) {
        self.written_by.insert(start, txid);
    }

    /// Frees pages that are not used from transaction `txid` on.
    pub(crate) fn free(&mut self, extent: Extent, txid: u64) {
        let written_by = self.written_by.remove(&extent.start).unwrap_or(0);
        self.pending_pages += extent.pages;
        self.pending.push(Pending { extent, written_by, freed_by: txid });
    }

    /// Releases pending pages that no reader can access. `readers` contains the transactions of all readers in
    /// ascending order.
    pub(crate) fn release(&mut self, readers: &[u64]) -> Result<(), Error> {
        let needed = |page: &Pending| {
            let next = readers.partition_point(|reader| *reader < page.written_by);
            readers.get(next).is_some_and(|reader| *reader < page.freed_by)
        };
        let (pinned, unpinned): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.pending).into_iter().partition(needed);
        self.pending = pinned;
        let mut yields = YieldBudget::default();
        for released in unpinned {
            yields.consume(1);
            self.pending_pages -= released.extent.pages;
            self.add(released.extent)?;
        }
        // `written_by` affects the release of a page only if it is newer than the transaction of the oldest reader.
        let oldest = readers.first().copied().unwrap_or(u64::MAX);
        self.written_by.retain(|_, written_by| *written_by > oldest);
        Ok(())
    }

    /// Returns the number of pages that can be allocated.
    #[cfg(test)]
    pub(crate) fn free_pages(&self) -> u64 {
        self.free_pages
    }

    /// Returns the number of freed pages that readers may still access.
    pub(crate) fn pending_pages(&self) -> u64 {
        self.pending_pages
    }

    /// Returns the number of free and pending pages.
    pub(crate) fn unused_pages(&self) -> u64 {
        self.free_pages + self.pending_pages
    }

    /// Removes the free pages directly below `hwm`. Returns the new high-water mark.
    pub(crate) fn truncate(&mut self, hwm: PageId) -> PageId {
        match self.by_start.last_key_value().map(|(start, pages)| Extent { start: *start, pages: *pages }) {
            Some(last) if last.end() == hwm => {
                self.remove_extent(last);
                last.start
            }
            _ => hwm,
        }
    }

    /// Returns whether a page can be allocated.
    #[cfg(test)]
    pub(crate) fn is_free(&self, page: PageId) -> bool {
        self.by_start.range(..=page).next_back().is_some_and(|(start, pages)| page < start + pages)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(start: PageId, pages: u64) -> Extent {
        Extent { start, pages }
    }

    #[test]
    fn adjacent_pages_are_merged_and_allocated_at_the_best_fit() {
        let mut list = Freelist::default();
        for (start, pages) in [(10, 2), (20, 5), (12, 1)] {
            list.add(extent(start, pages)).unwrap();
        }
        assert_eq!(list.allocate(3, 1), Some(10), "10..13 are merged");
        assert_eq!(list.allocate(1, 1), Some(20));
        assert_eq!(list.allocate(5, 1), None);
        assert_eq!(list.free_pages(), 4);
        assert!(list.add(extent(22, 1)).is_err(), "freed twice");
    }

    #[test]
    fn freed_page_is_pending_while_readers_may_access_it() {
        let mut list = Freelist::default();
        list.record_growth(7, 5);
        list.free(extent(7, 1), 9);
        list.free(extent(30, 1), 9);
        list.release(&[4, 9]).unwrap();
        assert!(list.is_free(7), "written after reader 4 and freed before reader 9");
        assert!(!list.is_free(30), "may be in the tree of reader 4");
        list.release(&[9]).unwrap();
        assert!(list.is_free(30), "the tree of reader 9 does not contain it");
    }

    #[test]
    fn free_pages_at_the_end_of_the_file_are_truncated() {
        let mut list = Freelist::default();
        list.add(extent(5, 3)).unwrap();
        assert_eq!(list.truncate(9), 9);
        assert_eq!(list.truncate(8), 5);
        assert_eq!(list.free_pages(), 0);
    }
}
