//! Encoding of stamps, frames and entries (docs/formats/outline.md).

use std::io;

use bytes::{Buf, BufMut};
use disk::File;

use super::invalid;
use crate::bolt::meta::Meta;
use crate::bolt::page::{PageId, u32_at, u64_at};

/// Identifies the format, including that of the summaries.
const MAGIC: u64 = u64::from_le_bytes(*b"outline1");
/// The stamp is in the same sector as the content of the meta page, so both are written atomically.
const STAMP_START: usize = 128;
const STAMP_END: usize = STAMP_START + 64;
const TRAILER_BYTES: usize = 24;
pub(super) const ENTRY_HEADER_BYTES: usize = 16;

/// Value of [`Entry::pages`] for a node that was freed.
pub(super) const FREED: u32 = 0;
/// Like [`FREED`], but copied from the older file. It only hides entries there, so it is not copied again.
pub(super) const FREED_EARLIER: u32 = u32::MAX;

/// Refers to a frame, and through its checksum to all frames before it. With `end` 0, there are none.
#[derive(Clone, Copy, Default)]
pub(super) struct Link {
    pub end: u64,
    pub len: u32,
    pub crc: u32,
}

impl Link {
    /// Completes a frame of `entries` after this one, and returns the link to it.
    pub fn seal(self, entries: &mut Vec<u8>, txid: u64) -> io::Result<Link> {
        entries.put_u32_le(self.len);
        entries.put_u32_le(self.crc);
        entries.put_u64_le(txid);
        entries.put_u64_le(MAGIC);
        let len = u32::try_from(entries.len()).map_err(io::Error::other)?;
        Ok(Link { end: self.end + u64::from(len), len, crc: crc32c::crc32c(entries) })
    }

    /// Removes this frame from the end of `bytes`, returns its entries, and moves to the previous frame.
    pub fn pop<'a>(&mut self, bytes: &mut &'a [u8]) -> io::Result<&'a [u8]> {
        let mut pop = || {
            let frame = bytes.split_off(bytes.len().checked_sub(self.len as usize)?..)?;
            let (entries, trailer) = frame.split_last_chunk::<TRAILER_BYTES>()?;
            let end = self.end.checked_sub(self.len.into())?;
            let previous = Link { end, len: u32_at(trailer, 0)?, crc: u32_at(trailer, 4)? };
            let expected_crc = self.crc;
            *self = previous;
            (crc32c::crc32c(frame) == expected_crc).then_some(entries)
        };
        pop().ok_or_else(|| invalid("the outline is damaged or belongs to another database"))
    }
}

/// Returns the transaction that wrote the last frame in `bytes`.
pub(super) fn frame_txid(bytes: &[u8]) -> Option<u64> {
    let trailer = bytes.last_chunk::<TRAILER_BYTES>()?;
    u64_at(trailer, 8).filter(|_| u64_at(trailer, 16) == Some(MAGIC))
}

/// Returns the transaction that wrote the end of a file, unless the write was incomplete.
pub(super) fn last_txid(file: &dyn File) -> io::Result<Option<u64>> {
    let mut trailer = [0; TRAILER_BYTES];
    if let Some(offset) = file.len()?.checked_sub(TRAILER_BYTES as u64) {
        file.read_exact_at(&mut trailer, offset)?;
    }
    Ok(frame_txid(&trailer))
}

/// The reference from a meta page to the outline of its tree.
#[derive(Clone, Copy, Default)]
pub(in crate::bolt) struct Stamp {
    /// Number of the newer file.
    pub(super) slot: usize,
    pub(super) newer: Link,
    /// The part of the older file that is not copied yet.
    pub(super) older: Link,
    /// Entries of the older file are obsolete from this page on.
    pub(super) older_hwm: PageId,
    pub(super) unused_pages: u64,
}

impl Stamp {
    /// Adds the stamp to a complete meta page.
    pub fn write(&self, database: &dyn File, page: &mut [u8]) {
        let mut out = &mut page[STAMP_START..STAMP_END];
        out.put_u64_le(MAGIC);
        for link in [self.newer, self.older] {
            out.put_u64_le(link.end);
            out.put_u32_le(link.len);
            out.put_u32_le(link.crc);
        }
        out.put_u64_le(self.older_hwm);
        out.put_u64_le(self.unused_pages);
        out.put_u32_le(self.slot as u32);
        let (covered, mut out) = page.split_at_mut(STAMP_END - 4);
        out.put_u32_le(Stamp::checksum(database, covered));
    }

    /// A stamp is not valid in a copy of the database, which may have changed while it was made.
    fn checksum(database: &dyn File, page: &[u8]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(page), &database.identity().to_le_bytes())
    }

    /// Returns the stamp that was written together with `meta`, if there is one.
    pub(super) fn read(database: &dyn File, meta: &Meta) -> Option<Stamp> {
        let mut page = [0; STAMP_END];
        database.read_exact_at(&mut page, meta.slot() * u64::from(meta.page_size)).ok()?;

        let mut rest = &page[STAMP_START..];
        let magic = rest.get_u64_le();
        let [newer, older] =
            [(); 2].map(|()| Link { end: rest.get_u64_le(), len: rest.get_u32_le(), crc: rest.get_u32_le() });
        let older_hwm = rest.get_u64_le().min(meta.hwm);
        let unused_pages = rest.get_u64_le();
        let slot = rest.get_u32_le() as usize % 2;

        let is_valid = magic == MAGIC
            && rest.get_u32_le() == Stamp::checksum(database, &page[..STAMP_END - 4])
            && Meta::parse(&page) == Some(*meta);
        is_valid.then_some(Stamp { slot, newer, older, older_hwm, unused_pages })
    }
}

/// The node that starts at a page. Only the newest entry for a page counts.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub id: PageId,
    /// Size of the node, or [`FREED`] or [`FREED_EARLIER`].
    pub pages: u32,
    /// Empty unless the node is a leaf of the bucket `key`.
    pub summaries: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Removes the first entry from `bytes`.
    pub fn take(bytes: &mut &'a [u8]) -> io::Result<Entry<'a>> {
        let mut take = || {
            let header = bytes.split_off(..ENTRY_HEADER_BYTES)?;
            let summaries = bytes.split_off(..u32_at(header, 12)? as usize)?;
            Some(Entry { id: u64_at(header, 0)?, pages: u32_at(header, 8)?, summaries })
        };
        take().ok_or_else(|| invalid("an entry of the outline exceeds its frame"))
    }

    pub fn is_node(&self) -> bool {
        !matches!(self.pages, FREED | FREED_EARLIER)
    }

    pub fn size(&self) -> u64 {
        (ENTRY_HEADER_BYTES + self.summaries.len()) as u64
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.id);
        out.put_u32_le(self.pages);
        out.put_u32_le(self.summaries.len() as u32);
        out.extend_from_slice(self.summaries);
    }
}
