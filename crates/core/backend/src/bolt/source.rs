//! A committed state as a file, for a snapshot or a backup. Each node is checked while it is read.

use std::borrow::Cow;
use std::io;
use std::sync::{Arc, OnceLock};

use super::check::PageSet;
use super::meta::Meta;
use super::page::{Header, Page, PageId};
use super::snapshot::{Root, Snapshot};
use crate::error::Error;
use crate::schema::Bucket;

/// A larger node is read from the mapping instead of being copied, because its size may be damaged.
const COPIED_BYTES_MAX: u64 = 16 << 20;
/// The memory of the mapping is released after this many branches. Linux maps up to 16 pages for each.
const RELEASE_BRANCHES: usize = 1024;

/// A committed state as the content of a bolt file: two meta pages for this state, followed by the other pages as they
/// are in the file. The content of free pages is undefined.
pub struct SnapshotSource {
    snapshot: Arc<Snapshot>,
    /// Meta pages of the copy.
    head: Vec<u8>,
    /// The first page of each node. The first read finds them.
    nodes: OnceLock<Result<PageSet, Error>>,
}

impl SnapshotSource {
    pub(crate) fn new(snapshot: Arc<Snapshot>) -> SnapshotSource {
        let meta = snapshot.meta;
        let older = Meta { txid: meta.txid.saturating_sub(1), ..meta };
        // As in bbolt, page 0 is always the newer one, even if the transaction number is odd.
        let mut head = meta.page(0);
        head.extend_from_slice(&older.page(1));
        SnapshotSource { snapshot, head, nodes: OnceLock::new() }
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
    /// Returns errors of the file system, and [`io::ErrorKind::InvalidData`] if a node in these bytes is damaged.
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

        match self.check(buf, offset) {
            Ok(()) => Ok(wanted),
            Err(error @ Error::Damaged { .. }) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Checks the nodes that begin or end in `part`, which was read at `offset`. With a slow receiver, much time can pass
    /// between the reads of a node's beginning and its end.
    fn check(&self, part: &[u8], offset: u64) -> Result<(), Error> {
        let nodes = self.nodes.get_or_init(|| find_nodes(&self.snapshot)).as_ref().map_err(Error::clone)?;
        let page_size = u64::from(self.snapshot.meta.page_size);
        let first = offset.div_ceil(page_size).min(self.snapshot.meta.hwm);
        let end = offset + part.len() as u64;
        let earlier =
            (first.saturating_sub(COPIED_BYTES_MAX / page_size)..first).rfind(|id| nodes.contains(*id));
        let within = (offset.div_ceil(page_size)..end.div_ceil(page_size)).filter(|id| nodes.contains(*id));

        for id in earlier.into_iter().chain(within) {
            let rest = (id * page_size).checked_sub(offset).map_or(&[][..], |at| &part[at as usize..]);
            let header = Header::parse(&self.complete(id, rest, 1)?).filter(|header| header.id == id);
            let header = header.ok_or(Error::damaged(id, "page header has another page number"))?;
            let count = 1 + u64::from(header.overflow);
            if id >= first || (offset + 1..=end).contains(&((id + count) * page_size)) {
                Page::new(header, &self.complete(id, rest, count)?)?.check_with_values()?;
            }
        }
        Ok(())
    }

    /// Returns `count` pages from `id` on, whose `start` is known. Reading the mapping would make the whole file resident.
    fn complete<'a>(&'a self, id: PageId, start: &'a [u8], count: u64) -> Result<Cow<'a, [u8]>, Error> {
        let page_size = u64::from(self.snapshot.meta.page_size);
        let len = count * page_size;
        if len <= start.len() as u64 {
            return Ok(Cow::Borrowed(&start[..len as usize]));
        }
        if len > COPIED_BYTES_MAX || id + count > self.snapshot.meta.hwm {
            return Ok(Cow::Borrowed(self.snapshot.pages.raw(id)?.1));
        }

        let mut bytes = start.to_vec();
        disk::pad_with_zeros(&mut bytes, len as usize);
        let read =
            self.snapshot.file.read_exact_at(&mut bytes[start.len()..], id * page_size + start.len() as u64);
        read.map_err(Error::disk("read a node of the bolt file"))?;
        Ok(Cow::Owned(bytes))
    }
}

/// Returns the first pages of the nodes of etcd's buckets. Reads only the branches, and one leaf of each bucket.
fn find_nodes(snapshot: &Snapshot) -> Result<PageSet, Error> {
    let mut nodes = PageSet::new(snapshot.meta.hwm);
    let buckets = Bucket::ALL.into_iter().filter_map(|bucket| match snapshot.root(bucket)? {
        Root::Page(id) => Some(*id),
        Root::Inline { .. } => None,
    });

    let mut levels = Vec::from_iter(buckets.chain([snapshot.meta.root]).map(|root| vec![root]));
    while let Some(level) = levels.pop() {
        if let Some(id) = level.iter().find(|id| !nodes.mark(**id)) {
            return Err(Error::damaged(*id, "page is outside of the file, or referenced twice"));
        }
        // All leaves of a tree have the same depth.
        if snapshot.pages.page(level[0])?.leaf {
            continue;
        }

        let mut below = Vec::new();
        for (nth, id) in (1_usize..).zip(level) {
            let page = snapshot.pages.page(id)?;
            for index in 0..page.count {
                below.push(page.branch_element(index)?.child);
            }
            if nth.is_multiple_of(RELEASE_BRANCHES) {
                snapshot.advise_dont_need();
            }
        }
        levels.push(below);
    }
    Ok(nodes)
}
