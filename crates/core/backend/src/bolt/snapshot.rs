//! A committed state of the file. Its pages are not overwritten while it exists.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use disk::{File, Map};
use parking_lot::Mutex;

use super::check;
use super::checksum::{Cover, Seal, Stored};
use super::coverage::Coverage;
use super::cursor::{Direction, Range};
use super::meta::{Meta, NO_FREELIST};
use super::page::{
    self, BUCKET, BUCKET_HEADER, DEPTH_MAX, ELEMENT, HEADER, Header, META_PAGES, Page, PageId, bucket_header,
};
use crate::error::Error;
use crate::schema::Bucket;

/// Transactions whose trees are being read, with the number of readers.
#[derive(Clone, Default)]
pub(crate) struct Readers {
    pinned: Arc<Mutex<BTreeMap<u64, usize>>>,
}

impl Readers {
    fn pin(&self, txid: u64) {
        *self.pinned.lock().entry(txid).or_insert(0) += 1;
    }

    fn unpin(&self, txid: u64) {
        let mut pinned = self.pinned.lock();
        if let Some(count) = pinned.get_mut(&txid) {
            *count -= 1;
            if *count == 0 {
                pinned.remove(&txid);
            }
        }
    }

    /// Returns the transactions being read, in ascending order.
    pub(crate) fn pinned(&self) -> Vec<u64> {
        self.pinned.lock().keys().copied().collect()
    }
}

/// Keeps the pages of a committed state from being reused.
struct PinGuard {
    map: Map,
    readers: Readers,
    txid: u64,
}

impl Drop for PinGuard {
    fn drop(&mut self) {
        self.readers.unpin(self.txid);
    }
}

/// A range of the file, as owner of `Bytes`.
struct PinnedRange {
    pinned: Arc<PinGuard>,
    offset: u64,
    len: usize,
}

impl AsRef<[u8]> for PinnedRange {
    fn as_ref(&self) -> &[u8] {
        self.pinned.map.get(self.offset, self.len).unwrap_or_default()
    }
}

/// The pages of a committed state.
#[derive(Clone)]
pub(crate) struct Pages {
    map: Map,
    pinned: Arc<PinGuard>,
    page_size: u64,
    pub(crate) hwm: PageId,
}

impl Pages {
    pub(crate) fn new(map: Map, meta: &Meta, readers: &Readers) -> Pages {
        readers.pin(meta.txid);
        let pinned = Arc::new(PinGuard { map: map.clone(), readers: readers.clone(), txid: meta.txid });
        Pages { map, pinned, page_size: u64::from(meta.page_size), hwm: meta.hwm }
    }

    pub(crate) fn page_size(&self) -> usize {
        self.page_size as usize
    }

    /// See [`Map::advise_dont_need`].
    pub(crate) fn advise_dont_need(&self) {
        self.map.advise_dont_need(0..self.hwm * self.page_size);
    }

    /// Returns header and bytes, including overflow pages, of a page that is not a meta page.
    pub(crate) fn raw(&self, id: PageId) -> Result<(Header, &[u8]), Error> {
        if !(META_PAGES..self.hwm).contains(&id) {
            return Err(Error::damaged(id, "page is outside of the file"));
        }

        let offset = id * self.page_size;
        let first = self.map.get(offset, self.page_size());
        let header =
            first.and_then(Header::parse).ok_or(Error::damaged(id, "page is beyond the end of the file"))?;
        if header.id != id {
            return Err(Error::damaged(id, "page header has another page number"));
        }
        if header.overflow == 0
            && let Some(bytes) = first
        {
            return Ok((header, bytes));
        }

        let pages = 1 + u64::from(header.overflow);
        if pages > self.hwm - id {
            return Err(Error::damaged(id, "overflow is beyond the end of the file"));
        }
        let len = usize::try_from(pages * self.page_size).ok();
        let bytes = len.and_then(|len| self.map.get(offset, len));
        Ok((header, bytes.ok_or(Error::damaged(id, "page is beyond the end of the file"))?))
    }

    /// Returns a leaf or branch page, after [`Page::check`].
    pub(crate) fn page(&self, id: PageId) -> Result<Page<'_>, Error> {
        let page = self.unchecked_page(id)?;
        page.check().map(|()| page)
    }

    /// Returns a page from which nothing is passed on, or that the caller has just checked.
    pub(super) fn unchecked_page(&self, id: PageId) -> Result<Page<'_>, Error> {
        let (header, bytes) = self.raw(id)?;
        Page::new(header, bytes)
    }

    /// Returns a page on the path to a record of the bucket `key`. Such a record never changes, and its checksum covers its
    /// revision. A record that is found is therefore right even if the path was damaged, unless [`Page::may_be_foreign`].
    pub(super) fn page_towards_revision(&self, id: PageId) -> Result<Page<'_>, Error> {
        let page = self.unchecked_page(id)?;
        if page.leaf && page.cover != Cover::Records {
            page.check()?;
        }
        Ok(page)
    }

    /// Converts a slice of these pages, usually a whole page, to `Bytes` that pin the pages. Only for internal use:
    /// data for callers is copied, because a client may leave a response unread for a long time.
    pub(crate) fn bytes(&self, slice: &[u8]) -> Bytes {
        let pinned = self.pinned.clone();
        let offset = self.map.offset_of(slice);
        Bytes::from_owner(PinnedRange { pinned, offset, len: slice.len() })
    }

    /// Returns the location of a record from these pages.
    pub(crate) fn location_of(&self, Stored { bytes, seal }: Stored<'_>) -> ValueLocation {
        ValueLocation { offset: self.map.offset_of(bytes), len: bytes.len(), seal }
    }

    /// Returns the record at a location.
    pub(crate) fn value_at(&self, ValueLocation { offset, len, seal }: ValueLocation) -> Option<Stored<'_>> {
        Some(Stored { bytes: self.map.get(offset, len)?, seal })
    }

    /// Prefetches a value.
    pub(crate) fn prefetch(&self, location: ValueLocation) {
        self.map.prefetch(location.offset, location.len);
    }

    /// Prefetches leaves. `leaves` contains the number of elements to be read from each. First prefetches all headers,
    /// then the keys of the leaves of which at least half of the elements are needed.
    pub(crate) fn prefetch_leaves(&self, leaves: impl Iterator<Item = (PageId, usize)> + Clone) {
        let leaves = leaves.filter_map(|(id, wanted)| Some((id.checked_mul(self.page_size)?, wanted)));
        for (offset, wanted) in leaves.clone() {
            self.map.prefetch(offset, HEADER + wanted * ELEMENT);
        }
        for (offset, wanted) in leaves {
            let leaf = self.map.get(offset, self.page_size()).unwrap_or_default();
            for (at, len) in page::keys_of(leaf, 2 * wanted) {
                self.map.prefetch(offset + at, len);
            }
        }
    }

    /// Returns the root of the bucket with the header `value`, which is in page `container`.
    pub(crate) fn root_of(&self, container: PageId, value: &[u8]) -> Result<Root, Error> {
        match bucket_header(container, value)? {
            (0, _) => {
                let image = value.get(BUCKET_HEADER..).unwrap_or_default();
                Page::inline(container, image)?;
                Ok(Root::Inline { container, image: self.bytes(image) })
            }
            (page, _) => Ok(Root::Page(page)),
        }
    }

    /// Finds the element with `key` in the tree at `root`.
    pub(crate) fn find<'a>(&'a self, root: &'a Root, key: &[u8]) -> Result<Option<LeafEntry<'a>>, Error> {
        self.descend(self.root_page(root)?, key, Pages::page)
    }

    /// Like [`Pages::find`] in the bucket `key`. Checks the nodes only if the record seems to be missing.
    pub(crate) fn find_revision<'a>(
        &'a self,
        root: &'a Root,
        key: &[u8],
    ) -> Result<Option<LeafEntry<'a>>, Error> {
        if let Root::Page(id) = root
            && let Ok(page) = self.page_towards_revision(*id)
            && let Ok(Some(found @ LeafEntry { bucket: false, may_be_foreign: false, .. })) =
                self.descend(page, key, Pages::page_towards_revision)
        {
            return Ok(Some(found));
        }
        self.find(root, key)
    }

    fn descend<'a>(
        &'a self,
        mut page: Page<'a>,
        key: &[u8],
        load: impl Fn(&'a Pages, PageId) -> Result<Page<'a>, Error>,
    ) -> Result<Option<LeafEntry<'a>>, Error> {
        for _ in 0..DEPTH_MAX {
            if page.leaf {
                let (index, exact) = page.search(key)?;
                if !exact {
                    return Ok(None);
                }
                let element = page.leaf_element(index)?;
                let found = LeafEntry {
                    bucket: element.flags & BUCKET != 0,
                    stored: element.stored,
                    page: page.id,
                    may_be_foreign: page.may_be_foreign(),
                };
                return Ok(Some(found));
            }
            page = load(self, page.branch_element(page.child_for(key)?)?.child)?;
        }
        Err(Error::damaged(page.id, "tree is too deep or has a cycle"))
    }

    /// Like [`Pages::page`]. The checksum of its container covers an inline page.
    pub(crate) fn root_page<'a>(&'a self, root: &'a Root) -> Result<Page<'a>, Error> {
        match root {
            Root::Page(id) => self.page(*id),
            Root::Inline { container, image } => {
                self.page(*container).and_then(|_| Page::inline(*container, image))
            }
        }
    }
}

/// Location of a committed record in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueLocation {
    offset: u64,
    len: usize,
    seal: Seal,
}

/// An element of a leaf.
pub(crate) struct LeafEntry<'a> {
    /// Whether the value is a nested bucket.
    pub(crate) bucket: bool,
    pub(crate) stored: Stored<'a>,
    /// Page that contains the element.
    pub(crate) page: PageId,
    /// See [`Page::may_be_foreign`].
    may_be_foreign: bool,
}

/// Root of a bucket's tree.
#[derive(Clone, Debug)]
pub(crate) enum Root {
    Page(PageId),
    /// Inline page: a single leaf in the value of the bucket.
    Inline {
        container: PageId,
        image: Bytes,
    },
}

/// A committed state of the file.
pub struct Snapshot {
    pub(crate) pages: Pages,
    pub(crate) meta: Meta,
    pub(super) file: Arc<dyn File>,
    pub(super) coverage: Coverage,
    roots: [Option<Root>; Bucket::ALL.len()],
    /// Number of pages that are not part of the tree.
    pub(crate) unused: u64,
    /// Number of unused pages that readers may still access.
    pub(crate) pending: u64,
    /// Number of unused pages by which the file has grown while a long reader kept other pages from being reused.
    pub(crate) lent: u64,
    /// Number of pages written or freed by commits since the file was opened.
    pub(crate) turnover: u64,
}

impl Snapshot {
    pub(crate) fn txid(&self) -> u64 {
        self.meta.txid
    }

    pub(super) fn new(
        pages: Pages,
        meta: Meta,
        file: Arc<dyn File>,
        unused: u64,
        turnover: u64,
        coverage: Coverage,
    ) -> Result<Snapshot, Error> {
        let mut roots = [const { None }; Bucket::ALL.len()];
        for bucket in Bucket::ALL {
            roots[bucket.slot()] = match pages.find(&Root::Page(meta.root), bucket.name().as_bytes())? {
                None => None,
                Some(LeafEntry { bucket: true, stored, page, .. }) => {
                    Some(pages.root_of(page, stored.value()?)?)
                }
                Some(LeafEntry { page, .. }) => {
                    return Err(Error::damaged(page, "record found instead of a bucket"));
                }
            };
        }
        Ok(Snapshot { pages, meta, file, coverage, roots, unused, pending: 0, lent: 0, turnover })
    }

    pub(crate) fn root(&self, bucket: Bucket) -> Option<&Root> {
        self.roots[bucket.slot()].as_ref()
    }

    pub(crate) fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let Some(root) = self.root(bucket) else { return Ok(None) };
        let found = if bucket.is_append_only() {
            self.pages.find_revision(root, key)?
        } else {
            self.pages.find(root, key)?
        };
        match found {
            Some(LeafEntry { bucket: false, stored, .. }) => {
                Ok(Some(Bytes::copy_from_slice(stored.value()?)))
            }
            _ => Ok(None),
        }
    }

    pub(crate) fn range(self: &Arc<Self>, bucket: Bucket, from: &[u8], to: Option<&[u8]>) -> Range {
        Range::new(self.clone(), bucket, from, to, Direction::Ascending)
    }

    pub(crate) fn range_rev(self: &Arc<Self>, bucket: Bucket, from: &[u8], to: Option<&[u8]>) -> Range {
        Range::new(self.clone(), bucket, from, to, Direction::Descending)
    }

    /// Returns the size in bytes up to the high-water mark.
    pub(crate) fn size(&self) -> u64 {
        self.meta.hwm * u64::from(self.meta.page_size)
    }

    /// Returns [`Snapshot::size`] without the pages that are not part of the tree, even if older readers still use
    /// them.
    pub(crate) fn size_in_use(&self) -> u64 {
        self.size().saturating_sub(self.unused * u64::from(self.meta.page_size))
    }

    /// Returns the size of all pages written or freed by commits since the file was opened. The difference between two
    /// snapshots limits the file space and write buffers that readers of the older one retain.
    pub(crate) fn turnover_bytes(&self) -> u64 {
        self.turnover * u64::from(self.meta.page_size)
    }

    /// See [`Map::advise_dont_need`].
    pub(crate) fn advise_dont_need(&self) {
        self.pages.advise_dont_need();
    }

    pub(crate) fn check(&self) -> Vec<Error> {
        let (findings, uncovered_pages) = check::check(&self.pages, &self.meta, self.unused);
        if findings.is_empty() {
            self.coverage.record(uncovered_pages);
        }
        findings
    }

    /// See [`crate::ReadTx::growth_by_checksums`].
    pub(crate) fn growth_by_checksums(&self) -> Option<u64> {
        let pages = self.coverage.uncovered_pages().filter(|pages| *pages > 0)?;
        Some(super::defragmentation::growth_by_checksums(pages) * u64::from(self.meta.page_size))
    }

    /// See [`crate::ReadTx::covered_share`].
    pub(crate) fn covered_share(&self) -> Option<f64> {
        let used_pages = self.meta.hwm.saturating_sub(self.unused + META_PAGES).max(1);
        Some(used_pages.saturating_sub(self.coverage.uncovered_pages()?) as f64 / used_pages as f64)
    }
}

/// Reads and checks a stored freelist. Returns its page numbers and its own size in pages.
pub(crate) fn stored_freelist(pages: &Pages, meta: &Meta) -> Result<Option<(Vec<PageId>, u64)>, Error> {
    use super::page::{FREELIST, u64_at};
    if meta.freelist == NO_FREELIST {
        return Ok(None);
    }

    let (header, bytes) = pages.raw(meta.freelist)?;
    let damaged = |what| Error::damaged(meta.freelist, what);
    if header.flags != FREELIST {
        return Err(damaged("page is not a freelist"));
    }

    let (count, first) = match header.count {
        u16::MAX => (u64_at(bytes, HEADER).ok_or(damaged("freelist has no count"))?, HEADER + 8),
        count => (u64::from(count), HEADER),
    };
    if count > (bytes.len() - first) as u64 / 8 {
        return Err(damaged("freelist exceeds its page"));
    }

    let ids: Vec<PageId> =
        bytes[first..].as_chunks().0.iter().take(count as usize).map(|id| u64::from_le_bytes(*id)).collect();
    if ids.windows(2).any(|pair| pair[0] >= pair[1]) {
        return Err(damaged("freelist is not in order"));
    }
    if ids.first().is_some_and(|id| *id < META_PAGES) || ids.last().is_some_and(|id| *id >= meta.hwm) {
        return Err(damaged("freelist contains a page outside of the file"));
    }
    Ok(Some((ids, 1 + u64::from(header.overflow))))
}
