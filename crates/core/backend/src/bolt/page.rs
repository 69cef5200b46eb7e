//! Parsing of pages.
//!
//! The content of a page is untrusted. All accessors check the bounds of the page and return [`Error::Damaged`] if it
//! is invalid.

use std::cmp::Ordering;
use std::ops::Range;

use super::checksum::{Cover, Stored};
use crate::error::Error;

/// Page number: the offset in the file divided by the page size.
pub(crate) type PageId = u64;

/// Number of meta pages at the beginning of the file, and thus the first page that can hold a node.
pub(crate) const META_PAGES: u64 = 2;
/// Size of a page header in bytes.
pub(crate) const HEADER: usize = 16;
/// Size of an element of a leaf or branch in bytes.
pub(crate) const ELEMENT: usize = 16;
pub(crate) const BRANCH: u16 = 0x01;
pub(crate) const LEAF: u16 = 0x02;
pub(crate) const META: u16 = 0x04;
pub(crate) const FREELIST: u16 = 0x10;
/// Flag of a leaf element whose value is a nested bucket.
pub(crate) const BUCKET: u32 = 0x01;
/// Size of a bucket header: root page and sequence.
pub(crate) const BUCKET_HEADER: usize = 16;
/// Maximum depth of a tree. A deeper tree must have a cycle.
pub(crate) const DEPTH_MAX: usize = 48;

pub(crate) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Page header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) id: PageId,
    pub(crate) flags: u16,
    pub(crate) count: u16,
    /// Number of following pages that belong to this one.
    pub(crate) overflow: u32,
}

impl Header {
    pub(crate) fn parse(bytes: &[u8]) -> Option<Header> {
        Some(Header {
            id: u64_at(bytes, 0)?,
            flags: u16_at(bytes, 8)?,
            count: u16_at(bytes, 10)?,
            overflow: u32_at(bytes, 12)?,
        })
    }

    pub(crate) fn write(self, out: &mut [u8]) {
        out[0..8].copy_from_slice(&self.id.to_le_bytes());
        out[8..10].copy_from_slice(&self.flags.to_le_bytes());
        out[10..12].copy_from_slice(&self.count.to_le_bytes());
        out[12..16].copy_from_slice(&self.overflow.to_le_bytes());
    }
}

/// A leaf or branch page, or the inline page of a bucket.
#[derive(Clone, Copy)]
pub(crate) struct Page<'a> {
    /// Page number for error messages. For an inline page, the number of the containing page.
    pub(crate) id: PageId,
    pub(crate) leaf: bool,
    pub(crate) count: usize,
    pub(crate) cover: Cover,
    pub(crate) bytes: &'a [u8],
}

/// An element of a leaf: a record or a nested bucket.
pub(crate) struct LeafElement<'a> {
    pub(crate) flags: u32,
    pub(crate) key: &'a [u8],
    /// Not compared with its checksum. [`Stored::value`] does that.
    pub(crate) value: &'a [u8],
    pub(crate) stored: Stored<'a>,
}

/// An element of a branch.
pub(crate) struct BranchElement<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) child: PageId,
}

impl<'a> Page<'a> {
    /// Creates a page from its header and its bytes, including overflow pages. Checks no checksum.
    pub(crate) fn new(header: Header, bytes: &'a [u8]) -> Result<Page<'a>, Error> {
        let leaf = match header.flags {
            LEAF => true,
            BRANCH => false,
            _ => return Err(Error::damaged(header.id, "page is neither leaf nor branch")),
        };
        let count = usize::from(header.count);
        if HEADER + count * ELEMENT > bytes.len() {
            return Err(Error::damaged(header.id, "element count exceeds the page"));
        }
        if !leaf && count == 0 {
            return Err(Error::damaged(header.id, "branch has no children"));
        }
        Ok(Page { id: header.id, leaf, count, cover: Cover::of(bytes, leaf, count), bytes })
    }

    /// Parses the inline page in a bucket value of page `container`.
    pub(crate) fn inline(container: PageId, bytes: &'a [u8]) -> Result<Page<'a>, Error> {
        let header = Header::parse(bytes).ok_or(Error::damaged(container, "inline bucket has no page"))?;
        if header.flags != LEAF {
            return Err(Error::damaged(container, "inline bucket is not a leaf"));
        }
        Page::new(Header { id: container, ..header }, bytes)
    }

    fn damaged(&self, what: &'static str) -> Error {
        Error::damaged(self.id, what)
    }

    fn key(&self, range: Option<Range<usize>>) -> Result<&'a [u8], Error> {
        match range.and_then(|range| self.bytes.get(range)) {
            None => Err(self.damaged("key exceeds the page")),
            Some([]) => Err(self.damaged("key is empty")),
            Some(key) => Ok(key),
        }
    }

    /// Returns flags, key range and value range of a leaf element.
    #[inline]
    pub(super) fn leaf_ranges(&self, index: usize) -> Option<(u32, Range<usize>, Range<usize>)> {
        let element = HEADER + index * ELEMENT;
        let fields = self.bytes.get(element..)?.first_chunk::<ELEMENT>()?;
        let field = |at| u32_at(fields, at);
        let start = element.checked_add(field(4)? as usize)?;
        let middle = start.checked_add(field(8)? as usize)?;
        let end = middle.checked_add(field(12)? as usize)?;
        Some((field(0)?, start..middle, middle..end))
    }

    #[inline]
    pub(crate) fn leaf_element(&self, index: usize) -> Result<LeafElement<'a>, Error> {
        let ranges = if self.leaf && index < self.count { self.leaf_ranges(index) } else { None };
        let (flags, key, value) = ranges.ok_or(self.damaged("element exceeds the page"))?;
        let stored = self.stored(index, key.clone(), value);
        let key = self.key(Some(key))?;
        let stored = stored.ok_or_else(|| self.damaged("value exceeds the page"))?;
        Ok(LeafElement { flags, key, value: stored.unchecked_value(), stored })
    }

    /// Returns where the key of an element is, together with its value.
    pub(super) fn extent(&self, index: usize) -> Option<Range<usize>> {
        if self.leaf {
            self.leaf_ranges(index).map(|(_, key, value)| key.start..value.end)
        } else {
            self.branch_range(index).map(|(key, _)| key)
        }
    }

    fn branch_range(&self, index: usize) -> Option<(Range<usize>, PageId)> {
        let element = HEADER + index * ELEMENT;
        let fields = self.bytes.get(element..)?.first_chunk::<ELEMENT>()?;
        let start = element.checked_add(u32_at(fields, 0)? as usize)?;
        let end = start.checked_add(u32_at(fields, 4)? as usize)?;
        Some((start..end, u64_at(fields, 8)?))
    }

    pub(crate) fn branch_element(&self, index: usize) -> Result<BranchElement<'a>, Error> {
        let range = if !self.leaf && index < self.count { self.branch_range(index) } else { None };
        let (key, child) = range.ok_or(self.damaged("element exceeds the page"))?;
        Ok(BranchElement { key: self.key(Some(key))?, child })
    }

    #[inline]
    pub(crate) fn key_at(&self, index: usize) -> Result<&'a [u8], Error> {
        match self.leaf {
            _ if index >= self.count => Err(self.damaged("element exceeds the page")),
            true => self.key(self.leaf_ranges(index).map(|(_, key, _)| key)),
            false => self.key(self.branch_range(index).map(|(key, _)| key)),
        }
    }

    /// Returns the index of the first element whose key is not below `key`, and whether the keys are equal.
    pub(crate) fn search(&self, key: &[u8]) -> Result<(usize, bool), Error> {
        let mut low = 0;
        let mut high = self.count;
        while low < high {
            let middle = low + (high - low) / 2;
            match order(self.key_at(middle)?, key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok((middle, true)),
                Ordering::Greater => high = middle,
            }
        }
        Ok((low, false))
    }

    /// Returns the index of the child whose subtree may contain `key`.
    pub(crate) fn child_for(&self, key: &[u8]) -> Result<usize, Error> {
        let (index, exact) = self.search(key)?;
        Ok(if exact { index } else { index.saturating_sub(1) })
    }
}

/// Equivalent to `a.cmp(b)`. Most keys have the length of a revision, for which comparing integers is faster than
/// comparing slices.
pub(crate) fn order(a: &[u8], b: &[u8]) -> Ordering {
    let numbers = |key: &[u8]| {
        let (first, last) = <&[u8; 17]>::try_from(key).ok()?.split_first_chunk()?;
        Some((u128::from_be_bytes(*first), last[0]))
    };
    match (numbers(a), numbers(b)) {
        (Some(a), Some(b)) => a.cmp(&b),
        _ => a.cmp(b),
    }
}

/// Returns the offsets and lengths of the keys in a leaf, or nothing if it has more than `max`. Only for prefetching,
/// so invalid pages are not reported.
pub(crate) fn keys_of(leaf: &[u8], max: usize) -> impl Iterator<Item = (u64, usize)> {
    let count = u16_at(leaf, 10).map_or(0, usize::from);
    let elements = leaf.as_chunks::<ELEMENT>().0.iter().enumerate().skip(HEADER / ELEMENT);
    elements.take(if count <= max { count } else { 0 }).map(|(nth, element)| {
        let number = |at| u32_at(element, at).unwrap_or(0);
        ((nth * ELEMENT) as u64 + u64::from(number(4)), number(8) as usize)
    })
}

/// Parses a bucket header and returns root page and sequence. The root page is 0 if the bucket is inline.
pub(crate) fn bucket_header(container: PageId, value: &[u8]) -> Result<(PageId, u64), Error> {
    match (u64_at(value, 0), u64_at(value, 8)) {
        (Some(root), Some(sequence)) => Ok((root, sequence)),
        _ => Err(Error::damaged(container, "bucket header is incomplete")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_equals_byte_order_for_all_lengths() {
        let mut keys: Vec<Vec<u8>> = (0..20).map(|len| vec![7; len]).collect();
        for (place, byte) in (0..17).flat_map(|place| [0, 8, 0xff].map(|byte| (place, byte))) {
            let mut key = vec![7; 17];
            key[place] = byte;
            keys.push(key);
        }
        for (a, b) in keys.iter().flat_map(|a| keys.iter().map(move |b| (a, b))) {
            assert_eq!(order(a, b), a.cmp(b), "{a:?} {b:?}");
        }
    }
}
