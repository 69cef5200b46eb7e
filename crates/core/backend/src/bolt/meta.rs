//! Meta pages, which contain the root of the last committed tree. The two pages are written alternately.

use std::path::Path;

use disk::File;

use super::page::{HEADER, Header, META, META_PAGES, PageId, u32_at, u64_at};
use crate::error::Error;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// Value of [`Meta::freelist`] if the freelist is not stored.
pub(crate) const NO_FREELIST: PageId = u64::MAX;
/// The possible page sizes, as powers of two: 1 KiB to 64 KiB.
pub(super) const PAGE_SIZE_SHIFTS: std::ops::RangeInclusive<u32> = 10..=16;
const CHECKSUM_OFFSET: usize = 56;
const SIZE: usize = CHECKSUM_OFFSET + 8;

/// Content of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) page_size: u32,
    /// Root page and (unused) sequence of the root bucket.
    pub(crate) root: PageId,
    pub(crate) sequence: u64,
    pub(crate) freelist: PageId,
    /// High-water mark: the page after the last one that is used or free.
    pub(crate) hwm: PageId,
    /// Transaction that wrote the meta page. It is written to page `txid % 2`.
    pub(crate) txid: u64,
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

impl Meta {
    /// Parses a meta page including its header. Returns `None` if it is invalid.
    pub(crate) fn parse(page: &[u8]) -> Option<Meta> {
        let body = page.get(HEADER..HEADER + SIZE)?;
        let is_valid = u32_at(body, 0)? == MAGIC
            && u32_at(body, 4)? == VERSION
            && u64_at(body, CHECKSUM_OFFSET)? == fnv1a(&body[..CHECKSUM_OFFSET]);
        let meta = Meta {
            page_size: u32_at(body, 8)?,
            root: u64_at(body, 16)?,
            sequence: u64_at(body, 24)?,
            freelist: u64_at(body, 32)?,
            hwm: u64_at(body, 40)?,
            txid: u64_at(body, 48)?,
        };
        let has_valid_page_size =
            meta.page_size.is_power_of_two() && PAGE_SIZE_SHIFTS.contains(&meta.page_size.ilog2());
        (is_valid && has_valid_page_size).then_some(meta)
    }

    /// Encodes the complete meta page with number `slot`.
    pub(crate) fn page(&self, slot: PageId) -> Vec<u8> {
        let mut page = vec![0; self.page_size as usize];
        Header { id: slot, flags: META, count: 0, overflow: 0 }.write(&mut page);
        let body = &mut page[HEADER..HEADER + SIZE];
        body[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        body[4..8].copy_from_slice(&VERSION.to_le_bytes());
        body[8..12].copy_from_slice(&self.page_size.to_le_bytes());
        let words = [self.root, self.sequence, self.freelist, self.hwm, self.txid];
        for (at, word) in words.into_iter().enumerate() {
            body[16 + at * 8..24 + at * 8].copy_from_slice(&word.to_le_bytes());
        }
        let sum = fnv1a(&body[..CHECKSUM_OFFSET]);
        body[CHECKSUM_OFFSET..].copy_from_slice(&sum.to_le_bytes());
        page
    }

    /// Returns the number of the meta page to write to.
    pub(crate) fn slot(&self) -> PageId {
        self.txid % 2
    }

    /// Reads both meta pages and returns the newer valid one. If the first one is invalid, the page size is unknown,
    /// and all possible offsets of the second one are tried.
    pub(crate) fn read(file: &dyn File, path: &Path) -> Result<Meta, Error> {
        let at = |offset: u64| -> Result<Option<Meta>, Error> {
            let mut buf = [0; HEADER + SIZE];
            match file.read_exact_at(&mut buf, offset) {
                Ok(()) => Ok(Meta::parse(&buf)),
                Err(e) if e.kind() == std::io::ErrorKind::UnexpectedEof => Ok(None),
                Err(e) => Err(Error::unreadable(offset.min(1), "read the meta pages", e)),
            }
        };

        let first = at(0)?;
        let second = match first {
            Some(first) => {
                at(u64::from(first.page_size))?.filter(|second| second.page_size == first.page_size)
            }
            None => {
                let mut found = None;
                for page_size in PAGE_SIZE_SHIFTS.map(|shift| 1_u64 << shift) {
                    found = found.or(at(page_size)?.filter(|meta| u64::from(meta.page_size) == page_size));
                }
                found
            }
        };

        let newest = [first, second].into_iter().flatten().max_by_key(|meta| meta.txid);
        newest.ok_or_else(|| Error::NotBolt(path.to_path_buf()))
    }

    /// Returns an error if the meta page refers to pages outside of the file.
    pub(crate) fn check(&self, file_len: u64) -> Result<(), Error> {
        let inside = |page: PageId| (META_PAGES..self.hwm).contains(&page);
        let what = if self.hwm.checked_mul(u64::from(self.page_size)).is_none_or(|end| end > file_len) {
            "file is shorter than its high-water mark"
        } else if !inside(self.root) {
            "root page is outside of the file"
        } else if self.freelist != NO_FREELIST && !inside(self.freelist) {
            "freelist is outside of the file"
        } else {
            return Ok(());
        };
        Err(Error::damaged(self.slot(), what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meta_pages_of_a_new_file_have_the_checksums_of_bbolt() {
        let meta = Meta { page_size: 4096, root: 3, sequence: 0, freelist: 2, hwm: 4, txid: 0 };
        assert_eq!(u64_at(&meta.page(0), HEADER + CHECKSUM_OFFSET), Some(0x0751_6e11_4689_fdee));
        let second = Meta { txid: 1, ..meta };
        assert_eq!(u64_at(&second.page(1), HEADER + CHECKSUM_OFFSET), Some(0x264c_351a_5179_480f));
        assert_eq!(Meta::parse(&second.page(1)), Some(second));
    }

    #[test]
    fn meta_page_with_a_flipped_bit_is_invalid() {
        let page = Meta { page_size: 4096, root: 3, sequence: 0, freelist: 2, hwm: 4, txid: 7 }.page(1);
        for bit in HEADER * 8..(HEADER + SIZE) * 8 {
            let mut page = page.clone();
            page[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Meta::parse(&page), None, "bit {bit}");
        }
    }
}
