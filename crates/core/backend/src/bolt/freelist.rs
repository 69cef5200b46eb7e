//! Free pages. The freelist is kept in memory only and rebuilt when the file is opened, as etcd does not store it.
//!
//! A page freed by transaction t is part of all trees from the transaction that wrote it (`written_by`, 0 if unknown)
//! to t-1. It remains pending while a reader uses one of these trees.

use std::collections::{BTreeMap, HashMap};

use super::max_tree::MaxTree;
use super::page::PageId;
use crate::error::Error;
use crate::yield_budget::YieldBudget;

/// Number of pages in a region. An allocation finds its region in a tree, and searches only that region linearly.
const REGION_PAGES: u64 = 64;

/// Returns the number of pages that may stay free in addition to `used` pages. Every commit needs some for its branches.
pub(crate) fn slack(used: u64) -> u64 {
    used / 64 + 16
}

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
    /// For each region, the size of the largest extent that starts in it.
    largest: MaxTree,
    free_pages: u64,
    /// Extents that were freed since the last release.
    pending: Vec<Pending>,
    /// Other pending extents, by the oldest reader that can access them. They are not visited while that reader exists.
    pinned: BTreeMap<u64, Vec<Pending>>,
    pending_pages: u64,
    /// Transaction that wrote each extent, by first page. Contains only transactions after that of the oldest reader.
    written_by: HashMap<PageId, u64>,
    /// The oldest reader at the last release.
    oldest_reader: u64,
}

impl Freelist {
    /// Adds unused pages and merges them with adjacent free pages.
    pub(crate) fn add(&mut self, extent: Extent) -> Result<(), Error> {
        // Free extents are disjoint, so if any overlaps `extent`, the last one that starts before its end does.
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
            debug_assert!(self.extent_at(extent.end() - 1).is_none(), "a page would be allocated twice");
            self.by_start.insert(extent.start, extent.pages);
            self.update_region(extent.start / REGION_PAGES);
            self.free_pages += extent.pages;
        }
    }

    fn remove_extent(&mut self, extent: Extent) {
        debug_assert_eq!(self.by_start.get(&extent.start), Some(&extent.pages), "not a whole free extent");
        self.by_start.remove(&extent.start);
        self.update_region(extent.start / REGION_PAGES);
        self.free_pages -= extent.pages;
    }

    fn update_region(&mut self, region: u64) {
        let largest = self.extents_in(region).map(|extent| extent.pages).max();
        self.largest.set(region as usize, largest.unwrap_or(0));
    }

    fn extents_in(&self, region: u64) -> impl Iterator<Item = Extent> {
        self.extents_from(region * REGION_PAGES)
            .take_while(move |extent| extent.start / REGION_PAGES == region)
    }

    /// Returns the free extents that start at or after `page`, in ascending order.
    pub(crate) fn extents_from(&self, page: PageId) -> impl Iterator<Item = Extent> {
        self.by_start.range(page..).map(|(&start, &pages)| Extent { start, pages })
    }

    /// Returns the free extent that contains `page`.
    pub(crate) fn extent_at(&self, page: PageId) -> Option<Extent> {
        let (&start, &pages) = self.by_start.range(..=page).next_back()?;
        (page < start + pages).then_some(Extent { start, pages })
    }

    /// Allocates contiguous pages for transaction `txid` at the lowest possible position. Returns `None` if the file
    /// must be extended.
    pub(crate) fn allocate(&mut self, pages: u64, txid: u64) -> Option<PageId> {
        debug_assert!(pages > 0, "the returned page would stay free");
        let region = self.largest.first_at_least(pages)?;
        let found = self.extents_in(region as u64).find(|extent| extent.pages >= pages)?;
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
        // An unknown writer counts as transaction 0. A later one could release pages that an old reader still uses.
        let written_by = self.written_by.remove(&extent.start).unwrap_or(0);
        self.pending_pages += extent.pages;
        self.pending.push(Pending { extent, written_by, freed_by: txid });
    }

    /// Keeps a whole free extent from being allocated until the next release.
    pub(crate) fn withhold(&mut self, extent: Extent) {
        self.remove_extent(extent);
        // No reader is older than transaction 0.
        self.free(extent, 0);
    }

    /// Reverts the transaction that has run since the last release. `written` are its new nodes, and `truncated` the
    /// pages by which it has lowered the high-water mark.
    pub(crate) fn roll_back(
        &mut self,
        written: impl Iterator<Item = Extent>,
        truncated: Extent,
    ) -> Result<(), Error> {
        for Pending { extent, written_by, freed_by } in std::mem::take(&mut self.pending) {
            self.pending_pages -= extent.pages;
            // Only withheld extents were free before. The others are still part of the committed tree.
            if freed_by == 0 {
                self.add(extent)?;
            } else {
                self.written_by.insert(extent.start, written_by);
            }
        }

        for extent in written {
            self.written_by.remove(&extent.start);
            // Later pages are either part of `truncated` or beyond the high-water mark, and must not be added here.
            if extent.start < truncated.start {
                self.add(extent)?;
            }
        }
        self.add(truncated)
    }

    /// Returns the oldest reader that kept pages from the last release.
    pub(crate) fn oldest_pinning_reader(&self) -> Option<u64> {
        self.pinned.keys().next().copied()
    }

    /// Releases pending pages that no reader can access. `readers` contains the transactions of all readers in
    /// ascending order.
    pub(crate) fn release(&mut self, readers: &[u64]) -> Result<(), Error> {
        debug_assert!(readers.is_sorted(), "a binary search would miss a reader");
        let mut candidates = std::mem::take(&mut self.pending);
        self.pinned.retain(|reader, extents| {
            let is_reading = readers.binary_search(reader).is_ok();
            if !is_reading {
                candidates.append(extents);
            }
            is_reading
        });

        let mut yields = YieldBudget::default();
        for pending in candidates {
            yields.consume(1);
            let next = readers.partition_point(|reader| *reader < pending.written_by);
            if let Some(reader) = readers.get(next).filter(|reader| **reader < pending.freed_by) {
                self.pinned.entry(*reader).or_default().push(pending);
            } else {
                self.pending_pages -= pending.extent.pages;
                self.add(pending.extent)?;
            }
        }
        debug_assert_eq!(self.pending_pages == 0, self.pinned.is_empty(), "only readers keep pages pending");

        // `written_by` affects the release of a page only if it is newer than the transaction of the oldest reader.
        let oldest = readers.first().copied().unwrap_or(u64::MAX);
        if self.oldest_reader != oldest {
            self.oldest_reader = oldest;
            // The time of `retain` depends on the capacity, which a large commit or a long reader has raised.
            self.written_by.shrink_to(2 * self.written_by.len());
            self.written_by.retain(|_, written_by| *written_by > oldest);
        }
        Ok(())
    }

    /// Returns the number of pages that can be allocated.
    pub(crate) fn free_pages(&self) -> u64 {
        self.free_pages
    }

    /// Returns the number of pages in the largest free extent.
    pub(crate) fn largest_extent(&self) -> u64 {
        self.largest.max()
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
        self.extent_at(page).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(start: PageId, pages: u64) -> Extent {
        Extent { start, pages }
    }

    #[test]
    fn adjacent_pages_are_merged_and_allocated_at_the_lowest_fit() {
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

    /// With a linear search or release, this test takes 10^10 steps.
    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn commits_do_not_visit_all_free_or_pinned_extents() {
        const COUNT: u64 = 100_000;
        let mut list = Freelist::default();
        for n in 0..COUNT {
            list.add(extent(4 * n, 1)).unwrap();
            list.free(extent(4 * n + 2, 1), 2);
        }
        list.add(extent(4 * COUNT, 2 * COUNT)).unwrap();
        list.add(extent(7 * COUNT, 2)).unwrap();
        for n in 0..COUNT {
            list.release(&[1, 2 + n]).unwrap();
            assert_eq!(list.allocate(2, 3 + n), Some(4 * COUNT + 2 * n));
        }
        assert_eq!(list.pending_pages(), COUNT);
        list.release(&[2 + COUNT]).unwrap();
        assert_eq!(list.pending_pages(), 0);
    }
}
