//! Write transaction: collects changes to a committed state and converts them to new pages and a new meta page.

use std::sync::Arc;

use bytes::Bytes;

use super::checksum;
use super::freelist::{Extent, Freelist, slack};
use super::image::LeafItem;
use super::meta::{Meta, NO_FREELIST};
use super::node::{Appendix, Fill, Inlining, PageStore, Spilled, Tree};
use super::page::{BUCKET, BUCKET_HEADER, META_PAGES, PageId, bucket_header};
use super::snapshot::{Root, Snapshot};
use crate::error::Error;
use crate::schema::Bucket;
use crate::yield_budget::YieldBudget;

/// Maximum length of a key in bytes.
pub const KEY_BYTES_MAX: usize = 32768;
const VALUE_MAX: usize = (1 << 31) - 2;

/// Number and image of a page to write. The image may span several pages.
pub(super) type NewPage = (PageId, Vec<u8>);

/// Writes pages to the file before their transaction ends. They are in file order, and below the given high-water mark.
pub(super) type EarlyWriter<'a> = &'a mut dyn FnMut(&[NewPage], PageId) -> Result<(), Error>;

pub(super) struct Tx<'a> {
    pub(super) base: Arc<Snapshot>,
    pub(super) freelist: &'a mut Freelist,
    /// Whether a defragmentation moves pages. The root page then moves too, even if no bucket has changed.
    pub(super) is_relocating: bool,
    /// See [`PageStore::repacks`].
    pub(super) repacks: bool,
    /// See [`PageStore::adds_checksums`].
    pub(super) adds_checksums: bool,
    /// If this is `None`, all pages stay in memory, so that the transaction can be rolled back.
    pub(super) early_writer: Option<EarlyWriter<'a>>,
    early_pages: u64,
    txid: u64,
    pub(super) hwm: PageId,
    out: Vec<NewPage>,
    freed: Vec<PageId>,
    yields: YieldBudget,
    /// Changed buckets.
    buckets: [Option<Tree>; Bucket::ALL.len()],
}

/// Phases of a commit, in order. Reported so that callers can measure their duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Changing records in loaded pages.
    Change,
    /// Merging underfull pages.
    Rebalance,
    /// Creating the new pages.
    Spill,
    /// Writing and syncing the pages.
    Write,
}

/// Result of a transaction, ready to be written.
pub(super) struct TxOutput {
    /// In file order.
    pub(super) pages: Vec<NewPage>,
    /// Number of further pages, which are already in the file.
    pub(super) early_pages: u64,
    /// First page of each node that is no longer part of the tree.
    pub(super) freed: Vec<PageId>,
    /// Number of pages that are not part of the new tree.
    pub(super) unused_pages: u64,
    pub(super) meta: Meta,
}

impl TxOutput {
    pub(super) fn extents(&self) -> impl Iterator<Item = Extent> {
        let page_size = u64::from(self.meta.page_size);
        self.pages.iter().map(move |(id, image)| Extent { start: *id, pages: image.len() as u64 / page_size })
    }

    /// Checks, before anything is written, that the transaction follows `base` and that its pages are its own.
    pub(super) fn assert_invariants(&self, base: &Meta, freelist: &Freelist) {
        assert_eq!(self.meta.txid, base.txid + 1, "a commit does not follow the previous one");
        let mut end = META_PAGES;
        for extent @ Extent { start, .. } in self.extents() {
            assert!(start >= end, "a commit would write page {start} twice, or overwrite a meta page");
            assert!(
                freelist.extent_at(start).is_none(),
                "a commit would write page {start}, which stays free"
            );
            end = extent.end();
        }
        assert!(end <= self.meta.hwm, "a commit would write beyond its high-water mark");
        let is_written = |id: &PageId| self.pages.binary_search_by_key(id, |(id, _)| *id).is_ok();
        assert!(!self.freed.iter().any(is_written), "a commit would overwrite a page of the previous one");
    }

    pub(super) fn page_count(&self) -> u64 {
        self.extents().map(|extent| extent.pages).sum()
    }
}

impl<'a> Tx<'a> {
    pub(super) fn new(base: Arc<Snapshot>, freelist: &'a mut Freelist) -> Tx<'a> {
        let buckets = [const { None }; Bucket::ALL.len()];
        let txid = base.meta.txid + 1;
        let hwm = base.meta.hwm;
        Tx {
            base,
            freelist,
            is_relocating: false,
            repacks: true,
            adds_checksums: true,
            early_writer: None,
            early_pages: 0,
            txid,
            hwm,
            out: Vec::new(),
            freed: Vec::new(),
            yields: YieldBudget::default(),
            buckets,
        }
    }

    pub(super) fn bucket(&mut self, bucket: Bucket) -> &mut Tree {
        let root = self.base.root(bucket);
        self.buckets[bucket.slot()].get_or_insert_with(|| match root {
            Some(root) => Tree::stored(root.clone(), Fill::of(bucket)),
            None => Tree::empty(Fill::of(bucket)),
        })
    }

    pub(super) fn put(&mut self, bucket: Bucket, key: Bytes, value: Bytes) -> Result<(), Error> {
        let mut item = new_item(key, value)?;
        self.yields.consume(1);
        let base = self.base.clone();
        // A new record gets its checksum even if old ones do not.
        item.checksum = (!self.adds_checksums).then(|| checksum::of_record(&item.key, &item.value));
        self.bucket(bucket).put(&base.pages, item)
    }

    pub(super) fn delete(&mut self, bucket: Bucket, key: &[u8]) -> Result<(), Error> {
        self.yields.consume(1);
        let base = self.base.clone();
        self.bucket(bucket).delete(&base.pages, key)
    }

    /// Lowers the high-water mark below free pages at the end of the file.
    pub(super) fn truncate(&mut self) {
        self.hwm = self.freelist.truncate(self.hwm);
    }

    /// Converts the changes to pages and a meta page. `appendix` is for the bucket `key`.
    pub(super) fn finish(
        mut self,
        mut appendix: Option<Appendix<'_>>,
        phase_done: &mut dyn FnMut(Phase),
    ) -> Result<TxOutput, Error> {
        if appendix.is_some() {
            self.bucket(Bucket::Key);
        }

        let base = self.base.clone();
        let page_size = base.pages.page_size();
        let mut root = Tree::stored(Root::Page(base.meta.root), Fill::Half);
        if self.is_relocating {
            for bucket in Bucket::BY_NAME {
                root.load_path(&base.pages, bucket.name().as_bytes())?;
            }
        }

        for bucket in Bucket::BY_NAME {
            if let Some(mut tree) = self.buckets[bucket.slot()].take() {
                tree.rebalance(&base.pages, &mut self)?;
                self.buckets[bucket.slot()] = Some(tree);
            }
        }
        phase_done(Phase::Rebalance);

        for bucket in Bucket::BY_NAME {
            let Some(tree) = self.buckets[bucket.slot()].take() else { continue };
            let spilled = match appendix.take_if(|_| bucket == Bucket::Key) {
                Some(appendix) => Some(tree.spill_with(appendix, &base.pages, &mut self)?),
                None => tree.spill(page_size, Inlining::Allowed, &mut self)?,
            };
            let Some(spilled) = spilled else { continue };
            if let (Spilled::Page(new), Some(Root::Page(old))) = (&spilled, base.root(bucket))
                && new == old
            {
                continue;
            }
            let value = self.header(bucket, spilled)?;
            let key = Bytes::from_static(bucket.name().as_bytes());
            root.put(&base.pages, LeafItem { flags: BUCKET, key, value, checksum: None })?;
        }

        let root = match root.spill(page_size, Inlining::Forbidden, &mut self)? {
            Some(Spilled::Page(root)) => root,
            _ => base.meta.root,
        };

        if base.meta.freelist != NO_FREELIST {
            let (header, _) = base.pages.raw(base.meta.freelist)?;
            self.free(Extent { start: base.meta.freelist, pages: 1 + u64::from(header.overflow) });
        }
        let meta = Meta { root, freelist: NO_FREELIST, hwm: self.hwm, txid: self.txid, ..base.meta };
        phase_done(Phase::Spill);

        self.out.sort_unstable_by_key(|(id, _)| *id);
        let early_pages = self.early_pages;
        let unused_pages = self.freelist.unused_pages();
        Ok(TxOutput { pages: self.out, early_pages, freed: self.freed, unused_pages, meta })
    }

    /// Returns the value of a bucket element. Keeps the sequence of the bucket.
    fn header(&self, bucket: Bucket, spilled: Spilled) -> Result<Bytes, Error> {
        let root = Root::Page(self.base.meta.root);
        let stored = self.base.pages.find(&root, bucket.name().as_bytes())?;
        let sequence = match stored {
            Some(found) => bucket_header(found.page, found.stored.value()?)?.1,
            None => 0,
        };

        let (root, image) = match spilled {
            Spilled::Page(root) => (root, Vec::new()),
            Spilled::Inline(image) => (0, image),
        };
        let mut value = Vec::with_capacity(BUCKET_HEADER + image.len());
        value.extend_from_slice(&root.to_le_bytes());
        value.extend_from_slice(&sequence.to_le_bytes());
        value.extend_from_slice(&image);
        Ok(Bytes::from(value))
    }
}

/// Returns a record for a leaf, if its sizes fit the format.
pub(super) fn new_item(key: Bytes, value: Bytes) -> Result<LeafItem, Error> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX || value.len() > VALUE_MAX {
        return Err(Error::BadSize);
    }
    Ok(LeafItem { flags: 0, key, value, checksum: None })
}

impl PageStore for Tx<'_> {
    fn write(&mut self, mut image: Vec<u8>) -> Result<PageId, Error> {
        let pages = (image.len() / self.base.pages.page_size()) as u64;
        self.yields.consume(pages as usize);
        let id = self.freelist.allocate(pages, self.txid).unwrap_or_else(|| {
            let id = self.hwm;
            self.hwm += pages;
            self.freelist.record_growth(id, self.txid);
            id
        });
        image[..8].copy_from_slice(&id.to_le_bytes());
        self.out.push((id, image));
        Ok(id)
    }

    fn mark(&self) -> usize {
        self.out.len()
    }

    fn flush_since(&mut self, mark: usize) -> Result<(), Error> {
        let Some(write) = &mut self.early_writer else { return Ok(()) };
        let mut pages = self.out.split_off(mark);
        pages.sort_unstable_by_key(|(id, _)| *id);
        for (id, image) in &pages {
            assert!(
                *id >= META_PAGES && self.freelist.extent_at(*id).is_none(),
                "page {id} is not the commit's own"
            );
            self.early_pages += (image.len() / self.base.pages.page_size()) as u64;
        }
        write(&pages, self.hwm)
    }

    fn gap_to_fill(&self) -> Option<usize> {
        // A defragmentation closes the gaps without adding padding.
        let has_excess = !self.is_relocating && self.freelist.free_pages() > slack(self.hwm);
        has_excess.then(|| self.freelist.largest_extent() as usize)
    }

    fn adds_checksums(&self) -> bool {
        self.adds_checksums
    }

    fn repacks(&self) -> bool {
        self.repacks
    }

    fn free(&mut self, extent: Extent) {
        self.yields.consume(1);
        self.freed.push(extent.start);
        self.freelist.free(extent, self.txid);
    }
}
