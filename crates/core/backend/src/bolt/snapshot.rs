//! A committed state of the file. Its pages are not overwritten while it exists.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use disk::{File, Map};
use parking_lot::Mutex;

use super::check;
use super::cursor::Range;
use super::meta::{Meta, NO_FREELIST};
use super::page::{
    self, BUCKET, BUCKET_HEADER, DEPTH_MAX, ELEMENT, HEADER, Header, Page, PageId, bucket_header,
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
        if !(2..self.hwm).contains(&id) {
            return Err(Error::damaged(id, "page is outside of the file"));
        }
        let offset = id * self.page_size;
        let first = self.map.get(offset, self.page_size());
        let header =
            first.and_then(Header::parse).ok_or(Error::damaged(id, "page is beyond the end of the file"))?;
        if header.id != id {
            return Err(Error::damaged(id, "page header has another page number"));
        }
        let pages = 1 + u64::from(header.overflow);
        if pages > self.hwm - id {
            return Err(Error::damaged(id, "overflow is beyond the end of the file"));
        }
        let len = usize::try_from(pages * self.page_size).ok();
        let bytes = len.and_then(|len| self.map.get(offset, len));
        Ok((header, bytes.ok_or(Error::damaged(id, "page is beyond the end of the file"))?))
    }

    /// Returns a leaf or branch page.
    pub(crate) fn page(&self, id: PageId) -> Result<Page<'_>, Error> {
        let (header, bytes) = self.raw(id)?;
        Page::new(header, bytes)
    }

    /// Converts a slice of these pages, usually a whole page, to `Bytes` that pin the pages. Only for internal use:
    /// data for callers is copied, because a client may leave a response unread for a long time.
    pub(crate) fn bytes(&self, slice: &[u8]) -> Bytes {
        let (pinned, offset) = (self.pinned.clone(), self.map.offset_of(slice));
        Bytes::from_owner(PinnedRange { pinned, offset, len: slice.len() })
    }

    /// Returns the location of a value from these pages.
    pub(crate) fn location_of(&self, value: &[u8]) -> ValueLocation {
        ValueLocation { offset: self.map.offset_of(value), len: value.len() }
    }

    /// Returns the value at a location.
    pub(crate) fn value_at(&self, location: ValueLocation) -> Option<&[u8]> {
        self.map.get(location.offset, location.len)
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
        let mut page = self.root_page(root)?;
        for _ in 0..DEPTH_MAX {
            if page.leaf {
                let (index, exact) = page.search(key)?;
                if !exact {
                    return Ok(None);
                }
                let element = page.leaf_element(index)?;
                let found =
                    LeafEntry { bucket: element.flags & BUCKET != 0, value: element.value, page: page.id };
                return Ok(Some(found));
            }
            page = self.page(page.branch_element(page.child_for(key)?)?.child)?;
        }
        Err(Error::damaged(page.id, "tree is too deep or has a cycle"))
    }

    pub(crate) fn root_page<'a>(&'a self, root: &'a Root) -> Result<Page<'a>, Error> {
        match root {
            Root::Page(id) => self.page(*id),
            Root::Inline { container, image } => Page::inline(*container, image),
        }
    }
}

/// Location of a committed value in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueLocation {
    /// Offset in the file.
    pub offset: u64,
    /// Length in bytes.
    pub len: usize,
}

/// An element of a leaf.
pub(crate) struct LeafEntry<'a> {
    /// Whether the value is a nested bucket.
    pub(crate) bucket: bool,
    pub(crate) value: &'a [u8],
    /// Page that contains the element.
    pub(crate) page: PageId,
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
    file: Arc<dyn File>,
    roots: [Option<Root>; Bucket::ALL.len()],
    /// Number of pages that are not part of the tree.
    pub(crate) unused: u64,
    /// Number of those that readers may still access.
    pub(crate) pending: u64,
    /// Number of pages written or freed by commits since the file was opened.
    pub(crate) turnover: u64,
}

impl Snapshot {
    pub(crate) fn txid(&self) -> u64 {
        self.meta.txid
    }

    pub(crate) fn new(
        pages: Pages,
        meta: Meta,
        file: Arc<dyn File>,
        unused: u64,
        turnover: u64,
    ) -> Result<Snapshot, Error> {
        let mut roots = [const { None }; Bucket::ALL.len()];
        for bucket in Bucket::ALL {
            roots[bucket.slot()] = match pages.find(&Root::Page(meta.root), bucket.name().as_bytes())? {
                None => None,
                Some(LeafEntry { bucket: true, value, page }) => Some(pages.root_of(page, value)?),
                Some(LeafEntry { page, .. }) => {
                    return Err(Error::damaged(page, "record found instead of a bucket"));
                }
            };
        }
        Ok(Snapshot { pages, meta, file, roots, unused, pending: 0, turnover })
    }

    pub(crate) fn root(&self, bucket: Bucket) -> Option<&Root> {
        self.roots[bucket.slot()].as_ref()
    }

    pub(crate) fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let Some(root) = self.root(bucket) else { return Ok(None) };
        match self.pages.find(root, key)? {
            Some(LeafEntry { bucket: false, value, .. }) => Ok(Some(Bytes::copy_from_slice(value))),
            _ => Ok(None),
        }
    }

    pub(crate) fn range(self: &Arc<Self>, bucket: Bucket, from: &[u8], to: Option<&[u8]>) -> Range {
        Range::new(self.clone(), bucket, from, to, false)
    }

    pub(crate) fn range_rev(self: &Arc<Self>, bucket: Bucket, from: &[u8], to: Option<&[u8]>) -> Range {
        Range::new(self.clone(), bucket, from, to, true)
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
        check::check(&self.pages, &self.meta, self.unused)
    }
}

/// A committed state as the content of a bolt file: two meta pages for this state, followed by the other pages as they
/// are in the file. The content of free pages is undefined.
pub struct SnapshotSource {
    snapshot: Arc<Snapshot>,
    /// Meta pages of the copy.
    head: Vec<u8>,
}

impl SnapshotSource {
    pub(crate) fn new(snapshot: Arc<Snapshot>) -> SnapshotSource {
        let meta = snapshot.meta;
        let older = Meta { txid: meta.txid.saturating_sub(1), ..meta };
        // As in bbolt, page 0 is always the newer one, even if the transaction number is odd.
        let mut head = meta.page(0);
        head.extend_from_slice(&older.page(1));
        SnapshotSource { snapshot, head }
    }

    pub(crate) fn turnover_bytes(&self) -> u64 {
        self.snapshot.turnover_bytes()
    }

    /// Returns the length in bytes: all pages up to the high-water mark.
    pub fn len(&self) -> u64 {
        self.snapshot.size()
    }

    /// Always false, as a file has at least four pages.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Fills `buf` from `offset`. Returns the number of bytes, which is lower than requested only at the end.
    ///
    /// # Errors
    /// Returns errors of the file system.
    pub fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let wanted =
            usize::try_from(self.len().saturating_sub(offset)).map_or(buf.len(), |left| left.min(buf.len()));
        let buf = &mut buf[..wanted];
        let head =
            usize::try_from(offset).ok().and_then(|offset| self.head.get(offset..)).unwrap_or_default();
        let from_head = head.len().min(wanted);
        buf[..from_head].copy_from_slice(&head[..from_head]);
        let mut at = from_head;
        while at < wanted {
            let n = self.snapshot.file.read_at(&mut buf[at..], offset + at as u64)?;
            if n == 0 {
                // The file was truncated in the meantime, so only free pages are missing.
                buf[at..].fill(0);
                break;
            }
            at += n;
        }
        Ok(wanted)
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
        bytes[first..].chunks_exact(8).take(count as usize).filter_map(|id| u64_at(id, 0)).collect();
    if ids.windows(2).any(|pair| pair[0] >= pair[1]) {
        return Err(damaged("freelist is not in order"));
    }
    if ids.first().is_some_and(|id| *id < 2) || ids.last().is_some_and(|id| *id >= meta.hwm) {
        return Err(damaged("freelist contains a page outside of the file"));
    }
    Ok(Some((ids, 1 + u64::from(header.overflow))))
}
